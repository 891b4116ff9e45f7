//! How long a suspected node has to answer. Each other node that suspects it too shortens the time,
//! so a single node with a bad connection seldom declares others dead. Nobody waits for the word of
//! a node that does not answer itself.
//!
//! Source: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
//! Detection", 2018, section IV.B.

use std::time::Duration;

use crate::config::Timing;

#[derive(Clone, Debug)]
pub(crate) struct Suspicion {
    started_at: Duration,
    /// The first one began the suspicion; the others confirmed it.
    accusers: Vec<Box<str>>,
    /// With so many confirmations the time is the shortest.
    pub confirmations_max: usize,
    min: Duration,
    max: Duration,
    /// How often the node was probed again at the end.
    pub last_chances: u32,
}

impl Suspicion {
    /// A suspicion in a pool with `nodes` nodes.
    pub fn new(now: Duration, from: &str, nodes: usize, timing: &Timing) -> Self {
        let wanted = usize::try_from(timing.suspicion_mult.saturating_sub(2));
        let confirmations_max = wanted.unwrap_or_default();
        let min = timing.probe_interval.mul_f64(scale(nodes)) * timing.suspicion_mult;
        let max = min * timing.suspicion_max_mult;
        let accusers = vec![from.into()];
        Self {
            started_at: now,
            accusers,
            confirmations_max,
            min,
            max,
            last_chances: 0,
        }
    }

    /// Counts an accuser. True if it is a new one and shortens the time.
    pub fn confirm(&mut self, from: &str) -> bool {
        let is_new = self.accusers.iter().all(|accuser| **accuser != *from);
        let is_new = is_new && self.last_chances == 0;
        let counts = is_new && self.accusers.len() <= self.confirmations_max;
        if counts {
            self.accusers.push(from.into());
        }
        counts
    }

    /// Whether somebody else than `own_name` suspects the node.
    pub fn has_other(&self, own_name: &str) -> bool {
        self.accusers.iter().any(|accuser| **accuser != *own_name)
    }

    /// Whether another node has not accused it yet.
    pub fn may_confirm(&self, name: &str) -> bool {
        self.accusers.iter().all(|accuser| **accuser != *name)
    }

    /// Uses the shortest time: the others know a new address of the node, and no longer care for
    /// this one.
    pub fn expect_no_confirmation(&mut self) {
        self.confirmations_max = 0;
    }

    /// When the node is declared dead, if it does not answer before. `witnesses` living nodes may
    /// still confirm the suspicion.
    pub fn deadline(&self, witnesses: usize) -> Duration {
        let possible = self.accusers.len() + witnesses;
        let accusers_max = possible.min(self.confirmations_max + 1);
        if accusers_max <= 1 {
            return self.started_at + self.min;
        }
        let log = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX)).ln();
        let part = log(self.accusers.len()) / log(accusers_max);
        let cut = self.max.saturating_sub(self.min).mul_f64(part.min(1.0));
        self.started_at + self.max.saturating_sub(cut)
    }
}

/// The logarithm to base 32 of the size of a pool, at least 1: news takes longer in a larger one.
/// memberlist has base 10. Here less is enough, since each node tries a suspected one itself.
fn scale(nodes: usize) -> f64 {
    f64::from(u32::try_from(nodes).unwrap_or(u32::MAX))
        .log(32.0)
        .max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmations_shorten_the_time() {
        let timing = Timing {
            probe_interval: Duration::from_secs(1),
            suspicion_mult: 4,
            ..Timing::default()
        };
        let mut suspicion = Suspicion::new(Duration::ZERO, "a", 10, &timing);
        let mut seconds = vec![suspicion.deadline(8).as_secs_f64()];
        for from in ["a", "b", "b", "c", "d"] {
            suspicion.confirm(from);
            seconds.push(suspicion.deadline(8).as_secs_f64());
        }
        // Measured with ten agents of serf: 11.4 s after one confirmation, 4.2 s after two.
        let expected = [24.0, 24.0, 11.38, 11.38, 4.0, 4.0];
        let is_near = |(a, b): (&f64, &f64)| (a - b).abs() < 0.01;
        assert!(seconds.iter().zip(&expected).all(is_near), "{seconds:?}");
    }

    #[test]
    fn nobody_waits_for_witnesses_that_do_not_exist() {
        let timing = Timing {
            suspicion_mult: 4,
            ..Timing::default()
        };
        let mut suspicion = Suspicion::new(Duration::ZERO, "a", 3, &timing);
        let shortest = timing.probe_interval * timing.suspicion_mult;
        assert_eq!(suspicion.deadline(0), shortest);
        assert!(suspicion.deadline(1) > shortest);
        suspicion.confirm("b");
        assert!(suspicion.deadline(1) > shortest && suspicion.deadline(0) == shortest);
    }
}
