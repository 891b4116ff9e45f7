//! The threads of this process: what each one waits for, and when it ran.
//!
//! Source: Chromium's "Trace Event Format".

use std::io;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tribune_os::profile::{running_ns, waiting_places};

use super::{Profile, nanos};

/// The number of samples in a trace, however long it is.
const TRACE_SAMPLES: u32 = 100;

/// Each thread with the function of the kernel in which it waits, and the number of tasks.
pub fn profile() -> io::Result<Profile> {
    let tasks = tokio::runtime::Handle::current()
        .metrics()
        .num_alive_tasks();
    let mut samples = vec![(vec!["asynchronous tasks".into()], tasks as u64)];
    samples.extend(waiting_places()?);
    Ok(Profile {
        kind: ("goroutine", "count"),
        duration: Duration::ZERO,
        samples,
    })
}

/// How much of a core the threads of each name use over a time, in percent.
pub async fn trace(duration: Duration) -> io::Result<Value> {
    let began = Instant::now();
    let mut events = Vec::new();
    let mut before = (Duration::ZERO, running_ns()?);
    for _ in 0..TRACE_SAMPLES {
        sleep(duration / TRACE_SAMPLES).await;
        let now = (began.elapsed(), running_ns()?);
        for (name, ran) in &now.1 {
            let ran = ran.saturating_sub(before.1.get(name).copied().unwrap_or_default());
            let share = json!({ "CPU %": 100 * ran / nanos(now.0 - before.0).max(1) });
            let at = nanos(before.0) / 1000;
            events.push(json!({ "name": name, "ph": "C", "ts": at, "pid": 1, "args": share }));
        }
        before = now;
    }
    Ok(json!({ "traceEvents": events }))
}
