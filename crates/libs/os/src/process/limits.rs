//! The limits of this process: open files, memory, and the environment of its children.
//! `cfg!(linux_forms)` is true if the build uses the code for Linux rather than the portable code.
//!
//! Source: the manual pages setrlimit(2), getrusage(2) and execve(2) of Linux and macOS;
//! XNU's `sys/syslimits.h`, `kern_resource.c` and `vm_map.c`.

use std::time::Duration;
use std::{io, thread};

use rustix::process::{Resource, Rlimit, Signal, getpid, getrlimit, kill_process, setrlimit};

/// The size of all environment variables that a new program can safely get: half of the usual
/// limit, which is 2 MiB on Linux and 1 MiB on macOS, and also covers the arguments.
pub const ENVIRONMENT_BYTES_MAX: usize = if cfg!(linux_forms) {
    1024 * 1024
} else {
    512 * 1024
};

/// `OPEN_MAX`, which the manual of macOS advises as the highest soft limit. The kernel accepts
/// more, but enforces at most `kern.maxfilesperproc`.
const PORTABLE_OPEN_FILES_MAX: u64 = 10_240;

/// How often `guard_memory` checks whether this process has exceeded its memory limit and must be
/// killed. The interval is so short that memory use can grow by only some tens of megabytes between
/// two checks.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns how many files this process may have open, or `None` if there is no limit.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit of open files to `wanted`, or as far as the system allows. Never lowers it.
///
/// # Errors
/// If the system refuses.
pub fn raise_open_files(wanted: u64) -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let supported = if cfg!(linux_forms) {
        wanted
    } else {
        wanted.min(PORTABLE_OPEN_FILES_MAX)
    };
    // In an `Rlimit`, `None` means unlimited.
    let allowed = maximum.map_or(supported, |maximum| maximum.min(supported));
    if current.is_some_and(|current| current < allowed) {
        let raised = Rlimit {
            current: Some(allowed),
            maximum,
        };
        setrlimit(Resource::Nofile, raised)?;
    }
    Ok(())
}

/// Makes this process terminate, without a core dump, if it uses more than `bytes_max` of memory.
///
/// Linux enforces this with `RLIMIT_DATA`. macOS counts the whole address space towards that limit,
/// used or not, and refuses a limit below its current size. On systems other than Linux, a thread
/// therefore watches the peak usage instead.
///
/// # Errors
/// Fails if the watching thread cannot start.
pub fn confine_memory(bytes_max: u64) -> io::Result<()> {
    lower_limit(Resource::Core, 0);
    if cfg!(linux_forms) {
        lower_limit(Resource::Data, bytes_max);
        return Ok(());
    }
    thread::Builder::new()
        .name("memory-guard".to_owned())
        .spawn(move || guard_memory(bytes_max))?;
    Ok(())
}

/// Sets both the soft and the hard limit of a resource to `value`.
fn lower_limit(resource: Resource, value: u64) {
    let limit = Rlimit {
        current: Some(value),
        maximum: Some(value),
    };
    // The call fails if the hard limit is already lower, which is fine.
    let _ = setrlimit(resource, limit);
}

/// Waits until the peak memory of this process exceeds `bytes_max`, and then kills the process.
fn guard_memory(bytes_max: u64) {
    while resident_bytes_peak() <= bytes_max {
        thread::sleep(MEMORY_POLL_INTERVAL);
    }
    // Unlike an abort, SIGKILL leaves no crash report.
    let _ = kill_process(getpid(), Signal::KILL);
}

#[expect(unsafe_code, reason = "rustix has no getrusage")]
fn resident_bytes_peak() -> u64 {
    // `ru_maxrss` counts bytes on macOS, and kibibytes elsewhere.
    const UNIT_BYTES: u64 = if cfg!(target_os = "macos") { 1 } else { 1024 };
    // SAFETY: the struct holds only numbers, and the call writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    u64::try_from(usage.ru_maxrss)
        .unwrap_or(0)
        .saturating_mul(UNIT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_of_memory_is_in_bytes() {
        let touched = std::hint::black_box(vec![1_u8; 32 << 20]);
        let peak = resident_bytes_peak();
        assert!((32 << 20..16 << 30).contains(&peak), "{peak}");
        drop(touched);
    }

    #[test]
    fn the_limit_of_open_files_is_never_lowered() {
        let before = open_files_max();
        raise_open_files(1).unwrap();
        assert_eq!(open_files_max(), before);
    }
}
