//! Counts the bytes that a client sends and receives through a tunnel, and reports them to the
//! `Exchange`, the observer of that connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Exchange;

/// Wraps a client's stream, and reports the size of each read and write to the callbacks in
/// `exchange`, if there are any.
pub struct MeteredClient<'a, S> {
    pub stream: S,
    pub exchange: Option<&'a dyn Exchange>,
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredClient<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let earlier_bytes = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(exchange) = self.exchange {
            exchange.note_received(buffer.filled().len() - earlier_bytes);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredClient<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let sent_bytes = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        if let Some(exchange) = self.exchange {
            exchange.note_sent(sent_bytes);
        }
        Poll::Ready(Ok(sent_bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
