//! Wraps a connection for use by yamux, the protocol with which Consul's agents run many streams
//! over one connection.
//!
//! yamux flushes after every frame, and queues frames however full the socket is. This wrapper
//! batches frames into few writes, and tells the streams when they may queue more.
//!
//! Invariant: nothing stays in the buffer while yamux waits. yamux reads once it has nothing more
//! to send, so a read is the moment to flush.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::sync::Semaphore;
use tribune_rpc::Stream;

/// The maximum number of bytes that the streams of a connection may queue while its socket is full.
const QUEUED_BYTES_MAX: usize = 256 << 10;
/// Once this many bytes are buffered, they are written without waiting for further frames.
const WRITE_BYTES_MAX: usize = 64 << 10;
/// The size of the read buffer, which fits a few calls. An idle connection has no other buffer.
const READ_BYTES: usize = 2 << 10;
/// The first bytes of a yamux ping frame: the protocol version, the frame type, and the SYN flag.
const PING_START: [u8; 4] = [0, 2, 0, 1];

pub struct Socket {
    stream: BufReader<Stream>,
    /// The frames that yamux has written, and that have not been passed to `stream` yet.
    unsent: Vec<u8>,
    /// True from a write until the next complete flush.
    needs_flush: bool,
    /// True until yamux has written its first frame.
    is_first_frame: bool,
    /// Limits how many bytes the yamux streams may queue for sending, because yamux itself sets no
    /// limit. A stream must acquire one permit for each byte that it queues. `poll_write` releases
    /// those permits when yamux passes the bytes to this socket.
    pub send_credit: Arc<Semaphore>,
    /// Set whenever bytes arrive.
    pub has_received: Arc<AtomicBool>,
}

impl Socket {
    pub fn new(stream: Stream) -> Socket {
        Socket {
            stream: BufReader::with_capacity(READ_BYTES, stream),
            unsent: Vec::new(),
            needs_flush: false,
            is_first_frame: true,
            send_credit: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            has_received: Arc::default(),
        }
    }

    /// Writes all of `unsent` to the connection, and flushes it.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.unsent.drain(..written);
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl futures_util::AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let is_all_sent = self.poll_send(context)?.is_ready();
        if is_all_sent {
            // Everything has been sent, so free the write buffer. The allocator can then give this
            // memory to another connection while it is still in the processor's cache.
            self.unsent = Vec::new();
        }
        let mut buffer = ReadBuf::new(buffer);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
        self.has_received.store(true, Ordering::Relaxed);
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl futures_util::AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // Turn yamux's pings off, which no setting can do, by discarding the first one. The yamux
        // crate sends it as its first frame, and sends no more until it is answered.
        //
        // Pings serve only to tune window sizes, which are fixed here. On a quiet connection, most
        // calls would otherwise be accompanied by a needless ping.
        let is_first_frame = std::mem::take(&mut self.is_first_frame);
        if is_first_frame && bytes.starts_with(&PING_START) {
            return Poll::Ready(Ok(bytes.len()));
        }
        if self.unsent.len() >= WRITE_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        // Streams take one `send_credit` permit for each byte that they queue, and get it back
        // here. `bytes` may include frame headers, which took no permits, so never add back more
        // permits than are in use.
        let in_use = QUEUED_BYTES_MAX.saturating_sub(self.send_credit.available_permits());
        self.send_credit.add_permits(in_use.min(bytes.len()));
        self.unsent.extend_from_slice(bytes);
        self.needs_flush = true;
        Poll::Ready(Ok(bytes.len()))
    }

    /// Deliberately does nothing. yamux flushes after every frame, which would cause many small
    /// writes.
    ///
    /// The buffered frames are sent by `poll_read` instead. yamux always reads once it has nothing
    /// more to write, so no frame is left waiting.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn the_server_answers_pings_and_sends_none() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut agent = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let socket = Socket::new(Stream::Plain(listener.accept().await.unwrap().0));
        let mut session = yamux::Connection::new(socket, Default::default(), yamux::Mode::Server);
        agent
            .write_all(&[0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7])
            .await
            .unwrap();
        let mut first_frame = [0; 12];
        tokio::select! {
            read = agent.read_exact(&mut first_frame) => read.map(drop).unwrap(),
            ended = poll_fn(|context| session.poll_next_inbound(context)) => panic!("{ended:?}"),
        }
        assert_eq!(first_frame, [0, 2, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7]);
    }
}
