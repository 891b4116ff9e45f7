//! Admits a new connection: covers the steps from accepting its socket to creating its session.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, server};
use tokio_util::either::Either;

use super::{Addresses, Lifetime, Router, Session};
use crate::proxy::socket::Socket;
use crate::proxy::tls::ClientStream;

/// Sets up the connections of a listener, for an owner that needs to see their first bytes. A
/// [`Router`] is enough if either all clients or none start with TLS.
pub trait Admission: Send + Sync {
    /// Performs any handshake and creates the session. Yielding `None` closes the connection.
    fn admit(self: Arc<Self>, arrival: Arrival) -> Pin<Box<dyn Future<Output = Option<Admitted>>>>;
}

/// A newly accepted connection, from which nothing has been read yet.
pub struct Arrival {
    pub socket: Socket,
    pub addresses: Addresses,
    /// The time limit for the whole admission, which the `Admission` has to enforce itself.
    pub handshake_time_max: Duration,
}

/// A connection with the session that serves it.
pub struct Admitted {
    pub(in crate::proxy) stream: ClientStream,
    pub(in crate::proxy) addresses: Addresses,
    pub(in crate::proxy) session: Rc<dyn Session>,
}

impl Admitted {
    /// Admits a connection whose bytes reach the session as the client sends them, undecrypted.
    pub fn plain(socket: Socket, addresses: Addresses, session: Rc<dyn Session>) -> Admitted {
        Admitted {
            stream: Either::Left(socket),
            addresses,
            session,
        }
    }

    pub fn decrypted(
        stream: Box<server::TlsStream<Socket>>,
        addresses: Addresses,
        session: Rc<dyn Session>,
    ) -> Admitted {
        Admitted {
            stream: Either::Right(stream),
            addresses,
            session,
        }
    }

    /// Limits how long the connection is used. By default, it may stay open indefinitely.
    pub fn set_lifetime(&mut self, lifetime: Lifetime) {
        match &mut self.stream {
            Either::Left(socket) => socket.set_lifetime(lifetime),
            Either::Right(stream) => stream.get_mut().0.set_lifetime(lifetime),
        }
    }
}

/// Adapts a `Router` to `Admission`: performs the TLS handshake if the router wants one, and then
/// asks the router whether to serve the client.
pub(in crate::proxy) struct ByRouter(pub Arc<dyn Router>);

impl Admission for ByRouter {
    fn admit(self: Arc<Self>, arrival: Arrival) -> Pin<Box<dyn Future<Output = Option<Admitted>>>> {
        Box::pin(admit(self.0.clone(), arrival))
    }
}

async fn admit(router: Arc<dyn Router>, arrival: Arrival) -> Option<Admitted> {
    let Arrival {
        socket,
        addresses,
        handshake_time_max,
    } = arrival;
    if !router.has_tls() {
        let session = router.admit(addresses, Ok(None))?;
        return Some(Admitted::plain(socket, addresses, session));
    }
    let handshake = async {
        let start = LazyConfigAcceptor::new(Default::default(), socket).await?;
        let name = start
            .client_hello()
            .server_name()
            .unwrap_or_default()
            .to_owned();
        if let Some(precondition) = router.precondition(&name)
            && !precondition.await
        {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let config = router
            .tls(&name)
            .ok_or_else(|| io::Error::other(format!("no service here is named {name:?}")))?;
        start.into_stream(config).await.map(Box::new)
    };
    match timeout(handshake_time_max, handshake)
        .await
        .unwrap_or_else(|late| Err(late.into()))
    {
        Ok(mut stream) => {
            let (socket, tls) = stream.get_mut();
            let session = router.clone().admit(addresses, Ok(Some(tls)))?;
            if let Some(lifetime) = router.lifetime(tls) {
                socket.set_lifetime(lifetime);
            }
            Some(Admitted::decrypted(stream, addresses, session))
        }
        Err(error) => {
            // The router is told about the failed handshake, but there is no connection to serve.
            router.admit(addresses, Err(error));
            None
        }
    }
}
