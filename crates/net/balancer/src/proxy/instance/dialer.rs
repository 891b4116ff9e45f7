//! Opens a connection to an instance.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;
use tribune_os::posix::Errno;

use super::errors::ConnectError;
use crate::limits::Limits;
use crate::proxy::socket::Socket;
use crate::proxy::tls::{InstanceStream, InstanceTls};

#[derive(Clone)]
pub struct Dialer {
    pub tls: Option<InstanceTls>,
    pub connect_timeout: Duration,
    pub limits: Limits,
    /// What each connection starts with, before any TLS.
    pub preamble: Option<Arc<[u8]>>,
}

impl Dialer {
    /// Connects to an instance by TCP, and by TLS if it needs that.
    ///
    /// # Errors
    /// The reason.
    pub async fn connect(
        &self,
        address: &str,
        wants_http2: bool,
    ) -> Result<InstanceStream, ConnectError> {
        let connects = async {
            // No pings of HTTP/2 watch it: servers of gRPC close a connection with many.
            let stream = TcpStream::connect(address).await?;
            let mut socket = Socket::new(stream, self.limits.dead_peer_timeout, None);
            if let Some(preamble) = &self.preamble {
                socket.write_all(preamble).await?;
            }
            match &self.tls {
                None => Ok(Either::Left(socket)),
                Some(tls) => tls.connect(address, socket, wants_http2).await,
            }
        };
        let time = self.connect_timeout;
        let late = |_| ConnectError::Unreachable(format!("no connection within {time:?}"));
        let failed = |error: io::Error| match Errno::from_io_error(&error) {
            // On macOS, this is also the error for port 0.
            Some(Errno::ADDRNOTAVAIL) if address.ends_with(":0") => {
                ConnectError::Unreachable(error.to_string())
            }
            Some(Errno::MFILE | Errno::NFILE | Errno::ADDRNOTAVAIL) => {
                ConnectError::Exhausted(error.to_string())
            }
            _ => ConnectError::Unreachable(error.to_string()),
        };
        timeout(time, connects).await.map_err(late)?.map_err(failed)
    }
}
