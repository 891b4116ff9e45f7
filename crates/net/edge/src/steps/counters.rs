//! What the limits of routes have counted. Invariant: a count lasts while a route for the same
//! requests has a limit, whatever else changes in that route or around it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use tribune_routes::model::{Condition, Route, Step, Transport};
use tribune_sorted::SortedMap;

#[derive(Default)]
pub(crate) struct Counters {
    by_place: SortedMap<LimitPlace, Weak<Counter>>,
    /// Unused entries are removed each time that the map has doubled.
    cleaning_size: usize,
    last_id: u64,
}

#[derive(Default)]
pub(crate) struct Counter {
    /// Tells the buckets of one rate limit from all others.
    pub id: u64,
    /// The requests under way, by key.
    pub open: Mutex<HashMap<u64, u64>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LimitPlace {
    condition: Condition,
    listeners: Vec<String>,
    transport: Transport,
    is_rate: bool,
    /// How many limits of this kind come before it in the route.
    ordinal: usize,
}

impl Counters {
    /// For the limit at this position in the route's steps.
    pub fn of(&mut self, route: &Route, position: usize) -> Arc<Counter> {
        let is_rate = matches!(route.steps.get(position), Some(Step::RateLimit(_)));
        let is_same_kind = |step: &&Step| match step {
            Step::RateLimit(_) => is_rate,
            Step::InFlightLimit(_) => !is_rate,
            _ => false,
        };
        let place = LimitPlace {
            condition: route.condition.clone(),
            listeners: route.listeners.clone(),
            transport: route.transport,
            is_rate,
            ordinal: route
                .steps
                .iter()
                .take(position)
                .filter(is_same_kind)
                .count(),
        };
        if let Some(counter) = self.by_place.get(&place).and_then(Weak::upgrade) {
            return counter;
        }
        if self.by_place.len() >= self.cleaning_size {
            self.by_place
                .retain(|_, counter| counter.strong_count() > 0);
            self.cleaning_size = 2 * self.by_place.len();
        }
        self.last_id += 1;
        let counter = Arc::new(Counter {
            id: self.last_id,
            ..Counter::default()
        });
        self.by_place.insert(place, Arc::downgrade(&counter));
        counter
    }
}
