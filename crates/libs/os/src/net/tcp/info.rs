//! Reads the state of a TCP connection on Linux, where `TCP_INFO` provides everything needed.
//! Source: Linux manual page tcp(7).

use std::os::fd::RawFd;
use std::time::Duration;

use super::PeerState;

/// Reads the state of a TCP connection from the kernel.
///
/// The implementation for other systems must count the written bytes itself, and so has fields and
/// takes extra arguments. Linux reports everything that is needed, so this struct is empty and
/// ignores those arguments.
#[derive(Clone)]
pub struct Gauge;

impl Gauge {
    #[inline]
    pub fn new(_: RawFd, _dead_after: Duration) -> Gauge {
        Gauge
    }

    #[inline]
    pub fn count_written(&self, _bytes: usize) {}

    /// Reads the state of the connection. If the system call fails, all fields are zero or false.
    #[expect(
        unsafe_code,
        reason = "neither the standard library nor rustix reads TCP_INFO"
    )]
    pub fn peer(&self, fd: RawFd) -> PeerState {
        let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).unwrap_or_default();
        // SAFETY: the struct has only numbers, and the system writes at most `length` bytes of it.
        let info = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            let destination = (&raw mut info).cast();
            libc::getsockopt(
                fd,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                destination,
                &raw mut length,
            );
            info
        };
        let time = |ms: u32| Duration::from_millis(ms.into());
        PeerState {
            since_heard: time(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv)),
            since_sent: time(info.tcpi_last_data_sent),
            has_unacknowledged: info.tcpi_unacked > 0,
            has_unsent: info.tcpi_notsent_bytes > 0 && info.tcpi_state != TCP_CLOSE,
            is_closed: info.tcpi_state == TCP_CLOSE,
            unanswered_probes: info.tcpi_probes,
        }
    }
}

/// The state of a connection that is over, as after a reset.
const TCP_CLOSE: u8 = 7;
