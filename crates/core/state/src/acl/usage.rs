//! Counts which permissions each token uses, so that a policy can be written from them. A program
//! may touch millions of keys: once a token has many names, new ones count for their folder.
//!
//! Invariant: the counts are complete since they last began. At their limit they begin again.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::{Need, Rule};
use crate::NodeName;

/// The memory for the counts of one agent. They fit into one message.
const USAGE_BYTES_MAX: usize = 1 << 20;
/// After so many names of one token and kind, new ones count for their folder; after as many again
/// for their first folder, and then for all names.
const NAMES_PER_STEP: usize = 64;
/// A longer name counts for its folder.
const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, Default)]
pub struct UsageCounts(Mutex<Counts>);

/// The keys are hashes, so that to count allocates nothing.
#[derive(Debug, Default)]
struct Counts {
    uses: BTreeMap<u64, UsedRight>,
    names: SortedMap<u64, usize>,
    bytes: usize,
    restarts: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct UsedRight {
    pub accessor: String,
    /// Set where an agent notes who sends requests without a token. The rule is then approximate.
    pub client: Option<IpAddr>,
    pub rule: Rule,
    pub count: u64,
}

/// The counts of one agent, for the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct UsageReport {
    pub node: NodeName,
    /// When they began, in milliseconds since 1970.
    pub since_ms: u64,
    /// What lacks a valid token: kinds of the agent's own tokens, services and checks.
    pub missing_tokens: Vec<String>,
    pub uses: Vec<UsedRight>,
}

impl UsageCounts {
    pub fn count(&self, accessor: &str, client: Option<IpAddr>, need: Need<'_>) {
        let group = hash(&(accessor, client, need.resource));
        let mut counts = self.lock();
        if let Some(used) = counts.uses.get_mut(&hash(&(group, need))) {
            used.count += 1;
            return;
        }
        if counts.bytes >= USAGE_BYTES_MAX {
            *counts = Counts {
                restarts: counts.restarts + 1,
                ..Counts::default()
            };
        }
        let Counts {
            uses, names, bytes, ..
        } = &mut *counts;
        let names = names.entry(group).or_default();
        let need = widened(need, *names / NAMES_PER_STEP);
        let used = uses.entry(hash(&(group, need))).or_insert_with(|| {
            *names += 1;
            *bytes += size_of::<UsedRight>() + accessor.len() + need.name.len();
            UsedRight {
                accessor: accessor.to_owned(),
                client,
                rule: need.rule(),
                count: 0,
            }
        });
        used.count += 1;
    }

    /// How often the counts began again, and how many there are.
    pub fn version(&self) -> (u64, usize) {
        let counts = self.lock();
        (counts.restarts, counts.uses.len())
    }

    pub fn all(&self) -> Vec<UsedRight> {
        self.lock().uses.values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn widened(need: Need<'_>, step: usize) -> Need<'_> {
    let mut bytes = need.name.iter().take(NAME_BYTES_MAX);
    let slash = match step {
        0 if need.name.len() <= NAME_BYTES_MAX => return need,
        0 | 1 => bytes.rposition(|byte| *byte == b'/'),
        2 => bytes.position(|byte| *byte == b'/'),
        _ => None,
    };
    Need {
        name: slash
            .and_then(|at| need.name.get(..=at))
            .unwrap_or_default(),
        ..need
    }
    .and_below()
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
