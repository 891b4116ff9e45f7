//! The profiler for systems other than Linux. It reports the processor time of the whole process as
//! one sample (a call stack with a value), whose name explains that no details are available.
//!
//! No stacks are recorded: no manual page of macOS promises that a signal handler may call the
//! unwinder, and a profile must not put the agent at risk.

use std::collections::BTreeMap;
use std::io;

use super::Name;
use crate::clock;

/// Measures how much processor time this process uses after the sampler is created.
pub struct Sampler {
    start_ns: u64,
    counted_ns: u64,
}

impl Sampler {
    /// Starts to measure processor time.
    ///
    /// # Errors
    /// Never fails. The `Result` matches the signature of the Linux implementation.
    pub fn start() -> io::Result<Sampler> {
        Ok(Sampler {
            start_ns: process_ns(),
            counted_ns: 0,
        })
    }

    /// Records the processor time that the process has used since the sampler started.
    pub fn count(&mut self) {
        self.counted_ns = process_ns().saturating_sub(self.start_ns);
    }

    /// Returns a single sample that contains all the nanoseconds recorded by `count`.
    pub fn finish(self) -> Vec<(Vec<Name>, u64)> {
        let stack = vec!["all functions (stacks are not available on this system)".into()];
        vec![(stack, self.counted_ns)]
    }
}

/// Returns a single placeholder sample for the whole process, because threads cannot be listed.
///
/// # Errors
/// Never fails. The `Result` matches the signature of the Linux implementation.
pub fn waiting_places() -> io::Result<Vec<(Vec<Name>, u64)>> {
    let stack = vec!["the process (threads are not available on this system)".into()];
    let thread_count = 1;
    Ok(vec![(stack, thread_count)])
}

/// How long all threads together have run.
///
/// # Errors
/// Never fails. The `Result` matches the signature of the Linux implementation.
pub fn running_ns() -> io::Result<BTreeMap<String, u64>> {
    Ok(BTreeMap::from([("all threads".to_owned(), process_ns())]))
}

fn process_ns() -> u64 {
    clock::read(libc::CLOCK_PROCESS_CPUTIME_ID)
        .as_nanos()
        .try_into()
        .unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_the_time_of_the_process_and_says_what_is_missing() {
        let mut sampler = Sampler::start().unwrap();
        let ran_ns = || running_ns().unwrap()["all threads"];
        let until_ns = ran_ns() + 1_000_000;
        while ran_ns() < until_ns {}
        sampler.count();
        let samples = sampler.finish();
        assert!(samples[0].1 >= 1_000_000, "{samples:?}");
        for (stack, _) in samples.iter().chain(&waiting_places().unwrap()) {
            assert!(
                stack[0].contains("not available on this system"),
                "{stack:?}"
            );
        }
    }
}
