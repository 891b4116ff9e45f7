//! TLS with clients and with instances. The caller reads the files of the certificates.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tokio_util::either::Either;

use super::lifetime::LifetimeSource;
use super::socket::{Probe, Socket};
use crate::settings::Protocol;

/// The certificates of a balancer.
#[derive(Clone, Debug, Default)]
pub struct TlsConfigs {
    /// What clients see. Without it, they connect without TLS.
    pub of_clients: Option<Arc<ServerConfig>>,
    /// How instances are verified. Without it, they are reached without TLS.
    pub of_instances: Option<Arc<ClientConfig>>,
}

/// Gives the server name for the next handshake, if it knows one.
pub type ServerNameSource = Arc<dyn Fn() -> Option<ServerName<'static>> + Send + Sync>;

/// The connection of a client.
pub(super) type ClientStream = Either<Socket, Box<server::TlsStream<Socket>>>;

/// The connection to an instance.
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

/// Begins TLS with a client.
///
/// # Errors
/// If the client does not speak TLS, or takes too long.
pub(super) async fn accept(
    acceptor: &TlsAcceptor,
    stream: Socket,
    time_max: Duration,
) -> io::Result<ClientStream> {
    let accepted = timeout(time_max, acceptor.accept(stream)).await;
    accepted
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map(Box::new)
        .map(Either::Right)
}

/// True if the client has agreed to speak HTTP/2. Without TLS, its first bytes decide.
pub(super) fn has_http2(stream: &ClientStream) -> bool {
    match stream {
        Either::Left(_) => false,
        Either::Right(stream) => stream.get_ref().1.alpn_protocol() == Some(HTTP2),
    }
}

pub(super) fn socket_of(stream: &ClientStream) -> &Socket {
    match stream {
        Either::Left(socket) => socket,
        Either::Right(stream) => stream.get_ref().0,
    }
}

pub(super) fn instance_probe(stream: &InstanceStream) -> Probe {
    match stream {
        Either::Left(socket) => socket.probe(),
        Either::Right(stream) => stream.get_ref().0.probe(),
    }
}

/// Begins TLS with instances.
#[derive(Clone)]
pub struct InstanceTls {
    http1: TlsConnector,
    http2: TlsConnector,
    /// The name in their certificates. Without it, the host of their address.
    server_name: Option<ServerName<'static>>,
    /// It goes before `server_name`.
    pub name_source: Option<ServerNameSource>,
    /// Without one, a connection may last for ever.
    pub lifetimes: Option<LifetimeSource>,
}

impl InstanceTls {
    /// # Errors
    /// If the name is neither a host name nor an IP address.
    pub fn new(
        config: &ClientConfig,
        protocol: Protocol,
        server_name: &str,
    ) -> io::Result<InstanceTls> {
        let connector = |alpn_name: &[u8]| {
            let mut config = config.clone();
            config.alpn_protocols = match protocol {
                Protocol::Http => vec![alpn_name.to_vec()],
                Protocol::Tcp => Vec::new(),
            };
            TlsConnector::from(Arc::new(config))
        };
        let name = Some(server_name)
            .filter(|name| !name.is_empty())
            .map(name_of)
            .transpose()?;
        let http1 = connector(HTTP1);
        let http2 = connector(HTTP2);
        Ok(InstanceTls {
            http1,
            http2,
            server_name: name,
            name_source: None,
            lifetimes: None,
        })
    }

    /// # Errors
    /// If the certificate is not valid, or the instance does not speak TLS.
    pub async fn connect(
        &self,
        address: &str,
        stream: Socket,
        wants_http2: bool,
    ) -> io::Result<InstanceStream> {
        let current = self.name_source.as_ref().and_then(|source| source());
        let name = match current.or_else(|| self.server_name.clone()) {
            Some(name) => name,
            None => name_of(address.rsplit_once(':').map_or(address, |(host, _)| host))?,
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

fn name_of(host: &str) -> io::Result<ServerName<'static>> {
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let invalid = || format!("{host:?} is not a valid name for a certificate");
    ServerName::try_from(host.clone()).map_err(|_| io::Error::other(invalid()))
}

/// The protocols above TLS. Source: RFC 7301 and RFC 9113.
const HTTP1: &[u8] = b"http/1.1";
const HTTP2: &[u8] = b"h2";
