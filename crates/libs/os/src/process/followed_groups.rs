//! Keeps a program's [`Groups`] up to date, and sends signals to the groups that it selects.
//!
//! A child program starts in one process group, and may create more. `Groups` records them but
//! makes no system calls. This file reads the process table for it, and sends the signals.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, getpid, kill_process_group, test_kill_process, test_kill_process_group,
};
use tokio::time::sleep;

use super::adoption::Adoption;
use super::family::POLL_INTERVAL;
use super::groups::Groups;
use super::process_table::{self, Table};
use super::task::spawn_boxed;

#[derive(Clone)]
pub(super) struct FollowedGroups(Arc<Mutex<Groups>>);

impl FollowedGroups {
    /// `first` is the process group in which the child program was started.
    pub fn new(first: Pid) -> FollowedGroups {
        let groups = Groups::new(getpid().as_raw_pid(), first.as_raw_pid());
        FollowedGroups(Arc::new(Mutex::new(groups)))
    }

    /// Makes later calls of `send` and `poll` also cover the child program's descendants that have
    /// moved to another session, as daemons do.
    pub fn include_detached(&self, adoption: &Adoption) {
        lock_and_prune(&self.0).include_detached(adoption.clone());
    }

    pub fn send(&self, signal: Signal) {
        // Look for new process groups before sending the signal. We recognize the child program's
        // groups by tracing the ancestors of their members. That would fail once the signal has
        // killed those ancestors.
        let (mut groups, table) = self.refresh();
        for group in groups.recipients(&table, signal) {
            send_to_group(group, signal);
        }
    }

    /// Returns true while any process of the child program is running. Call this repeatedly while
    /// waiting for the program to exit.
    ///
    /// Each call also delivers signals that would otherwise be lost. `send` normally skips a nested
    /// process group whose parent process is alive, and expects the parent to forward the signal. A
    /// parent may exit without forwarding a SIGINT or SIGTERM, so this function then sends it to
    /// the group directly.
    pub fn poll(&self) -> bool {
        let (mut groups, table) = self.refresh();
        for (group, signal) in groups.take_missed(&table) {
            send_to_group(group, signal);
        }
        // A process group still exists if it contains only zombies. In a container, nobody may ever
        // reap those, so waiting for the group to disappear could take forever. On Linux, `table`
        // lists the processes without the zombies, so look for a live process there instead.
        let could_read_table = !table.is_empty();
        if cfg!(linux_forms) && could_read_table {
            return table.values().any(|entry| groups.contains(entry.group));
        }
        !groups.is_empty()
    }

    /// Records the process groups that the child program has created so far. Call this regularly. A
    /// group can only be traced to the program while the process that started it is alive, and a
    /// Ctrl-C may kill that process at any time.
    pub fn note(&self) {
        drop(self.refresh());
    }

    /// Reads the process table, records any new process groups of the child program, and makes sure
    /// that ended ones will be forgotten. Returns the lock guard for the recorded groups, and the
    /// table without the daemons that this process may not signal.
    fn refresh(&self) -> (MutexGuard<'_, Groups>, Table) {
        let mut groups = lock_and_prune(&self.0);
        let mut table = process_table::all();
        if groups.includes_detached() {
            // We are also tracking processes in other sessions, such as daemons that the child
            // program has started. Ignore such a process if we lack permission to signal it,
            // because waiting for it could take forever. A process in our own session, such as a
            // command under `sudo`, is no daemon. It does the program's actual work, so we always
            // wait for it.
            let own_session = table.get(&getpid().as_raw_pid()).map(|entry| entry.session);
            table.retain(|id, entry| Some(entry.session) == own_session || may_signal(*id));
        }
        // When the child program creates its first additional process group, spawn `forget_ended`.
        // That task removes groups from our list once they have exited, so that a later signal
        // cannot hit an unrelated process that has reused a group's id.
        let had_other_groups = groups.has_others();
        groups.extend(&table);
        let has_other_groups = groups.has_others();
        if has_other_groups && !had_other_groups {
            spawn_boxed(forget_ended(Arc::downgrade(&self.0)));
        }
        (groups, table)
    }
}

/// Periodically removes the process groups that have exited from the recorded ones. The system may
/// reuse the id of an exited group, so a signal that is sent hours later could otherwise hit an
/// unrelated process.
async fn forget_ended(groups: Weak<Mutex<Groups>>) {
    while prune_and_check_other_groups(&groups) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Removes the process groups that have exited from `groups`, the list of a child program's process
/// groups.
///
/// Returns true if the caller should repeat this later. That is the case while the list still
/// exists, and contains a group that one of the program's subprocesses has created.
fn prune_and_check_other_groups(groups: &Weak<Mutex<Groups>>) -> bool {
    groups
        .upgrade()
        .is_some_and(|groups| lock_and_prune(&groups).has_others())
}

/// Locks the list of a child program's process groups, and removes the groups that have no
/// processes left.
fn lock_and_prune(groups: &Mutex<Groups>) -> MutexGuard<'_, Groups> {
    let mut groups = groups.lock().unwrap_or_else(PoisonError::into_inner);
    groups.retain(|group| Pid::from_raw(group).is_some_and(group_exists));
    groups
}

/// True unless the system forbids this process to signal the process `id`.
fn may_signal(id: i32) -> bool {
    Pid::from_raw(id).is_some_and(|id| test_kill_process(id) != Err(Errno::PERM))
}

fn send_to_group(group: i32, signal: Signal) {
    // Group 1 is skipped, because `kill(-1)` would signal every process.
    if let Some(group) = Pid::from_raw(group).filter(|group| !group.is_init()) {
        let _ = kill_process_group(group, signal);
    }
}

/// Returns true if a process group exists. EPERM means that it does, but that its members belong to
/// another user, as under `sudo`. macOS also returns EPERM for a group of zombies, but launchd
/// reaps those at once.
///
/// Source: the manual page kill(2); `killpg1` in XNU's bsd/kern/kern_sig.c.
pub(super) fn group_exists(id: Pid) -> bool {
    test_kill_process_group(id) != Err(Errno::SRCH)
}
