//! The load of each processor, from two readings of the time that it has spent in each state.

use std::collections::BTreeMap;

use super::form;
use super::readings::{Ticks, percent};

/// Remembers the times of each processor from the last reading, to compute the load since then.
#[derive(Clone, Debug, Default)]
pub struct CpuTimes(BTreeMap<String, Ticks>);

/// The percentage of an interval that a processor spent in each state.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuShares {
    pub user: f64,
    pub system: f64,
    pub idle: f64,
    /// The share spent waiting for I/O. Only Linux measures this.
    pub iowait: Option<f64>,
}

impl CpuTimes {
    /// Returns each processor's load since the previous call. The first call returns nothing.
    pub fn shares_since_last(&mut self) -> Vec<(String, CpuShares)> {
        self.shares(form::ticks())
    }

    fn shares(&mut self, now: BTreeMap<String, Ticks>) -> Vec<(String, CpuShares)> {
        let before = std::mem::replace(&mut self.0, now.clone());
        let mut shares = Vec::new();
        for (name, ticks) in now {
            if let Some(earlier) = before.get(&name)
                && let Some(load) = shares_between(earlier, &ticks)
            {
                shares.push((name, load));
            }
        }
        shares
    }
}

/// Computes a processor's load between two readings. Returns `None` if no time has passed, or if a
/// counter has overflowed so that the total went down.
fn shares_between(before: &Ticks, now: &Ticks) -> Option<CpuShares> {
    let elapsed = now.all.checked_sub(before.all)?;
    if elapsed == 0 {
        return None;
    }
    let share = |now: u64, before: u64| percent(now.saturating_sub(before), elapsed);
    Some(CpuShares {
        user: share(now.user, before.user),
        system: share(now.system, before.system),
        idle: share(now.idle, before.idle),
        iowait: now
            .iowait
            .zip(before.iowait)
            .map(|(now, before)| share(now, before)),
    })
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
