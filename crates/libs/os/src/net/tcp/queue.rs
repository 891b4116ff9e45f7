//! Estimates the state of a TCP connection portably, from the length of its send queue. Bytes that
//! were written and are no longer queued have reached the peer. The peer is pausing as long as the
//! number of those bytes does not grow.
//!
//! Invariant: a pause is never reported as longer than it is, because it is measured from the last
//! observation that saw progress. Data that is in flight counts as unsent.

use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::PeerState;

/// Measures whether the data written to a TCP connection is reaching the peer. Clones share the
/// measurements.
#[derive(Clone)]
pub struct Gauge(Arc<Mutex<Progress>>);

impl Gauge {
    /// Starts to track the send queue of the TCP socket `fd`. On macOS, this also makes the system
    /// drop the connection if retransmissions get no answer for `dead_after`.
    pub fn new(fd: RawFd, dead_after: Duration) -> Gauge {
        system::limit_retransmissions(fd, dead_after);
        Gauge(Arc::new(Mutex::new(Progress::new(Instant::now()))))
    }

    /// Records that `bytes` were written to the socket. Call this after every write.
    ///
    /// The gauge predicts the length of the send queue from these calls. If the real length differs
    /// from the prediction, it concludes that the peer has received data, so a missed call would
    /// look like progress.
    pub fn count_written(&self, bytes: usize) {
        self.progress().count_written(bytes, Instant::now());
    }

    pub fn peer(&self, fd: RawFd) -> PeerState {
        self.progress()
            .observe(system::queued_bytes(fd), Instant::now())
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Progress {
    /// The length of the send queue at the last check, plus the bytes written since. A shorter
    /// queue means that the peer has received data.
    expected_bytes: usize,
    /// When the peer was last seen to make progress.
    advanced_at: Instant,
}

impl Progress {
    fn new(now: Instant) -> Progress {
        Progress {
            expected_bytes: 0,
            advanced_at: now,
        }
    }

    fn count_written(&mut self, bytes: usize, now: Instant) {
        // While the send queue was empty, the peer had nothing to receive. That time must not count
        // as time in which the peer was stalled.
        if self.expected_bytes == 0 {
            self.advanced_at = now;
        }
        self.expected_bytes = self.expected_bytes.saturating_add(bytes);
    }

    /// Returns the peer's state, given the current length of the send queue. The peer has made
    /// progress if that length differs from `expected_bytes`, the last length plus the bytes
    /// written since. `queued_bytes` is `None` if the connection is closed.
    fn observe(&mut self, queued_bytes: Option<usize>, now: Instant) -> PeerState {
        let is_closed = queued_bytes.is_none();
        let queued_bytes = queued_bytes.unwrap_or(0);
        // Any difference from the expected length counts as progress. Usually the queue has shrunk,
        // but it can also be one byte longer, because Linux counts the FIN as a byte.
        if queued_bytes != self.expected_bytes {
            *self = Progress {
                expected_bytes: queued_bytes,
                advanced_at: now,
            };
        }
        let since_sent = now.saturating_duration_since(self.advanced_at);
        PeerState {
            since_sent,
            has_unsent: queued_bytes > 0,
            is_closed,
            ..PeerState::default()
        }
    }
}

/// The macOS calls that read the length of a socket's send queue and limit its retransmissions.
///
/// Source: macOS manual page tcp(4); XNU's `netinet/tcp.h` and `netinet/tcp_fsm.h`.
#[cfg(target_os = "macos")]
#[expect(
    unsafe_code,
    reason = "neither the standard library nor rustix has these options"
)]
mod system {
    use libc::{IPPROTO_TCP, TCP_CONNECTION_INFO, c_int, socklen_t, tcp_connection_info};

    use super::{Duration, RawFd};

    /// Returns the number of unacknowledged bytes, or `None` if the connection is closed.
    pub fn queued_bytes(fd: RawFd) -> Option<usize> {
        let mut length = socklen_t::try_from(size_of::<tcp_connection_info>()).ok()?;
        // SAFETY: the struct has only numbers, and the system writes at most `length` bytes of it.
        let info = unsafe {
            let mut info: tcp_connection_info = std::mem::zeroed();
            let value_pointer = (&raw mut info).cast();
            libc::getsockopt(
                fd,
                IPPROTO_TCP,
                TCP_CONNECTION_INFO,
                value_pointer,
                &raw mut length,
            );
            info
        };
        if matches!(info.tcpi_state, TCPS_CLOSED | TCPS_TIME_WAIT) {
            return None;
        }
        usize::try_from(info.tcpi_snd_sbbytes).ok()
    }

    /// Makes the system drop the connection if retransmissions get no answer for `time`. A peer
    /// that only keeps its receive window closed is not affected.
    pub fn limit_retransmissions(fd: RawFd, time: Duration) {
        let seconds = c_int::from(u16::try_from(time.as_secs()).unwrap_or(u16::MAX).max(1));
        let value_pointer = (&raw const seconds).cast();
        // SAFETY: the system reads the four bytes of `seconds`.
        unsafe { libc::setsockopt(fd, IPPROTO_TCP, TCP_RXT_CONNDROPTIME, value_pointer, 4) };
    }

    const TCPS_CLOSED: u8 = 0;
    const TCPS_TIME_WAIT: u8 = 10;
    const TCP_RXT_CONNDROPTIME: c_int = 0x80;
}

/// Asks Linux about the send queue of a TCP connection.
///
/// Source: Linux manual page tcp(7), `SIOCOUTQ`.
#[cfg(not(target_os = "macos"))]
mod system {
    use std::os::fd::BorrowedFd;

    use super::{Duration, RawFd};

    /// Returns the number of unacknowledged bytes, or `None` if the connection is closed.
    #[expect(
        unsafe_code,
        reason = "neither the standard library nor rustix has this request"
    )]
    pub fn queued_bytes(fd: RawFd) -> Option<usize> {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the socket is open, and the system writes one `int`.
        unsafe {
            socket2::SockRef::from(&BorrowedFd::borrow_raw(fd))
                .peer_addr()
                .ok()?;
            libc::ioctl(fd, libc::TIOCOUTQ, &raw mut bytes);
        }
        usize::try_from(bytes).ok()
    }

    /// Does nothing, so the system retransmits unacknowledged data for its default time.
    /// `TCP_USER_TIMEOUT` could shorten that time, but it would also disconnect a live peer that
    /// has only paused reading.
    pub fn limit_retransmissions(_: RawFd, _: Duration) {}
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd as _;

    use super::super::Observer;
    use super::*;

    #[test]
    fn a_pause_lasts_while_the_peer_takes_nothing() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let pause = |progress: &mut Progress, queued_bytes, seconds| {
            progress
                .observe(queued_bytes, at(seconds))
                .pause()
                .map(|pause| pause.as_secs())
        };
        let progress = &mut Progress::new(start);
        assert_eq!(pause(progress, Some(0), 50), None);
        progress.count_written(100, at(60));
        assert_eq!(
            pause(progress, Some(100), 62),
            Some(2),
            "idle time does not count"
        );
        progress.count_written(50, at(63));
        assert_eq!(
            pause(progress, Some(150), 65),
            Some(5),
            "a write is not progress"
        );
        progress.count_written(30, at(66));
        assert_eq!(
            pause(progress, Some(150), 67),
            Some(0),
            "it took as much as was added"
        );
        assert_eq!(pause(progress, Some(150), 70), Some(3));
        assert_eq!(pause(progress, None, 71), None);
    }

    #[test]
    fn both_forms_see_a_full_queue_and_a_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut writer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (reader, _) = listener.accept().unwrap();
        let fd = writer.as_raw_fd();
        let dead_after = Duration::from_secs(60);
        let gauge = Gauge::new(fd, dead_after);
        let observer = Observer::new(&writer, dead_after);
        let look = || [gauge.peer(fd), observer.peer()].map(|end| (end.has_unsent, end.is_closed));
        assert_eq!(look(), [(false, false); 2]);

        writer.set_nonblocking(true).unwrap();
        while let Ok(bytes) = writer.write(&[0; 64 << 10]) {
            gauge.count_written(bytes);
        }
        assert_eq!(look(), [(true, false); 2]);

        Observer::new(&reader, dead_after).reset_on_close();
        drop(reader);
        writer.set_nonblocking(false).unwrap();
        writer.read(&mut [0]).unwrap_err();
        assert_eq!(look(), [(false, true); 2]);
    }
}
