//! The same entries produce the same state: each log index has one chain hash, over all restarts,
//! from entries as well as from a snapshot.

use std::collections::BTreeMap;

use super::{RuleResult, hold};

/// The chain hash of each published index.
#[derive(Debug, Default)]
pub struct Chain(BTreeMap<u64, u64>);

impl Chain {
    /// A state with this chain hash was published or restored.
    pub fn seen(&mut self, at: u64, chain: u64) -> RuleResult {
        let before = *self.0.entry(at).or_insert(chain);
        hold("same entries, same chain", before == chain, || {
            format!("position {at} has chain {chain:016x} and had {before:016x}")
        })
    }
}
