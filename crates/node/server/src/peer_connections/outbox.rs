//! Queues the outgoing frames of one connection. The thread that adds frames also sends as much as
//! the socket accepts at once, which saves a switch between threads. A task sends the rest.
//!
//! Invariants: adding a frame never waits for the other server. At most [`QUEUE_BYTES_MAX`] bytes
//! are queued. Nothing is queued without a connection, so that stale messages never delay new ones.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tribune_rpc::frame::{HEAD_BYTES, WRITE_STALL_MAX, put_frame};

/// The maximum number of bytes queued for one connection. Raft sends far less before it waits for
/// the follower, but forwarded requests need more.
pub(super) const QUEUE_BYTES_MAX: usize = 34 << 20;

/// The maximum size of one write. The queue is locked during a write, so other threads may be
/// waiting.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// The queue of one connection.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    /// Wakes the task that sends what the socket did not accept at once.
    has_unsent: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    connection: Option<Arc<TcpStream>>,
    /// The TLS session, if any. It buffers encrypted data that the socket has not accepted yet.
    tls: Option<rustls::Connection>,
    /// The encoded frames that have not been passed to the socket or the TLS session yet.
    frames: BytesMut,
}

impl Outbox {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        // A poisoned lock is ignored, because the queue stays consistent even after a panic.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a frame. Returns false if the frame is dropped, because there is no connection or the
    /// queue is full.
    pub fn push(&self, content: &[u8]) -> bool {
        let mut queue = self.queue();
        let new_length = queue.frames.len() + HEAD_BYTES + content.len();
        if queue.connection.is_none() || new_length > QUEUE_BYTES_MAX {
            return false;
        }
        put_frame(&mut queue.frames, content)
    }

    /// Sends what the socket accepts at once, and leaves the rest to the task that runs `send`.
    pub fn flush(&self) {
        let mut queue = self.queue();
        let written = queue.write();
        // Wake the task that runs `send` if data is left for it to send, or if the write above has
        // failed. `flush` cannot return an error, but the task's own write will fail too, and the
        // task then reports the broken connection.
        if written.is_err() || !queue.is_empty() {
            drop(queue);
            self.has_unsent.notify_one();
        }
    }

    /// Attaches a connection, and sends queued frames on it until it fails. Returns the error.
    pub async fn send(
        &self,
        connection: &Arc<TcpStream>,
        mut tls: Option<rustls::Connection>,
    ) -> io::Error {
        if let Some(tls) = &mut tls {
            tls.set_buffer_limit(None);
        }
        *self.queue() = Queue {
            connection: Some(connection.clone()),
            tls,
            ..Queue::default()
        };
        let _clear_on_exit = ClearOnDrop(self);
        loop {
            self.has_unsent.notified().await;
            while !self.queue().is_empty() {
                let written = match timeout(WRITE_STALL_MAX, connection.writable()).await {
                    Ok(Ok(())) => self.queue().write(),
                    Ok(Err(error)) => Err(error),
                    Err(elapsed) => Err(io::Error::from(elapsed)),
                };
                if let Err(error) = written {
                    return error;
                }
            }
        }
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        let tls_has_unsent = self.tls.as_ref().is_some_and(|tls| tls.wants_write());
        self.frames.is_empty() && !tls_has_unsent
    }

    /// Makes one non-blocking write of at most `WRITE_BYTES_MAX` bytes.
    fn write(&mut self) -> io::Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let Some(connection) = &self.connection else {
            return Ok(());
        };
        let part = self.frames.get(..WRITE_BYTES_MAX).unwrap_or(&self.frames);
        let written = match &mut self.tls {
            None => connection
                .try_write(part)
                .map(|sent_bytes| self.frames.advance(sent_bytes)),
            Some(tls) => {
                // Encrypt more only after the previous encrypted data has been sent.
                if !tls.wants_write() {
                    let accepted_bytes = tls.writer().write(part)?;
                    self.frames.advance(accepted_bytes);
                }
                tls.write_tls(&mut NonBlockingWriter(connection)).map(drop)
            }
        };
        if let Err(error) = written
            && error.kind() != ErrorKind::WouldBlock
        {
            return Err(error);
        }

        // Release a buffer that a burst of frames has enlarged.
        if self.frames.is_empty() && self.frames.capacity() > WRITE_BYTES_MAX {
            self.frames = BytesMut::new();
        }
        Ok(())
    }
}

/// Adapts a socket to `Write` for rustls. A write that would have to wait fails with `WouldBlock`.
struct NonBlockingWriter<'a>(&'a TcpStream);

impl Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A guard that empties the outbox when its connection closes.
struct ClearOnDrop<'a>(&'a Outbox);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.queue() = Queue::default();
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frames_are_dropped_without_a_connection_and_beyond_the_limit() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let stream = Arc::new(stream);
        let outbox = Outbox::default();
        assert!(!outbox.push(b"early"));
        let large = vec![0; 1 << 20];
        let add = async {
            // The listener reads nothing, so only the kernel's socket buffers accept any data.
            let added = (0..100).filter(|_| outbox.push(&large)).count();
            assert_eq!(added, 33);
            assert!(outbox.push(b"small"));
            outbox.flush();
        };
        let (error, ()) = tokio::join!(outbox.send(&stream, None), add);
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert!(!outbox.push(b"late"));
        assert_eq!(outbox.queue().frames.capacity(), 0);
    }
}
