//! Reads the action that this process takes on a signal, and changes it temporarily.
//!
//! Source: the manual page sigaction(2).

#![expect(unsafe_code, reason = "no safe wrapper reads or restores an action")]

use std::{mem, ptr};

use rustix::process::{Signal, kill_current_process_group};

pub(super) fn is_ignored(signal: Signal) -> bool {
    let no_new_action = None;
    let current_action = exchange(signal, no_new_action);
    current_action.sa_sigaction == libc::SIG_IGN
}

/// Sends a signal to this thread as if it had no handler. After a signal that stops the process,
/// this returns when the process continues.
pub(super) fn raise_with_default_action(signal: Signal) {
    let _default = TemporaryAction::set(signal, libc::SIG_DFL);
    // SAFETY: `raise` takes no pointers. It runs no signal handler either, because the line above
    // has set the signal to its default action.
    unsafe { libc::raise(signal.as_raw()) };
}

/// Stops this process and the rest of its process group, and returns when this process continues.
///
/// The signal goes to the group, and also to this thread, so that the function cannot return before
/// the process has stopped. The order of the two matters. The parent may send SIGCONT as soon as
/// the group stops, and a signal to this thread after that would stop the process again.
///
/// So this thread blocks the signal, sends it to itself, signals the group, and then unblocks it. A
/// SIGCONT in between discards the thread's pending signal.
pub(super) fn stop_with_own_group(stop: Signal) {
    let _default = TemporaryAction::set(stop, libc::SIG_DFL);
    // SAFETY: the pointers refer to local signal sets. No signal handler runs for `stop`, because
    // the line above has set it to its default action. The last call restores the thread's previous
    // signal mask.
    unsafe {
        let mut blocked = mem::zeroed();
        let mut earlier_mask = mem::zeroed();
        libc::sigemptyset(&raw mut blocked);
        libc::sigaddset(&raw mut blocked, stop.as_raw());
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut earlier_mask);
        libc::raise(stop.as_raw());
        let _ = kill_current_process_group(stop);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const earlier_mask, ptr::null_mut());
    }
}

/// Overrides the action for a signal, and restores the previous action when it is dropped.
pub(super) struct TemporaryAction {
    signal: Signal,
    earlier: libc::sigaction,
}

impl TemporaryAction {
    pub fn ignore(signal: Signal) -> TemporaryAction {
        TemporaryAction::set(signal, libc::SIG_IGN)
    }

    fn set(signal: Signal, disposition: libc::sighandler_t) -> TemporaryAction {
        let mut action = default_action();
        action.sa_sigaction = disposition;
        TemporaryAction {
            signal,
            earlier: exchange(signal, Some(&action)),
        }
    }
}

impl Drop for TemporaryAction {
    fn drop(&mut self) {
        exchange(self.signal, Some(&self.earlier));
    }
}

/// Installs `new` as the action for a signal, if it is given. Returns the previous action.
fn exchange(signal: Signal, new: Option<&libc::sigaction>) -> libc::sigaction {
    let mut earlier = default_action();
    let new = new.map_or(ptr::null(), ptr::from_ref);
    // SAFETY: both pointers are valid. `new` cannot install an invalid handler: it is `SIG_DFL`,
    // `SIG_IGN`, or an action that `sigaction` returned earlier for this signal.
    unsafe { libc::sigaction(signal.as_raw(), new, &raw mut earlier) };
    earlier
}

fn default_action() -> libc::sigaction {
    // SAFETY: zeroes mean SIG_DFL, with an empty mask and no flags.
    unsafe { mem::zeroed() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_signal_is_noticed_until_its_action_returns() {
        let _default = TemporaryAction::set(Signal::URG, libc::SIG_DFL);
        let ignored = TemporaryAction::ignore(Signal::URG);
        assert!(is_ignored(Signal::URG));
        drop(ignored);
        assert!(!is_ignored(Signal::URG));
    }
}
