//! Caches answers that are computed from whole tables, so that requests can share them briefly.
//!
//! List queries use two locks. The outer one guards the map of cache entries, and is held only to
//! find an entry. Each entry (a `Slot`) has an async lock that is held while its answer is
//! computed, so that identical requests wait for one computation.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_api::internal as wire;
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{Consistency, Read};
use tribune_state::Caller;
use tribune_state::paged_lists::{ListQuery, Listed};

use crate::options::Options;

#[derive(Default)]
pub struct Summaries {
    pub overview: Overview,
    pub lists: SharedLists,
}

/// How long the cached result of a list query is kept, counted from when it was last confirmed to
/// be up to date. This is longer than the interval at which clients poll.
const KEPT_TIME: Duration = Duration::from_secs(10);

/// The most list queries whose results are cached at a time. Beyond this limit, the result of a new
/// query is computed afresh for each request.
const SHARED_MAX: usize = 256;

/// Caches the latest result of each `ListQuery`, so that identical requests can share one
/// computation.
#[derive(Default)]
pub struct SharedLists(Mutex<HashMap<ListKey, Slot>>);

/// What two list requests must have in common to share an answer.
#[derive(PartialEq, Eq, Hash)]
struct ListKey {
    query: ListQuery,
    caller: Caller,
    is_stale: bool,
}

/// A cache entry that identical list requests share. It holds the query's result, and the time at
/// which that result was known to be up to date. One request locks the entry and refreshes it,
/// while the other requests wait.
pub type Slot = Arc<tokio::sync::Mutex<Option<(Instant, Rows<Listed>)>>>;

impl SharedLists {
    /// Returns the cache entry through which identical list requests share one result. A request
    /// that may not use the cache gets a new, empty entry of its own.
    pub fn slot(&self, query: &ListQuery, options: &Options) -> Slot {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slots.retain(|_, slot| is_worth_keeping(slot));

        let Read {
            caller,
            consistency,
            datacenter,
            ..
        } = &options.read;
        let key = ListKey {
            query: query.clone(),
            caller: caller.clone(),
            is_stale: *consistency == Consistency::Stale,
        };
        let is_own_datacenter = datacenter.is_none();
        let has_room = slots.len() < SHARED_MAX || slots.contains_key(&key);
        if options.cached && is_own_datacenter && has_room {
            slots.entry(key).or_default().clone()
        } else {
            Slot::default()
        }
    }
}

/// Returns true if a request is using this cache entry, or if its result was computed or confirmed
/// within the last `KEPT_TIME`.
fn is_worth_keeping(slot: &Slot) -> bool {
    // One reference belongs to the cache itself.
    let is_in_use = Arc::strong_count(slot) > 1;
    if is_in_use {
        return true;
    }
    let Ok(answer) = slot.try_lock() else {
        return false;
    };
    answer
        .as_ref()
        .is_some_and(|(current_at, _)| current_at.elapsed() < KEPT_TIME)
}

/// The counts of the whole catalog, and the time when they were computed.
#[derive(Debug)]
pub struct Overview(Mutex<(Instant, wire::CatalogOverview)>);

impl Overview {
    pub fn lock(&self) -> MutexGuard<'_, (Instant, wire::CatalogOverview)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Overview {
    fn default() -> Overview {
        Overview(Mutex::new((
            Instant::now(),
            wire::CatalogOverview::default(),
        )))
    }
}
