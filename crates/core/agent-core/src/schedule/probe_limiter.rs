//! Limits how many probes run at a time. Slow probes and programs have limits of their own, so that
//! a target that hangs does not delay quick probes.
//! Invariant: a probe counts from its start until its result arrives, even if its check is removed
//! meanwhile.

use std::collections::VecDeque;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::ids::CheckId;

/// The most probes that run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbesMax {
    /// Probes whose last run was quick: more than a thousand a second if each takes a second.
    pub quick: usize,
    /// Probes whose last run took `SLOW` or longer; the same number again for slow programs.
    pub slow: usize,
    /// Programs whose last run was quick: more would only slow each other down.
    pub programs: usize,
}

impl ProbesMax {
    /// Limits that suit any machine.
    pub const DEFAULT: ProbesMax = ProbesMax {
        quick: 2048,
        slow: 4096,
        programs: 64,
    };

    fn of(&self, lane: Lane) -> usize {
        let limit = match lane {
            Lane { is_slow: true, .. } => self.slow,
            Lane {
                is_program: true, ..
            } => self.programs,
            Lane { .. } => self.quick,
        };
        limit.max(1)
    }
}

/// A run that takes this long or longer is slow.
pub const SLOW: Duration = Duration::from_secs(1);

/// The probes that share a limit. Quick ones start first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub is_slow: bool,
    pub is_program: bool,
}

/// A check with the number of its registration.
pub(crate) type Registration = (CheckId, u64);

/// The running probes, and those that wait.
#[derive(Debug)]
pub(crate) struct ProbeLimiter {
    limits: ProbesMax,
    running: SortedMap<Registration, Lane>,
    /// For each lane the number of running probes, and the waiting ones.
    lanes: SortedMap<Lane, (usize, VecDeque<Registration>)>,
}

impl ProbeLimiter {
    pub fn new(limits: ProbesMax) -> ProbeLimiter {
        ProbeLimiter {
            limits,
            running: SortedMap::new(),
            lanes: SortedMap::new(),
        }
    }

    /// True if the probe may start now, which counts it as running. Otherwise it waits.
    pub fn enter(&mut self, registration: Registration, lane: Lane) -> bool {
        let (running, waiting) = self.lanes.entry(lane).or_default();
        if *running >= self.limits.of(lane) {
            waiting.push_back(registration);
            return false;
        }
        *running += 1;
        self.running.insert(registration, lane);
        true
    }

    /// A probe has ended; false if it was not running.
    pub fn leave(&mut self, registration: &Registration) -> bool {
        let Some(lane) = self.running.remove(registration) else {
            return false;
        };
        if let Some((running, _)) = self.lanes.get_mut(&lane) {
            *running -= 1;
        }
        true
    }

    /// The next waiting probe that may start. It does not count as running yet: its check may be
    /// gone.
    pub fn next(&mut self) -> Option<Registration> {
        let has_room = |lane: &Lane, running: usize| running < self.limits.of(*lane);
        let mut lanes = self
            .lanes
            .iter_mut()
            .filter(|(lane, queue)| has_room(lane, queue.0));
        lanes.find_map(|(_, (_, waiting))| waiting.pop_front())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK_LANE: Lane = Lane {
        is_program: false,
        is_slow: false,
    };
    const SLOW_LANE: Lane = Lane {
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
            Lane {
                is_program: true,
                is_slow: false
            }
        ));
    }
}
