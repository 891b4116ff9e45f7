//! TLS for connections from clients and to instances. The caller loads the certificates.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::AsyncWrite;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tokio_util::either::Either;

use super::lifetime::LifetimeSource;
use super::socket::{Probe, Socket};
use crate::settings::Protocol;

/// The TLS configurations of a balancer.
#[derive(Clone, Debug, Default)]
pub struct TlsConfigs {
    /// The certificate that clients see. If this is `None`, clients connect without TLS.
    pub of_clients: Option<Arc<ServerConfig>>,
    /// How instances are verified. If this is `None`, connections to instances do not use TLS.
    pub of_instances: Option<Arc<ClientConfig>>,
}

/// Returns the server name for the next TLS handshake with an instance, if one is known.
pub type ServerNameSource = Arc<dyn Fn() -> Option<ServerName<'static>> + Send + Sync>;

/// A connection from a client: plain TCP on the left, or TLS on the right.
pub(super) type ClientStream = Either<Socket, Box<server::TlsStream<Socket>>>;

/// A connection to an instance: plain TCP on the left, or TLS on the right.
pub(super) type InstanceStream = Either<Socket, Box<client::TlsStream<Socket>>>;

/// The ALPN names of all versions of HTTP that a proxy serves, the preferred one first. A client
/// that offers none of them fails its handshake.
pub fn http_protocols() -> Vec<Vec<u8>> {
    vec![HTTP2.to_vec(), HTTP1.to_vec(), b"http/1.0".to_vec()]
}

/// Accepts TLS connections of clients.
pub(super) fn acceptor(config: &ServerConfig, protocol: Protocol) -> TlsAcceptor {
    let mut config = config.clone();
    config.alpn_protocols = match protocol {
        Protocol::Http => http_protocols(),
        Protocol::Tcp => Vec::new(),
    };
    Arc::new(config).into()
}

/// Performs the TLS handshake with a client.
///
/// # Errors
/// Fails if the handshake is invalid, or takes longer than `time_max`.
pub(super) async fn accept(
    acceptor: &TlsAcceptor,
    stream: Socket,
    time_max: Duration,
) -> io::Result<ClientStream> {
    let accepted = timeout(time_max, acceptor.accept(stream)).await;
    match accepted {
        Ok(handshake) => Ok(Either::Right(Box::new(handshake?))),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Returns true if ALPN has selected HTTP/2. Without TLS, the client's first bytes decide instead.
pub(super) fn has_http2(stream: &ClientStream) -> bool {
    match stream {
        Either::Left(_) => false,
        Either::Right(stream) => {
            let (_, tls) = stream.get_ref();
            tls.alpn_protocol() == Some(HTTP2)
        }
    }
}

/// Ends the sending side of a stream. With TLS, this sends `close_notify` if the socket has room
/// for it.
pub(super) fn shut_down_without_waiting(stream: &mut (impl AsyncWrite + Unpin)) {
    let mut context = Context::from_waker(Waker::noop());
    let _ = Pin::new(stream).poll_shutdown(&mut context);
}

pub(super) fn socket_of(stream: &ClientStream) -> &Socket {
    match stream {
        Either::Left(socket) => socket,
        Either::Right(stream) => {
            let (socket, _) = stream.get_ref();
            socket
        }
    }
}

pub(super) fn instance_probe(stream: &InstanceStream) -> Probe {
    match stream {
        Either::Left(socket) => socket.probe(),
        Either::Right(stream) => {
            let (socket, _) = stream.get_ref();
            socket.probe()
        }
    }
}

/// Performs TLS handshakes with instances.
#[derive(Clone)]
pub struct InstanceTls {
    http1: TlsConnector,
    http2: TlsConnector,
    /// The name expected in an instance's certificate. The default is the host of its address.
    server_name: Option<ServerName<'static>>,
    /// A function that supplies the name to expect in an instance's certificate, for each
    /// handshake. If it returns a name, that name is used instead of `server_name`.
    pub name_source: Option<ServerNameSource>,
    /// Limits how long each connection is used. Without it, connections stay open indefinitely.
    pub lifetimes: Option<LifetimeSource>,
}

impl InstanceTls {
    /// # Errors
    /// Fails if `server_name` is set, but is neither a host name nor an IP address.
    pub fn new(
        config: &ClientConfig,
        protocol: Protocol,
        server_name: &str,
    ) -> io::Result<InstanceTls> {
        let name = if server_name.is_empty() {
            None
        } else {
            Some(parse_server_name(server_name)?)
        };
        let http1 = connector(config, protocol, HTTP1);
        let http2 = connector(config, protocol, HTTP2);
        Ok(InstanceTls {
            http1,
            http2,
            server_name: name,
            name_source: None,
            lifetimes: None,
        })
    }

    /// # Errors
    /// Fails if the instance's certificate is invalid, or the instance does not speak TLS.
    pub async fn connect(
        &self,
        address: &str,
        stream: Socket,
        wants_http2: bool,
    ) -> io::Result<InstanceStream> {
        let name_from_source = self.name_source.as_ref().and_then(|source| source());
        let name = match name_from_source.or_else(|| self.server_name.clone()) {
            Some(name) => name,
            None => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                parse_server_name(host)?
            }
        };
        let connector = if wants_http2 {
            &self.http2
        } else {
            &self.http1
        };
        let mut stream = Box::new(connector.connect(name, stream).await?);
        if let Some(lifetime_of) = &self.lifetimes {
            let (socket, tls) = stream.get_mut();
            socket.set_lifetime(lifetime_of(tls.peer_certificates().unwrap_or_default()));
        }
        Ok(Either::Right(stream))
    }
}

/// Builds a connector that offers `alpn_name`, unless the balancer forwards plain TCP.
fn connector(config: &ClientConfig, protocol: Protocol, alpn_name: &[u8]) -> TlsConnector {
    let mut config = config.clone();
    config.alpn_protocols = match protocol {
        Protocol::Http => vec![alpn_name.to_vec()],
        Protocol::Tcp => Vec::new(),
    };
    TlsConnector::from(Arc::new(config))
}

fn parse_server_name(host: &str) -> io::Result<ServerName<'static>> {
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let invalid = || format!("{host:?} is not a valid name for a certificate");
    ServerName::try_from(host.clone()).map_err(|_| io::Error::other(invalid()))
}

/// The ALPN names of HTTP/1.1 and HTTP/2. Source: RFC 7301 and RFC 9113.
const HTTP1: &[u8] = b"http/1.1";
const HTTP2: &[u8] = b"h2";
