//! Operating-system functions for this process, its program, and the processes that it starts.
//!
//! Several functions have a Linux form and a portable form. The build script sets
//! `cfg(linux_forms)` on Linux, unless `--cfg tribune_portable` asks for the portable forms.

mod adoption;
mod family;
mod followed_groups;
mod groups;
pub mod inspection;
pub mod limits;
mod process_table;
pub mod program;
pub mod service_manager;
#[cfg(linux_forms)]
mod shared_terminal;
mod signal_action;
mod task;
mod terminal;

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::{Mutex, PoisonError};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, test_kill_process};

pub use self::adoption::Adoption;
pub use self::family::{POLL_INTERVAL, Processes};
pub use self::terminal::{Interrupt, has_controlling_terminal};

/// The program that shows a URL in the user's browser.
pub const BROWSER_OPENER: &str = if cfg!(target_os = "macos") {
    "open"
} else {
    "xdg-open"
};

/// True if `/proc` shows the command line and the open files of each process, as on Linux.
pub const CAN_INSPECT_PROCESSES: bool = cfg!(target_os = "linux");

/// Signals that have no meaning for Tribune, but end a process by default. Consul ignores them, as
/// all Go programs do, so Tribune's commands ignore them too.
pub const UNUSED_SIGNALS: &[Signal] = &[
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::XCPU,
    Signal::XFSZ,
    #[cfg(target_os = "linux")]
    Signal::POWER,
];

/// True for the environment variables that tell the dynamic linker which code to load.
///
/// Source: the manual pages ld.so(8) of Linux and dyld(1) of macOS.
pub fn is_linker_variable(name: &str) -> bool {
    name.starts_with("LD_") || (cfg!(not(linux_forms)) && name.starts_with("DYLD_"))
}

/// Returns true if this process ignores SIGHUP, as it does under `nohup`.
pub fn ignores_hangup() -> bool {
    signal_action::is_ignored(Signal::HUP)
}

/// Returns true until a process has exited. If Linux's process table is not available, this also
/// returns true for a zombie, which has exited but has not been reaped.
pub fn is_running(id: Pid) -> bool {
    #[cfg(linux_forms)]
    if process_table::is_readable() {
        return process_table::entry(id.as_raw_pid()).is_some();
    }
    let no_such_process = rustix::io::Errno::SRCH;
    test_kill_process(id) != Err(no_such_process)
}

/// Returns true if the command line of a process is known to end with these arguments. Command
/// lines can only be read on Linux, so this always returns false on other systems.
pub fn has_arguments(id: Pid, arguments: &[String]) -> bool {
    if cfg!(not(linux_forms)) {
        return false;
    }
    let Ok(command_line) = std::fs::read(format!("/proc/{}/cmdline", id.as_raw_pid())) else {
        return false;
    };
    let suffix = arguments.join("\0") + "\0";
    command_line.ends_with(suffix.as_bytes())
}

/// Lets the programs that this process starts inherit an open file, and returns the path at which
/// they can open it. On macOS, they read from the file's current offset, so rewind it first.
///
/// Source: the manual page fd(4) of macOS.
///
/// # Errors
/// If the system refuses.
pub fn pass_on(file: &File) -> io::Result<String> {
    // Clearing the flags removes close-on-exec.
    fcntl_setfd(file, FdFlags::empty())?;
    Ok(format!("/dev/fd/{}", file.as_raw_fd()))
}

/// Runs a step that creates a pipe or starts a program, while no other such step runs.
///
/// Without `pipe2`, a new pipe is inheritable for a moment. A program that starts just then would
/// keep it open, and its reader would wait for that program to end.
pub fn without_leaking_pipes<T>(step: impl FnOnce() -> T) -> T {
    static LOCK: Mutex<()> = Mutex::new(());
    let _guard = if cfg!(linux_forms) {
        None
    } else {
        Some(LOCK.lock().unwrap_or_else(PoisonError::into_inner))
    };
    step()
}

/// A reduced scheduling priority for a thread. macOS makes no difference between the two levels.
#[derive(Clone, Copy, Debug)]
pub enum Priority {
    /// The thread gets about a tenth of the processor time of a normal thread that competes with
    /// it.
    Low,
    /// The thread gets about a seventieth of the processor time of a competing normal thread.
    Lowest,
}

/// Lowers the scheduling priority of this thread on Linux and macOS. Elsewhere it does nothing,
/// because POSIX has only a niceness for the whole process. Errors are ignored, since their only
/// effect is that other threads wait a little longer.
///
/// Source: the manual page setpriority(2) of Linux; `<sys/qos.h>` of macOS.
pub fn lower_thread_priority(priority: Priority) {
    if cfg!(linux_forms) {
        let added_niceness = match priority {
            Priority::Low => 10,
            Priority::Lowest => 19,
        };
        let _ = rustix::process::nice(added_niceness);
    }
    #[cfg(target_os = "macos")]
    #[expect(unsafe_code, reason = "no safe wrapper exists")]
    // SAFETY: the call takes two numbers, and changes only how this thread is scheduled.
    unsafe {
        libc::pthread_set_qos_class_self_np(libc::qos_class_t::QOS_CLASS_UTILITY, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_lowers_only_its_own_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        for (priority, added) in [(Priority::Low, 10), (Priority::Lowest, 19)] {
            let thread = std::thread::spawn(move || {
                lower_thread_priority(priority);
                niceness()
            });
            let expected = if cfg!(linux_forms) {
                (before + added).min(19)
            } else {
                before
            };
            assert_eq!(
                (thread.join().unwrap(), niceness()),
                (expected, before),
                "{priority:?}"
            );
        }
    }
}
