//! An HTTP/1 connection's stream with its output buffer, which the connection's reader, its writer
//! and the thread's batch of writes share. All of them run on one thread, so they need no lock.
//!
//! Invariant: bytes leave in the order in which they were added, whoever sends them.

use std::cell::{RefCell, RefMut};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Buf as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::batch;
use crate::short_write::poll_write_parts;

/// A writer collects output until it has this much of it, or until no more is ready.
pub const WRITE_BYTES_MIN: usize = 8 << 10;
/// Once the output buffer is empty, it keeps at most this much memory.
const KEPT_OUTPUT_BYTES_MAX: usize = 16 << 10;

/// A handle to a connection, which closes when the last handle is dropped.
pub struct SharedStream<S>(Rc<RefCell<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    /// Unsent bytes. A direct write sends these first.
    output: Vec<u8>,
    sending: Sending,
    /// The task that has most recently left its output to a batch.
    task: Waker,
}

/// What has become of the output that was most recently meant to be sent.
enum Sending {
    Done,
    InBatch,
    /// The socket has not accepted everything, and wakes the task when it has room.
    Blocked,
    /// The write in a batch has failed, and the task does not know that yet.
    Failed(io::Error),
}

impl<S: AsyncWrite + Unpin + 'static> SharedStream<S> {
    pub fn new(stream: S) -> SharedStream<S> {
        SharedStream(Rc::new(RefCell::new(Buffered {
            stream,
            output: Vec::new(),
            sending: Sending::Done,
            task: Waker::noop().clone(),
        })))
    }

    /// Returns the output buffer. Its bytes go out with the next flush or batch.
    pub fn output(&self) -> RefMut<'_, Vec<u8>> {
        RefMut::map(self.0.borrow_mut(), |buffered| &mut buffered.output)
    }

    /// Sends the output with this thread's next batch. The calling task is woken only if the batch
    /// cannot send everything, and must then call `poll_sent`.
    ///
    /// This never waits. It is a future only to get the task's waker.
    pub fn send_in_batch(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            let mut buffered = self.0.borrow_mut();
            buffered.task.clone_from(context.waker());
            if matches!(buffered.sending, Sending::Done) {
                buffered.sending = Sending::InBatch;
                batch::add(self.0.clone());
            }
            Poll::Ready(())
        })
    }

    /// Continues to send the output that a batch could not send. Is ready once all of it is sent,
    /// but does not wake the task for a batch that succeeds.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    #[inline]
    pub fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.borrow_mut();
        match buffered.sending {
            Sending::Done => Poll::Ready(Ok(())),
            Sending::InBatch => Poll::Pending,
            Sending::Blocked | Sending::Failed(_) => buffered.poll_send_output(context),
        }
    }

    /// Returns true if all output so far has been sent.
    pub fn is_sent(&self) -> bool {
        matches!(self.0.borrow().sending, Sending::Done)
    }

    /// Returns true if output waits for the peer to read.
    pub fn is_blocked(&self) -> bool {
        matches!(self.0.borrow().sending, Sending::Blocked)
    }

    /// Sends the output now.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn poll_send_output(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.borrow_mut().poll_send_output(context)
    }

    /// Sends the output and then `data`, without copying that into the buffer. `data` is advanced
    /// past the bytes that have been sent.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn poll_send(&self, context: &mut Context<'_>, data: &mut &[u8]) -> Poll<io::Result<()>> {
        self.0.borrow_mut().poll_send(context, data)
    }
}

impl<S> Clone for SharedStream<S> {
    fn clone(&self) -> SharedStream<S> {
        SharedStream(self.0.clone())
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send_output(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut no_data: &[u8] = &[];
        self.poll_send(context, &mut no_data)
    }

    fn poll_send(&mut self, context: &mut Context<'_>, data: &mut &[u8]) -> Poll<io::Result<()>> {
        // The state stays `Blocked` unless this call reaches its end.
        let earlier = std::mem::replace(&mut self.sending, Sending::Blocked);
        if let Sending::Failed(error) = earlier {
            return Poll::Ready(Err(error));
        }
        while !self.output.is_empty() || !data.is_empty() {
            let written = if data.is_empty() {
                Pin::new(&mut self.stream).poll_write(context, &self.output)
            } else {
                let parts = [&self.output, *data].map(IoSlice::new);
                poll_write_parts(&mut self.stream, context, &parts)
            };
            let sent_bytes = ready!(written)?;
            if sent_bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let bytes_of_output = sent_bytes.min(self.output.len());
            self.output.drain(..bytes_of_output);
            data.advance(sent_bytes - bytes_of_output);
        }
        self.output.shrink_to(KEPT_OUTPUT_BYTES_MAX);
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.sending = Sending::Done;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> batch::Sender for RefCell<Buffered<S>> {
    fn send_without_waiting(&self) {
        let mut buffered = self.borrow_mut();
        // The task may have sent the output itself in the meantime.
        if !matches!(buffered.sending, Sending::InBatch) {
            return;
        }
        let task = std::mem::replace(&mut buffered.task, Waker::noop().clone());
        let sent = buffered.poll_send_output(&mut Context::from_waker(&task));
        if let Poll::Ready(Err(error)) = sent {
            buffered.sending = Sending::Failed(error);
            task.wake_by_ref();
        }
        buffered.task = task;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SharedStream<S> {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.borrow_mut().stream).poll_read(context, buffer)
    }
}

/// Each method first sends what is left in the output buffer.
impl<S: AsyncWrite + Unpin> AsyncWrite for SharedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.borrow_mut();
        ready!(buffered.poll_send_output(context))?;
        Pin::new(&mut buffered.stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.borrow_mut().poll_send_output(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.borrow_mut();
        ready!(buffered.poll_send_output(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};
    use tokio::task::spawn_local;
    use tokio::time::timeout;

    use super::*;

    /// Returns a stream that has left `message` to a batch, and its peer, which has room for four
    /// bytes.
    async fn with_batched(message: &[u8]) -> (SharedStream<DuplexStream>, DuplexStream) {
        spawn_local(batch::send_batches());
        let (stream, peer) = duplex(4);
        let stream = SharedStream::new(stream);
        stream.output().extend_from_slice(message);
        stream.send_in_batch().await;
        (stream, peer)
    }

    /// Waits until the output is sent, which must not depend on the timer that limits the wait.
    async fn sent(stream: &SharedStream<DuplexStream>) -> io::Result<()> {
        let time_max = Duration::from_secs(1);
        let began = tokio::time::Instant::now();
        let waiting = poll_fn(|context| stream.poll_sent(context));
        let result = timeout(time_max, waiting).await.unwrap();
        assert!(began.elapsed() < time_max, "the task was not woken");
        result
    }

    #[tokio::test(flavor = "local", start_paused = true)]
    async fn the_task_sends_what_its_batch_could_not() {
        let (stream, mut peer) = with_batched(b"too long").await;
        let reading = spawn_local(async move {
            let mut received = [0; 8];
            peer.read_exact(&mut received).await.unwrap();
            received
        });
        sent(&stream).await.unwrap();
        assert_eq!(&reading.await.unwrap(), b"too long");
    }

    #[tokio::test(flavor = "local", start_paused = true)]
    async fn the_task_learns_that_its_batch_has_failed() {
        let (stream, peer) = with_batched(b"lost").await;
        drop(peer);
        sent(&stream).await.unwrap_err();
    }

    #[tokio::test(flavor = "local", start_paused = true)]
    async fn a_direct_write_does_not_overtake_a_batch() {
        let (stream, mut peer) = with_batched(b"ab").await;
        let mut later = &b"c"[..];
        let sending = poll_fn(|context| stream.poll_send(context, &mut later));
        sending.await.unwrap();
        drop(stream);
        let mut received = Vec::new();
        peer.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"abc");
    }
}
