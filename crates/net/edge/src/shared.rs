//! What the threads that serve requests read. All of it is replaced whole, or has its own locks.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio::time::timeout;
use tribune_cert_store::CertificateStore;
use tribune_routes::table::Table;

use crate::config::Config;
use crate::steps::basic_auth::Hashers;
use crate::steps::rate_limit::Buckets;
use crate::tls::ServerTls;

pub(crate) struct Shared {
    pub routing: ArcSwap<Routing>,
    pub certificates: Arc<CertificateStore>,
    pub buckets: Buckets,
    pub hashers: Hashers,
    is_complete: AtomicBool,
    completed: Notify,
    /// True once a wait for the table has been in vain.
    is_late: AtomicBool,
}

/// The routes and the settings in force.
#[derive(Clone)]
pub(crate) struct Routing {
    pub table: Table,
    pub config: Arc<Config>,
    /// None without certificates.
    pub tls: Option<Arc<ServerTls>>,
    pub challenges: Option<Arc<dyn Challenges>>,
}

/// Answers the challenges of an ACME server.
///
/// Source: RFC 8555, section 8.3.
pub trait Challenges: Send + Sync {
    /// None leaves the request to the routes, since a service may order certificates itself.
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
            completed: Notify::new(),
            is_late: AtomicBool::new(false),
        }
    }

    /// False until the tags of all services have been read. Ask this before you load the table.
    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Acquire)
    }

    pub fn set_complete(&self) {
        self.is_complete.store(true, Release);
        self.completed.notify_waiters();
    }

    /// Waits a while for the table to be complete. False if it is not. After one wait in vain
    /// nobody waits, so that a request does not wait again after its handshake.
    pub async fn completion(&self) -> bool {
        let completed = self.completed.notified();
        if !self.is_complete()
            && !self.is_late.load(Acquire)
            && timeout(COMPLETION_TIME_MAX, completed).await.is_err()
        {
            self.is_late.store(true, Release);
        }
        self.is_complete()
    }
}

/// The first read of the catalog takes longer only if no server can be reached.
const COMPLETION_TIME_MAX: Duration = Duration::from_secs(5);
