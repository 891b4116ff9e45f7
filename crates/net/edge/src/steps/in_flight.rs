//! Limits the requests or connections that are under way at a time.
//! Invariant: it has an entry only for a key with something under way, so `max_connections` bounds
//! its memory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::proxy::Refusal;
use tribune_routes::model::InFlightLimit;

use super::limit_key;
use crate::lock;

pub(crate) struct InFlight {
    limit: InFlightLimit,
    open: Mutex<HashMap<u64, u64>>,
}

/// Counts until it is dropped.
pub(crate) struct Permit {
    limit: Arc<InFlight>,
    key: u64,
}

impl InFlight {
    pub fn new(limit: &InFlightLimit) -> Arc<InFlight> {
        Arc::new(InFlight { limit: limit.clone(), open: Mutex::default() })
    }

    /// # Errors
    /// If the limit is reached.
    pub fn enter(self: &Arc<Self>, client: IpAddr, headers: &HeaderMap) -> Result<Permit, Refusal> {
        let key = limit_key(&self.limit.per, 0, client, headers);
        let mut open = lock(&self.open);
        let count = open.get(&key).copied().unwrap_or(0);
        if count >= self.limit.requests_max {
            let refusal =
                Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too many requests at a time");
            return Err(refusal.with_header(RETRY_AFTER, HeaderValue::from(1)));
        }
        open.insert(key, count + 1);
        Ok(Permit { limit: self.clone(), key })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.limit.open).entry(self.key) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
