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

/// The two moments that limit the use of one connection.
pub struct Lifetime {
    /// Completes when new requests should take another connection. A connection that carries no
    /// HTTP ignores its retirement.
    pub retirement: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Completes when the connection must be reset, with everything that it carries.
    pub end: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// Returns the lifetime of a new connection, given the certificate chain that the instance showed.
pub type LifetimeSource = Arc<dyn Fn(&[CertificateDer<'static>]) -> Lifetime + Send + Sync>;

/// Follows the lifetime of one socket in a task, which stops when the watch is dropped.
pub(super) struct LifetimeWatch {
    stage: Arc<Stage>,
    _task: AbortOnDropHandle<()>,
}

/// Records whether a connection is retired, and whether it has ended.
#[derive(Default)]
pub(super) struct Stage {
    pub retired: CancellationToken,
    has_ended: AtomicBool,
    waiting: Mutex<WaitingTasks>,
}

/// The tasks to wake at the end. One task may read a socket while another one writes to it.
#[derive(Default)]
struct WaitingTasks {
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl LifetimeWatch {
    /// Starts a task that polls the lifetime, so that a read or a write only has to check a flag.
    /// Each worker has a runtime with a single thread, so the task cannot set that flag between a
    /// socket's check and the registration of its waker.
    pub fn start(lifetime: Lifetime) -> LifetimeWatch {
        let stage = Arc::<Stage>::default();
        let follower: Pin<Box<dyn Future<Output = ()> + Send>> =
            Box::pin(stage.clone().follow(lifetime));
        let task = tokio::spawn(follower);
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
    async fn follow(self: Arc<Self>, lifetime: Lifetime) {
        let Lifetime {
            retirement,
            mut end,
        } = lifetime;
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
        Some(known) => known.clone_from(waker),
        None => *slot = Some(waker.clone()),
    }
}
