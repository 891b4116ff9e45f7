//! The clocks of the system.
//!
//! `Instant` and tokio's timers stand still while the machine sleeps, on Linux and on macOS. So a
//! lease, or anything else that other machines count on, must use [`since_boot`].

use std::mem::MaybeUninit;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The time since 1970.
#[inline]
pub fn unix_time() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// The time since the machine was started, including the time that it slept. It never goes back.
#[inline]
pub fn since_boot() -> Duration {
    read(BOOT_CLOCK)
}

/// Through the C library: rustix would call the vDSO, which Valgrind unmaps.
#[inline]
#[expect(
    unsafe_code,
    reason = "the standard library reads no other clock than its own two"
)]
pub(crate) fn read(clock: libc::clockid_t) -> Duration {
    let mut time = MaybeUninit::<libc::timespec>::uninit();
    // SAFETY: the call fills `time` if it succeeds.
    let time = unsafe {
        assert!(
            libc::clock_gettime(clock, time.as_mut_ptr()) == 0,
            "the system lacks a clock"
        );
        time.assume_init()
    };
    #[expect(
        clippy::cast_sign_loss,
        clippy::cast_possible_truncation,
        reason = "it counts from 0"
    )]
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// On these systems, `CLOCK_MONOTONIC` does not promise to count sleep.
#[cfg(any(target_os = "linux", target_os = "android", target_os = "openbsd"))]
const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
/// It counts sleep, and unlike `CLOCK_MONOTONIC` it ignores adjustments of the time.
///
/// Source: `clock_gettime.c` of Apple's Libc, which reads it from `mach_continuous_time`.
#[cfg(target_vendor = "apple")]
const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;
#[cfg(not(any(
    target_os = "linux",
    target_os = "android",
    target_os = "openbsd",
    target_vendor = "apple"
)))]
const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_boot_clock_keeps_up_with_the_clock_of_timers() {
        let before = since_boot();
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(2) {}
        // A time server may slow down one of the two a little.
        assert!(since_boot() - before > Duration::from_millis(1));
    }
}
