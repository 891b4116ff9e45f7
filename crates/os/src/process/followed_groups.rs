//! Keeps a program's [`Groups`] up to date, and sends the signals that they decide on.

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
    pub fn new(first: Pid) -> FollowedGroups {
        FollowedGroups(Arc::new(
            Groups::new(getpid().as_raw_pid(), first.as_raw_pid()).into(),
        ))
    }

    pub fn include_detached(&self, adoption: &Adoption) {
        existing(&self.0).include_detached(adoption.clone());
    }

    pub fn send(&self, signal: Signal) {
        // The signal may end the parents, which are the only link to the other groups.
        let (mut groups, table) = self.refresh();
        for group in groups.recipients(&table, signal) {
            send_to_group(group, signal);
        }
    }

    /// Sends the signals that orphans have missed. True while any process runs.
    pub fn poll(&self) -> bool {
        let (mut groups, table) = self.refresh();
        for (group, signal) in groups.take_missed(&table) {
            send_to_group(group, signal);
        }
        // This form does not wait for zombies, which nobody may reap in a container.
        if cfg!(linux_forms) && !table.is_empty() {
            return table.values().any(|entry| groups.contains(entry.group));
        }
        !groups.is_empty()
    }

    /// Notes the groups that exist now, before a signal from elsewhere ends their parents.
    pub fn note(&self) {
        drop(self.refresh());
    }

    fn refresh(&self) -> (MutexGuard<'_, Groups>, Table) {
        let mut groups = existing(&self.0);
        let mut table = process_table::all();
        if groups.includes_detached() {
            // A daemon of another user cannot be stopped, so a wait for it would never end.
            let session = table.get(&getpid().as_raw_pid()).map(|own| own.session);
            table.retain(|id, entry| Some(entry.session) == session || may_signal(*id));
        }
        let had_others = groups.has_others();
        groups.extend(&table);
        if groups.has_others() && !had_others {
            spawn_boxed(forget_ended(Arc::downgrade(&self.0)));
        }
        (groups, table)
    }
}

/// Hours may pass between two signals, and a stranger could get the id of a group meanwhile.
async fn forget_ended(groups: Weak<Mutex<Groups>>) {
    while groups
        .upgrade()
        .is_some_and(|groups| existing(&groups).has_others())
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// Locks the groups, and forgets those that have ended.
fn existing(groups: &Mutex<Groups>) -> MutexGuard<'_, Groups> {
    let mut groups = groups.lock().unwrap_or_else(PoisonError::into_inner);
    groups.retain(|group| Pid::from_raw(group).is_some_and(group_exists));
    groups
}

fn may_signal(id: i32) -> bool {
    Pid::from_raw(id).is_some_and(|id| test_kill_process(id) != Err(Errno::PERM))
}

fn send_to_group(group: i32, signal: Signal) {
    // For the group 1, the call would signal every process.
    if let Some(group) = Pid::from_raw(group).filter(|group| !group.is_init()) {
        let _ = kill_process_group(group, signal);
    }
}

/// EPERM counts as yes: the members belong to another user, as under `sudo`. macOS also returns it
/// for a group of zombies, but launchd reaps those at once.
///
/// Source: the manual page kill(2); `killpg1` in XNU's bsd/kern/kern_sig.c.
pub(super) fn group_exists(id: Pid) -> bool {
    test_kill_process_group(id) != Err(Errno::SRCH)
}
