//! Ends a connection when its owner says so, such as at the expiry of a certificate.
//!
//! A connection is first retired: its open requests finish, and new ones take another connection.
//! Invariant: once a lifetime has ended, no byte passes through its socket, whatever the protocol.

use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Limits how long a connection is used. One future signals that the connection should get no new
/// requests, and the other that it must be closed.
pub struct Lifetime {
    /// Completes when new HTTP requests should use another connection. Connections that do not
    /// carry HTTP ignore this future.
    pub retirement: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Completes when the connection may not be used any more, for example because a certificate
    /// has expired. The connection is then reset, even if requests are still in progress on it.
    pub end: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// A function that decides how long a new TLS connection to an instance may be used. It is given
/// the instance's certificate chain, so that the connection can end when a certificate expires.
pub type LifetimeSource = Arc<dyn Fn(&[CertificateDer<'static>]) -> Lifetime + Send + Sync>;

/// A background task that waits for a socket's `Lifetime` to run out, and records that in `stage`.
/// Dropping this value stops the task.
pub(super) struct LifetimeWatch {
    stage: Arc<Stage>,
    _task: AbortOnDropHandle<()>,
}

/// Records how far a connection is through its `Lifetime`: whether it should get no new requests
/// (`retired`), and whether it must be closed (`has_ended`).
#[derive(Default)]
pub(super) struct Stage {
    pub retired: CancellationToken,
    has_ended: AtomicBool,
    waiting: Mutex<WaitingTasks>,
}

/// The tasks to wake when a connection's lifetime ends. There are two, because one task may read
/// the socket while another one writes to it.
#[derive(Default)]
struct WaitingTasks {
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl LifetimeWatch {
    /// Starts a task that waits for the futures in `lifetime`, and sets `has_ended` when the
    /// connection must close. Reads and writes then only have to check `has_ended`.
    ///
    /// No wakeup can be lost between that check and the registration of the socket's waker, because
    /// the task runs on the same single-threaded runtime as the socket.
    pub fn start(lifetime: Lifetime) -> LifetimeWatch {
        let stage = Arc::<Stage>::default();
        let run: Pin<Box<dyn Future<Output = ()> + Send>> =
            Box::pin(stage.clone().run_until_end(lifetime));
        let task = tokio::spawn(run);
        LifetimeWatch {
            stage,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub fn stage(&self) -> Arc<Stage> {
        self.stage.clone()
    }

    /// # Errors
    /// Fails if the lifetime of the connection has ended.
    pub fn check(&self) -> io::Result<()> {
        if self.stage.has_ended.load(Relaxed) {
            let reason = "a certificate of the connection has expired, or is no longer trusted";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }

    pub fn wake_reader_at_end(&self, waker: &Waker) {
        remember(&mut self.stage.waiting().reader, waker);
    }

    pub fn wake_writer_at_end(&self, waker: &Waker) {
        remember(&mut self.stage.waiting().writer, waker);
    }
}

impl Stage {
    /// Waits for the two signals in `lifetime`, which limit how long a connection is used. At the
    /// first, this triggers the token `retired`, so that the connection gets no new requests. At
    /// the second, it sets `has_ended` and wakes the tasks that read and write the socket, so that
    /// they close the connection.
    async fn run_until_end(self: Arc<Self>, lifetime: Lifetime) {
        let Lifetime {
            retirement,
            mut end,
        } = lifetime;
        // Normally, `retirement` first stops new requests on the connection, and `end` closes it
        // later. But nothing guarantees that order. If `end` comes first, close the connection at
        // once, without waiting for `retirement`.
        tokio::select! {
            () = &mut end => {}
            () = retirement => {
                self.retired.cancel();
                end.await;
            }
        }
        self.has_ended.store(true, Relaxed);
        let WaitingTasks { reader, writer } = std::mem::take(&mut *self.waiting());
        if let Some(reader) = reader {
            reader.wake();
        }
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    fn waiting(&self) -> MutexGuard<'_, WaitingTasks> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Stores a waker, without a copy if the slot already wakes the same task.
fn remember(slot: &mut Option<Waker>, waker: &Waker) {
    match slot {
        Some(stored) => stored.clone_from(waker),
        None => *slot = Some(waker.clone()),
    }
}
