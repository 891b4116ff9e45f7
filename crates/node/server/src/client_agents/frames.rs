//! The frames for one client agent. They wait in a short queue for the task of the connection. If
//! none waits, a sender may write its frame itself.
//!
//! Invariant: frames leave whole, and in the order in which they were accepted.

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

/// The maximum number of frames that wait for a connection.
const FRAMES_MAX: usize = 16;

/// An agent must accept the frames that are written together in this time.
const WRITE_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Frames<W> {
    queue: mpsc::Sender<Vec<u8>>,
    /// The frames that were queued, and are not written yet.
    unwritten: AtomicUsize,
    /// With the end of a frame that [`Frames::send_now`] has begun.
    writer: Mutex<(W, Vec<u8>)>,
    has_rest: Notify,
}

impl<W: AsyncWrite + Unpin> Frames<W> {
    /// Returns the queue for [`Frames::write`] too.
    pub fn new(writer: W) -> (Self, mpsc::Receiver<Vec<u8>>) {
        let (queue, outgoing) = mpsc::channel(FRAMES_MAX);
        let writer = Mutex::new((writer, Vec::new()));
        let unwritten = AtomicUsize::new(0);
        let has_rest = Notify::new();
        (
            Frames {
                queue,
                unwritten,
                writer,
                has_rest,
            },
            outgoing,
        )
    }

    /// Waits for a place in the queue. Does nothing if the connection has ended.
    pub async fn send(&self, frame: Vec<u8>) {
        if let Ok(place) = self.queue.reserve().await {
            self.unwritten.fetch_add(1, Ordering::SeqCst);
            place.send(frame);
        }
    }

    /// Sends a frame without a wait. False if others are before it; then it has sent nothing.
    pub fn send_now(&self, frame: &[u8]) -> bool {
        let Ok(mut writer) = self.writer.try_lock() else {
            return false;
        };
        let (stream, rest) = &mut *writer;
        if self.unwritten.load(Ordering::SeqCst) > 0 || !rest.is_empty() {
            return false;
        }
        let context = &mut Context::from_waker(Waker::noop());
        // After an error, the task gets one too.
        let written = match Pin::new(&mut *stream).poll_write(context, frame) {
            Poll::Ready(Ok(written)) => written,
            Poll::Ready(Err(_)) | Poll::Pending => return false,
        };
        rest.extend_from_slice(frame.get(written..).unwrap_or_default());
        let is_flushed = matches!(Pin::new(stream).poll_flush(context), Poll::Ready(Ok(())));
        if !rest.is_empty() || !is_flushed {
            self.has_rest.notify_one();
        }
        true
    }

    /// Writes the queue until the connection fails.
    pub async fn write(&self, mut outgoing: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
        loop {
            let (first, mut count) = tokio::select! {
                Some(first) = outgoing.recv() => (first, 1),
                () = self.has_rest.notified() => (Vec::new(), 0),
            };
            let mut writer = self.writer.lock().await;
            let (stream, rest) = &mut *writer;
            let mut bytes = if rest.is_empty() {
                first
            } else {
                [std::mem::take(rest), first].concat()
            };
            // One write for many short answers.
            while bytes.len() < PART_BYTES
                && let Ok(more) = outgoing.try_recv()
            {
                bytes.extend_from_slice(&more);
                count += 1;
            }
            timeout(WRITE_TIME_MAX, frame::write(stream, &bytes)).await??;
            self.unwritten.fetch_sub(count, Ordering::SeqCst);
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
        // A buffer stands for TLS, which may hold bytes back.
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
