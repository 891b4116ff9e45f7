//! The stream between a connection and hyper. It counts bytes, disconnects a client that does not
//! read its answer, escapes request lines, and lets a client that has closed its side wait for its
//! answer.
//! Invariant: outside of request lines, hyper gets exactly the bytes that the client sent.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tribune_balancer_core::request_lines::RequestLines;
use tribune_os::net::short_write::poll_write_parts;

use super::memory::{MemoryBudget, Reservation, Transfer};

/// The period in which a client must read at least [`WRITE_BYTES_MIN`] of its answer.
pub const WRITE_STALL_MAX: Duration = Duration::from_secs(30);

/// The bytes that a client must read in each [`WRITE_STALL_MAX`], unless the answer ends. Otherwise
/// a client could hold memory forever by reading single bytes.
pub const WRITE_BYTES_MIN: usize = 64 << 10;

/// How long a client that has closed its side waits for its answer to begin. No request without a
/// wait takes longer.
const HALF_CLOSE_HEAD_TIME_MAX: Duration = Duration::from_secs(15);

/// The same for each further part. The client of a quiet stream has more likely left.
const HALF_CLOSE_PART_TIME_MAX: Duration = Duration::from_secs(1);

/// The size of hyper's initial buffer, which every connection has. Longer heads share
/// [`HEADS_BYTES_MAX`].
pub const HEAD_BYTES_FREE: usize = 8 << 10;

/// The memory budget for the buffers of all connections that sent a long head.
pub const HEADS_BYTES_MAX: usize = 64 << 20;

/// The stream between a connection and hyper.
#[derive(Debug)]
pub struct ClientStream<S> {
    stream: S,
    transfer: Arc<Transfer>,
    lines: RequestLines,
    /// Bytes that were read, but not passed to hyper yet.
    pending: Bytes,
    heads: Heads,
    stall: Option<Stall>,
    /// Runs from the client's half close, or from the last part of its answer after that.
    half_close: Option<Pin<Box<Sleep>>>,
}

/// The memory of the request heads of one connection.
#[derive(Debug)]
pub struct Heads {
    budget: Arc<MemoryBudget>,
    /// The longest head that hyper accepts.
    bytes_max: usize,
    /// The bytes since the last request was answered.
    bytes: usize,
    /// The number of requests up to then.
    requests: u64,
    /// Held while the connection is served: hyper's buffer does not shrink.
    reservation: Option<Reservation>,
}

/// The time and progress since the client stopped reading.
#[derive(Debug)]
struct Stall {
    timer: Pin<Box<Sleep>>,
    taken_bytes: usize,
}

impl<S> ClientStream<S> {
    /// `begun` has the bytes of the next request that `lines` has seen already.
    pub fn new(
        stream: S,
        transfer: Arc<Transfer>,
        mut heads: Heads,
        (lines, begun): (RequestLines, Bytes),
    ) -> Self {
        heads.bytes = begun.len();
        ClientStream {
            stream,
            transfer,
            lines,
            pending: begun,
            heads,
            stall: None,
            half_close: None,
        }
    }

    pub fn into_parts(self) -> (S, RequestLines) {
        (self.stream, self.lines)
    }

    /// Counts the new bytes beyond `before`, and escapes the request lines in them.
    fn take(&mut self, buffer: &mut ReadBuf<'_>, before: usize) -> io::Result<()> {
        let came = buffer.filled().get(before..).unwrap_or_default();
        self.transfer.moved(came.len());
        self.heads.take(came.len(), &self.transfer)?;
        if let Some(escaped) = self.lines.encode(came) {
            buffer.set_filled(before);
            self.pending = escaped.into();
            self.give(buffer);
        }
        Ok(())
    }

    /// Ready when hyper is to learn that the client has closed its side: it then drops the request.
    ///
    /// Source: RFC 9112, section 9.6.
    fn poll_half_close(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.lines.is_inside() || !self.transfer.awaits_answer() && self.stall.is_none() {
            return Poll::Ready(());
        }
        let has_begun = !self.transfer.is_in_request();
        let time = if has_begun {
            HALF_CLOSE_PART_TIME_MAX
        } else {
            HALF_CLOSE_HEAD_TIME_MAX
        };
        ready!(
            self.half_close
                .get_or_insert_with(|| Box::pin(sleep(time)))
                .as_mut()
                .poll(context)
        );
        // A client that is slow to read has its own limit.
        if self.stall.is_some() {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    /// Moves pending bytes into the buffer, as many as fit.
    fn give(&mut self, buffer: &mut ReadBuf<'_>) {
        let bytes = self.pending.len().min(buffer.remaining());
        buffer.put_slice(&self.pending.split_to(bytes));
    }

    fn wrote(
        &mut self,
        polled: Poll<io::Result<usize>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if polled.is_pending() {
            return self.poll_overdue(context).map(Err);
        }
        if let Poll::Ready(Ok(bytes)) = polled {
            self.transfer.moved(bytes);
            if self.half_close.take().is_some() {
                // hyper reads again only if it is woken.
                context.waker().wake_by_ref();
            }
            self.stall
                .iter_mut()
                .for_each(|stall| stall.taken_bytes += bytes);
        }
        polled
    }

    /// Ready with an error once the client has read too little for too long, or too slowly while
    /// others need the memory of its answer.
    fn poll_overdue(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let new = || Stall {
            timer: Box::pin(sleep(WRITE_STALL_MAX)),
            taken_bytes: 0,
        };
        let stall = self.stall.get_or_insert_with(new);
        while stall.timer.as_mut().poll(context).is_ready() {
            if stall.taken_bytes < WRITE_BYTES_MIN {
                return Poll::Ready(too_slow());
            }
            stall.taken_bytes = 0;
            stall.timer.as_mut().reset(Instant::now() + WRITE_STALL_MAX);
        }
        self.transfer.poll_gives_way(context).map(|()| too_slow())
    }
}

impl Heads {
    pub fn new(budget: Arc<MemoryBudget>, bytes_max: usize) -> Heads {
        Heads {
            budget,
            bytes_max,
            bytes: 0,
            requests: 0,
            reservation: None,
        }
    }

    /// Counts bytes that have arrived, and reserves memory if they belong to a long head.
    ///
    /// # Errors
    /// If the budget has no room for the head.
    pub fn take(&mut self, bytes: usize, transfer: &Arc<Transfer>) -> io::Result<()> {
        // Most clients send a head at once, and nothing more until the answer.
        if transfer.requests() != self.requests {
            self.bytes = 0;
            self.requests = transfer.requests();
        }
        if transfer.is_in_request() {
            return Ok(());
        }
        self.bytes = (self.bytes + bytes).min(self.bytes_max);
        if self.bytes <= HEAD_BYTES_FREE {
            return Ok(());
        }
        let new = || self.budget.reservation(transfer);
        if self.reservation.get_or_insert_with(new).grow_to(self.bytes) {
            Ok(())
        } else {
            Err(io::Error::other("too many large request headers at a time"))
        }
    }
}

fn too_slow() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the client is too slow")
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.pending.is_empty() {
            self.give(buffer);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        match Pin::new(&mut self.stream).poll_read(context, buffer) {
            Poll::Ready(Ok(())) if buffer.filled().len() == before => {
                self.poll_half_close(context).map(Ok)
            }
            Poll::Ready(Ok(())) => Poll::Ready(self.take(buffer, before)),
            Poll::Pending if self.heads.reservation.is_some() => self
                .transfer
                .poll_gives_way(context)
                .map(|()| Err(too_slow())),
            polled => polled,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.wrote(polled, context)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        if polled.is_pending() {
            return self.poll_overdue(context).map(Err);
        }
        if self.stall.take().is_some() && self.half_close.take().is_some() {
            context.waker().wake_by_ref();
        }
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = poll_write_parts(&mut self.stream, context, slices);
        self.wrote(polled, context)
    }
}
