//! Finds the workers that have detached themselves from a program, as `setsid` and daemons do.
//!
//! On Linux, the process that starts the program becomes the parent of its orphans, so every worker
//! stays below it. Elsewhere, a worker is found only while its parents run.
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

/// Records that all descendants of `adopter` belong to one program, except the bystanders.
#[derive(Clone, Debug)]
pub struct Adoption {
    /// The id of the process that has started the program.
    pub adopter: i32,
    /// The adopter's children that are not part of the program, such as those that it inherited
    /// from a shell through `exec`.
    pub bystanders: BTreeSet<i32>,
}

impl Adoption {
    /// Makes this process the adopter. Call it before the program starts, and then keep
    /// [`Adoption::reap_orphans`] running.
    pub fn begin() -> Adoption {
        #[cfg(linux_forms)]
        if process_table::is_readable() {
            // If the system refuses, workers are still found through their parents.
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

    /// Reaps adopted processes as they exit, so that no zombies pile up. `program` and the
    /// bystanders are not reaped, because the caller waits for them itself.
    pub async fn reap_orphans(&self, program: i32) -> Infallible {
        let Ok(mut exits) = signal(SignalKind::child()) else {
            return pending().await;
        };
        loop {
            let mut ids = process_table::ids();
            ids.retain(|id| *id != program && !self.bystanders.contains(id));
            for id in ids.into_iter().filter_map(Pid::from_raw) {
                // The call fails for a process that is not a child of this one.
                let _ = waitpid(Some(id), WaitOptions::NOHANG);
            }
            sleep(POLL_INTERVAL).await;
            exits.recv().await;
        }
    }

    /// Returns true if a process belongs to the program. A process in the adopter's own process
    /// group never does.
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
