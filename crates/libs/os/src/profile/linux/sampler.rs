//! Measures where the process spends its processor time.
//!
//! A system timer sends `SIGPROF` to whichever thread is running. The signal handler,
//! `take_sample`, pushes that thread's stack into the preallocated buffer `SAMPLES`. Outside the
//! handler, `Sampler::count` regularly empties the buffer and counts how often each stack occurred.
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
/// The value that fills the unused end of a `Stack`.
const NO_ADDRESS: usize = 0;
const EMPTY_STACK: Stack = [NO_ADDRESS; DEPTH_MAX];
const NANOS_PER_MICRO: u64 = 1000;

/// The samples that have not been counted yet. `None` while no profile is running.
static SAMPLES: Mutex<Option<Vec<Stack>>> = Mutex::new(None);

/// A CPU profiler that samples the stacks of this process's threads. Sampling runs until this value
/// is finished or dropped.
pub struct Sampler {
    sampling: Sampling,
    /// The number of samples of each stack.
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

    /// Removes the stack samples from the buffer that the signal handler fills, and adds them to
    /// the totals in `self.counts`. Call this several times a second, so that the buffer has room
    /// for new samples.
    pub fn count(&mut self) {
        let mut samples = SAMPLES.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(buffer) = samples.as_mut() else {
            return;
        };
        for stack in buffer.drain(..) {
            let can_store = self.counts.len() < STACKS_MAX || self.counts.contains_key(&stack);
            let key = if can_store { stack } else { EMPTY_STACK };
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

/// Converts the addresses of each stack to function names, and its count to nanoseconds.
fn with_names(counts: BTreeMap<Stack, u64>) -> Vec<(Vec<Name>, u64)> {
    let mut addresses = BTreeSet::new();
    addresses.extend(
        counts
            .keys()
            .flatten()
            .filter(|address| **address != NO_ADDRESS),
    );
    let name_by_address = symbols::names(&addresses);
    let samples = counts.into_iter().map(|(stack, count)| {
        let mut names: Vec<Name> = stack
            .iter()
            .map_while(|address| name_by_address.get(address).cloned())
            .collect();
        remove_handler_frames(&mut names);
        (names, count * u64::from(PERIOD_US) * NANOS_PER_MICRO)
    });
    samples.collect()
}

/// Removes the innermost frames, up to the signal handler and the system's trampoline that returns
/// from it.
fn remove_handler_frames(names: &mut Vec<Name>) {
    let handler = names
        .iter()
        .rposition(|name| name.ends_with("sampler::take_sample"));
    if let Some(handler) = handler {
        let trampoline = handler + 1;
        let frames_to_remove = names.len().min(trampoline + 1);
        names.drain(..frames_to_remove);
    }
}

/// A guard that keeps the sampling timer running until it is dropped.
struct Sampling;

impl Sampling {
    fn start() -> io::Result<Sampling> {
        {
            let mut samples = SAMPLES.lock().unwrap_or_else(PoisonError::into_inner);
            if samples.is_some() {
                return Err(io::Error::other("another CPU profile is already running"));
            }
            *samples = Some(Vec::with_capacity(WAITING_MAX));
        }
        // Create the guard now, so that it frees the buffer if one of the next steps fails.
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

/// Makes the system send `SIGPROF` each time the process has used `period_us` of processor time.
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

/// The handler of `SIGPROF`. It records the stack of the interrupted thread.
extern "C" fn take_sample(_signal: libc::c_int) {
    // If the lock is held by another thread or by the interrupted code, this sample is dropped.
    let Ok(mut samples) = SAMPLES.try_lock() else {
        return;
    };
    // A signal handler must not allocate, because it may have interrupted the allocator. So drop
    // the sample if the preallocated buffer is full.
    if let Some(buffer) = samples.as_mut()
        && buffer.len() < WAITING_MAX
    {
        buffer.push(stack::current());
    }
}
