//! Listeners and their sockets: TCP, TCP with TLS, or a unix socket. The `server` module serves
//! HTTP on them. The agent loads and reloads the certificate, and passes it in through [`Tls`].
//! Invariant: a client that sends nothing needs no buffer and no TLS state.

use std::io;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::{AlertDescription, ServerConfig};
use socket2::SockRef;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tracing::debug;
use tribune_os::net::sockets::canonical;
use tribune_os::net::tcp::Keepalive;

use super::body::LINGER_TIME_MAX;
use super::server::Stream;

/// Frees the connection of a client whose machine has been silent for a minute. Without keepalive,
/// the connection would count against the connection limits until its idle timeout had expired.
const KEEPALIVE: Keepalive = Keepalive {
    idle: Duration::from_secs(30),
    interval: Duration::from_secs(10),
    probes: 3,
};

#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener, Option<Tls>),
    Unix(UnixListener),
}

/// The TLS settings of a listener. A new configuration applies to later connections.
#[derive(Clone, Debug)]
pub struct Tls {
    pub config: watch::Receiver<Arc<ServerConfig>>,
    /// The time limit from the client's first byte to the end of the handshake.
    pub handshake_time_max: Duration,
}

impl Listener {
    /// Accepts the next connection, and returns it with its TLS settings and its client's address.
    /// Clients of a unix socket get the loopback address.
    ///
    /// # Errors
    /// If the system refuses, usually because the process has no file descriptors left.
    pub async fn accept(&self) -> io::Result<(Socket, Option<Tls>, SocketAddr)> {
        match self {
            Listener::Tcp(listener, tls) => {
                let (stream, client) = listener.accept().await?;
                let _ = stream.set_nodelay(true);
                let _ = KEEPALIVE.enable(&stream);
                Ok((Either::Left(stream), tls.clone(), canonical(client)))
            }
            Listener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let client = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
                Ok((unix_socket(stream), None, client))
            }
        }
    }
}

impl Tls {
    /// Performs the TLS handshake.
    ///
    /// # Errors
    /// If the client sends nothing within `idle_time_max`, closes the connection, sends plain HTTP,
    /// or fails to finish the handshake.
    pub async fn open(
        &self,
        socket: Socket,
        idle_time_max: Duration,
    ) -> Result<Socket, HandshakeError> {
        // Only TCP listeners have TLS, so the socket is always a plain TCP connection.
        let Either::Left(stream) = socket else {
            return Err(HandshakeError::Other);
        };
        // Waiting for the first byte means that a silent client costs no memory for TLS.
        let Ok(Some(first_byte)) = timeout(idle_time_max, peek_byte(&stream)).await else {
            return Err(HandshakeError::Other);
        };
        let client = stream.peer_addr().ok().map(canonical);
        // An HTTP request begins with a capital letter, as in `GET`. A TLS record never does.
        if first_byte.is_ascii_uppercase() {
            debug!(?client, "a client sent plain HTTP to a port with TLS");
            let _ = timeout(LINGER_TIME_MAX, refuse_plain_http(stream)).await;
            return Err(HandshakeError::Other);
        }
        let acceptor = TlsAcceptor::from(self.config.borrow().clone());
        match timeout(self.handshake_time_max, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => Ok(tls_socket(stream)),
            Ok(Err(error)) => {
                debug!(?client, %error, "TLS handshake failed");
                Err(HandshakeError::of(&error))
            }
            Err(_) => {
                debug!(?client, "TLS handshake took too long");
                Err(HandshakeError::Other)
            }
        }
    }
}

/// Why a TLS handshake has not led to a connection.
#[derive(Debug)]
pub enum HandshakeError {
    /// One side had no certificate, or one that the other side refused.
    Certificate(rustls::Error),
    /// The client did not get as far as the certificates. Port scans and the TCP checks of load
    /// balancers end like this.
    Other,
}

impl HandshakeError {
    fn of(error: &io::Error) -> HandshakeError {
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref());
        match tls_error {
            Some(error) if is_about_certificate(error) => {
                HandshakeError::Certificate(error.clone())
            }
            _ => HandshakeError::Other,
        }
    }
}

fn is_about_certificate(error: &rustls::Error) -> bool {
    match error {
        rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented => true,
        // This is how rustls says that the server has no certificate to present.
        rustls::Error::General(_) => true,
        rustls::Error::AlertReceived(alert) => matches!(
            alert,
            AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
        ),
        _ => false,
    }
}

/// Answers in plain HTTP, because this client would not understand a TLS alert.
async fn refuse_plain_http(mut stream: TcpStream) -> io::Result<()> {
    stream
        .write_all(b"HTTP/1.0 400 Bad Request\r\n\r\nThis port needs HTTPS, not HTTP.")
        .await?;
    stream.shutdown().await?;
    // Closing a socket with unread bytes resets the connection, which can discard the answer.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(())
}

/// A connection: plain TCP, TCP with TLS, or a unix socket.
pub type Socket = Either<TcpStream, Either<Box<TlsStream<TcpStream>>, UnixStream>>;

fn tls_socket(stream: TlsStream<TcpStream>) -> Socket {
    Either::Right(Either::Left(Box::new(stream)))
}

fn unix_socket(stream: UnixStream) -> Socket {
    Either::Right(Either::Right(stream))
}

/// Makes the current runtime watch a newly accepted socket, in place of the runtime that has
/// accepted it. Otherwise each request would have to wake a thread of both.
///
/// # Errors
/// If the system cannot watch more sockets.
pub(crate) fn move_to_current_runtime(socket: Socket) -> io::Result<Socket> {
    match socket {
        Either::Left(stream) => TcpStream::from_std(stream.into_std()?).map(Either::Left),
        Either::Right(Either::Right(stream)) => {
            UnixStream::from_std(stream.into_std()?).map(unix_socket)
        }
        // A TLS handshake happens only after the move.
        Either::Right(Either::Left(_)) => Ok(socket),
    }
}

impl Stream for Socket {
    async fn bytes_came(&self) -> bool {
        match self {
            Either::Left(tcp_stream) => peek_byte(tcp_stream).await.is_some(),
            Either::Right(Either::Left(tls_stream)) => {
                let (socket, tls) = tls_stream.get_ref();
                // Bytes that arrived with the end of the handshake are already decrypted. The
                // socket does not become readable again for them.
                let has_decrypted_bytes = !tls.wants_read();
                if has_decrypted_bytes {
                    return true;
                }
                peek_byte(socket).await.is_some()
            }
            Either::Right(Either::Right(unix_stream)) => {
                let peek = || SockRef::from(unix_stream).peek(&mut [MaybeUninit::uninit()]);
                let peeked = unix_stream.async_io(Interest::READABLE, peek).await;
                peeked.is_ok_and(|bytes| bytes > 0)
            }
        }
    }
}

/// Waits for the next byte, and leaves it in the socket. Returns `None` if the stream has ended.
/// Waiting for readiness would not do: tokio reports a new socket as readable until the first read.
async fn peek_byte(stream: &TcpStream) -> Option<u8> {
    let mut byte = [0];
    let length = stream.peek(&mut byte).await.ok()?;
    (length > 0).then_some(byte[0])
}
