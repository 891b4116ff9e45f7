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

/// Decides for one listener.
pub trait Router: Send + Sync {
    fn has_tls(&self) -> bool;

    /// None if it serves no such name.
    fn tls(&self, server_name: &str) -> Option<Arc<ServerConfig>>;

    /// What the handshake for a name waits for, if anything. False closes the connection.
    fn precondition(&self, _server_name: &str) -> Option<Pin<Box<dyn Future<Output = bool> + '_>>> {
        None
    }

    /// Decides on a client by its handshake, if it has made one. None closes the connection.
    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<Rc<dyn Session>>;

    /// How long an admitted client may use the connection of this handshake. None for no limit.
    fn lifetime(&self, _tls: &ServerConnection) -> Option<Lifetime> {
        None
    }
}

/// Decides for one connection.
pub trait Session {
    fn is_http(&self) -> bool;

    /// True if requests get `X-Forwarded-For`, and lose the client's own unless that is trusted.
    fn names_client(&self) -> bool;

    /// Where a request goes; without one, the whole connection. `origin` is the address of the
    /// client, or the one that a trusted proxy names.
    ///
    /// # Errors
    /// The response for the client.
    fn route(
        self: Rc<Self>,
        request: Option<&mut Parts>,
        origin: IpAddr,
    ) -> Result<Choice, Refusal>;

    /// Ends when the connection must be closed.
    fn revoked(&self) -> Pin<Box<dyn Future<Output = ()> + '_>>;

    /// With one, `route` gets no requests. It is asked for once.
    fn director(self: Rc<Self>) -> Option<Rc<dyn Director>> {
        None
    }
}

pub struct Choice {
    pub backend: Arc<Backend>,
    /// Requests with the same one go to the same instance, if the policy is to hash.
    pub key: u64,
    pub exchange: Rc<dyn Exchange>,
    pub retries: Option<Arc<RetryPolicy>>,
}

/// Passes a whole connection on.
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
        // An orderly close tells the caller's proxy that this is a denial, and no failure.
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
                let of_client = socket_of(&client).probe();
                let of_instance = instance_probe(&instance);
                let instance = WatchedInstance {
                    stream: instance,
                    exchange: Some(&*exchange),
                };
                let client = MeteredClient {
                    stream: client,
                    exchange: Some(&*exchange),
                };
                tunnel::carry((client, of_client), (instance, of_instance)).await;
            }
            Err(refusal) => {
                refusal
                    .failure
                    .into_iter()
                    .for_each(|failure| exchange.fail(failure));
                exchange.answer(refusal.status, &mut HeaderMap::new(), &refusal.text);
            }
        }
    };
    tokio::select! {
        () = carry => {}
        () = session.revoked() => {}
    }
}

/// A denied client gets this long to take the end of its connection.
const DENIAL_TIME_MAX: Duration = Duration::from_secs(1);
