//! A connection on the server port, with TLS or without.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tribune_os::net::tcp::Keepalive;

#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    pub fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(stream) => {
                let (socket, _session) = stream.get_ref();
                socket
            }
        }
    }

    /// Returns the peer's IP address. An IPv4-mapped address is returned as plain IPv4.
    ///
    /// # Errors
    /// If the connection has ended.
    pub fn peer_ip(&self) -> io::Result<IpAddr> {
        Ok(self.socket().peer_addr()?.ip().to_canonical())
    }

    /// Returns the certificates that the peer presented, if any, or `None` without TLS.
    pub fn certificates(&self) -> Option<&[CertificateDer<'static>]> {
        let Stream::Tls(stream) = self else {
            return None;
        };
        let (_socket, session) = stream.get_ref();
        Some(session.peer_certificates().unwrap_or_default())
    }

    /// Moves the connection to the caller's tokio runtime, which drives it from now on.
    pub fn move_here(&mut self) -> io::Result<()> {
        let socket = match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(stream) => {
                let (socket, _session) = stream.get_mut();
                socket
            }
        };
        // A tokio socket is tied to the runtime in which it was created. To move it, duplicate its
        // file descriptor and create a new socket from the duplicate in the current runtime.
        let duplicate = socket.as_fd().try_clone_to_owned()?;
        *socket = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }

    /// Splits the stream into its socket and, with TLS, the state of the TLS session.
    pub fn into_parts(self) -> (TcpStream, Option<rustls::Connection>) {
        let stream = match self {
            Stream::Plain(socket) => return (socket, None),
            Stream::Tls(stream) => *stream,
        };
        match stream {
            TlsStream::Client(stream) => {
                let (socket, tls) = stream.into_inner();
                (socket, Some(tls.into()))
            }
            TlsStream::Server(stream) => {
                let (socket, tls) = stream.into_inner();
                (socket, Some(tls.into()))
            }
        }
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self {
            Stream::Plain(socket) => Pin::new(socket),
            Stream::Tls(stream) => Pin::new(&mut **stream),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Stream::Tls(stream) => match Pin::new(stream).poll_read(context, buffer) {
                // Accept a TLS connection that closes without `close_notify`. Truncated data is
                // still detected, because each frame carries its length.
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                result => result,
            },
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}

/// Turns on `TCP_NODELAY` to send small messages immediately, and keepalives to detect a dead peer.
pub fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    KEEPALIVE.enable(stream)
}

/// TCP keepalive settings that close an idle connection 19 seconds after the peer was last heard
/// from, if the peer does not answer the probes.
const KEEPALIVE: Keepalive = Keepalive {
    idle: Duration::from_secs(10),
    interval: Duration::from_secs(3),
    probes: 3,
};
