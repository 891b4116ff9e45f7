//! This process, its program, and the processes that it starts.

mod adoption;
mod family;
mod followed_groups;
mod groups;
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

/// The signals that end a process by default. Consul ignores them, as all Go programs do, so
/// Tribune's commands ignore them too.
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

/// True under `nohup`.
pub fn ignores_hangup() -> bool {
    signal_action::is_ignored(Signal::HUP)
}

/// False once a process has ended. The portable form notices that only when it has been reaped.
pub fn is_running(id: Pid) -> bool {
    #[cfg(linux_forms)]
    if process_table::is_readable() {
        return process_table::entry(id.as_raw_pid()).is_some();
    }
    test_kill_process(id) != Err(rustix::io::Errno::SRCH)
}

/// True if the command line of a process is known to end with these arguments. The portable form
/// never knows.
pub fn has_arguments(id: Pid, arguments: &[String]) -> bool {
    cfg!(linux_forms)
        && std::fs::read(format!("/proc/{}/cmdline", id.as_raw_pid()))
            .is_ok_and(|line| line.ends_with((arguments.join("\0") + "\0").as_bytes()))
}

/// Keeps a file open in the programs that this process starts, and returns its path there.
/// On macOS, they read from the file's current offset, so rewind it first.
///
/// Source: the manual page fd(4) of macOS.
///
/// # Errors
/// If the system refuses.
pub fn pass_on(file: &File) -> io::Result<String> {
    fcntl_setfd(file, FdFlags::empty())?;
    Ok(format!("/dev/fd/{}", file.as_raw_fd()))
}

/// Runs a step that creates a pipe or starts a program, while no other such step runs.
///
/// Without `pipe2`, a new pipe is inheritable for a moment. A program that starts just then would
/// keep it open, and its reader would wait for that program to end.
pub fn without_leaking_pipes<T>(step: impl FnOnce() -> T) -> T {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = cfg!(not(linux_forms)).then(|| TURN.lock().unwrap_or_else(PoisonError::into_inner));
    step()
}

/// How far a thread gives way to others that compete with it. macOS treats both alike.
#[derive(Clone, Copy, Debug)]
pub enum Priority {
    /// It gets a tenth of their processor time.
    Low,
    /// It gets a seventieth.
    Lowest,
}

/// Lets this thread give way to the others. POSIX has only a niceness for the whole process, so
/// the portable form does nothing. After an error, other threads only wait a little longer.
///
/// Source: the manual page setpriority(2) of Linux; `<sys/qos.h>` of macOS.
pub fn lower_thread_priority(priority: Priority) {
    if cfg!(linux_forms) {
        let _ = rustix::process::nice(match priority {
            Priority::Low => 10,
            Priority::Lowest => 19,
        });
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
