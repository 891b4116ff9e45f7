//! Writes frames to one client agent. Frames wait in a short queue for the connection's task. If
//! the queue is empty, a sender may write its frame directly.
//!
//! Invariant: frames are never interleaved, and are written in the order in which they were
//! accepted. For that, a direct write needs the lock on the stream, no queued frame that is still
//! unwritten, and no remainder of an earlier direct write. If the stream takes only part of a
//! direct write, the task writes the remainder before any queued frame.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::time::timeout;
use tribune_rpc::agent_message::PART_BYTES;
use tribune_rpc::frame;

/// The maximum number of frames in the send queue of one connection.
const FRAMES_MAX: usize = 16;

/// The time within which an agent must accept one batch of frames.
const WRITE_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Frames<W> {
    queue: mpsc::Sender<Vec<u8>>,
    /// The number of frames that were queued but are not written yet.
    unwritten: AtomicUsize,
    writer: Mutex<Writer<W>>,
    /// `send_now` writes a frame without waiting, so the socket may accept only a part of it. This
    /// wakes the connection's task to write the remaining bytes and flush the stream.
    has_remainder: Notify,
}

struct Writer<W> {
    stream: W,
    /// The unwritten end of a frame that [`Frames::send_now`] has started.
    remainder: Vec<u8>,
}

impl<W: AsyncWrite + Unpin> Frames<W> {
    /// Also returns the receiving end of the queue, which must be passed to [`Frames::write`].
    pub fn new(writer: W) -> (Self, mpsc::Receiver<Vec<u8>>) {
        let (queue, outgoing) = mpsc::channel(FRAMES_MAX);
        let frames = Frames {
            queue,
            unwritten: AtomicUsize::new(0),
            writer: Mutex::new(Writer {
                stream: writer,
                remainder: Vec::new(),
            }),
            has_remainder: Notify::new(),
        };
        (frames, outgoing)
    }

    /// Queues a frame, and waits while the queue is full. Does nothing if the connection has
    /// closed.
    pub async fn send(&self, frame: Vec<u8>) {
        if let Ok(slot) = self.queue.reserve().await {
            self.unwritten.fetch_add(1, Ordering::SeqCst);
            slot.send(frame);
        }
    }

    /// Sends a frame without waiting. Returns false, having sent nothing, if other frames are ahead
    /// of it or the stream accepts no data.
    pub fn send_now(&self, frame: &[u8]) -> bool {
        let Ok(mut writer) = self.writer.try_lock() else {
            return false;
        };
        let Writer { stream, remainder } = &mut *writer;
        let has_queued_frames = self.unwritten.load(Ordering::SeqCst) > 0;
        if has_queued_frames || !remainder.is_empty() {
            return false;
        }
        // The stream is polled only once, so no waker is needed.
        let context = &mut Context::from_waker(Waker::noop());
        // A write error is ignored here, because the connection's task will run into it too.
        let written = match Pin::new(&mut *stream).poll_write(context, frame) {
            Poll::Ready(Ok(written)) => written,
            Poll::Ready(Err(_)) | Poll::Pending => return false,
        };
        remainder.extend_from_slice(frame.get(written..).unwrap_or_default());
        let is_flushed = matches!(Pin::new(stream).poll_flush(context), Poll::Ready(Ok(())));
        if !remainder.is_empty() || !is_flushed {
            self.has_remainder.notify_one();
        }
        true
    }

    /// Writes the queued frames until the connection fails.
    pub async fn write(&self, mut outgoing: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
        loop {
            // Other tasks normally queue their frames for this task. As a shortcut while the queue
            // is empty, they may write a frame to the stream themselves, but the stream may take
            // only part of it. So wait until either a frame is queued, or the remainder of such a
            // frame must be written.
            let (first_frame, mut dequeued) = tokio::select! {
                Some(queued) = outgoing.recv() => (queued, 1),
                () = self.has_remainder.notified() => (Vec::new(), 0),
            };
            let mut writer = self.writer.lock().await;
            let Writer { stream, remainder } = &mut *writer;
            let mut bytes = if remainder.is_empty() {
                first_frame
            } else {
                [std::mem::take(remainder), first_frame].concat()
            };
            // Combine many short answers into one write.
            while bytes.len() < PART_BYTES
                && let Ok(next_frame) = outgoing.try_recv()
            {
                bytes.extend_from_slice(&next_frame);
                dequeued += 1;
            }
            timeout(WRITE_TIME_MAX, frame::write(stream, &bytes)).await??;
            self.unwritten.fetch_sub(dequeued, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, BufWriter, duplex};
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn frames_keep_their_order_on_a_slow_connection() {
        // A buffered writer stands in for TLS, which may hold bytes back until a flush.
        for buffer_bytes in [0, 40] {
            let (near, mut far) = duplex(25);
            let (frames, outgoing) = Frames::new(BufWriter::with_capacity(buffer_bytes, near));
            let all: Vec<_> = (0..200)
                .map(|number| vec![number; 1 + usize::from(number % 60)])
                .collect();
            let mut direct = 0;
            let mut received = vec![0; all.concat().len()];
            let send = async {
                for (number, frame) in all.iter().enumerate() {
                    if frames.send_now(frame) {
                        direct += 1
                    } else {
                        frames.send(frame.clone()).await
                    }
                    for _ in 0..number % 7 {
                        yield_now().await;
                    }
                }
            };
            tokio::select! {
                ended = frames.write(outgoing) => panic!("{ended:?}"),
                (_, ()) = async { tokio::join!(far.read_exact(&mut received), send) } => {}
            }
            assert_eq!(received, all.concat());
            assert!(0 < direct && direct < all.len(), "{direct}");
        }
    }
}
