//! The calls of POSIX that the standard library lacks, and that behave alike on every system.

pub use rustix::io::Errno;
pub use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, geteuid, getpid, kill_process,
    kill_process_group, test_kill_process, wait, waitid,
};
pub use rustix::termios::tcsetpgrp;

/// File operations relative to an open directory. Where one of them takes a `Mode`, use
/// [`crate::files::mode`] to create it from permission bits.
pub mod fs {
    pub use rustix::fs::{
        AtFlags, Dir, FileType, Mode, OFlags, linkat, mkdirat, open, openat, renameat, statat,
        unlinkat,
    };
    pub use rustix::io::ioctl_fionread;
}
