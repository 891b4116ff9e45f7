//! Lets the owner of a balancer decide who may connect, and where each request goes. The mesh uses
//! this. A [`Backend`] then selects an instance as any balancer does.

mod acceptance;
pub(super) mod admission;
mod backend;
pub(super) mod director;
mod edits;
mod exchange;
pub(super) mod metered;
pub(super) mod requests;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use rustls::{ServerConfig, ServerConnection};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use self::acceptance::WatchedInstance;
pub use self::admission::{Admission, Admitted, Arrival};
pub use self::backend::{Backend, Family};
pub use self::director::{Direction, Director, Dispatch, Forwarding};
pub use self::edits::HeaderChange;
pub use self::exchange::{Addresses, Exchange, RetryPolicy};
use self::metered::MeteredClient;
pub use super::lifetime::{Lifetime, LifetimeSource};
use super::refusal::Refusal;
pub use super::services::now;
pub use super::socket::Socket;
pub use super::tls::ServerNameSource;
use super::tls::{ClientStream, instance_probe, socket_of};
use super::{tcp, tunnel};

/// Decides which clients may connect to one listener, and creates a [`Session`] for each.
pub trait Router: Send + Sync {
    fn has_tls(&self) -> bool;

    /// Returns the TLS configuration for a server name, or `None` if that name is not served.
    fn tls(&self, server_name: &str) -> Option<Arc<ServerConfig>>;

    /// Optionally returns a future that the TLS handshake for a server name must wait for. If the
    /// future yields false, the connection is closed.
    fn precondition(&self, _server_name: &str) -> Option<Pin<Box<dyn Future<Output = bool> + '_>>> {
        None
    }

    /// Decides whether to serve a client, given the result of its TLS handshake, which is
    /// `Ok(None)` on a listener without TLS. Returning `None` closes the connection.
    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<Rc<dyn Session>>;

    /// Returns how long an admitted client may use its TLS connection, or `None` for no limit.
    fn lifetime(&self, _tls: &ServerConnection) -> Option<Lifetime> {
        None
    }
}

/// Routes one client connection, or the HTTP requests on it.
pub trait Session {
    fn is_http(&self) -> bool;

    /// Returns true if the proxy should add `X-Forwarded-For` and related headers to requests. They
    /// replace the client's own, unless the client is a trusted proxy.
    fn names_client(&self) -> bool;

    /// Chooses the backend for a request, or for the whole connection if `request` is `None`.
    /// `origin` is the address of the client, or the address that a trusted proxy reports.
    ///
    /// # Errors
    /// Returns the response for the client if the request must not be forwarded.
    fn route(
        self: Rc<Self>,
        request: Option<&mut Parts>,
        origin: IpAddr,
    ) -> Result<Choice, Refusal>;

    /// Returns a future that completes when the connection must be closed.
    fn revoked(&self) -> Pin<Box<dyn Future<Output = ()> + '_>>;

    /// Returns a director that routes the HTTP requests in place of `route`. The proxy calls this
    /// once for each HTTP connection.
    fn director(self: Rc<Self>) -> Option<Rc<dyn Director>> {
        None
    }
}

/// A session's decision about where a request or a connection goes.
pub struct Choice {
    pub backend: Arc<Backend>,
    /// With the hash policy, requests with the same key go to the same instance.
    pub key: u64,
    pub exchange: Rc<dyn Exchange>,
    pub retries: Option<Arc<RetryPolicy>>,
}

/// Forwards a whole TCP connection to the backend that its session chooses.
pub(super) async fn serve_tcp(
    session: Rc<dyn Session>,
    mut client: ClientStream,
    addresses: Addresses,
) {
    let ip = addresses.client.ip().to_canonical();
    let Ok(Choice {
        backend, exchange, ..
    }) = session.clone().route(None, ip)
    else {
        // An orderly close tells the caller's proxy that this is a denial, not a failure.
        let _ = timeout(DENIAL_TIME_MAX, client.shutdown()).await;
        return;
    };
    let carry = async {
        let service = (&*backend.rules, &*backend.service);
        let dialer = backend.dialer(addresses);
        match Box::pin(tcp::connect(service, dialer, ip, Some(&*exchange))).await {
            Ok((instance, _open)) => {
                drop(backend);
                exchange.answer(StatusCode::OK, &mut HeaderMap::new(), "");
                let client_probe = socket_of(&client).probe();
                let instance_probe = instance_probe(&instance);
                let instance = WatchedInstance {
                    stream: instance,
                    exchange: Some(&*exchange),
                };
                let client = MeteredClient {
                    stream: client,
                    exchange: Some(&*exchange),
                };
                tunnel::carry((client, client_probe), (instance, instance_probe)).await;
            }
            Err(refusal) => {
                if let Some(failure) = refusal.failure {
                    exchange.fail(failure);
                }
                exchange.answer(refusal.status, &mut HeaderMap::new(), &refusal.text);
            }
        }
    };
    tokio::select! {
        () = carry => {}
        () = session.revoked() => {}
    }
}

/// Limits how long the orderly shutdown of a denied client's connection may take.
const DENIAL_TIME_MAX: Duration = Duration::from_secs(1);
