//! Admits a new connection: covers the steps from accepting its socket to creating its handler.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, server};
use tokio_util::either::Either;

#[allow(deprecated, reason = "the deprecated constructors need these items")]
use super::deprecated::{Session, handler_of};
use super::{Addresses, ConnectionHandler, Lifetime};
use crate::proxy::socket::Socket;
use crate::proxy::tls::ClientStream;

/// Sets up each new connection of a listener, starting from the raw socket. Implement this trait if
/// you need to inspect a client's first bytes, for example to detect TLS. If the listener uses TLS
/// either always or never, the simpler [`Acceptor`] is enough.
pub trait Admission: Send + Sync {
    /// Performs any handshake and creates the handler. Yielding `None` closes the connection.
    fn admit(self: Arc<Self>, arrival: Arrival) -> Pin<Box<dyn Future<Output = Option<Admitted>>>>;
}

/// Decides which clients may connect to one listener, and creates a handler for each. An
/// implementation only supplies the TLS configuration, and the proxy performs the handshake with
/// the client.
pub trait Acceptor: Send + Sync {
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

    /// Decides whether to serve a client. Returning `None` closes the connection. `tls` is:
    /// - `Ok(Some(_))` after a successful TLS handshake;
    /// - `Ok(None)` on a listener without TLS;
    /// - `Err(_)` after a failed handshake. This call only reports the failure, and the connection
    ///   closes whatever it returns.
    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<ConnectionHandler>;

    /// Returns how long an admitted client may use its TLS connection, or `None` for no limit.
    fn lifetime(&self, _tls: &ServerConnection) -> Option<Lifetime> {
        None
    }
}

/// A newly accepted connection, from which nothing has been read yet.
pub struct Arrival {
    pub socket: Socket,
    pub addresses: Addresses,
    /// The time limit for setting up the connection, including any handshakes. The implementation
    /// of `Admission::admit` must enforce it, because the proxy does not.
    pub handshake_time_max: Duration,
}

/// A connection with the handler that serves it.
pub struct Admitted {
    pub(in crate::proxy) stream: ClientStream,
    pub(in crate::proxy) addresses: Addresses,
    pub(in crate::proxy) handler: ConnectionHandler,
}

impl Admitted {
    /// Admits a connection that the proxy does not decrypt.
    pub fn of_socket(socket: Socket, addresses: Addresses, handler: ConnectionHandler) -> Admitted {
        Admitted {
            stream: Either::Left(socket),
            addresses,
            handler,
        }
    }

    /// Admits a connection whose TLS handshake is complete.
    pub fn of_tls_stream(
        stream: Box<server::TlsStream<Socket>>,
        addresses: Addresses,
        handler: ConnectionHandler,
    ) -> Admitted {
        Admitted {
            stream: Either::Right(stream),
            addresses,
            handler,
        }
    }

    /// Limits how long the connection is used. By default, it may stay open indefinitely.
    pub fn set_lifetime(&mut self, lifetime: Lifetime) {
        match &mut self.stream {
            Either::Left(socket) => socket.set_lifetime(lifetime),
            Either::Right(stream) => {
                let (socket, _tls) = stream.get_mut();
                socket.set_lifetime(lifetime);
            }
        }
    }
}

/// Adapts an `Acceptor` to `Admission`: performs the TLS handshake if the acceptor wants one, and
/// then asks the acceptor whether to serve the client.
pub(in crate::proxy) struct ByAcceptor(pub Arc<dyn Acceptor>);

impl Admission for ByAcceptor {
    fn admit(self: Arc<Self>, arrival: Arrival) -> Pin<Box<dyn Future<Output = Option<Admitted>>>> {
        Box::pin(handshake_and_ask(self.0.clone(), arrival))
    }
}

async fn handshake_and_ask(acceptor: Arc<dyn Acceptor>, arrival: Arrival) -> Option<Admitted> {
    let Arrival {
        socket,
        addresses,
        handshake_time_max,
    } = arrival;
    if !acceptor.has_tls() {
        let no_tls = Ok(None);
        let handler = acceptor.admit(addresses, no_tls)?;
        return Some(Admitted::of_socket(socket, addresses, handler));
    }
    let handshake = async {
        // Read the client's hello first, because its server name selects the TLS configuration.
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
        let name = start
            .client_hello()
            .server_name()
            .unwrap_or_default()
            .to_owned();
        if let Some(precondition) = acceptor.precondition(&name)
            && !precondition.await
        {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let config = acceptor
            .tls(&name)
            .ok_or_else(|| io::Error::other(format!("no service here is named {name:?}")))?;
        start.into_stream(config).await.map(Box::new)
    };
    match timeout(handshake_time_max, handshake)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
    {
        Ok(mut stream) => {
            let (socket, tls) = stream.get_mut();
            let handler = acceptor.clone().admit(addresses, Ok(Some(tls)))?;
            if let Some(lifetime) = acceptor.lifetime(tls) {
                socket.set_lifetime(lifetime);
            }
            Some(Admitted::of_tls_stream(stream, addresses, handler))
        }
        Err(error) => {
            // `acceptor` decides which clients may connect. Report the failed TLS handshake to it,
            // for example so that it can log the error. Its answer is ignored, because there is no
            // connection to serve.
            acceptor.admit(addresses, Err(error));
            None
        }
    }
}

#[allow(deprecated, reason = "these constructors serve the deprecated traits")]
impl Admitted {
    /// Accepts a client's connection without terminating TLS. `session` decides where the
    /// connection is routed, and the client's bytes are not decrypted.
    #[deprecated(note = "use `Admitted::of_socket`")]
    pub fn plain(socket: Socket, addresses: Addresses, session: Rc<dyn Session>) -> Admitted {
        Admitted::of_socket(socket, addresses, handler_of(session))
    }

    /// Accepts a client's connection whose TLS handshake is complete.
    #[deprecated(note = "use `Admitted::of_tls_stream`")]
    pub fn decrypted(
        stream: Box<server::TlsStream<Socket>>,
        addresses: Addresses,
        session: Rc<dyn Session>,
    ) -> Admitted {
        Admitted::of_tls_stream(stream, addresses, handler_of(session))
    }
}
