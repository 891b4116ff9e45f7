//! Where the process spends its processor time. A timer of the system interrupts the thread that
//! runs, and that thread records its own stack.
//!
//! Invariant: the handler of the signal neither allocates nor waits for a lock.
#![expect(
    unsafe_code,
    reason = "signal handlers and interval timers have no safe interface"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::{io, ptr};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

use super::stack::{self, DEPTH_MAX, Stack};
use super::symbols;
use crate::profile::Name;

/// The processor time between two samples.
const PERIOD_US: u32 = 10_000;
/// The number of samples that are buffered between calls of `Sampler::count`. Further ones are
/// lost.
const WAITING_MAX: usize = 1024;
/// The maximum number of distinct stacks, which take 16 MiB. Samples of further stacks are counted
/// under an empty stack.
const STACKS_MAX: usize = 32_768;

/// The samples that have not been counted yet. `None` while no profile is running.
static SAMPLES: Mutex<Option<Vec<Stack>>> = Mutex::new(None);

/// Samples the stacks of this process while it exists.
pub struct Sampler {
    sampling: Sampling,
    counts: BTreeMap<Stack, u64>,
}

impl Sampler {
    /// Starts to sample stacks.
    ///
    /// # Errors
    /// Fails if another profile is already running.
    pub fn start() -> io::Result<Sampler> {
        Ok(Sampler {
            sampling: Sampling::start()?,
            counts: BTreeMap::new(),
        })
    }

    /// Counts the buffered samples, which frees the buffer. Call this several times a second.
    pub fn count(&mut self) {
        let mut samples = SAMPLES.lock().unwrap_or_else(PoisonError::into_inner);
        for stack in samples.iter_mut().flat_map(|samples| samples.drain(..)) {
            let can_store = self.counts.len() < STACKS_MAX || self.counts.contains_key(&stack);
            let key = if can_store { stack } else { [0; DEPTH_MAX] };
            *self.counts.entry(key).or_default() += 1;
        }
    }

    /// Stops sampling, and returns each stack with its processor time in nanoseconds. The innermost
    /// function comes first. To find the function names, this reads the program's file.
    pub fn finish(self) -> Vec<(Vec<Name>, u64)> {
        drop(self.sampling);
        with_names(self.counts)
    }
}

fn with_names(counts: BTreeMap<Stack, u64>) -> Vec<(Vec<Name>, u64)> {
    let mut addresses = BTreeSet::new();
    addresses.extend(counts.keys().flatten().filter(|address| **address != 0));
    let known = symbols::names(&addresses);
    let samples = counts.into_iter().map(|(stack, count)| {
        let names = stack
            .iter()
            .map_while(|address| known.get(address).cloned());
        let mut names: Vec<Name> = names.collect();
        // Remove the innermost frames, up to the signal handler and the system's trampoline that
        // returns from it.
        let handler = names
            .iter()
            .rposition(|name| name.ends_with("sampler::take_sample"));
        if let Some(handler) = handler {
            names.drain(..names.len().min(handler + 2));
        }
        (names, count * u64::from(PERIOD_US) * 1000)
    });
    samples.collect()
}

/// A guard that keeps the sampling timer running until it is dropped.
struct Sampling;

impl Sampling {
    fn start() -> io::Result<Sampling> {
        match &mut *SAMPLES.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(_) => return Err(io::Error::other("another CPU profile is already running")),
            samples => *samples = Some(Vec::with_capacity(WAITING_MAX)),
        }
        let sampling = Sampling;
        // The first walk of a stack may allocate, so it must not happen in the signal handler.
        stack::current();
        let handler = SigHandler::Handler(take_sample);
        let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
        // SAFETY: the handler neither allocates nor blocks. It stays installed, since a late
        // signal would otherwise end the process.
        unsafe { sigaction(Signal::SIGPROF, &action) }?;
        set_timer(PERIOD_US)?;
        Ok(sampling)
    }
}

impl Drop for Sampling {
    fn drop(&mut self) {
        // A period of zero stops the timer, which cannot fail.
        let _ = set_timer(0);
        *SAMPLES.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

fn set_timer(period_us: u32) -> io::Result<()> {
    let period = libc::timeval {
        tv_sec: 0,
        tv_usec: period_us.into(),
    };
    let timer = libc::itimerval {
        it_interval: period,
        it_value: period,
    };
    // SAFETY: the call only reads `timer`.
    let result = unsafe { libc::setitimer(libc::ITIMER_PROF, &timer, ptr::null_mut()) };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

extern "C" fn take_sample(_signal: libc::c_int) {
    // If the lock is held by another thread or by the interrupted code, this sample is dropped.
    let Ok(mut samples) = SAMPLES.try_lock() else {
        return;
    };
    // Pushing beyond the reserved capacity would allocate.
    if let Some(samples) = samples.as_mut()
        && samples.len() < WAITING_MAX
    {
        samples.push(stack::current());
    }
}
