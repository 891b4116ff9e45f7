//! The interfaces that preceded [`Handler`], as adapters to it. They exist only so that programs
//! that were written for them keep working. Tribune itself uses nothing in this file.
//!
//! The old traits come first. Below them, one adapter for each implements its replacement:
//! - a `Router` becomes an `Acceptor`;
//! - a `Session` becomes a `Handler` or a `TcpHandler`;
//! - a `Session` with a `Director` becomes a `Handler`.

#![allow(deprecated, reason = "this file implements the deprecated items")]

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use hyper::http::request::Parts;
use rustls::{ServerConfig, ServerConnection};

use super::{
    Acceptor, Addresses, Backend, ClientAddress, ConnectionHandler, Decision, Dispatch, Exchange,
    Forward, Handler, Lifetime, MaybePending, ProxyMode, RetryPolicy, TcpHandler,
};
use crate::proxy::Refusal;

/// Decides which clients may connect to one listener, and creates a [`Session`] for each.
#[deprecated(note = "implement `Acceptor`")]
pub trait Router: Send + Sync {
    fn has_tls(&self) -> bool;

    /// Returns the TLS configuration for a server name, or `None` if that name is not served.
    fn tls(&self, server_name: &str) -> Option<Arc<ServerConfig>>;

    /// Lets the implementation run an asynchronous check before the proxy completes a TLS handshake
    /// for this server name. For example, it can test whether the application behind the proxy is
    /// up. If the returned future yields false, the connection is closed. `None` means that there
    /// is no check.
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
#[deprecated(note = "implement `Handler` or `TcpHandler`")]
pub trait Session {
    fn is_http(&self) -> bool;

    /// Returns true if the proxy should report the client's address in `X-Forwarded-For` and
    /// related headers. If the client has sent such headers itself, the proxy replaces them. If the
    /// client is a trusted proxy, the proxy appends to them instead.
    fn names_client(&self) -> bool;

    /// Chooses the backend for an HTTP request. For a plain TCP connection, `request` is `None`,
    /// and the backend gets the whole connection. `origin` is the address of the client, or the
    /// address that a trusted proxy reports.
    ///
    /// # Errors
    /// Fails if nothing may be forwarded. An HTTP client gets the error as its response, and a TCP
    /// connection is closed.
    fn route(
        self: Rc<Self>,
        request: Option<&mut Parts>,
        origin: IpAddr,
    ) -> Result<Choice, Refusal>;

    /// Returns a future that completes when the connection must be closed.
    fn revoked(&self) -> Pin<Box<dyn Future<Output = ()> + '_>>;

    /// Returns a `Director`, if this session needs more control over HTTP requests than `route`
    /// offers, such as waiting for an authentication service. This method is called once for each
    /// HTTP connection.
    fn director(self: Rc<Self>) -> Option<Rc<dyn Director>> {
        None
    }
}

/// The result of `Session::route`, which says where to forward a request or a TCP connection.
#[deprecated(note = "use `Forward`")]
pub struct Choice {
    pub backend: Arc<Backend>,
    /// With the hash policy, requests with the same key go to the same instance.
    pub key: u64,
    /// The observer that the proxy notifies of what happens to the request.
    pub exchange: Rc<dyn Exchange>,
    pub retries: Option<Arc<RetryPolicy>>,
}

impl Choice {
    fn into_forward(self) -> Forward {
        Forward {
            key: self.key,
            retries: self.retries,
            exchange: Some(self.exchange),
            ..Forward::to(self.backend)
        }
    }
}

/// Routes the HTTP requests of one client connection. If `Session::director` returns a `Director`
/// for a connection, the proxy uses it instead of calling `Session::route`.
#[deprecated(note = "implement `Handler`")]
pub trait Director {
    /// Called with each request as its client sent it, before the balancer changes any header.
    fn inspect(&self, _head: &mut Parts) {}

    /// Decides where a request goes. `origin` is the address of the client, or the address that a
    /// trusted proxy reports.
    fn direct<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        origin: IpAddr,
        dispatch: Dispatch<'a>,
    ) -> Direction<'a>;

    /// Called for a request that the balancer answers itself without routing it, such as one with
    /// an invalid host. To learn what the balancer responds, for example to log it, return an
    /// `Exchange`. The balancer then reports its response to that object.
    fn observe(self: Rc<Self>, head: &mut Parts) -> Option<Rc<dyn Exchange>>;
}

/// The result of `Director::direct`: either where to forward a request, or a response to send to
/// the client instead.
#[deprecated(note = "use `MaybePending`")]
pub enum Direction<'a> {
    Now(Result<Forwarding, Refusal>),
    /// The result is not known yet, and this future will produce it. The future is dropped if the
    /// client disconnects.
    Later(Pin<Box<dyn Future<Output = Result<Forwarding, Refusal>> + 'a>>),
}

/// Where a `Director` forwards a request.
#[deprecated(note = "use `Forward`")]
#[non_exhaustive]
pub struct Forwarding {
    pub backend: Arc<Backend>,
    /// With the hash policy, requests with the same key go to the same instance.
    pub key: u64,
    /// The hashed id of a preferred instance (see [`Instance::pin`](crate::Instance::pin)). The
    /// request goes to that instance if the instance is available.
    pub pin: Option<u64>,
    /// The client gets status 413 as soon as its request body exceeds this length.
    pub body_bytes_max: Option<u64>,
}

impl Forwarding {
    pub fn to(backend: Arc<Backend>) -> Forwarding {
        Forwarding {
            backend,
            key: 0,
            pin: None,
            body_bytes_max: None,
        }
    }

    fn into_decision(self) -> Decision {
        Decision::Forward(Forward {
            key: self.key,
            pin: self.pin,
            body_bytes_max: self.body_bytes_max,
            ..Forward::to(self.backend)
        })
    }
}

pub(in crate::proxy) struct RouterAdapter(pub Arc<dyn Router>);

impl Acceptor for RouterAdapter {
    fn has_tls(&self) -> bool {
        self.0.has_tls()
    }

    fn tls(&self, server_name: &str) -> Option<Arc<ServerConfig>> {
        self.0.tls(server_name)
    }

    fn precondition(&self, server_name: &str) -> Option<Pin<Box<dyn Future<Output = bool> + '_>>> {
        self.0.precondition(server_name)
    }

    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<ConnectionHandler> {
        self.0.clone().admit(addresses, tls).map(handler_of)
    }

    fn lifetime(&self, tls: &ServerConnection) -> Option<Lifetime> {
        self.0.lifetime(tls)
    }
}

/// Wraps a deprecated `Session` in the adapter that makes it an HTTP handler or a TCP handler.
pub(super) fn handler_of(session: Rc<dyn Session>) -> ConnectionHandler {
    if !session.is_http() {
        return ConnectionHandler::Tcp(Rc::new(SessionAdapter(session)));
    }
    match session.clone().director() {
        Some(director) => ConnectionHandler::Http(Rc::new(DirectorAdapter { session, director })),
        None => ConnectionHandler::Http(Rc::new(SessionAdapter(session))),
    }
}

struct SessionAdapter(Rc<dyn Session>);

impl Handler for SessionAdapter {
    fn mode(&self) -> ProxyMode {
        if self.0.names_client() {
            ProxyMode::MeshIngress
        } else {
            ProxyMode::Mesh
        }
    }

    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        client: ClientAddress<'_>,
        _: Dispatch<'a>,
    ) -> MaybePending<'a> {
        let origin = client.resolve(&head.headers);
        let choice = self.0.clone().route(Some(head), origin);
        MaybePending::Ready(choice.map(Choice::into_forward).map(Decision::Forward))
    }

    fn revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        until_revoked(self.0.clone())
    }
}

impl TcpHandler for SessionAdapter {
    fn decide(self: Rc<Self>, client: IpAddr) -> Option<Forward> {
        // A plain TCP connection has no HTTP request to pass to `route`.
        let choice = self.0.clone().route(None, client).ok()?;
        Some(choice.into_forward())
    }

    fn revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        until_revoked(self.0.clone())
    }
}

struct DirectorAdapter {
    session: Rc<dyn Session>,
    director: Rc<dyn Director>,
}

impl Handler for DirectorAdapter {
    fn inspect(&self, head: &mut Parts) {
        self.director.inspect(head);
    }

    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        client: ClientAddress<'_>,
        dispatch: Dispatch<'a>,
    ) -> MaybePending<'a> {
        let origin = client.resolve(&head.headers);
        match self.director.clone().direct(head, origin, dispatch) {
            Direction::Now(result) => MaybePending::Ready(result.map(Forwarding::into_decision)),
            Direction::Later(future) => MaybePending::Pending(Box::pin(async move {
                future.await.map(Forwarding::into_decision)
            })),
        }
    }

    fn observe(self: Rc<Self>, head: &mut Parts) -> Option<Rc<dyn Exchange>> {
        self.director.clone().observe(head)
    }

    fn revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        until_revoked(self.session.clone())
    }
}

fn until_revoked(session: Rc<dyn Session>) -> Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move { session.revoked().await })
}
