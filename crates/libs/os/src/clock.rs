//! The clocks of the system.
//!
//! `Instant` and tokio's timers stand still while the machine sleeps, on Linux and on macOS. So a
//! lease, or anything else that other machines count on, must use [`since_boot`].

use std::mem::MaybeUninit;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time since 1970, or zero if the system's clock is set to an earlier time.
#[inline]
pub fn unix_time() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// Returns the time since the machine booted, including any time that it was suspended. The value
/// never decreases.
#[inline]
pub fn since_boot() -> Duration {
    read(BOOT_CLOCK)
}

/// Reads a clock through the C library. rustix would call the vDSO directly, which does not work
/// under Valgrind because Valgrind unmaps it.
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
        reason = "the clocks start at 0, and the nanoseconds are less than one second"
    )]
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// On Linux, Android and OpenBSD, `CLOCK_MONOTONIC` is not guaranteed to count suspended time.
#[cfg(any(target_os = "linux", target_os = "android", target_os = "openbsd"))]
const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
/// On Apple's systems, `CLOCK_MONOTONIC_RAW` counts suspended time. Unlike `CLOCK_MONOTONIC`, it
/// is not affected by time adjustments.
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
