//! A term has one leader.

use std::collections::BTreeMap;

use super::{RuleResult, hold};

/// The leader of each term.
#[derive(Debug, Default)]
pub struct Leaders(BTreeMap<u64, usize>);

impl Leaders {
    /// A server acts as the leader of a term.
    pub fn acts(&mut self, term: u64, server: usize) -> RuleResult {
        let leader = *self.0.entry(term).or_insert(server);
        hold("a term has one leader", leader == server, || {
            format!("servers {leader} and {server} both lead in term {term}")
        })
    }

    /// A disk receives an entry of a term. The first disk is that of the leader, since the others
    /// get the entry in a message, which names it.
    pub fn gives(&mut self, term: u64, server: usize) {
        self.0.entry(term).or_insert(server);
    }

    /// The leader of a term that has entries.
    pub fn of(&self, term: u64) -> usize {
        self.0.get(&term).copied().unwrap_or_default()
    }

    /// The newest term with a leader.
    pub fn newest_term(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(term, _)| *term)
    }
}
