//! The threads of this process: what each one waits for, and when it ran.
//!
//! Source: the manual page proc(5); Chromium's "Trace Event Format".

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Profile, nanos};

/// The number of samples in a trace, however long it is.
const TRACE_SAMPLES: u32 = 100;

/// Each thread with the function of the kernel in which it waits, and the number of tasks.
pub fn profile() -> io::Result<Profile> {
    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let mut samples = vec![(vec!["asynchronous tasks".into()], tasks as u64)];
    for (name, waits_in) in each_thread("wchan")? {
        let place = if matches!(waits_in.as_str(), "" | "0") { "running" } else { &waits_in };
        samples.push((vec![place.into(), format!("thread {name}").into()], 1));
    }
    Ok(Profile { kind: ("goroutine", "count"), duration: Duration::ZERO, samples })
}

/// How much of a core the threads of each name use over a time, in percent.
pub async fn trace(duration: Duration) -> io::Result<Value> {
    let (began, mut events) = (Instant::now(), Vec::new());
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

fn running_ns() -> io::Result<BTreeMap<String, u64>> {
    let mut times = BTreeMap::new();
    for (name, line) in each_thread("schedstat")? {
        let ran = line.split(' ').next().and_then(|ran| ran.parse::<u64>().ok());
        *times.entry(name).or_default() += ran.unwrap_or_default();
    }
    Ok(times)
}

/// The name of each thread, and the content of one of its files.
fn each_thread(file: &str) -> io::Result<Vec<(String, String)>> {
    let read = |thread: &Path, file| {
        fs::read_to_string(thread.join(file)).unwrap_or_default().trim().to_owned()
    };
    let threads = fs::read_dir("/proc/self/task")?.flatten().map(|entry| entry.path());
    Ok(threads.map(|thread| (read(&thread, "comm"), read(&thread, file))).collect())
}
