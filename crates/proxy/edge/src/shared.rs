//! The state that the threads serving requests share. Each part is either replaced as a whole, or
//! has its own locks.
//!
//! Routes can come from service tags, so the route table is *complete* only once the catalog has
//! been read. Until then, requests and TLS handshakes may wait for a limited time.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio::time::timeout;
use tribune_balancer::proxy::Tally;
use tribune_cert_store::CertificateStore;
use tribune_routes::table::Table;

use crate::config::Config;
use crate::middlewares::basic_auth::Hashers;
use crate::middlewares::rate_limit::Buckets;
use crate::tls::{ServerTls, UncoveredHosts};
use crate::traffic::LostRoutes;

pub(crate) struct Shared {
    pub routing: ArcSwap<Routing>,
    pub certificates: Arc<CertificateStore>,
    /// The token buckets of all rate limits.
    pub buckets: Buckets,
    /// Limits how many password hashes for basic authentication run at once.
    pub hashers: Hashers,
    /// Counts the requests that arrive while the routes are not known.
    pub unrouted: Arc<Tally>,
    pub lost_routes: LostRoutes,
    pub uncovered_hosts: UncoveredHosts,
    /// True once the route table has the routes from all service tags.
    is_complete: AtomicBool,
    /// Wakes the tasks that wait for `is_complete`.
    completed: Notify,
    /// At startup, requests and TLS handshakes wait until the routes in service tags have been read
    /// from the catalog. This is true once one of those waits has timed out. Later requests and
    /// handshakes then do not wait at all.
    has_wait_timed_out: AtomicBool,
}

/// The routes and the settings that are currently in effect.
#[derive(Clone)]
pub(crate) struct Routing {
    pub table: Table,
    pub config: Arc<Config>,
    /// The settings for TLS handshakes with clients, or `None` if no certificates are configured.
    pub tls: Option<Arc<ServerTls>>,
    pub challenges: Option<Arc<dyn Challenges>>,
}

/// Answers the challenges of an ACME server.
///
/// Source: RFC 8555, section 8.3.
pub trait Challenges: Send + Sync {
    /// Returns the response body for an HTTP-01 token. `None` passes the request on to the routes,
    /// since a service may order certificates itself.
    fn http_01<'a>(
        &'a self,
        token: &'a str,
    ) -> Pin<Box<dyn Future<Output = Option<String>> + Send + 'a>>;
}

impl Shared {
    pub fn new(routing: Routing, certificates: Arc<CertificateStore>) -> Shared {
        Shared {
            is_complete: AtomicBool::new(!routing.config.settings.routes_from_tags),
            routing: ArcSwap::from_pointee(routing),
            certificates,
            buckets: Buckets::default(),
            hashers: Hashers::default(),
            unrouted: Arc::default(),
            lost_routes: LostRoutes::default(),
            uncovered_hosts: UncoveredHosts::default(),
            completed: Notify::new(),
            has_wait_timed_out: AtomicBool::new(false),
        }
    }

    /// Returns true once the routes in the service tags of all services have been read. Call this
    /// before loading the route table. In the opposite order, the result could be true although the
    /// loaded table is an older one that still lacks routes.
    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Acquire)
    }

    /// Returns true if a route names `host`, but there is no certificate for it and none will be
    /// ordered. `host` is in lower case.
    pub fn lacks_certificate(&self, host: &str) -> bool {
        let routed = self.routing.load().table.tls_host(host);
        routed.is_some_and(|routed| !routed.wants_acme) && !self.certificates.covers(host)
    }

    pub fn set_complete(&self) {
        self.is_complete.store(true, Release);
        self.completed.notify_waiters();
    }

    /// Waits a limited time until the routes in all service tags have been read, and returns
    /// whether they have. Once one call has timed out, later calls return immediately. Otherwise a
    /// client could wait twice, first in its TLS handshake and then in its request.
    pub async fn completion(&self) -> bool {
        // Subscribe before checking the flag, so that a notification in between is not lost.
        let completed = self.completed.notified();
        if self.is_complete() || self.has_wait_timed_out.load(Acquire) {
            return self.is_complete();
        }
        let has_timed_out = timeout(COMPLETION_TIME_MAX, completed).await.is_err();
        if has_timed_out {
            self.has_wait_timed_out.store(true, Release);
        }
        self.is_complete()
    }
}

/// At startup, the load balancer must read the routes in service tags from the catalog. A request
/// waits at most this long for that read, which is normally enough if a server is reachable. After
/// that, only the routes from the configuration file are available to it.
const COMPLETION_TIME_MAX: Duration = Duration::from_secs(5);
