//! Reports whether an instance has accepted a connection. An instance that uses TLS can reject a
//! connection after the handshake, and that only becomes visible at the first read.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Exchange;
use crate::proxy::tls::InstanceStream;

/// Wraps a connection to an upstream server, in order to find out whether the server has really
/// accepted it. A TLS server can still reject a connection after the proxy has finished its side of
/// the handshake, and only the first read reveals that. The result of that read is reported to the
/// observer in `exchange`.
pub struct WatchedInstance<'a> {
    pub stream: InstanceStream,
    /// The observer to notify of whether the upstream server has accepted the connection. A server
    /// can still reject a connection after the TLS handshake, so the answer is only known at the
    /// first read from `stream`. After that read, this field is `None`.
    pub exchange: Option<&'a dyn Exchange>,
}

impl AsyncRead for WatchedInstance<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(exchange) = self.exchange.take() {
            exchange.note_acceptance(result.is_ok());
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for WatchedInstance<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
