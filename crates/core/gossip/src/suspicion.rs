//! Computes how long a suspected node has to answer. Each additional node that suspects it shortens
//! the time, so a single node with a bad connection seldom declares others dead. A suspicion never
//! waits for a confirmation from a node that is not answering itself.
//!
//! The *accusers* are the node that raised the suspicion and the nodes that have confirmed it.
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
    /// The timeout once enough nodes have confirmed the suspicion.
    timeout_min: Duration,
    /// The timeout while no node has confirmed the suspicion.
    timeout_max: Duration,
    /// A suspect gets a few last probes just before it is declared dead. This counts how many of
    /// them have been sent.
    pub final_probes: u32,
}

impl Suspicion {
    /// Starts a suspicion that the node `from` has raised, in a pool of `nodes` nodes.
    pub fn new(now: Duration, from: &str, nodes: usize, timing: &Timing) -> Self {
        let confirmations_max = confirmations_for_minimum(timing);
        let timeout_min =
            timing.probe_interval.mul_f64(pool_size_factor(nodes)) * timing.suspicion_mult;
        let timeout_max = timeout_min * timing.suspicion_max_mult;
        let accusers = vec![from.into()];
        Self {
            started_at: now,
            accusers,
            confirmations_max,
            timeout_min,
            timeout_max,
            final_probes: 0,
        }
    }

    /// Records that the node `from` also suspects the suspect. Returns true if that shortens the
    /// time until the suspect is declared dead.
    pub fn confirm(&mut self, from: &str) -> bool {
        let is_final_stage = self.final_probes > 0;
        let needs_confirmations = self.accusers.len() < self.accusers_wanted();
        let shortens_timeout = self.may_confirm(from) && !is_final_stage && needs_confirmations;
        if shortens_timeout {
            self.accusers.push(from.into());
        }
        shortens_timeout
    }

    /// Returns the number of accusers that reduces the timeout to its minimum: the node that has
    /// raised the suspicion, and those that confirm it.
    fn accusers_wanted(&self) -> usize {
        self.confirmations_max + 1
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

    /// Returns the time at which the suspect is declared dead unless it answers.
    /// `possible_confirmations` is the number of live nodes that could still confirm the suspicion.
    pub fn deadline(&self, possible_confirmations: usize) -> Duration {
        let possible_accusers = self.accusers.len() + possible_confirmations;
        // Do not wait for more accusers than the pool can provide.
        let awaited_accusers = possible_accusers.min(self.accusers_wanted());
        if awaited_accusers <= 1 {
            return self.started_at + self.timeout_min;
        }
        // The timeout falls logarithmically: `progress` is 0 with one accuser, and 1 with
        // `awaited_accusers` of them.
        let progress = to_f64(self.accusers.len()).ln() / to_f64(awaited_accusers).ln();
        let reduction_max = self.timeout_max.saturating_sub(self.timeout_min);
        let reduction = reduction_max.mul_f64(progress.min(1.0));
        self.started_at + self.timeout_max.saturating_sub(reduction)
    }
}

/// Returns how many confirmations reduce a suspicion's timeout to its minimum. The number has no
/// setting of its own, and is derived from `suspicion_mult`. With a `suspicion_mult` of 4, serf's
/// agents were measured to need two confirmations, and this formula gives the same.
fn confirmations_for_minimum(timing: &Timing) -> usize {
    usize::try_from(timing.suspicion_mult.saturating_sub(2)).unwrap_or_default()
}

/// Returns the factor by which suspicions last longer in a large pool, where gossip is slower. The
/// factor is the base-32 logarithm of the pool size, and at least 1. memberlist uses base 10, but a
/// smaller factor is enough here, because every node probes a suspect itself.
fn pool_size_factor(nodes: usize) -> f64 {
    to_f64(nodes).log(32.0).max(1.0)
}

fn to_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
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
