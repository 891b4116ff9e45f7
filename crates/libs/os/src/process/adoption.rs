//! Finds the processes that a child program has started, even those that have detached themselves
//! from it, as `setsid` and daemons do.
//!
//! On Linux, the process that starts the program becomes the parent of its orphans, so they all
//! stay its descendants. Elsewhere, such a process is found only while its parents run.
//!
//! Source: the manual page PR_SET_CHILD_SUBREAPER(2const) of Linux.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::family::POLL_INTERVAL;
use super::process_table::{self, Table, ancestors};

/// Identifies the processes that belong to a child program, even if they have detached themselves
/// as daemons do.
///
/// Every descendant of `adopter`, the process that started the program, is assumed to belong to it.
/// The exceptions are the children that `adopter` already had before, and their descendants.
#[derive(Clone, Debug)]
pub struct Adoption {
    /// The id of the process that has started a program and must be able to find all of that
    /// program's processes. On Linux, it registers as a subreaper, so that those processes remain
    /// its descendants even if their parents exit.
    pub adopter: i32,
    /// The children that the `adopter` process already had before it started the child program. It
    /// may have inherited them from a shell through `exec`, for example.
    pub bystanders: BTreeSet<i32>,
}

impl Adoption {
    /// Prepares this process to track a child program. On Linux, it becomes a subreaper, so that
    /// the program's orphans become its children. Call this before starting the program, and then
    /// keep [`Adoption::reap_orphans`] running.
    pub fn begin() -> Adoption {
        #[cfg(linux_forms)]
        if process_table::is_readable() {
            // If this call fails, orphans are not adopted. A descendant can then still be found as
            // long as its parents are running.
            let _ = rustix::process::set_child_subreaper(Some(getpid()));
        }
        let adopter = getpid().as_raw_pid();
        let children = process_table::all()
            .into_iter()
            .filter(|(_, entry)| entry.parent == adopter);
        Adoption {
            adopter,
            bystanders: children.map(|(id, _)| id).collect(),
        }
    }

    /// Reaps adopted orphans as they exit, so that no zombies pile up. It skips `program` and the
    /// children that existed before `begin`, because the caller waits for those itself.
    pub async fn reap_orphans(&self, program: i32) -> Infallible {
        // If we cannot listen for SIGCHLD, give up on reaping. This function runs alongside the
        // child program until the caller drops it, and cannot return, so wait forever.
        match signal(SignalKind::child()) {
            Ok(child_exits) => self.reap_after_each_exit(program, child_exits).await,
            Err(_) => pending().await,
        }
    }

    async fn reap_after_each_exit(
        &self,
        program: i32,
        mut child_exits: tokio::signal::unix::Signal,
    ) -> Infallible {
        loop {
            let mut ids = process_table::ids();
            ids.retain(|id| *id != program && !self.bystanders.contains(id));
            for id in ids.into_iter().filter_map(Pid::from_raw) {
                // The call fails for a process that is not a child of this one.
                let _ = waitpid(Some(id), WaitOptions::NOHANG);
            }
            // The pause limits how often all processes are listed.
            sleep(POLL_INTERVAL).await;
            child_exits.recv().await;
        }
    }

    /// Returns true if the process `id` belongs to the program that the process `self.adopter` has
    /// started. That is assumed for every descendant of `self.adopter`, with two exceptions:
    ///
    /// - The children that it already had before (`self.bystanders`), and their descendants.
    /// - The members of its own process group, because a signal to that group would also hit
    ///   `self.adopter` itself.
    pub(super) fn includes(&self, table: &Table, id: i32) -> bool {
        let Some(adopter) = table.get(&self.adopter) else {
            return false;
        };
        let Some(entry) = table.get(&id) else {
            return false;
        };
        if entry.group == adopter.group {
            return false;
        }
        // `self.adopter` is the process that has started the program. Walk up the ancestors of `id`
        // to find the direct child of `self.adopter` from which `id` descends.
        let mut child = id;
        for parent in ancestors(table, *entry) {
            if parent == self.adopter {
                return !self.bystanders.contains(&child);
            }
            child = parent;
        }
        false
    }
}
