//! The frames that wait for one connection. The thread that adds some also sends them, as far as
//! the system takes them at once, which saves a switch between threads. One task sends the rest.
//! Invariants: adding never waits for the other server. At most [`QUEUE_BYTES_MAX`] are queued.
//! Without a connection nothing is queued, so that no old message delays a new one later.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tribune_rpc::frame::{HEAD_BYTES, WRITE_STALL_MAX, put_frame};

/// The most bytes that wait for one connection. Raft sends much less before the follower answers;
/// forwarded requests need more.
pub(super) const QUEUE_BYTES_MAX: usize = 34 << 20;

/// The most bytes of one write. Other threads may have to wait for it.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// The queue of one connection.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    /// Wakes the task that sends the rest.
    rest: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    connection: Option<Arc<TcpStream>>,
    /// Encrypts, and holds the part that the system has not taken yet.
    tls: Option<rustls::Connection>,
    frames: BytesMut,
}

impl Outbox {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        // The queue is consistent even after a panic.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a frame. False if it is dropped: there is no connection, or too much waits.
    pub fn push(&self, content: &[u8]) -> bool {
        let mut queue = self.queue();
        let bytes = queue.frames.len() + HEAD_BYTES + content.len();
        queue.connection.is_some()
            && bytes <= QUEUE_BYTES_MAX
            && put_frame(&mut queue.frames, content)
    }

    /// Sends what the system takes at once, and leaves the rest to the task.
    pub fn flush(&self) {
        let mut queue = self.queue();
        // The task reports errors.
        if queue.write().is_err() || !queue.is_empty() {
            drop(queue);
            self.rest.notify_one();
        }
    }

    /// Accepts frames for a connection, and sends them until it fails. Returns the reason.
    pub async fn send(
        &self,
        connection: &Arc<TcpStream>,
        mut tls: Option<rustls::Connection>,
    ) -> io::Error {
        tls.iter_mut().for_each(|tls| tls.set_buffer_limit(None));
        *self.queue() = Queue {
            connection: Some(connection.clone()),
            tls,
            ..Queue::default()
        };
        let _connected = ConnectedOutbox(self);
        loop {
            self.rest.notified().await;
            while !self.queue().is_empty() {
                let writable = timeout(WRITE_STALL_MAX, connection.writable()).await;
                let written = writable.map_err(io::Error::from).flatten();
                if let Err(error) = written.and_then(|()| self.queue().write()) {
                    return error;
                }
            }
        }
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.frames.is_empty() && !self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Sends one part, if the system takes it at once.
    fn write(&mut self) -> io::Result<()> {
        let Some(connection) = self.connection.as_ref().filter(|_| !self.is_empty()) else {
            return Ok(());
        };
        let part = self.frames.get(..WRITE_BYTES_MAX).unwrap_or(&self.frames);
        let written = match &mut self.tls {
            None => connection
                .try_write(part)
                .map(|written| self.frames.advance(written)),
            Some(tls) => {
                if !tls.wants_write() {
                    let encrypted = tls.writer().write(part)?;
                    self.frames.advance(encrypted);
                }
                tls.write_tls(&mut WithoutWait(connection)).map(drop)
            }
        };
        written.or_else(|error| {
            (error.kind() == ErrorKind::WouldBlock)
                .then_some(())
                .ok_or(error)
        })?;
        if self.frames.is_empty() && self.frames.capacity() > WRITE_BYTES_MAX {
            self.frames = BytesMut::new();
        }
        Ok(())
    }
}

/// Writes what the system takes at once.
struct WithoutWait<'a>(&'a TcpStream);

impl Write for WithoutWait<'_> {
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

/// Drops all frames at the end of a connection.
struct ConnectedOutbox<'a>(&'a Outbox);

impl Drop for ConnectedOutbox<'_> {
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
            // The listener reads nothing: only the system's buffers take some.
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
