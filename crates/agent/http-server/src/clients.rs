//! Limits the connections from each client address, and from all clients together.
//! Invariant: a connection counts until its [`Slot`] is dropped.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of open connections to one listener, by client address.
#[derive(Debug, Default)]
pub struct Clients(Mutex<HashMap<IpAddr, usize>>);

/// A guard that counts one connection against the limits until it is dropped.
#[derive(Debug)]
pub struct Slot {
    clients: Arc<Clients>,
    client: IpAddr,
    _total_permit: OwnedSemaphorePermit,
}

impl Clients {
    /// Takes a slot for one more connection from `client`. That succeeds if the client has fewer
    /// than `per_client_max` connections (0 means no limit), and if `total_permits` has a permit
    /// left.
    ///
    /// # Errors
    /// If a limit is reached.
    pub fn take(
        self: &Arc<Self>,
        client: IpAddr,
        per_client_max: usize,
        total_permits: &Arc<Semaphore>,
    ) -> Result<Slot, ConnectionLimit> {
        let total_permit = total_permits
            .clone()
            .try_acquire_owned()
            .map_err(|_| ConnectionLimit::Total)?;
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(client).or_default();
        let is_limited = per_client_max != 0;
        if is_limited && *count >= per_client_max {
            return Err(ConnectionLimit::PerClient);
        }
        *count += 1;
        Ok(Slot {
            clients: self.clone(),
            client,
            _total_permit: total_permit,
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self
            .clients
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = counts.get_mut(&self.client) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                counts.remove(&self.client);
            }
        }
    }
}

/// The limit that refuses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionLimit {
    #[error(
        "that address has reached limits.http_max_conns_per_client; raise that setting if the \
         client needs more connections"
    )]
    PerClient,
    #[error(
        "all clients together have as many as the limit of open files allows; raise that limit \
         with LimitNOFILE or ulimit -n, and restart the agent"
    )]
    Total,
}

impl ConnectionLimit {
    /// Returns the raw HTTP response that refuses the connection.
    pub fn response(self) -> &'static str {
        match self {
            ConnectionLimit::PerClient => TOO_MANY_CONNECTIONS,
            ConnectionLimit::Total => TOO_MANY_IN_ALL,
        }
    }
}

/// The response to a client with too many connections.
pub const TOO_MANY_CONNECTIONS: &str = "HTTP/1.1 429 Too Many Requests\r\n\
    Content-Type: text/plain\r\nConnection: close\r\n\r\n\
    too many connections from this address: reuse them, or raise http_max_conns_per_client\n";

/// The response when all clients together have too many connections.
pub const TOO_MANY_IN_ALL: &str = "HTTP/1.1 503 Service Unavailable\r\n\
    Content-Type: text/plain\r\nConnection: close\r\nRetry-After: 1\r\n\r\n\
    too many connections in total: the agent cannot open more files (ulimit -n)\n";
