//! Stacks from a timer's signal, and threads from /proc.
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

/// A stack for each thread: the function of the kernel in which it waits, and then its name.
///
/// # Errors
/// If the threads cannot be listed.
pub fn waiting_places() -> io::Result<Vec<(Vec<Name>, u64)>> {
    let sample = |(name, waits_in): (String, String)| {
        let place = if matches!(waits_in.as_str(), "" | "0") {
            "running"
        } else {
            &waits_in
        };
        (vec![place.into(), format!("thread {name}").into()], 1)
    };
    Ok(each_thread("wchan")?.into_iter().map(sample).collect())
}

/// How long the threads of each name have run.
///
/// # Errors
/// If the threads cannot be listed.
pub fn running_ns() -> io::Result<BTreeMap<String, u64>> {
    let mut times = BTreeMap::new();
    for (name, line) in each_thread("schedstat")? {
        let ran = line
            .split(' ')
            .next()
            .and_then(|ran| ran.parse::<u64>().ok());
        *times.entry(name).or_default() += ran.unwrap_or_default();
    }
    Ok(times)
}

/// The name of each thread, and the content of one of its files.
fn each_thread(file: &str) -> io::Result<Vec<(String, String)>> {
    let read = |thread: &Path, file| {
        crate::files::read_lossy(thread.join(file))
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    let threads = fs::read_dir("/proc/self/task")?
        .flatten()
        .map(|entry| entry.path());
    Ok(threads
        .map(|thread| (read(&thread, "comm"), read(&thread, file)))
        .collect())
}
