//! Reads the first bytes of a connection, which decide where it goes.
//!
//! Invariant: what it has read and not used reaches whoever reads next.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::server::{StartHandshake, TlsStream};
use tribune_balancer::proxy::router::{Addresses, Socket};

use super::proxy_protocol::{self, HeaderError};

pub(super) struct Opening {
    socket: Socket,
    /// What the client has sent, after any header of the PROXY protocol.
    received: Vec<u8>,
}

/// The first message of a TLS handshake.
pub(super) struct Hello {
    pub accepted: Accepted,
    /// How much of what was received belongs to `accepted` now.
    bytes: usize,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum OpeningError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("its TLS handshake is invalid: {0}")]
    Hello(rustls::Error, Vec<u8>),
}

impl Opening {
    pub fn new(socket: Socket) -> Opening {
        Opening { socket, received: Vec::new() }
    }

    /// None if the proxy names no client.
    pub async fn read_proxy_header(&mut self) -> Result<Option<Addresses>, OpeningError> {
        loop {
            if let Some(header) = proxy_protocol::parse(&self.received)? {
                self.received.drain(..header.bytes);
                return Ok(header.addresses);
            }
            self.read_more().await?;
        }
    }

    /// Waits for the first byte. Nothing is lost if the caller gives up.
    pub async fn starts_with_tls(&mut self) -> io::Result<bool> {
        if self.received.is_empty() {
            self.read_more().await?;
        }
        Ok(self.received.first() == Some(&HANDSHAKE_RECORD))
    }

    pub async fn read_hello(&mut self) -> Result<Box<Hello>, OpeningError> {
        let (mut acceptor, mut bytes) = (Box::<Acceptor>::default(), 0);
        loop {
            if bytes == self.received.len() {
                self.read_more().await?;
            }
            bytes += acceptor.read_tls(&mut self.received.get(bytes..).unwrap_or_default())?;
            match acceptor.accept() {
                Ok(Some(accepted)) => return Ok(Box::new(Hello { accepted, bytes })),
                Ok(None) => {}
                Err((error, mut accepted_alert)) => {
                    let mut alert = Vec::new();
                    accepted_alert.write_all(&mut alert)?;
                    return Err(OpeningError::Hello(error, alert));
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
        self.received.drain(..hello.bytes);
        let start = StartHandshake::from_parts(hello.accepted, self.into_socket());
        Box::pin(start.into_stream(config)).await.map(Box::new)
    }

    /// The connection from the client's first byte on.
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

/// Source: RFC 8446, section 5.1.
const HANDSHAKE_RECORD: u8 = 22;
/// A browser's first message has about 2 KiB.
const READ_BYTES: usize = 4 << 10;
const RECEIVED_BYTES_MAX: usize = 64 << 10;
