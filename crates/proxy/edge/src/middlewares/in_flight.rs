//! Limits how many requests or connections are in flight at a time.
//!
//! A limit groups requests by a *key*, such as a hash of the client's address, and counts each
//! group separately.
//!
//! Invariant: a key has a counter only while something is in flight for it, so `max_connections`
//! bounds the memory of the counters.

use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::proxy::Refusal;
use tribune_routes::model::InFlightLimit;

use super::counters::Counter;
use super::limit_key;
use crate::lock;

/// How many seconds a refused client is told to wait.
const RETRY_AFTER_S: i32 = 1;

/// One in-flight limit of a route, with its current counts.
pub(crate) struct InFlight {
    pub limit: InFlightLimit,
    counter: Arc<Counter>,
}

/// Counts one request or connection against an in-flight limit until the permit is dropped.
pub(crate) struct Permit {
    counter: Arc<Counter>,
    key: u64,
}

impl InFlight {
    pub fn new(limit: &InFlightLimit, counter: Arc<Counter>) -> InFlight {
        InFlight {
            limit: limit.clone(),
            counter,
        }
    }

    /// Counts a request as in flight.
    ///
    /// # Errors
    /// Fails with status 429 if the limit is reached.
    pub fn enter(&self, client: IpAddr, headers: &HeaderMap) -> Result<Permit, Refusal> {
        // `limit_key` mixes an id into its hash, because all rate limits share one table and their
        // entries must not collide. Each in-flight limit has a map of its own, so any id will do
        // here.
        let limit_id = 0;
        let key = limit_key(&self.limit.per, limit_id, client, headers);
        let mut open = lock(&self.counter.open);
        let count = open.get(&key).copied().unwrap_or(0);
        if count >= self.limit.requests_max {
            let refusal =
                Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too many requests at a time");
            return Err(refusal.with_header(RETRY_AFTER, HeaderValue::from(RETRY_AFTER_S)));
        }
        open.insert(key, count + 1);
        Ok(Permit {
            counter: self.counter.clone(),
            key,
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.counter.open).entry(self.key) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
