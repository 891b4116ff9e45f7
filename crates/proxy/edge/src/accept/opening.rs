//! Reads the first bytes of a connection, which decide where it goes. They may be a header of the
//! PROXY protocol, a PostgreSQL client's request for TLS, or the start of a TLS handshake.
//!
//! Invariant: bytes that were read but not consumed here are passed on to the next reader.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::server::{StartHandshake, TlsStream};
use tribune_balancer::proxy::router::{Addresses, Socket};

use super::proxy_protocol::{self, HeaderError};

/// A new connection, with the bytes that have been read from it but not consumed yet.
pub(super) struct ConnectionStart {
    socket: Socket,
    /// What the client has sent, after any header of the PROXY protocol.
    received: Vec<u8>,
}

/// The first message of a TLS handshake.
pub(super) struct Hello {
    pub accepted: Accepted,
    /// How many bytes rustls has read from the connection's buffer to parse the ClientHello. They
    /// must be removed from the buffer before the handshake continues, or rustls would see them
    /// twice.
    consumed_bytes: usize,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// The second field is the TLS alert to send to the client.
    #[error("its TLS handshake is invalid: {0}")]
    Hello(rustls::Error, Vec<u8>),
}

impl ConnectionStart {
    pub fn new(socket: Socket) -> ConnectionStart {
        ConnectionStart {
            socket,
            received: Vec::new(),
        }
    }

    /// Reads and removes the PROXY protocol header. Returns `None` if it contains no addresses.
    pub async fn read_proxy_header(&mut self) -> Result<Option<Addresses>, StartError> {
        loop {
            if let Some(header) = proxy_protocol::parse(&self.received)? {
                self.received.drain(..header.bytes);
                return Ok(header.addresses);
            }
            self.read_more().await?;
        }
    }

    /// Waits for the first byte, and returns true if it starts a TLS handshake. No data is lost if
    /// the caller cancels the wait.
    pub async fn starts_with_tls(&mut self) -> io::Result<bool> {
        if self.received.is_empty() {
            self.read_more().await?;
        }
        Ok(self.received.first() == Some(&HANDSHAKE_RECORD))
    }

    /// Accepts the request for TLS that a PostgreSQL client sends before its handshake, and
    /// declines a preceding request for GSS encryption. Returns true if TLS was requested.
    pub async fn accept_postgres(&mut self) -> io::Result<bool> {
        let wants_gss = self.take_message(POSTGRES_GSS_REQUEST).await?;
        if wants_gss {
            self.socket.write_all(POSTGRES_DECLINE).await?;
        }
        let wants_tls = self.take_message(POSTGRES_TLS_REQUEST).await?;
        if wants_tls {
            self.socket.write_all(POSTGRES_ACCEPT).await?;
        }
        Ok(wants_tls)
    }

    /// Consumes `message` and returns true if the client's data starts with it. More data is read
    /// only while the bytes received so far are a prefix of `message`.
    async fn take_message(&mut self, message: &[u8]) -> io::Result<bool> {
        while self.received.len() < message.len() && message.starts_with(&self.received) {
            self.read_more().await?;
        }
        let has_message = self.received.starts_with(message);
        if has_message {
            self.received.drain(..message.len());
        }
        Ok(has_message)
    }

    /// Reads until the ClientHello is complete. Its bytes stay in `received`, so that the
    /// connection can still be passed on without being decrypted.
    pub async fn read_hello(&mut self) -> Result<Box<Hello>, StartError> {
        let mut acceptor = Box::<Acceptor>::default();
        let mut consumed_bytes = 0;
        loop {
            if consumed_bytes == self.received.len() {
                self.read_more().await?;
            }
            let mut unread = self.received.get(consumed_bytes..).unwrap_or_default();
            consumed_bytes += acceptor.read_tls(&mut unread)?;
            match acceptor.accept() {
                Ok(Some(accepted)) => {
                    return Ok(Box::new(Hello {
                        accepted,
                        consumed_bytes,
                    }));
                }
                // The ClientHello is still incomplete.
                Ok(None) => {}
                Err((error, mut accepted_alert)) => {
                    let mut alert = Vec::new();
                    accepted_alert.write_all(&mut alert)?;
                    return Err(StartError::Hello(error, alert));
                }
            }
        }
    }

    /// Sends a TLS alert, which tells the client why its connection ends.
    pub async fn refuse(mut self, alert: &[u8]) -> io::Result<()> {
        self.socket.write_all(alert).await
    }

    /// Completes the handshake.
    pub async fn decrypt(
        mut self,
        hello: Box<Hello>,
        config: Arc<ServerConfig>,
    ) -> io::Result<Box<TlsStream<Socket>>> {
        self.received.drain(..hello.consumed_bytes);
        let start = StartHandshake::from_parts(hello.accepted, self.into_socket());
        Box::pin(start.into_stream(config)).await.map(Box::new)
    }

    /// Returns the socket, with all unconsumed bytes put back so that they can be read again.
    pub fn into_socket(mut self) -> Socket {
        self.socket.put_back(self.received);
        self.socket
    }

    async fn read_more(&mut self) -> io::Result<()> {
        if self.received.len() >= RECEIVED_BYTES_MAX {
            return Err(io::Error::other("its TLS handshake is too long"));
        }
        self.received.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.received).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// The first byte of a TLS handshake. Source: RFC 8446, section 5.1.
const HANDSHAKE_RECORD: u8 = 22;
/// The messages with which a PostgreSQL client asks for TLS or for GSSAPI encryption before any
/// handshake, and the one-byte answers with which the proxy accepts or declines.
///
/// Source: PostgreSQL 17, "Message Formats", SSLRequest and GSSENCRequest.
const POSTGRES_TLS_REQUEST: &[u8] = &[0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const POSTGRES_GSS_REQUEST: &[u8] = &[0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];
const POSTGRES_ACCEPT: &[u8] = b"S";
const POSTGRES_DECLINE: &[u8] = b"N";
/// The buffer space to reserve for each read. A browser's ClientHello takes about 2 KiB.
const READ_BYTES: usize = 4 * 1024;
const RECEIVED_BYTES_MAX: usize = 64 * 1024;
