//! A cache of answers. A repeated read of unchanged data neither computes nor encodes its answer
//! again.
//!
//! Answers are stored by query and permissions. A cached answer is used if its index is still the
//! one that the query would get. For a list of keys, the rows are compared too.
//!
//! Invariant: the cache returns an answer only if the current state would give the same one. This
//! is true as long as the index of the answer does not change. A property test of the state and the
//! simulator check that.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tribune_state::acl::PermissionsId;
use tribune_state::cache::Cache;
use tribune_state::catalog::{CatalogBody, Instance, InstanceStatus};
use tribune_state::codec::encoded_bytes;
use tribune_state::feed::Row;
use tribune_state::kv::{KvBody, KvQuery, KvRow};
use tribune_state::{Answer, Body, Index, Key, Permissions, Query, View};

use crate::blocking_reads::ServerAccess;

/// The maximum size of the cache in bytes, including the queries and all encoded forms of the
/// answers.
pub const ANSWERS_BYTES_MAX: usize = 32 << 20;

/// The maximum number of answers in the cache.
pub const ANSWERS_MAX: usize = 8192;

/// The minimum size of a cached list of keys, in bytes. Encoding a smaller list takes no longer
/// than finding it in the cache.
const LIST_BYTES_MIN: usize = 4 << 10;

/// The maximum size of a cached list of keys, in bytes. A larger list would evict too many other
/// answers.
const LIST_BYTES_MAX: usize = 4 << 20;

/// The memory limit, in bytes, for remembering the key prefix and index of recent KV list queries.
/// These records show whether a list was read twice without a change. Only then is it cached,
/// because a list that changes between reads would waste space.
const PREFIXES_BYTES_MAX: usize = 1 << 20;

/// The estimated size of a row in an answer: a pointer, its slot in a list, and spare capacity.
const ROW_BYTES: usize = 32;

/// The estimated size of a `NodeInfo` without its services and checks, as a multiple of
/// `ROW_BYTES`.
const NODE_INFO_ROWS: usize = 2;

/// The estimated size of a service name or key prefix in a map, including the map's overhead.
const NAME_BYTES: usize = 96;

/// An answer whose bytes count towards the size of the cache until it is dropped.
#[derive(Debug)]
pub struct CountedAnswer {
    answer: Answer,
    /// The counter of the cache's total size in bytes. The answer holds it in order to subtract its
    /// own size when it is dropped. `None` if the answer is not cached.
    cache: Option<Arc<CacheSize>>,
    /// How much this answer has added to the cache's size counter.
    bytes: AtomicUsize,
}

/// The total size of a cache's answers. An evicted answer still counts until the last request drops
/// it.
#[derive(Debug, Default)]
pub struct CacheSize(AtomicUsize);

impl CacheSize {
    /// Returns the total size of the answers, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl CountedAnswer {
    /// Wraps `answer`, and adds its size to `cache`, the counter of the cache's total size.
    /// `overhead_bytes` is the memory that the cached answer needs besides its rows.
    pub fn new(answer: Answer, cache: Arc<CacheSize>, overhead_bytes: usize) -> CountedAnswer {
        let counted = CountedAnswer {
            answer,
            cache: Some(cache),
            bytes: AtomicUsize::new(0),
        };
        counted.add_bytes(overhead_bytes + rows_bytes(&counted.answer.body));
        counted
    }

    pub fn answer(&self) -> &Answer {
        &self.answer
    }

    /// Adds `bytes` to the size of this answer, and to the total size of the cache. Call this when
    /// more memory is attached to the answer, such as an encoded form of it.
    pub fn add_bytes(&self, bytes: usize) {
        if let Some(cache) = &self.cache {
            cache.0.fetch_add(bytes, Ordering::Relaxed);
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Stops counting bytes that were counted with `add_bytes`, and have now been freed.
    pub fn remove_bytes(&self, bytes: usize) {
        if let Some(cache) = &self.cache {
            cache.0.fetch_sub(bytes, Ordering::Relaxed);
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// Wraps an answer that is not cached, and therefore does not count towards the size of any cache.
impl From<Answer> for CountedAnswer {
    fn from(answer: Answer) -> CountedAnswer {
        CountedAnswer {
            answer,
            cache: None,
            bytes: AtomicUsize::new(0),
        }
    }
}

impl AsRef<CountedAnswer> for CountedAnswer {
    fn as_ref(&self) -> &CountedAnswer {
        self
    }
}

impl Drop for CountedAnswer {
    fn drop(&mut self) {
        if let Some(cache) = &self.cache {
            cache
                .0
                .fetch_sub(self.bytes.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }
}

/// The cache of answers to queries. It limits both their number and their total size.
///
/// Each answer is stored as an `Arc<S>`, which all requests for that answer share. `S` may also
/// hold encoded forms of the answer, such as JSON, so a cached answer can grow after it was
/// inserted.
#[derive(Debug)]
pub struct AnswerCache<S> {
    pub(super) answers: Cache<(Query, PermissionsId), Arc<S>, ANSWERS_MAX>,
    size: Arc<CacheSize>,
    /// For each listed key prefix, the index that the list had when it was last read.
    list_indexes: Cache<Key, Index, PREFIXES_BYTES_MAX>,
}

impl<S> Default for AnswerCache<S> {
    fn default() -> AnswerCache<S> {
        AnswerCache {
            answers: Cache::default(),
            size: Arc::default(),
            list_indexes: Cache::default(),
        }
    }
}

impl<S: From<CountedAnswer> + AsRef<CountedAnswer>> AnswerCache<S> {
    /// The size in bytes, including answers that were removed but are still in use.
    pub fn bytes(&self) -> usize {
        self.size.bytes()
    }

    fn find(&mut self, key: &(Query, PermissionsId), index: Index) -> Option<Arc<S>> {
        let is_current = |cached: &S| cached.as_ref().answer().index == index;
        self.answers
            .find(key, |cached| is_current(cached).then(|| cached.clone()))
    }

    /// Records a read of the key list with this prefix. Returns true if the list is unchanged since
    /// the previous read. A list that is different on every read is not worth caching.
    fn is_repeated(&mut self, prefix: &Key, index: Index) -> bool {
        let last = self.list_indexes.find(prefix, |last| Some(*last));
        self.list_indexes
            .insert(prefix.clone(), index, prefix.as_bytes().len() + NAME_BYTES);
        last == Some(index)
    }

    fn insert(&mut self, key: (Query, PermissionsId), answer: Arc<S>) {
        // The map `answers` limits the sum of its entries' weights. With a weight of 1 for each
        // answer, that limits their number. Their total size in bytes is checked separately below.
        let weight = 1;
        self.answers.insert(key, answer, weight);
        if self.bytes() > ANSWERS_BYTES_MAX {
            // Drop the answers that have not been used recently.
            self.answers.age();
        }
    }
}

/// Returns the answer to a query in the state `view`, from the cache if possible. There are three
/// cases, in this order: the answer must not be cached, it is found in the cache, or it is added to
/// the cache.
///
/// Each case calls `query.unload()` to free the query's large compiled filter. The filter would
/// otherwise stay in memory while a blocking query waits, or while the cache holds a clone of the
/// query as a key, because clones share the filter.
pub(super) fn answer<S: ServerAccess>(
    server: &S,
    view: &View,
    query: &Query,
    permissions: &Permissions,
) -> Arc<S::Shared> {
    let Lookup {
        cacheable_index,
        computed,
    } = prepare_lookup(server, view, query, permissions);
    let Some(index) = cacheable_index else {
        let answer = computed.unwrap_or_else(|| view.answer(query, permissions));
        query.unload();
        return Arc::new(S::Shared::from(answer.into()));
    };

    let key = (query.clone(), permissions.id());
    let (found, cache_size) =
        server.with_answers(|cache| (cache.find(&key, index), cache.size.clone()));
    // For a KV list, the query has already been run to find its index, and `computed` holds the
    // result. The cache then only saves encoding the rows again. As an extra check that the cached
    // list is not stale, use it only if it has the same rows as `computed`.
    let matches_computed = |cached: &Arc<S::Shared>| {
        let counted: &CountedAnswer = cached.as_ref().as_ref();
        computed
            .as_ref()
            .is_none_or(|computed| has_same_rows(&counted.answer.body, &computed.body))
    };
    if let Some(cached) = found.filter(matches_computed) {
        query.unload();
        return cached;
    }

    // The cache is not locked while the answer is computed, since that can take a long time.
    let answer = computed.unwrap_or_else(|| view.answer(query, permissions));
    query.unload();
    let overhead_bytes = size_of::<S::Shared>() + query_bytes(&key);
    let answer = CountedAnswer::new(answer, cache_size, overhead_bytes);
    let answer = Arc::new(S::Shared::from(answer));
    server.with_answers(|cache| cache.insert(key, answer.clone()));
    answer
}

/// The result of preparing to look up a query in the answer cache: the index to look for, and the
/// answer itself if it had to be computed along the way.
struct Lookup {
    /// The index that a cached answer must have to be current. `None` if the answer should not be
    /// cached.
    cacheable_index: Option<Index>,
    /// The answer, if the query had to be run to find its index. This spares a second run.
    computed: Option<Answer>,
}

/// Decides whether the answer to `query` should be cached, and finds its current index.
fn prepare_lookup<S: ServerAccess>(
    server: &S,
    view: &View,
    query: &Query,
    permissions: &Permissions,
) -> Lookup {
    match query {
        // Finding the rows of a list is cheap, so it is done for every read. If the rows turn out
        // to be the same, the cached answer saves encoding them again.
        Query::Kv(KvQuery::List(prefix)) => {
            let answer = view.answer(query, permissions);
            let has_cacheable_size =
                (LIST_BYTES_MIN..=LIST_BYTES_MAX).contains(&rows_bytes(&answer.body));
            let is_cacheable = has_cacheable_size
                && server.with_answers(|cache| cache.is_repeated(prefix, answer.index));
            Lookup {
                cacheable_index: is_cacheable.then_some(answer.index),
                computed: Some(answer),
            }
        }
        // An answer sorted by distance is not cached, because distances change without a new index.
        Query::Catalog(query) if query.near.is_some() => Lookup {
            cacheable_index: None,
            computed: None,
        },
        query => Lookup {
            cacheable_index: view.indexes(query).map(|indexes| indexes.answer),
            computed: None,
        },
    }
}

/// Estimates the memory that a query takes, in bytes. This includes its strings, such as names and
/// filters, because a client can make them very long.
pub(super) fn query_bytes(query: &(Query, impl Hash)) -> usize {
    /// A hasher that only counts the bytes it is given. Hashing a value visits all the strings in
    /// it, so this measures their total length without separate code for each kind of query.
    struct ByteCounter(usize);
    impl Hasher for ByteCounter {
        fn write(&mut self, bytes: &[u8]) {
            self.0 += bytes.len();
        }
        fn finish(&self) -> u64 {
            0
        }
    }
    let mut counter = ByteCounter(0);
    query.hash(&mut counter);
    size_of_val(query) + counter.0
}

/// True if both answers are lists of keys, and share the very same rows in memory.
fn has_same_rows(one: &Body, other: &Body) -> bool {
    let (Body::Kv(KvBody::Rows(one)), Body::Kv(KvBody::Rows(other))) = (one, other) else {
        return false;
    };
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .all(|(one, other)| Arc::ptr_eq(one, other))
}

/// The approximate size of an answer in bytes, without the rows that it shares with the state.
///
/// KV rows count in full, because writes often replace them, and then only the answer holds them.
pub fn rows_bytes(body: &Body) -> usize {
    match body {
        Body::Catalog(body) => ROW_BYTES * (1 + catalog_row_count(body)),
        Body::Kv(KvBody::Rows(rows)) => {
            let row_bytes = |row: &Arc<KvRow>| ROW_BYTES + row.key().len() + row.value().len();
            rows.iter().map(row_bytes).sum()
        }
        Body::Feed(batch) => batch.rows().map(Row::bytes).sum(),
        Body::History(rows) => encoded_bytes(rows),
        Body::Push(rows) => encoded_bytes(rows),
        Body::Prepared(rows) => encoded_bytes(rows),
        Body::Acl(rows) => encoded_bytes(rows),
        Body::Entries(rows) => encoded_bytes(rows),
        Body::Copies(rows) => encoded_bytes(rows),
        Body::Mutes(rows) => encoded_bytes(rows),
        _ => ROW_BYTES,
    }
}

/// Estimates the memory that a catalog answer uses, in units of `ROW_BYTES`. The estimate only
/// counts items, and does not measure them. A node or a check counts as one unit, and a larger
/// item, such as a service instance, as several.
fn catalog_row_count(body: &CatalogBody) -> usize {
    match body {
        CatalogBody::TooCostly | CatalogBody::Address(_) => 0,
        CatalogBody::InstanceStatuses(found) => {
            found.len() * size_of::<InstanceStatus>().div_ceil(ROW_BYTES)
        }
        CatalogBody::Nodes(rows) => rows.len(),
        CatalogBody::Checks(rows) => rows.len(),
        CatalogBody::Node(node) => node.as_ref().map_or(0, |(_, services)| services.len()),
        CatalogBody::Services(names) => names
            .values()
            .map(|tags| NAME_BYTES / ROW_BYTES + tags.len())
            .sum(),
        CatalogBody::Instances(found) => {
            let checks: usize = found.iter().map(|instance| instance.checks.len()).sum();
            checks + found.len() * size_of::<Instance>().div_ceil(ROW_BYTES)
        }
        CatalogBody::NodeInfos(found) => found
            .iter()
            .map(|info| NODE_INFO_ROWS + info.services.len() + info.checks.len())
            .sum(),
    }
}
