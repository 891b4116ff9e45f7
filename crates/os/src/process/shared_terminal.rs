//! Ctrl-Z for a program that shares the process group of this process, and so its terminal.
//! Invariant: workers in other groups, which the key does not reach, stop before this process
//! does, because a stopped process cannot renew a lock.

use std::io;

use rustix::process::{Pid, Signal, getpgid, getpgrp, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

use super::task::spawn_boxed;
use super::{process_table, signal_action};

/// Stops and continues all descendants together with this process, until it is dropped.
pub(super) struct StopFollower(JoinHandle<()>);

impl StopFollower {
    pub fn start() -> io::Result<StopFollower> {
        let mut stop_requested = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
        Ok(StopFollower(spawn_boxed(async move {
            while stop_requested.recv().await.is_some() {
                let stopped = stop_other_groups();
                signal_action::raise_with_default_action(Signal::TSTP);
                for id in stopped {
                    let _ = kill_process(id, Signal::CONT);
                }
            }
        })))
    }
}

impl Drop for StopFollower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns the processes that it has stopped.
fn stop_other_groups() -> Vec<Pid> {
    let mut stopped = Vec::new();
    // A worker may start another one before its signal arrives.
    for _ in 0..ROUNDS_MAX {
        let mut running = process_table::descendants();
        running.retain(|id| !stopped.contains(id) && getpgid(Some(*id)) != Ok(getpgrp()));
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

/// Only a process of another user, which cannot be stopped, goes on starting others.
const ROUNDS_MAX: usize = 10;
