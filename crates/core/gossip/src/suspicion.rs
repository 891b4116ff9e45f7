//! Computes how long a suspected node has to answer. Each additional node that suspects it shortens
//! the time, so a single node with a bad connection seldom declares others dead. A suspicion never
//! waits for a confirmation from a node that is not answering itself.
//!
//! Source: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
//! Detection", 2018, section IV.B.

use std::time::Duration;

use crate::config::Timing;

#[derive(Clone, Debug)]
pub(crate) struct Suspicion {
    started_at: Duration,
    /// The node that raised the suspicion, followed by the nodes that have confirmed it.
    accusers: Vec<Box<str>>,
    /// The number of confirmations that reduces the timeout to its minimum.
    pub confirmations_max: usize,
    min: Duration,
    max: Duration,
    /// A suspect gets a few last probes just before it is declared dead. This counts how many of
    /// them have been sent.
    pub final_probes: u32,
}

impl Suspicion {
    /// Starts a suspicion that the node `from` has raised, in a pool of `nodes` nodes.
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
            final_probes: 0,
        }
    }

    /// Records that the node `from` also suspects the suspect. Returns true if that shortens the
    /// time until the suspect is declared dead.
    pub fn confirm(&mut self, from: &str) -> bool {
        let counts = self.may_confirm(from)
            && self.final_probes == 0
            && self.accusers.len() <= self.confirmations_max;
        if counts {
            self.accusers.push(from.into());
        }
        counts
    }

    /// Returns true if any node other than `own_name` suspects the node.
    pub fn has_other_accuser(&self, own_name: &str) -> bool {
        self.accusers.iter().any(|accuser| **accuser != *own_name)
    }

    /// Returns true if the node `name` has not raised or confirmed this suspicion yet.
    pub fn may_confirm(&self, name: &str) -> bool {
        self.accusers.iter().all(|accuser| **accuser != *name)
    }

    /// Switches to the minimum timeout. This is for a suspect that has reappeared at a new address:
    /// the other nodes no longer probe the old address, so they will not confirm the suspicion.
    pub fn expect_no_confirmation(&mut self) {
        self.confirmations_max = 0;
    }

    /// Returns the time at which the suspect is declared dead unless it answers. `witnesses` is the
    /// number of live nodes that could still confirm the suspicion.
    pub fn deadline(&self, witnesses: usize) -> Duration {
        let possible = self.accusers.len() + witnesses;
        let accusers_max = possible.min(self.confirmations_max + 1);
        if accusers_max <= 1 {
            return self.started_at + self.min;
        }
        let log = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX)).ln();
        let progress = log(self.accusers.len()) / log(accusers_max);
        let reduction = self.max.saturating_sub(self.min).mul_f64(progress.min(1.0));
        self.started_at + self.max.saturating_sub(reduction)
    }
}

/// Returns the factor by which suspicions last longer in a large pool, where gossip is slower. The
/// factor is the base-32 logarithm of the pool size, and at least 1. memberlist uses base 10, but a
/// smaller factor is enough here, because every node probes a suspect itself.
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
