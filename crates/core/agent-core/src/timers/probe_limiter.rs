//! Limits how many probes run at a time. A probe is one run of a health check. Slow probes and
//! programs have limits of their own, so that a target that hangs does not delay quick probes.
//!
//! Invariant: a probe counts from its start until its result arrives, even if its check is removed
//! meanwhile.

use std::collections::VecDeque;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::ids::CheckId;

/// The limits on how many probes run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbesMax {
    /// How many quick network checks may run concurrently. A check is quick if its last run took
    /// less than `SLOW`. Slower checks count against the limit `slow` instead, so that they cannot
    /// hold up the quick ones.
    pub quick: usize,
    /// The limit on concurrent runs of slow network checks. A check is slow if its last run took
    /// `SLOW` or longer. Slow script and Docker checks have a separate limit of the same size.
    pub slow: usize,
    /// How many script and Docker checks may run concurrently. The limit is low, because each of
    /// them starts a process.
    ///
    /// A check whose last run took `SLOW` or longer counts against the limit `slow` instead, so
    /// that hanging scripts cannot hold up the others.
    pub programs: usize,
}

impl ProbesMax {
    /// The default limits on concurrent probes, which suit any machine.
    pub const DEFAULT: ProbesMax = ProbesMax {
        quick: 2048,
        slow: 4096,
        programs: 64,
    };

    fn for_class(&self, class: ProbeClass) -> usize {
        let limit = if class.is_slow {
            self.slow
        } else if class.is_program {
            self.programs
        } else {
            self.quick
        };
        limit.max(1)
    }
}

/// A check whose last probe took at least this long counts as slow. Slow checks have their own
/// concurrency limit, so that they cannot hold up quick ones.
pub const SLOW: Duration = Duration::from_secs(1);

/// Selects the concurrency limit that applies to a run of a health check. A check is slow if its
/// last run took `SLOW` or longer. Waiting checks start in the derived sort order of this type, so
/// slow ones come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProbeClass {
    pub is_slow: bool,
    pub is_program: bool,
}

/// A check's id, and the generation that identifies one registration of it.
pub(crate) type Registration = (CheckId, u64);

/// The running probes, and those that wait.
#[derive(Debug)]
pub(crate) struct ProbeLimiter {
    limits: ProbesMax,
    running: SortedMap<Registration, ProbeClass>,
    classes: SortedMap<ProbeClass, ClassState>,
}

/// The running and waiting health check probes that share one concurrency limit, such as all slow
/// network probes.
#[derive(Debug, Default)]
struct ClassState {
    running_count: usize,
    waiting: VecDeque<Registration>,
}

impl ProbeLimiter {
    pub fn new(limits: ProbesMax) -> ProbeLimiter {
        ProbeLimiter {
            limits,
            running: SortedMap::new(),
            classes: SortedMap::new(),
        }
    }

    /// Asks to start a probe. If the concurrency limit for probes of this `class` is not reached,
    /// counts the probe as running and returns true. Otherwise queues the probe and returns false.
    pub fn enter(&mut self, registration: Registration, class: ProbeClass) -> bool {
        let state = self.classes.entry(class).or_default();
        if state.running_count >= self.limits.for_class(class) {
            state.waiting.push_back(registration);
            return false;
        }
        state.running_count += 1;
        self.running.insert(registration, class);
        true
    }

    /// Frees the slot of a probe that has finished. Returns false if the probe was not running.
    pub fn leave(&mut self, registration: &Registration) -> bool {
        let Some(class) = self.running.remove(registration) else {
            return false;
        };
        if let Some(state) = self.classes.get_mut(&class) {
            state.running_count -= 1;
        }
        true
    }

    /// Dequeues the next probe for which a slot is free. The slot is not taken yet, because the
    /// probe's check may have been removed while it waited. If the check still exists, call
    /// `enter`.
    pub fn next(&mut self) -> Option<Registration> {
        for (class, state) in &mut self.classes {
            let has_room = state.running_count < self.limits.for_class(*class);
            if has_room && !state.waiting.is_empty() {
                return state.waiting.pop_front();
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK_LANE: ProbeClass = ProbeClass {
        is_program: false,
        is_slow: false,
    };
    const SLOW_LANE: ProbeClass = ProbeClass {
        is_program: false,
        is_slow: true,
    };

    fn limiter() -> ProbeLimiter {
        ProbeLimiter::new(ProbesMax {
            quick: 2,
            slow: 1,
            programs: 1,
        })
    }

    #[test]
    fn waiting_probes_start_in_the_order_of_their_arrival() {
        let mut limiter = limiter();
        let ids: Vec<Registration> = (0..4)
            .map(|n| (format!("c{n}").as_str().into(), n))
            .collect();
        let entered: Vec<bool> = ids
            .iter()
            .map(|id| limiter.enter(id.clone(), QUICK_LANE))
            .collect();
        assert_eq!(entered, [true, true, false, false]);
        assert_eq!((limiter.running.len(), limiter.next()), (2, None));
        assert!(limiter.leave(&ids[1]) && !limiter.leave(&ids[1]) && !limiter.leave(&ids[2]));
        assert_eq!(limiter.next(), Some(ids[2].clone()));
        assert!(limiter.enter(ids[2].clone(), QUICK_LANE));
        assert_eq!(limiter.next(), None);
    }

    #[test]
    fn slow_probes_do_not_delay_quick_ones() {
        let mut limiter = limiter();
        assert!(limiter.enter(("a".into(), 1), SLOW_LANE));
        assert!(!limiter.enter(("b".into(), 1), SLOW_LANE));
        assert!(limiter.enter(("c".into(), 1), QUICK_LANE));
        assert!(limiter.enter(
            ("d".into(), 1),
            ProbeClass {
                is_program: true,
                is_slow: false
            }
        ));
    }
}
