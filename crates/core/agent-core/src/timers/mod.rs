//! Decides when the agent does its work. Timers say what is due, random delays keep thousands of
//! checks from being due at once, and a limit keeps running probes from using up all sockets.

pub mod probe_limiter;
pub mod timer_queue;

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_state::ids::CheckId;

use self::probe_limiter::{ProbeLimiter, ProbesMax};
use self::timer_queue::{Timer, TimerQueue};

#[derive(Debug)]
pub(crate) struct Schedule {
    pub timers: TimerQueue,
    /// Limits how many probes (runs of health checks) are in progress at once.
    pub limiter: ProbeLimiter,
    rng: ChaCha8Rng,
}

impl Schedule {
    pub fn new(seed: [u8; 32], probes_max: ProbesMax) -> Schedule {
        Schedule {
            timers: TimerQueue::default(),
            limiter: ProbeLimiter::new(probes_max),
            rng: ChaCha8Rng::from_seed(seed),
        }
    }

    /// Returns a random duration that is shorter than `span`.
    pub fn random(&mut self, span: Duration) -> Duration {
        random(&mut self.rng, span)
    }

    /// Clears all timers of a check.
    pub fn forget_check(&mut self, id: &CheckId) {
        for make_timer in TIMERS_OF_CHECK {
            self.timers.remove(&make_timer(id.clone()));
        }
    }
}

/// Returns a random duration that is shorter than `span`.
pub(crate) fn random(rng: &mut ChaCha8Rng, span: Duration) -> Duration {
    let fraction_below_one = f64::from(rng.next_u32()) / (f64::from(u32::MAX) + 1.0);
    span.mul_f64(fraction_below_one)
}

/// The constructors of all timers that belong to one check.
const TIMERS_OF_CHECK: [fn(CheckId) -> Timer; 6] = [
    Timer::Run,
    Timer::Ttl,
    Timer::Remove,
    Timer::Output,
    Timer::Reuse,
    Timer::Follow,
];
