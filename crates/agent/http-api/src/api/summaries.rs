//! Answers that walk whole tables, and that requests share for a while.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_api::internal as wire;
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{Consistency, Read};
use tribune_state::Caller;
use tribune_state::listing::{ListQuery, Listed};

use crate::options::Options;

#[derive(Default)]
pub struct Summaries {
    pub overview: Overview,
    pub lists: SharedLists,
}

/// How long an answer is kept after it was last found current. Viewers come back sooner.
const KEPT_TIME: Duration = Duration::from_secs(10);

/// The most answers that are shared at a time. Others are made for each request.
const SHARED_MAX: usize = 256;

/// The last answers, by query and token.
#[derive(Default)]
pub struct SharedLists(Mutex<HashMap<(ListQuery, Caller, bool), Slot>>);

/// An answer with the time at which it was current. Whoever holds the lock makes the next one,
/// and others wait for it.
pub type Slot = Arc<tokio::sync::Mutex<Option<(Instant, Rows<Listed>)>>>;

impl SharedLists {
    /// A request that may not share gets a slot of its own.
    pub fn slot(&self, query: &ListQuery, options: &Options) -> Slot {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent = |(at, _): &(Instant, _)| at.elapsed() < KEPT_TIME;
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1
                || slot
                    .try_lock()
                    .is_ok_and(|answer| answer.as_ref().is_some_and(is_recent))
        });
        let Read {
            caller,
            consistency,
            datacenter,
            ..
        } = &options.read;
        let key = (
            query.clone(),
            caller.clone(),
            *consistency == Consistency::Stale,
        );
        let has_room = slots.len() < SHARED_MAX || slots.contains_key(&key);
        if options.cached && datacenter.is_none() && has_room {
            slots.entry(key).or_default().clone()
        } else {
            Slot::default()
        }
    }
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
