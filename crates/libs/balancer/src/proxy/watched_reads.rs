//! A stream that reports the result of each read, so that the proxy can follow a TCP connection
//! without parsing it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct WatchedReads<S, F> {
    stream: S,
    on_read: F,
}

impl<S, F: FnMut(Result<usize, &io::Error>)> WatchedReads<S, F> {
    /// `on_read` gets the number of bytes of each read, which is zero at the end of the stream.
    pub fn new(stream: S, on_read: F) -> WatchedReads<S, F> {
        WatchedReads { stream, on_read }
    }
}

impl<S, F> AsyncRead for WatchedReads<S, F>
where
    S: AsyncRead + Unpin,
    F: FnMut(Result<usize, &io::Error>) + Unpin,
{
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let earlier_bytes = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let read_bytes = buffer.filled().len() - earlier_bytes;
        (self.on_read)(result.as_ref().map(|()| read_bytes));
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + Unpin, F: Unpin> AsyncWrite for WatchedReads<S, F> {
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
