//! Counts operations, events and faults. Faults are counted in total and while the server writes a
//! snapshot or the agent writes to the catalog.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tribune_sorted::SortedMap;
use tribune_storage::crash_disk::DiskStats;

/// The name of a count.
type Name = Cow<'static, str>;

/// The counts of one or more worlds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    pub simulated: Duration,
    /// The part of it with several servers.
    pub clustered: Duration,
    /// The acknowledged operations by name. The part before a colon is their group.
    pub operations: BTreeMap<Name, u64>,
    /// Other counts by name.
    pub counts: BTreeMap<Name, u64>,
    /// The faults by name: how often in total, and how often during a write.
    pub faults: BTreeMap<Name, (u64, u64)>,
}

impl Stats {
    /// Counts an acknowledged operation.
    pub fn done(&mut self, what: &'static str) {
        *self.operations.entry(Cow::Borrowed(what)).or_default() += 1;
    }

    /// Adds to a count.
    pub fn count(&mut self, what: &'static str, times: u64) {
        *self.counts.entry(Cow::Borrowed(what)).or_default() += times;
    }

    /// The value of a count.
    pub fn counted(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    /// Counts a fault that had an effect.
    pub fn count_fault(&mut self, what: &'static str, in_the_middle: bool) {
        let count = self.faults.entry(Cow::Borrowed(what)).or_default();
        count.0 += 1;
        count.1 += u64::from(in_the_middle);
    }

    /// Adds the counts of the disk, in total and during a write.
    pub fn disk(&mut self, all: &DiskStats, during: &DiskStats) {
        let pairs = all.named().into_iter().zip(during.named());
        for ((name, all), (_, during)) in pairs {
            let count = self.faults.entry(Cow::Borrowed(name)).or_default();
            count.0 += all;
            count.1 += during;
        }
    }

    /// The number of acknowledged operations.
    pub fn acknowledged(&self) -> u64 {
        self.operations.values().sum()
    }

    /// The number of operations in each group. Operations without a colon belong to none.
    pub fn groups(&self) -> SortedMap<&str, u64> {
        let mut groups = SortedMap::new();
        for (name, count) in &self.operations {
            if let Some((group, _)) = name.split_once(':') {
                *groups.entry(group).or_default() += count;
            }
        }
        groups
    }

    /// Adds the counts of another world.
    pub fn add(&mut self, other: &Stats) {
        self.simulated += other.simulated;
        self.clustered += other.clustered;
        for (name, count) in &other.operations {
            *self.operations.entry(name.clone()).or_default() += count;
        }
        for (name, count) in &other.counts {
            *self.counts.entry(name.clone()).or_default() += count;
        }
        for (name, (all, during)) in &other.faults {
            let count = self.faults.entry(name.clone()).or_default();
            count.0 += all;
            count.1 += during;
        }
    }
}
