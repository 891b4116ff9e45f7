//! Profiling on Linux. Stacks are sampled on a timer's signal, and threads are read from /proc.
//!
//! Source: the manual page proc(5).

mod sampler;
mod stack;
mod symbols;

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

pub use self::sampler::Sampler;
use super::Name;

/// Returns one sample for each thread. Its stack has two frames: the kernel function in which the
/// thread waits, and the name of the thread.
///
/// # Errors
/// If the threads cannot be listed.
pub fn waiting_places() -> io::Result<Vec<(Vec<Name>, u64)>> {
    let mut samples = Vec::new();
    for (name, waits_in) in each_thread("wchan")? {
        // The file `wchan` holds `0` for a thread that is not waiting.
        let place = if matches!(waits_in.as_str(), "" | "0") {
            "running"
        } else {
            &waits_in
        };
        let stack = vec![place.into(), format!("thread {name}").into()];
        let count = 1;
        samples.push((stack, count));
    }
    Ok(samples)
}

/// Returns how long the threads have run, in nanoseconds, summed by thread name.
///
/// # Errors
/// If the threads cannot be listed.
pub fn running_ns() -> io::Result<BTreeMap<String, u64>> {
    let mut times = BTreeMap::new();
    for (name, line) in each_thread("schedstat")? {
        // The first number in `schedstat` is the time that the thread has spent on a CPU.
        let first_word = line.split(' ').next().unwrap_or_default();
        let cpu_ns: u64 = first_word.parse().unwrap_or_default();
        *times.entry(name).or_default() += cpu_ns;
    }
    Ok(times)
}

/// Returns the name of each thread, together with the content of `file` in its /proc directory.
fn each_thread(file: &str) -> io::Result<Vec<(String, String)>> {
    let mut threads = Vec::new();
    for entry in fs::read_dir("/proc/self/task")?.flatten() {
        let directory = entry.path();
        let name = read_thread_file(&directory, "comm");
        let content = read_thread_file(&directory, file);
        threads.push((name, content));
    }
    Ok(threads)
}

/// Returns an empty string if the file cannot be read, for example because the thread has exited.
fn read_thread_file(directory: &Path, file: &str) -> String {
    let content = crate::files::read_lossy(directory.join(file)).unwrap_or_default();
    content.trim().to_owned()
}
