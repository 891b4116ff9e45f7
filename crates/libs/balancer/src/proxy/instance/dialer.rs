//! Opens a connection to an instance of a service, for the load balancer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;
use tribune_os::posix::Errno;

use super::errors::{ConnectError, describe, fault_kind};
use crate::limits::Limits;
use crate::proxy::socket::Socket;
use crate::proxy::tally::FaultKind;
use crate::proxy::tls::{InstanceStream, InstanceTls};

#[derive(Clone)]
pub struct Dialer {
    pub tls: Option<InstanceTls>,
    pub connect_timeout: Duration,
    pub limits: Limits,
    /// Bytes to send at the start of each connection, before any TLS handshake.
    pub preamble: Option<Arc<[u8]>>,
}

impl Dialer {
    /// Connects to an instance over TCP, and performs a TLS handshake if TLS is configured.
    ///
    /// # Errors
    /// Fails if the instance is unreachable, or this process has run out of descriptors or ports.
    pub async fn connect(
        &self,
        address: &str,
        wants_http2: bool,
    ) -> Result<InstanceStream, ConnectError> {
        let attempt = async {
            // TCP keepalive detects a dead instance. HTTP/2 pings are not used, because gRPC
            // servers close a connection that sends many of them.
            let stream = TcpStream::connect(address).await?;
            let pause_limit = None;
            let mut socket = Socket::new(stream, self.limits.dead_peer_timeout, pause_limit);
            if let Some(preamble) = &self.preamble {
                socket.write_all(preamble).await?;
            }
            match &self.tls {
                None => Ok(Either::Left(socket)),
                Some(tls) => tls.connect(address, socket, wants_http2).await,
            }
        };
        let time_max = self.connect_timeout;
        match timeout(time_max, attempt).await {
            Ok(connected) => connected.map_err(|error| connect_error(&error, address)),
            Err(_) => Err(ConnectError::Unreachable(
                format!("no connection within {time_max:?}"),
                FaultKind::TimedOut,
            )),
        }
    }
}

/// Distinguishes an unreachable instance from a shortage of resources in this process.
fn connect_error(error: &io::Error, address: &str) -> ConnectError {
    let kind = fault_kind(error);
    match Errno::from_io_error(error) {
        // `ADDRNOTAVAIL` usually means that this machine has no free local port, which the next arm
        // handles. But macOS also returns it if the instance was registered with port 0. The fault
        // then lies with the instance.
        Some(Errno::ADDRNOTAVAIL) if address.ends_with(":0") => {
            ConnectError::Unreachable(error.to_string(), kind)
        }
        // No file descriptor or no local port is free.
        Some(Errno::MFILE | Errno::NFILE | Errno::ADDRNOTAVAIL) => {
            ConnectError::Exhausted(error.to_string(), kind)
        }
        _ => ConnectError::Unreachable(describe(error), kind),
    }
}
