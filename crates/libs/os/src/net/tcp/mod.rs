//! The options of TCP sockets, and what the system knows of the other end of a connection.
//!
//! A `Gauge` measures a connection, and has two implementations. On Linux, the system reports when
//! the peer last responded. The portable one knows only how many bytes are queued. It can detect
//! that the peer pauses, but relies on the system to detect a dead peer. The build script sets
//! `linux_forms` if system calls that only Linux has may be used.

#[cfg(linux_forms)]
mod info;
#[cfg(any(test, not(linux_forms)))]
mod queue;

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{Interest, ReadBuf};
use tokio::net::TcpStream;

#[cfg(linux_forms)]
use self::info::Gauge;
#[cfg(not(linux_forms))]
use self::queue::Gauge;

/// Tries to send on a non-blocking socket. Returns how many bytes the system has accepted, or
/// `None` if it has no room.
///
/// This bypasses the C library on Linux, where each `send` of a program with threads pays for a
/// check whether its thread was cancelled.
///
/// # Errors
/// If the connection is broken.
#[inline]
pub fn try_send(socket: &impl AsFd, bytes: &[u8]) -> io::Result<Option<usize>> {
    // The standard library and tokio turn SIGPIPE off for their sockets on Apple's systems.
    #[cfg(target_vendor = "apple")]
    let flags = SendFlags::empty();
    #[cfg(not(target_vendor = "apple"))]
    let flags = SendFlags::NOSIGNAL;
    match rustix::net::send(socket, bytes, flags) {
        Ok(sent_bytes) => Ok(Some(sent_bytes)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads from a socket like tokio's `poll_read`, but bypasses the C library as [`try_send`] does.
///
/// # Errors
/// If the connection is broken.
#[inline]
pub fn poll_receive(
    stream: &TcpStream,
    context: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    loop {
        ready!(stream.poll_read_ready(context))?;
        let mut has_succeeded = false;
        let result = stream.try_io(Interest::READABLE, || {
            let received_bytes = receive(stream, buffer)?;
            has_succeeded = true;
            // A read that leaves room in the buffer has emptied the socket. Report `WouldBlock`
            // despite the success, so that tokio waits for the next event before it reads again.
            if received_bytes > 0 && buffer.remaining() > 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(())
        });
        match result {
            _ if has_succeeded => return Poll::Ready(Ok(())),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return Poll::Ready(result),
        }
    }
}

/// Appends the bytes that have arrived to `buffer`, and returns their number.
#[expect(
    unsafe_code,
    reason = "filling the buffer with zeros first would be slow"
)]
#[inline]
fn receive(stream: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<usize> {
    // SAFETY: `recv` writes only initialized bytes to this slice.
    let space = unsafe { buffer.unfilled_mut() };
    let ((received, _), _) = rustix::net::recv(stream, space, RecvFlags::empty())?;
    let received_bytes = received.len();
    // SAFETY: `recv` has initialized this many bytes at the start of the unfilled part.
    unsafe { buffer.assume_init(received_bytes) };
    buffer.advance(received_bytes);
    Ok(received_bytes)
}

/// Inspects a TCP socket without owning it. An observer is valid only while its socket is open.
#[derive(Clone)]
pub struct Observer {
    fd: RawFd,
    gauge: Gauge,
}

impl Observer {
    /// Creates the observer of a new connection. The peer counts as dead if it leaves sent data
    /// unacknowledged for `dead_after`.
    #[inline]
    pub fn new(socket: &impl AsFd, dead_after: Duration) -> Observer {
        let fd = socket.as_fd().as_raw_fd();
        Observer {
            fd,
            gauge: Gauge::new(fd, dead_after),
        }
    }

    /// Records that bytes were written. Call this after each write to the socket.
    #[inline]
    pub fn count_written(&self, bytes: usize) {
        self.gauge.count_written(bytes);
    }

    /// Asks the system for the current state of the connection.
    #[inline]
    pub fn peer(&self) -> PeerState {
        self.gauge.peer(self.fd)
    }

    /// Makes closing the socket send a reset, so that the peer sees an error and not a clean end.
    pub fn reset_on_close(&self) {
        // Systems differ in the unit of the linger time, but zero means a reset on all of them.
        let _ = SockRef::from(&self.socket()).set_linger(Some(Duration::ZERO));
    }

    #[expect(
        unsafe_code,
        reason = "an observer must work while TLS, HTTP/2 or a tunnel owns the socket"
    )]
    fn socket(&self) -> BorrowedFd<'_> {
        // SAFETY: `self.fd` is open, because an `Observer` is only used while the socket that it
        // was created for is open.
        unsafe { BorrowedFd::borrow_raw(self.fd) }
    }
}

/// What the system knows of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerState {
    /// The time since the peer last sent data or an acknowledgement.
    since_heard: Duration,
    /// The time since data was last sent to the peer.
    pub since_sent: Duration,
    has_unacknowledged: bool,
    /// True if data is queued, because the peer or the network cannot take it yet.
    pub has_unsent: bool,
    /// True if the connection is over, as after a reset.
    pub is_closed: bool,
    /// How many TCP probes in a row the peer has not answered.
    unanswered_probes: u8,
}

impl PeerState {
    /// Returns how long our written data has been stuck because the peer is not taking it. Returns
    /// `None` if no written data is waiting to reach the peer.
    ///
    /// The result is the time since the kernel last sent data on this connection. The kernel sends
    /// waiting data as soon as the peer has room, so the peer has taken nothing since then.
    pub fn pause(&self) -> Option<Duration> {
        // Written data is waiting for the peer if it has not been sent yet, or has not been
        // acknowledged yet. Neither counts on a closed connection. Only the second case must test
        // for that, because `has_unsent` is false once the connection is closed.
        let awaits_acknowledgement = self.has_unacknowledged && !self.is_closed;
        if self.has_unsent || awaits_acknowledgement {
            Some(self.since_sent)
        } else {
            None
        }
    }

    /// Returns true if the peer has been silent for `time`, although it had something to
    /// acknowledge: either data, or the TCP probes with which the kernel tests a connection.
    ///
    /// Silence alone does not show that the peer is dead. The kernel's probes and retransmissions
    /// become rarer over time, so a live peer may have received nothing to acknowledge for all of
    /// `time`.
    pub fn is_dead(&self, time: Duration) -> bool {
        if self.since_heard < time {
            return false;
        }
        // Unacknowledged data suggests that the peer is dead only on two conditions. The data was
        // sent after the peer was last heard from, and an acknowledgement has had time to arrive.
        let was_sent_after_heard = self.since_sent < self.since_heard;
        let is_overdue = self.since_sent >= ROUND_TRIP_MAX;
        let ignores_data = self.has_unacknowledged && was_sent_after_heard && is_overdue;
        // The kernel sends TCP probes to test whether the peer is still there. One unanswered probe
        // does not show that the peer is dead, because its answer may still be on the way.
        let ignores_probes = self.unanswered_probes > 1;
        ignores_data || ignores_probes
    }

    /// Returns true if the peer has acknowledged all data, and none was sent for `quiet_time`.
    pub fn has_all(&self, quiet_time: Duration) -> bool {
        !self.has_unacknowledged && !self.has_unsent && self.since_sent >= quiet_time
    }
}

/// The TCP keepalive settings, with which the system probes an idle connection. Times are rounded
/// up to whole seconds.
#[derive(Clone, Copy, Debug)]
pub struct Keepalive {
    /// How long the connection must be idle before the first probe.
    pub idle: Duration,
    /// The time between probes.
    pub interval: Duration,
    /// The connection ends after this many probes without an answer.
    pub probes: u32,
}

impl Keepalive {
    /// Enables keepalive probes on a socket.
    ///
    /// # Errors
    /// If a value is out of range. On macOS also if the peer has reset the connection.
    pub fn enable(self, socket: &impl AsFd) -> io::Result<()> {
        let keepalive = TcpKeepalive::new()
            .with_time(whole_seconds(self.idle))
            .with_interval(whole_seconds(self.interval))
            .with_retries(self.probes);
        SockRef::from(socket).set_tcp_keepalive(&keepalive)
    }
}

/// Rounds a time up to whole seconds. socket2 would round down, and the system refuses zero.
fn whole_seconds(time: Duration) -> Duration {
    let partial_second = u64::from(time.subsec_nanos() > 0);
    Duration::from_secs(time.as_secs().saturating_add(partial_second))
}

/// Listens on a bound socket, with a longer backlog of waiting connections than the standard
/// library asks for. The socket may already be listening.
///
/// # Errors
/// If the socket cannot listen.
pub fn lengthen_backlog(socket: &impl AsFd) -> io::Result<()> {
    SockRef::from(socket).listen(BACKLOG)
}

/// Returns true if `accept` failed only because the waiting client has disconnected. The caller
/// can then accept again at once.
///
/// If a client resets its connection while it waits, macOS may return an empty address. Rust
/// reports that as `InvalidInput` without an error number. `InvalidInput` with an error number is
/// `EINVAL`, which is permanent: the socket is not listening.
///
/// Source: XNU's `uipc_syscalls.c` and `tcp_usrreq.c`.
pub fn is_client_gone(error: &io::Error) -> bool {
    match error.kind() {
        io::ErrorKind::ConnectionAborted => true,
        io::ErrorKind::InvalidInput => error.raw_os_error().is_none(),
        _ => false,
    }
}

/// The maximum number of connections that can wait to be accepted. The system may allow fewer.
const BACKLOG: i32 = 4096;
/// The longest time that a live peer is expected to take to acknowledge data.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write as _;

    use futures_util::FutureExt as _;
    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn a_client_that_has_left_differs_from_a_fault_of_the_listener() {
        use rustix::io::Errno;

        assert!(is_client_gone(&Errno::CONNABORTED.into()));
        assert!(is_client_gone(&io::ErrorKind::InvalidInput.into()));
        assert!(!is_client_gone(&Errno::MFILE.into()));
        assert!(!is_client_gone(&Errno::AGAIN.into()));
        let not_listening = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let error = std::net::TcpListener::from(not_listening)
            .accept()
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        assert!(!is_client_gone(&error));
    }

    #[tokio::test]
    async fn receiving_yields_all_bytes_and_then_the_end_for_any_size_of_buffer() {
        for buffer_bytes in [1, 3, 6, 100] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let stream = TcpStream::connect(address).await.unwrap();
            let (mut peer, _) = listener.accept().unwrap();
            let mut space = vec![0; buffer_bytes];
            let mut receive = async || {
                let mut buffer = ReadBuf::new(&mut space);
                let receiving = poll_fn(|context| poll_receive(&stream, context, &mut buffer));
                receiving.await.unwrap();
                buffer.filled().to_vec()
            };

            for message in [b"before", b"after."] {
                assert_eq!(receive().now_or_never(), None);
                peer.write_all(message).unwrap();
                let mut received = Vec::new();
                while received.len() < message.len() {
                    received.extend(receive().await);
                }
                assert_eq!(received, message);
            }
            drop(peer);
            assert_eq!(receive().await, b"");
        }
    }

    #[test]
    fn keepalive_rounds_its_times_up_to_seconds() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let idle = Duration::from_millis(2500);
        let interval = Duration::from_millis(1);
        Keepalive {
            idle,
            interval,
            probes: 4,
        }
        .enable(&socket)
        .unwrap();
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(3));
        assert_eq!(
            socket.tcp_keepalive_interval().unwrap(),
            Duration::from_secs(1)
        );
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 4);
    }

    #[test]
    fn silence_counts_only_if_the_peer_was_asked() {
        let is_dead = |[heard_s, sent_s]: [u64; 2], has_unacknowledged, unanswered_probes| {
            let [since_heard, since_sent] = [heard_s, sent_s].map(Duration::from_secs);
            let known = PeerState {
                since_heard,
                since_sent,
                ..PeerState::default()
            };
            PeerState {
                has_unacknowledged,
                unanswered_probes,
                ..known
            }
            .is_dead(Duration::from_secs(60))
        };
        assert!(is_dead([61, 9], true, 0), "it ignores repeated data");
        assert!(is_dead([250, 3600], false, 2), "it has died during a pause");
        assert!(!is_dead([59, 9], true, 0));
        assert!(
            !is_dead([120, 3600], false, 1),
            "the answer to a probe is on its way"
        );
        assert!(!is_dead([100, 100], true, 0), "it answers, but has no room");
        assert!(!is_dead([100, 0], true, 0), "the data has just left");
    }
}
