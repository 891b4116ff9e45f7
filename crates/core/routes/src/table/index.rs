//! Finds the few routes that may match a host and a path, however many others there are. It maps
//! hashes of hosts and path prefixes to routes, and the caller tests these in full.
//! Invariant: it may offer a route that does not match, but never leaves out one that does.

use std::hash::Hasher;
use std::sync::Arc;

use smallvec::SmallVec;
use tribune_balancer_core::matcher::host;
use tribune_ordering::Order as _;

use super::Entry;
use super::maps::FixedHashMap;
use crate::model::{Condition, PathMatch};

#[derive(Clone, Default)]
pub struct Index {
    /// Inline, because each pointer on the way to a rarely used route misses the cache.
    hosts: ByHash<HostRoutes>,
    /// By the hash of a host and a path prefix that is not empty.
    buckets: ByHash<Bucket>,
    /// Without any, the ends of a host need no look.
    suffix_keys: usize,
}

#[derive(Clone, Default)]
struct HostRoutes {
    /// Most hosts have no other routes. In a large table, each look into a map misses the cache.
    without_prefix: Bucket,
    /// In the order of length.
    prefixes: Vec<PrefixCount>,
    path_tests: usize,
}

/// The routes of one key, in the order of rank.
#[derive(Clone, Default)]
struct Bucket(SmallVec<[Arc<Entry>; 1]>);

#[derive(Clone, Copy)]
struct PrefixCount {
    bytes: usize,
    keys: usize,
}

/// Requests with this host whose path has this prefix.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key<'a> {
    host: HostKey<'a>,
    prefix: &'a str,
}

/// From wide to narrow.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HostKey<'a> {
    Any,
    /// With its first dot.
    Suffix(&'a str),
    Name(&'a str),
}

type ByHash<T> = FixedHashMap<u64, T, Spread>;

/// Spreads the bits of a key that is already a hash.
#[derive(Default)]
struct Spread(u64);

impl Index {
    /// Returns the route with the best rank among those that the test accepts.
    pub fn find<'a>(
        &'a self,
        host: &str,
        path: &str,
        accepts: impl Fn(&Entry) -> bool,
    ) -> Option<&'a Arc<Entry>> {
        let mut best: Option<&'a Arc<Entry>> = None;
        self.each_bucket(host, path, |Bucket(entries)| {
            let is_better =
                |entry: &&Arc<Entry>| best.is_none_or(|best| entry.rank() < best.rank());
            best = entries
                .iter()
                .take_while(is_better)
                .find(|entry| accepts(entry))
                .or(best);
        });
        best
    }

    /// All routes that the test accepts, in the order of rank. Some may appear twice.
    pub fn find_all(
        &self,
        host: &str,
        path: &str,
        accepts: impl Fn(&Entry) -> bool,
    ) -> SmallVec<[&Arc<Entry>; 8]> {
        let mut all = SmallVec::<[&Arc<Entry>; 8]>::new();
        self.each_bucket(host, path, |Bucket(entries)| {
            all.extend(entries.iter().filter(|entry| accepts(entry)));
        });
        all.sort_by(|one, other| one.rank().cmp(&other.rank()));
        all
    }

    /// False if the spelling of a path cannot change the route for this host.
    pub fn tests_path(&self, host: &str) -> bool {
        let mut path_tests = 0;
        self.each_host(host, |_, routes| path_tests += routes.path_tests);
        path_tests > 0
    }

    pub fn insert(&mut self, entry: &Arc<Entry>) {
        for key in keys(&entry.route.condition) {
            self.suffix_keys += usize::from(matches!(key.host, HostKey::Suffix(_)));
            let routes = self.hosts.entry(key.host.hash()).or_default();
            routes.path_tests += usize::from(entry.route.condition.tests_path());
            let bytes = key.prefix.len();
            if bytes == 0 {
                routes.without_prefix.insert(entry);
                continue;
            }
            match routes
                .prefixes
                .iter_mut()
                .find(|count| count.bytes == bytes)
            {
                Some(count) => count.keys += 1,
                None => {
                    let position = routes.prefixes.partition_point(|count| count.bytes < bytes);
                    routes
                        .prefixes
                        .insert(position, PrefixCount { bytes, keys: 1 });
                }
            }
            self.buckets.entry(key.hash()).or_default().insert(entry);
        }
    }

    /// The entry must be in the index.
    pub fn remove(&mut self, entry: &Entry) {
        for key in keys(&entry.route.condition) {
            self.suffix_keys -= usize::from(matches!(key.host, HostKey::Suffix(_)));
            if let Some(routes) = self.hosts.get_mut(&key.host.hash()) {
                routes.path_tests -= usize::from(entry.route.condition.tests_path());
                if key.prefix.is_empty() {
                    routes.without_prefix.remove(entry);
                }
                routes.prefixes.retain_mut(|count| {
                    count.keys -= usize::from(count.bytes == key.prefix.len());
                    count.keys > 0
                });
                if routes.prefixes.is_empty() && routes.without_prefix.is_empty() {
                    self.hosts.remove(&key.host.hash());
                }
            }
            if let Some(bucket) = self.buckets.get_mut(&key.hash()) {
                bucket.remove(entry);
                if bucket.is_empty() {
                    self.buckets.remove(&key.hash());
                }
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.buckets.is_empty() && self.suffix_keys == 0
    }

    fn each_bucket<'a>(&'a self, host: &str, path: &str, mut visit: impl FnMut(&'a Bucket)) {
        self.each_host(host, |mut hash, routes| {
            visit(&routes.without_prefix);
            let mut hashed_bytes = 0;
            for prefix in &routes.prefixes {
                let Some(more) = path.as_bytes().get(hashed_bytes..prefix.bytes) else {
                    break;
                };
                hash = more.iter().copied().fold(hash, extended);
                hashed_bytes = prefix.bytes;
                if let Some(bucket) = self.buckets.get(&hash) {
                    visit(bucket);
                }
            }
        });
    }

    /// A name is hashed from its end, so that the hash of each suffix is found on the way.
    fn each_host<'a>(&'a self, host: &str, mut visit: impl FnMut(u64, &'a HostRoutes)) {
        let mut look = |hash: u64| {
            if let Some(routes) = self.hosts.get(&hash) {
                visit(hash, routes);
            }
        };
        let mut hash = HASH_START;
        for byte in host::name(host).bytes().rev() {
            hash = extended(hash, byte.to_ascii_lowercase());
            if byte == b'.' && self.suffix_keys > 0 {
                look(extended(hash, b'*'));
            }
        }
        look(hash);
        look(HostKey::Any.hash());
    }
}

impl Bucket {
    fn insert(&mut self, entry: &Arc<Entry>) {
        let position = self.0.partition_point(|other| other.rank() < entry.rank());
        self.0.insert(position, entry.clone());
    }

    fn remove(&mut self, entry: &Entry) {
        self.0.retain(|other| other.id != entry.id);
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'a> Key<'a> {
    const ANY: Key<'static> = Key {
        host: HostKey::Any,
        prefix: "",
    };

    fn hash(self) -> u64 {
        self.prefix.bytes().fold(self.host.hash(), extended)
    }

    /// A key for the requests that have both keys.
    fn narrowed(self, other: Key<'a>) -> Key<'a> {
        let prefix = if other.prefix.len() > self.prefix.len() {
            other.prefix
        } else {
            self.prefix
        };
        let is_narrower = match (self.host, other.host) {
            (HostKey::Suffix(own), HostKey::Suffix(other)) => other.len() > own.len(),
            (HostKey::Name(_), _) => false,
            (own, other) => other > own,
        };
        Key {
            host: if is_narrower { other.host } else { self.host },
            prefix,
        }
    }
}

impl<'a> HostKey<'a> {
    fn of(pattern: &'a str) -> HostKey<'a> {
        let name = host::name(pattern);
        match name.split_once('*') {
            None => HostKey::Name(name),
            Some((_, end)) => end
                .find('.')
                .and_then(|dot| end.get(dot..))
                .map_or(HostKey::Any, HostKey::Suffix),
        }
    }

    fn hash(self) -> u64 {
        let backwards = |text: &str| {
            text.bytes()
                .rev()
                .map(|byte| byte.to_ascii_lowercase())
                .fold(HASH_START, extended)
        };
        match self {
            HostKey::Any => extended(HASH_START, b'*'),
            HostKey::Suffix(end) => extended(backwards(end), b'*'),
            HostKey::Name(name) => backwards(name),
        }
    }
}

impl Hasher for Spread {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().copied().fold(self.0, extended);
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 32)
    }
}

/// How many places a route with this condition takes in the index.
pub(super) fn key_count(condition: &Condition) -> usize {
    keys(condition).len()
}

/// Returns prefixes, one of which starts every path that the condition matches.
pub(super) fn path_prefixes(condition: &Condition) -> Vec<&str> {
    keys(condition).iter().map(|key| key.prefix).collect()
}

/// Every request that matches the condition has one of these keys. They are sorted and distinct.
fn keys(condition: &Condition) -> Vec<Key<'_>> {
    match condition {
        Condition::Host(pattern) => vec![Key {
            host: HostKey::of(pattern),
            prefix: "",
        }],
        Condition::Path(
            PathMatch::Exact(prefix) | PathMatch::Prefix(prefix) | PathMatch::Below(prefix),
        ) => vec![Key {
            host: HostKey::Any,
            prefix,
        }],
        Condition::Any(parts) => {
            let mut all = Vec::new();
            for part in parts {
                all.append(&mut keys(part));
            }
            distinct(all)
        }
        Condition::All(parts) => {
            let mut all = vec![Key::ANY];
            for part in parts {
                all = combined(all, &keys(part));
            }
            all
        }
        _ => vec![Key::ANY],
    }
}

/// Returns the index keys for two conditions that must both hold, by narrowing each key of the
/// first with each key of the second. If that would give too many keys, this returns `so_far`,
/// which also finds every matching request, but is less selective.
fn combined<'a>(so_far: Vec<Key<'a>>, more: &[Key<'a>]) -> Vec<Key<'a>> {
    if so_far.len().min(more.len()) > 1 && so_far.len() * more.len() > COMBINED_KEYS_MAX {
        return so_far;
    }
    let mut pairs = Vec::new();
    for one in so_far {
        for other in more {
            pairs.push(one.narrowed(*other));
        }
    }
    distinct(pairs)
}

fn distinct(mut keys: Vec<Key<'_>>) -> Vec<Key<'_>> {
    keys.order();
    keys.dedup();
    keys
}

/// One step of FNV-1a.
fn extended(hash: u64, byte: u8) -> u64 {
    (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
}

const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;

/// Lists of hosts and paths multiply. Beyond this, a route is indexed by only some of its tests.
const COMBINED_KEYS_MAX: usize = 256;
