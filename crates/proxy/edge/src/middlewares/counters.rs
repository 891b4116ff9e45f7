//! Keeps the counters of rate limits and in-flight limits across changes of the routes.
//!
//! The routes own the counters. This table holds only weak references, through which a new version
//! of a route finds the counter of the old one.
//!
//! Invariant: a counter lasts as long as a route that matches the same requests has such a limit,
//! whatever else changes in that route or in others.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use tribune_routes::model::{Condition, Step, Transport};
use tribune_sorted::SortedMap;

use super::owner::StepOwner;

#[derive(Default)]
pub(crate) struct Counters {
    by_identity: SortedMap<LimitIdentity, Weak<Counter>>,
    /// The size of `by_identity` at which unused entries are next removed, which happens each time
    /// the map has doubled.
    next_cleanup_size: usize,
    /// The id of the newest counter.
    last_id: u64,
}

#[derive(Default)]
pub(crate) struct Counter {
    /// Distinguishes the token buckets of this rate limit from those of all other limits.
    pub id: u64,
    /// The number of requests in flight for each key by which the limit groups requests.
    pub open: Mutex<HashMap<u64, u64>>,
}

/// Identifies a rate limit or a limit on concurrent requests, so that it keeps its counter when the
/// routes change. An old and a new limit are the same if their routes match the same requests, and
/// both limits have the same place in their route, such as "the second rate limit".
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LimitIdentity {
    scope: Scope,
    /// True for a rate limit, and false for an in-flight limit.
    is_rate: bool,
    /// Tells several limits of one route apart. The route's rate limits are numbered from 0 in
    /// order, and its limits on concurrent requests are numbered separately in the same way.
    ordinal: usize,
}

/// The requests that a limit counts.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Route {
        condition: Condition,
        listeners: Vec<String>,
        transport: Transport,
    },
    Listener(String),
}

impl LimitIdentity {
    /// Builds the lookup key for the rate limit or in-flight limit at `owner.steps()[position]`.
    /// With this key, a new version of the route finds the counter of the old one.
    fn of(owner: StepOwner<'_>, position: usize) -> LimitIdentity {
        let is_rate = matches!(owner.steps().get(position), Some(Step::RateLimit(_)));
        let is_same_kind = |step: &&Step| match step {
            Step::RateLimit(_) => is_rate,
            Step::InFlightLimit(_) => !is_rate,
            _ => false,
        };
        let earlier_steps = owner.steps().iter().take(position);
        let scope = match owner {
            StepOwner::Route(route) => Scope::Route {
                condition: route.condition.clone(),
                listeners: route.listeners.clone(),
                transport: route.transport,
            },
            StepOwner::Listener(own) => Scope::Listener(own.listener.clone()),
        };
        LimitIdentity {
            scope,
            is_rate,
            ordinal: earlier_steps.filter(is_same_kind).count(),
        }
    }
}

impl Counters {
    /// Returns the counter for the rate limit or in-flight limit at `owner.steps()[position]`. If a
    /// limit with the same `LimitIdentity` already has a counter, that counter is reused.
    pub fn of(&mut self, owner: StepOwner<'_>, position: usize) -> Arc<Counter> {
        let identity = LimitIdentity::of(owner, position);
        if let Some(counter) = self.by_identity.get(&identity).and_then(Weak::upgrade) {
            return counter;
        }
        if self.by_identity.len() >= self.next_cleanup_size {
            self.by_identity
                .retain(|_, counter| counter.strong_count() > 0);
            self.next_cleanup_size = 2 * self.by_identity.len();
        }
        self.last_id += 1;
        let counter = Arc::new(Counter {
            id: self.last_id,
            ..Counter::default()
        });
        self.by_identity.insert(identity, Arc::downgrade(&counter));
        counter
    }
}
