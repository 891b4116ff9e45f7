//! The socket through which a service notifies systemd. launchd has no such socket, and only
//! watches the process.
//!
//! Source: the manual pages sd_notify(3) and launchd.plist(5).

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::SocketAddr;

use rustix::time::{ClockId, clock_gettime};

/// Parses the value of `NOTIFY_SOCKET`. It is a path or, on Linux, `@` and an abstract name.
///
/// # Errors
/// Fails if the value is too long for a socket address.
pub fn notify_address(value: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(linux_forms)]
    if let Some(name) = value.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(value)
}

/// Returns the monotonic clock in microseconds, for the `MONOTONIC_USEC` field of a notification.
pub fn monotonic_micros() -> i128 {
    let time = clock_gettime(ClockId::Monotonic);
    i128::from(time.tv_sec) * 1_000_000 + i128::from(time.tv_nsec) / 1000
}
