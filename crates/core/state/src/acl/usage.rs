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

/// The memory limit for an agent's counts of how often each token uses each permission. It is small
/// enough for all counts to fit into one message to the leader.
const USAGE_BYTES_MAX: usize = 1 << 20;
/// An agent counts how often each token accesses each resource name, such as a KV key. To save
/// memory, once a token has used this many names of one resource type, further names are counted
/// under a prefix: `a/b/c` counts as `a/b/`. At twice as many names it counts as `a/`, and at three
/// times as many as the empty prefix.
const NAMES_PER_STEP: usize = 64;
/// The longest resource name (such as a KV key) whose uses are counted individually. To save
/// memory, a use of a longer name is recorded as a use of one of its prefixes.
const NAME_BYTES_MAX: usize = 512;

/// An agent's counts of used permissions, which all its threads share.
#[derive(Debug, Default)]
pub struct UsageCounts(Mutex<Counts>);

/// How often each token has used each permission. The maps are keyed by hashes, so that counting a
/// permission that has been seen before allocates nothing.
#[derive(Debug, Default)]
struct Counts {
    /// How often each permission has been used. The key is a hash of the token, the client's
    /// address and the permission.
    uses: BTreeMap<u64, UsedPermission>,
    /// How many different resource names (such as KV keys) have a usage counter, for each
    /// combination of token, client address and resource type. The key is the hash of that
    /// combination. When the number gets large, further names share counters to save memory.
    name_counts: SortedMap<u64, usize>,
    /// The estimated memory size of `uses`.
    bytes: usize,
    /// The number of times that all usage counters were cleared because they had reached their
    /// memory limit.
    resets: u64,
}

/// How often one token has used one permission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct UsedPermission {
    /// The accessor id of the token.
    pub accessor: String,
    /// The IP address of the client. It is set only for requests without a token, so that operators
    /// can see which clients a default policy of `deny` would lock out. The permission that such a
    /// request would need (`rule`) is a guess based on its endpoint and path.
    pub client: Option<IpAddr>,
    pub rule: Rule,
    pub count: u64,
}

/// An agent's report to the leader of how often each ACL token has used each permission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct UsageReport {
    pub node: NodeName,
    /// The start of the period that the report covers, in milliseconds since 1970. This is when the
    /// agent started counting uses of permissions, or last reset its counts.
    pub since_ms: u64,
    /// Names the parts of this agent that have no valid ACL token. Each entry is a kind of token in
    /// the agent's configuration (such as `agent` or `dns`), or a registered service or check.
    pub missing_tokens: Vec<String>,
    pub uses: Vec<UsedPermission>,
}

impl UsageCounts {
    /// Records that the token with the id `accessor` has used the permission `need`.
    pub fn count(&self, accessor: &str, client: Option<IpAddr>, need: Need<'_>) {
        let token_and_resource_key = hash(&(accessor, client, need.resource));
        let exact_key = hash(&(token_and_resource_key, need));
        let mut counts = self.lock();
        if let Some(used) = counts.uses.get_mut(&exact_key) {
            used.count += 1;
            return;
        }

        if counts.bytes >= USAGE_BYTES_MAX {
            *counts = Counts {
                resets: counts.resets + 1,
                ..Counts::default()
            };
        }

        // This access has no counter under its exact resource name, such as a KV key. Counting the
        // accesses to millions of names separately would take too much memory. So once a token has
        // accessed many names, count the access under a prefix of the name. The more names the
        // token has accessed, the shorter the prefix.
        let Counts {
            uses,
            name_counts,
            bytes,
            ..
        } = &mut *counts;
        let name_count = name_counts.entry(token_and_resource_key).or_default();
        let widened_need = widened(need, *name_count / NAMES_PER_STEP);
        let widened_key = hash(&(token_and_resource_key, widened_need));
        let used = uses.entry(widened_key).or_insert_with(|| {
            *name_count += 1;
            *bytes += size_of::<UsedPermission>() + accessor.len() + widened_need.name.len();
            UsedPermission {
                accessor: accessor.to_owned(),
                client,
                rule: widened_need.rule(),
                count: 0,
            }
        });
        used.count += 1;
    }

    /// Returns how often the counts have been reset, and how many different permissions they
    /// contain. The result changes whenever a token uses a permission for the first time, so a
    /// caller can tell when there is something new to report.
    pub fn version(&self) -> (u64, usize) {
        let counts = self.lock();
        (counts.resets, counts.uses.len())
    }

    pub fn all(&self) -> Vec<UsedPermission> {
        self.lock().uses.values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Shortens the resource name in `need` to a prefix, for example from the KV key `a/b/c` to `a/b/`.
/// A token's accesses are counted by name, so names with the same prefix then share one counter,
/// which saves memory.
///
/// `step` rises with the number of different names that the token has used, and a higher `step`
/// gives a shorter prefix. At step 0, only a name longer than `NAME_BYTES_MAX` is shortened.
fn widened(need: Need<'_>, step: usize) -> Need<'_> {
    if step == 0 && need.name.len() <= NAME_BYTES_MAX {
        return need;
    }
    let mut bytes = need.name.iter().take(NAME_BYTES_MAX);
    let slash = match step {
        // The resource name is too long to store, or the token has used too many different names to
        // count each separately. Cut the name after its last slash, so that accesses to `a/b/c` and
        // `a/b/d` are counted together under `a/b/`.
        0 | 1 => bytes.rposition(|byte| *byte == b'/'),
        // The token has used so many different resource names that more of them must share a usage
        // counter to save memory. Cut the name after its first slash: `a/b/c` becomes `a/`.
        2 => bytes.position(|byte| *byte == b'/'),
        // The token has accessed so many resource names that counting them separately would take
        // too much memory. Use the empty prefix, so that all further names share one counter.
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
