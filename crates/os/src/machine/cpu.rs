//! The load of each processor, from two readings of the time that it has spent in each state.

use std::collections::BTreeMap;

use super::form;
use super::readings::{Ticks, percent};

/// The time that each processor spent up to the last call.
#[derive(Clone, Debug, Default)]
pub struct CpuTimes(BTreeMap<String, Ticks>);

/// How a processor spent a time, in percent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuShares {
    pub user: f64,
    pub system: f64,
    pub idle: f64,
    /// Only Linux counts this.
    pub iowait: Option<f64>,
}

impl CpuTimes {
    /// The shares of each processor since the last call; nothing at the first call.
    pub fn shares_since_last(&mut self) -> Vec<(String, CpuShares)> {
        self.shares(form::ticks())
    }

    fn shares(&mut self, now: BTreeMap<String, Ticks>) -> Vec<(String, CpuShares)> {
        let before = std::mem::replace(&mut self.0, now.clone());
        let of_processor = |(name, now): (String, Ticks)| {
            let before = before.get(&name)?;
            let all = now.all.checked_sub(before.all).filter(|all| *all > 0)?;
            let share = |now: u64, before: u64| percent(now.saturating_sub(before), all);
            let shares = CpuShares {
                user: share(now.user, before.user),
                system: share(now.system, before.system),
                idle: share(now.idle, before.idle),
                iowait: now
                    .iowait
                    .zip(before.iowait)
                    .map(|(now, before)| share(now, before)),
            };
            Some((name, shares))
        };
        now.into_iter().filter_map(of_processor).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_shares_cover_the_time_between_two_samples() {
        let first = Ticks {
            user: 10,
            system: 10,
            idle: 70,
            iowait: Some(10),
            all: 100,
        };
        let second = Ticks {
            user: 30,
            system: 20,
            idle: 130,
            iowait: Some(20),
            all: 200,
        };
        let third = Ticks {
            user: 130,
            iowait: None,
            all: 300,
            ..second
        };
        let mut times = CpuTimes::default();
        let mut shares = |ticks| {
            times
                .shares([("cpu0".to_owned(), ticks)].into())
                .pop()
                .map(|(_, shares)| shares)
        };
        assert_eq!(shares(first), None);
        let expected = CpuShares {
            user: 20.0,
            system: 10.0,
            idle: 60.0,
            iowait: Some(10.0),
        };
        assert_eq!(shares(second), Some(expected));
        let expected = CpuShares {
            user: 100.0,
            system: 0.0,
            idle: 0.0,
            iowait: None,
        };
        assert_eq!(shares(third), Some(expected));
        assert_eq!(shares(first), None, "a counter has overflowed");
    }
}
