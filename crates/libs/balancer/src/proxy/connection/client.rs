//! The state of a client's connection, and the rules for when it has been idle for too long.
//!
//! An idle connection closes after `idle_timeout`. It may be *evicted* sooner, to make room for new
//! clients once the proxy has reached `max_connections`.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::either::Either;

use crate::LoadBalancer;
use crate::limits::Limits;
use crate::proxy::head::forwarded::{ClientInfo, LastForwarded};
use crate::proxy::instance::login::Logins;
use crate::proxy::instance::routed::PrivateUpstreams;
use crate::proxy::limiter::{PauseLimit, Permit};
use crate::proxy::router::{Addresses, Handler, ProxyMode};
use crate::proxy::services::random;
use crate::proxy::socket::Probe;
use crate::proxy::tls::{ClientStream, socket_of};

/// While clients wait for the connection limit, each thread closes up to this many idle connections
/// at a time.
const EVICTIONS_MAX: usize = 16;
/// How long a connection must be idle before it may be closed to admit another client.
const EVICTABLE_AFTER: Duration = Duration::from_secs(1);

/// The connection of a client.
pub struct Client {
    pub address: SocketAddr,
    pub has_tls: bool,
    /// Monitors the client's socket without owning it.
    pub probe: Probe,
    /// Allows and routes each request on this connection. If this is `None`, the listener's
    /// settings decide. They are looked up for each request, because a reload replaces them.
    pub handler: Option<Rc<dyn Handler>>,
    pub forwarded: LastForwarded,
    /// The upstream connections that this client has authenticated with NTLM or Negotiate.
    pub logins: Rc<Logins>,
    /// The upstream connections that began by telling the backend this client's address, as a PROXY
    /// protocol header does. No other client may use them, because the backend would attribute its
    /// requests to this client.
    pub private_upstreams: PrivateUpstreams,
    /// The limits that were in effect when the connection was accepted.
    pub limits: Limits,
    /// Limits how long the client may go without reading its response.
    pub(super) pause_limit: PauseLimit,
    /// Counts the connection against `max_connections` until it closes.
    _permit: Permit,
    /// The number of requests in progress.
    open_requests: Cell<u64>,
    /// True once the connection has started its graceful shutdown.
    pub(super) is_ending: Cell<bool>,
    /// When the last request finished, or the last part of a request body arrived.
    pub(super) last_at: Rc<Cell<Instant>>,
    /// Asks this connection to close if it is idle. The proxy does that when it has reached
    /// `max_connections`, to make room for new clients.
    eviction: Notify,
}

/// The client connections of one thread.
#[derive(Default)]
pub struct Clients {
    by_number: RefCell<HashMap<u64, Rc<Client>>>,
    last_number: Cell<u64>,
}

/// Counts a request as in progress on a client's connection, until this guard is dropped.
pub(super) struct ClientRequest(pub Rc<Client>);

impl Clients {
    /// Adds a connection, and returns the number with which to remove it.
    pub(super) fn add(&self, client: Rc<Client>) -> u64 {
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        self.by_number.borrow_mut().insert(number, client);
        number
    }

    pub(super) fn remove(&self, number: u64) {
        self.by_number.borrow_mut().remove(&number);
    }

    /// Closes idle connections to instances that no longer exist. This covers the upstream
    /// connections that belong to a single client, because they begin with bytes that identify it,
    /// such as a PROXY protocol header.
    pub fn close_unused(&self) {
        for client in self.by_number.borrow().values() {
            client.private_upstreams.close_unused();
        }
    }

    /// Asks the client connections that have been idle the longest to close.
    pub fn evict_idle(&self) {
        let clients = self.by_number.borrow();
        let mut idle: Vec<_> = clients
            .values()
            .filter(|client| client.is_evictable())
            .collect();
        idle.sort_unstable_by_key(|client| client.last_at.get());
        for client in idle.iter().take(EVICTIONS_MAX) {
            client.eviction.notify_one();
        }
    }
}

impl Client {
    pub(super) fn new(
        (addresses, stream): (Addresses, &ClientStream),
        handler: Option<Rc<dyn Handler>>,
        limits: Limits,
        permit: Permit,
    ) -> Client {
        // A `ClientStream` is plain TCP on the left, or TLS on the right.
        let has_tls = matches!(stream, Either::Right(_));
        Client {
            address: addresses.client,
            has_tls,
            probe: socket_of(stream).probe(),
            handler,
            forwarded: LastForwarded::default(),
            logins: Rc::default(),
            private_upstreams: PrivateUpstreams::new(addresses),
            limits,
            pause_limit: permit.pause_limit(&limits),
            _permit: permit,
            open_requests: Cell::new(0),
            is_ending: Cell::new(false),
            last_at: Cell::new(Instant::now()).into(),
            eviction: Notify::new(),
        }
    }

    /// Returns the facts about this client that the forwarding headers report to an instance.
    pub fn info(&self, settings: &LoadBalancer) -> ClientInfo<'_> {
        let address = self.address.ip().to_canonical();
        let is_trusted = settings.trusts(address);
        let has_tls = self.has_tls;
        ClientInfo {
            address,
            is_trusted,
            has_tls,
            last: &self.forwarded,
        }
    }

    pub fn proxy_mode(&self) -> ProxyMode {
        match &self.handler {
            Some(handler) => handler.mode(),
            None => ProxyMode::Reverse,
        }
    }

    /// Returns true if this client may read why the proxy has failed to serve its request.
    pub fn may_see_error_details(&self) -> bool {
        let handler = self.handler.as_ref();
        handler.is_none_or(|handler| handler.shows_error_details())
    }

    /// Completes when the connection's handler withdraws the client's access, for example because
    /// permissions have changed since the client connected. Never completes without a handler.
    pub async fn revoked(&self) {
        match &self.handler {
            Some(handler) => handler.clone().revoked().await,
            None => std::future::pending().await,
        }
    }

    pub(super) fn has_requests(&self) -> bool {
        self.open_requests.get() > 0
    }

    /// Returns true if the connection is idle and may be closed to admit another client. A client
    /// that has just received a response is spared, because it may be about to send a request.
    fn is_evictable(&self) -> bool {
        let is_in_use = self.has_requests() || self.is_ending.get();
        !is_in_use && self.last_at.get().elapsed() >= EVICTABLE_AFTER
    }

    /// Waits until the client has sent no request for too long, or is idle and must make room for
    /// another client.
    pub(super) async fn until_idle_timeout(&self) {
        // Up to 12 % of jitter keeps clients that connected together from reconnecting together.
        let jitter_per_mille = u32::try_from(random() % 120).unwrap_or(0);
        let jitter = self.limits.idle_timeout / 1000 * jitter_per_mille;
        let idle_time = self.limits.idle_timeout + jitter;
        loop {
            let idle_left = if self.has_requests() {
                idle_time
            } else {
                idle_time.saturating_sub(self.last_at.get().elapsed())
            };
            if idle_left.is_zero() {
                return;
            }
            tokio::select! {
                () = sleep(idle_left) => {}
                () = self.eviction.notified() => if self.is_evictable() { return },
            }
        }
    }
}

impl ClientRequest {
    pub(super) fn begin(client: &Rc<Client>) -> ClientRequest {
        client.open_requests.set(client.open_requests.get() + 1);
        ClientRequest(client.clone())
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        let client = &self.0;
        client.open_requests.set(client.open_requests.get() - 1);
        client.last_at.set(Instant::now());
    }
}
