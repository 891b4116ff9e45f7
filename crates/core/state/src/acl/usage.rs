//! Counts which permissions each token uses, so that a policy can be written from the counts. A
//! program may access millions of keys, so once a token has used many names, further names are
//! counted under a prefix that ends with a slash.
//!
//! Invariant: the counts include every use since their last reset. They are reset when they reach
//! their memory limit.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::{Need, Rule};
use crate::NodeName;

/// The memory limit for one agent's counts. It is small enough for them to fit into one message.
const USAGE_BYTES_MAX: usize = 1 << 20;
/// Controls how quickly names are grouped. After a token has used this many names of one resource,
/// a new name is cut after its last slash. After twice as many it is cut after its first slash, and
/// after three times as many it is counted under the empty prefix.
const NAMES_PER_STEP: usize = 64;
/// A name that is longer than this is counted under a prefix instead of being stored in full.
const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, Default)]
pub struct UsageCounts(Mutex<Counts>);

/// The usage counts. The maps are keyed by hashes, so counting a known use allocates nothing.
#[derive(Debug, Default)]
struct Counts {
    uses: BTreeMap<u64, UsedPermission>,
    /// The number of distinct uses for each combination of token, client and resource.
    names: SortedMap<u64, usize>,
    bytes: usize,
    restarts: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct UsedPermission {
    pub accessor: String,
    /// The sender's address, set when an agent records who sends requests without a token. In that
    /// case `rule` is only an approximation.
    pub client: Option<IpAddr>,
    pub rule: Rule,
    pub count: u64,
}

/// The usage counts that one agent reports to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct UsageReport {
    pub node: NodeName,
    /// When the agent started counting or last reset its counts, in milliseconds since 1970.
    pub since_ms: u64,
    /// Lists what lacks a valid token on this agent: its own token settings, services or checks.
    pub missing_tokens: Vec<String>,
    pub uses: Vec<UsedPermission>,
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
        let name_count = names.entry(group).or_default();
        let need = widened(need, *name_count / NAMES_PER_STEP);
        let used = uses.entry(hash(&(group, need))).or_insert_with(|| {
            *name_count += 1;
            *bytes += size_of::<UsedPermission>() + accessor.len() + need.name.len();
            UsedPermission {
                accessor: accessor.to_owned(),
                client,
                rule: need.rule(),
                count: 0,
            }
        });
        used.count += 1;
    }

    /// Returns the number of resets and the number of distinct uses. The pair changes whenever a
    /// permission is used for the first time.
    pub fn version(&self) -> (u64, usize) {
        let counts = self.lock();
        (counts.restarts, counts.uses.len())
    }

    pub fn all(&self) -> Vec<UsedPermission> {
        self.lock().uses.values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Replaces the name in `need` with a prefix of it. A higher `step` gives a shorter prefix, and at
/// step 0 only an overlong name is shortened.
fn widened(need: Need<'_>, step: usize) -> Need<'_> {
    let mut bytes = need.name.iter().take(NAME_BYTES_MAX);
    let slash = match step {
        0 if need.name.len() <= NAME_BYTES_MAX => return need,
        0 | 1 => bytes.rposition(|byte| *byte == b'/'),
        2 => bytes.position(|byte| *byte == b'/'),
        _ => None,
    };
    let prefix = slash
        .and_then(|position| need.name.get(..=position))
        .unwrap_or_default();
    Need {
        name: prefix,
        ..need
    }
    .and_below()
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
