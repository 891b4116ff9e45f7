//! A TCP connection that distinguishes a dead peer from one that has only stopped reading.
//!
//! While the connection is idle, TCP keepalive detects a dead peer. After a write, a timer reads
//! the kernel's state of the connection at intervals, until the peer has acknowledged all data.
//!
//! Invariant: the peer may leave data unread indefinitely, as long as its kernel responds. That
//! rules out `TCP_USER_TIMEOUT`, which Linux also applies while the peer's window is closed.
//! Source: RFC 9293, section 3.8.6.1.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tribune_os::net::tcp::{Keepalive, Observer, poll_receive, try_send};
use tribune_os::net::woken::PollWhenWoken;

use super::lifetime::{Lifetime, LifetimeWatch, Stage};
use super::limiter::PauseLimit;

/// The shortest and the longest wait between checks of whether a closing socket still has unsent
/// data. The longer the peer has accepted no data, the longer the wait.
const CLOSING_WAIT_MIN: Duration = Duration::from_millis(10);
const CLOSING_WAIT_MAX: Duration = Duration::from_secs(1);
/// How many keepalive packets a peer may ignore. These TCP probes are unrelated to the type
/// `Probe`.
const KEEPALIVE_PROBES: u32 = 3;
/// The range of keepalive times that Linux accepts.
const KEEPALIVE_MIN: Duration = Duration::from_secs(1);
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

/// A TCP connection from a client or to an instance.
pub struct Socket {
    stream: TcpStream,
    /// Bytes that were read from the socket and then passed to `put_back`. The next read starts
    /// with them. They are boxed because few connections have any.
    unread: Option<Box<Bytes>>,
    /// Reads the kernel's state of the connection.
    observer: Observer,
    /// How long the peer's kernel may fail to respond before the peer counts as dead.
    dead_after: Duration,
    /// Limits how long a client may go without reading. Connections to instances have no limit.
    pause_limit: Option<PauseLimit>,
    /// The timer for checking on the peer, which runs while data may be in flight. At other times,
    /// TCP keepalive detects a dead peer.
    peer_check: Option<PollWhenWoken<Sleep>>,
    /// True if the last write could not proceed because the kernel's send buffer is full.
    is_blocked: bool,
    /// The timer for checking whether all data has been sent. It exists only once the sending side
    /// has been shut down with data still queued.
    unsent_check: Option<Pin<Box<Sleep>>>,
    /// `None` if the connection may stay open indefinitely.
    lifetime: Option<LifetimeWatch>,
}

/// Monitors a [`Socket`] without owning it. It is valid only while that socket is open.
#[derive(Clone)]
pub struct Probe {
    observer: Observer,
    /// The time between two checks of whether the connection has ended.
    interval: Duration,
    pub dead_after: Duration,
    /// Shows whether the connection should get no new requests, or must be closed, for example
    /// because its TLS certificate expires. `None` if the connection may stay open indefinitely.
    stage: Option<Arc<Stage>>,
}

impl Socket {
    pub(super) fn new(
        stream: TcpStream,
        dead_after: Duration,
        pause_limit: Option<PauseLimit>,
    ) -> Socket {
        // Errors from socket options are ignored: at worst, the connection is slower or a dead peer
        // is noticed later.
        let _ = stream.set_nodelay(true);
        let _ = keepalive_for(dead_after).enable(&stream);
        Socket {
            observer: Observer::new(&stream, dead_after),
            stream,
            unread: None,
            dead_after,
            pause_limit,
            peer_check: None,
            is_blocked: false,
            unsent_check: None,
            lifetime: None,
        }
    }

    /// Makes every read and write fail once `lifetime` has ended. Call this before
    /// [`Socket::probe`]. A `Probe` that was created earlier does not know the lifetime, so it
    /// never reports that the connection is too old for new requests.
    pub(super) fn set_lifetime(&mut self, lifetime: Lifetime) {
        self.lifetime = Some(LifetimeWatch::start(lifetime));
    }

    /// Fails if the connection has outlived the limit given to `set_lifetime`. The peer then gets a
    /// reset, so that it cannot mistake truncated data for a complete message.
    fn check_lifetime(&self) -> io::Result<()> {
        let Some(lifetime) = &self.lifetime else {
            return Ok(());
        };
        lifetime.check().inspect_err(|_| self.reset_on_close())
    }

    /// Puts bytes back, so that the next read starts with them.
    pub fn put_back(&mut self, mut bytes: Vec<u8>) {
        if let Some(still_unread) = self.unread.take() {
            bytes.extend_from_slice(&still_unread);
        }
        if !bytes.is_empty() {
            self.unread = Some(Box::new(bytes.into()));
        }
    }

    /// Makes closing the socket send a TCP reset, so that the peer sees an error.
    pub fn reset_on_close(&self) {
        self.observer.reset_on_close();
    }

    pub(super) fn probe(&self) -> Probe {
        let observer = self.observer.clone();
        let interval = self.check_interval();
        let stage = self.lifetime.as_ref().map(LifetimeWatch::stage);
        Probe {
            observer,
            interval,
            dead_after: self.dead_after,
            stage,
        }
    }

    /// Returns the time between two checks of whether the peer is dead or has stopped reading.
    fn check_interval(&self) -> Duration {
        let pause_interval = self
            .pause_limit
            .as_ref()
            .map_or(Duration::MAX, PauseLimit::interval);
        pause_interval.min(self.dead_after / 4)
    }

    /// Returns an error once the peer is dead, or has stopped reading for too long.
    #[inline]
    fn poll_failure(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        while let Some(peer_check) = &mut self.peer_check {
            ready!(Pin::new(peer_check).poll(context));
            if let Err(error) = self.check_peer() {
                return Poll::Ready(error);
            }
        }
        Poll::Pending
    }

    /// Fails if the peer is dead or stalled. Otherwise schedules the next check, if one is needed.
    #[cold]
    fn check_peer(&mut self) -> io::Result<()> {
        let peer = self.observer.peer();
        let interval = self.check_interval();
        if peer.is_dead(self.dead_after) || self.is_stalled(peer.since_sent) {
            self.reset_on_close();
            return Err(io::ErrorKind::TimedOut.into());
        }
        // Stop checking on the peer once it has acknowledged all data, and none was sent for a
        // whole `interval`. The next write starts the timer again.
        let needs_watching = self.is_blocked || !peer.has_all(interval);
        self.peer_check = needs_watching.then(|| PollWhenWoken::new(sleep(interval)));
        Ok(())
    }

    /// Returns true if writes are blocked, and the client has read nothing for too long.
    fn is_stalled(&self, since_sent: Duration) -> bool {
        self.is_blocked
            && self
                .pause_limit
                .as_ref()
                .is_some_and(|limit| limit.is_over(since_sent))
    }

    /// Records the result of a write, and starts the timer that checks on the peer. Returns
    /// `written`, except that a blocked write fails once the peer is dead or stalled.
    fn after_write(
        &mut self,
        written: Poll<io::Result<usize>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.observer.count_written(bytes);
        }
        if written.is_pending() {
            return self.poll_blocked(context).map(Err);
        }
        self.is_blocked = false;
        self.start_peer_check(context);
        written
    }

    /// Starts the timer that checks on the peer, unless it is running.
    fn start_peer_check(&mut self, context: &mut Context<'_>) {
        if self.peer_check.is_none() {
            let mut peer_check = PollWhenWoken::new(sleep(self.check_interval()));
            // Polling the new timer registers the task's waker. A read that is already pending
            // would otherwise never be woken by the timer.
            let _ = Pin::new(&mut peer_check).poll(context);
            self.peer_check = Some(peer_check);
        }
    }

    /// Records that sending cannot proceed. Stays pending unless the connection has failed, for
    /// example because the peer is dead or has stopped reading for too long.
    fn poll_blocked(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.is_blocked = true;
        self.start_peer_check(context);
        if let Some(lifetime) = &self.lifetime {
            lifetime.wake_writer_at_end(context.waker());
        }
        self.poll_failure(context)
    }
}

/// Returns keepalive settings that detect a dead peer after `dead_after`. The connection is idle
/// for the first half of that time, and the probes share the second half.
fn keepalive_for(dead_after: Duration) -> Keepalive {
    Keepalive {
        idle: (dead_after / 2).clamp(KEEPALIVE_MIN, KEEPALIVE_MAX),
        interval: (dead_after / (2 * KEEPALIVE_PROBES)).clamp(KEEPALIVE_MIN, KEEPALIVE_MAX),
        probes: KEEPALIVE_PROBES,
    }
}

impl Probe {
    pub fn reset_on_close(&self) {
        self.observer.reset_on_close();
    }

    /// Returns true if this connection should get no new requests, because it will soon have to
    /// close. That happens, for example, when its TLS certificate is about to expire.
    pub fn is_retired(&self) -> bool {
        self.stage
            .as_ref()
            .is_some_and(|stage| stage.retired.is_cancelled())
    }

    /// Waits until this connection should get no new requests, because it will soon have to close.
    pub async fn retired(self) {
        match self.stage {
            Some(stage) => stage.retired.cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// Returns how long the peer has accepted no data, or `None` if its kernel has received all
    /// that was written.
    pub fn pause(&self) -> Option<Duration> {
        self.observer.peer().pause()
    }

    /// Returns true if data is unsent because the peer or the network accepts no more.
    pub fn is_backed_up(&self) -> bool {
        self.observer.peer().has_unsent
    }

    /// Waits until the peer's kernel has received all that was written, or the peer is dead.
    pub async fn delivered(&self) {
        loop {
            let peer = self.observer.peer();
            let Some(pause) = peer.pause() else {
                return;
            };
            if peer.is_dead(self.dead_after) {
                return;
            }
            sleep(pause.clamp(CLOSING_WAIT_MIN, CLOSING_WAIT_MAX)).await;
        }
    }

    /// Waits until the connection has ended in both directions.
    pub async fn closed(&self) {
        loop {
            sleep(self.interval).await;
            if self.observer.peer().is_closed {
                return;
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_lifetime()?;
        if let Some(unread) = &mut self.unread {
            let length = unread.len().min(buffer.remaining());
            buffer.put_slice(&unread.split_to(length));
            if unread.is_empty() {
                self.unread = None;
            }
            return Poll::Ready(Ok(()));
        }
        let read = poll_receive(&self.stream, context, buffer);
        if read.is_ready() {
            return read;
        }
        if let Some(lifetime) = &self.lifetime {
            lifetime.wake_reader_at_end(context.waker());
        }
        self.poll_failure(context).map(Err)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_lifetime()?;
        // Nearly every write succeeds at once, and then does not need the runtime.
        let written = if !self.is_blocked
            && let Some(result) = try_send(&self.stream, bytes).transpose()
        {
            Poll::Ready(result)
        } else {
            Pin::new(&mut self.stream).poll_write(context, bytes)
        };
        self.after_write(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_lifetime()?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.after_write(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Shuts down the sending side, and waits until the kernel has sent all queued data. If the
    /// socket were closed earlier, the kernel could discard that data while the peer is not
    /// reading.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_lifetime()?;
        let is_shut_down = self.unsent_check.is_some();
        if !is_shut_down {
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
        }
        loop {
            if let Some(unsent_check) = &mut self.unsent_check
                && unsent_check.as_mut().poll(context).is_pending()
            {
                return self.poll_blocked(context).map(Err);
            }
            let peer = self.observer.peer();
            if !peer.has_unsent {
                self.is_blocked = false;
                return Poll::Ready(Ok(()));
            }
            let wait = peer.since_sent.clamp(CLOSING_WAIT_MIN, CLOSING_WAIT_MAX);
            self.unsent_check = Some(Box::pin(sleep(wait)));
        }
    }
}
