//! Handles Ctrl-Z for a program that shares the process group and the terminal of this process.
//!
//! That program may start workers in other process groups, which Ctrl-Z does not reach.
//! Invariant: those workers are stopped before this process stops, because a stopped process cannot
//! renew the lock under which they run.

use std::io;

use rustix::process::{Pid, Signal, getpgid, getpgrp, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

use super::task::spawn_boxed;
use super::{process_table, signal_action};

/// While this guard exists, Ctrl-Z suspends all descendants together with this process. They resume
/// when this process does.
pub(super) struct StopFollower(JoinHandle<()>);

impl StopFollower {
    pub fn start() -> io::Result<StopFollower> {
        let mut stop_requested = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
        let task = spawn_boxed(async move {
            while stop_requested.recv().await.is_some() {
                let stopped = stop_other_groups();
                // This call returns only when this process is continued.
                signal_action::raise_with_default_action(Signal::TSTP);
                for id in stopped {
                    let _ = kill_process(id, Signal::CONT);
                }
            }
        });
        Ok(StopFollower(task))
    }
}

impl Drop for StopFollower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Stops all descendants outside the process group of this process, and returns their ids.
fn stop_other_groups() -> Vec<Pid> {
    let mut stopped = Vec::new();
    // List the descendants repeatedly, because one of them may start a new process just before our
    // SIGSTOP reaches it.
    for _ in 0..ROUNDS_MAX {
        let mut running = process_table::descendants();
        running.retain(|id| !stopped.contains(id) && !is_in_own_group(*id));
        if running.is_empty() {
            break;
        }
        for id in &running {
            let _ = kill_process(*id, Signal::STOP);
        }
        stopped.extend(running);
    }
    stopped
}

fn is_in_own_group(id: Pid) -> bool {
    getpgid(Some(id)) == Ok(getpgrp())
}

/// The maximum number of times that `stop_other_groups` looks for more descendants to suspend. The
/// limit is needed because a descendant may belong to another user. That process cannot be
/// suspended, so it could start new processes forever.
const ROUNDS_MAX: usize = 10;
