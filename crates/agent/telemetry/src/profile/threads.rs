//! Reports on the threads of this process for `/debug/pprof/`: a profile of what each one waits
//! for, and a trace of when it ran.
//!
//! Source: Chromium's "Trace Event Format".

use std::io;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tribune_os::profile::{running_ns, waiting_places};

use super::{Profile, nanos};

/// How many times a trace measures the CPU use of the threads. The measurements are spread evenly
/// over the duration that the client has asked for.
const TRACE_SAMPLES: u32 = 100;

/// Returns a profile of the kernel function in which each thread waits, plus the number of async
/// tasks.
pub fn profile() -> io::Result<Profile> {
    let tasks = tribune_base::runtimes::task_count();
    // A pprof profile consists of call stacks, each with a count. To include the number of tokio
    // tasks, add a fake stack with a single frame, and use that number as its count.
    let mut samples = vec![(vec!["asynchronous tasks".into()], tasks as u64)];
    samples.extend(waiting_places()?);
    Ok(Profile {
        // Tools expect Go's goroutine profile here, so label the thread counts with that profile's
        // name and unit.
        kind: ("goroutine", "count"),
        duration: Duration::ZERO,
        samples,
    })
}

/// Records a trace of how much CPU the threads use during `duration`, by thread name, in percent of
/// one core.
pub async fn trace(duration: Duration) -> io::Result<Value> {
    let began = Instant::now();
    let mut events = Vec::new();
    let mut previous_time = Duration::ZERO;
    let mut previous_totals = running_ns()?;
    for _ in 0..TRACE_SAMPLES {
        sleep(duration / TRACE_SAMPLES).await;
        let time = began.elapsed();
        let totals = running_ns()?;

        let elapsed_ns = nanos(time - previous_time).max(1);
        let start_us = nanos(previous_time) / 1000;
        for (name, total_ns) in &totals {
            let previous_ns = previous_totals.get(name).copied().unwrap_or_default();
            let used_ns = total_ns.saturating_sub(previous_ns);
            let usage = json!({ "CPU %": 100 * used_ns / elapsed_ns });
            // In the trace format, the phase (`ph`) "C" is a counter, and `ts` is its timestamp.
            let event = json!({ "name": name, "ph": "C", "ts": start_us, "pid": 1, "args": usage });
            events.push(event);
        }
        previous_time = time;
        previous_totals = totals;
    }
    Ok(json!({ "traceEvents": events }))
}
