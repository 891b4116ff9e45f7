//! A program with all that it has started. A shell ends before those, and passes no signals on.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group, set_child_subreaper};
use tokio::process::{Child, Command};
use tokio::time::sleep;

pub(crate) enum Processes {
    Group(Pid),
    /// All below this process, which must adopt the orphans among them.
    Descendants,
}

/// How often to check whether the rest of the processes has ended.
pub(crate) const GROUP_INTERVAL: Duration = Duration::from_millis(50);

impl Processes {
    /// Starts a program in a group of its own, unless it reads from a terminal: only the group in
    /// the foreground may do that.
    pub fn spawn(command: &mut Command, reads_terminal: bool) -> io::Result<(Child, Processes)> {
        if reads_terminal {
            set_child_subreaper(Some(getpid()))?;
            return Ok((command.spawn()?, Processes::Descendants));
        }
        let child = command.process_group(0).spawn()?;
        let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok((child, id.map_or(Processes::Descendants, Processes::Group)))
    }

    /// Waits until none runs.
    pub async fn ended(&self) {
        while !self.running().is_empty() {
            sleep(GROUP_INTERVAL).await;
        }
    }

    /// Some may have ended already.
    pub fn send(&self, signal: Signal) {
        match self {
            Self::Group(id) => _ = kill_process_group(*id, signal),
            Self::Descendants => {
                self.running().into_iter().for_each(|id| _ = kill_process(id, signal))
            }
        }
    }

    fn running(&self) -> Vec<Pid> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let all: BTreeMap<i32, _> =
            ids.filter_map(|id| Some((id, parent_and_group(id)?))).collect();
        let is_ours = |&(parent, group): &(i32, i32)| match self {
            Self::Group(id) => Pid::from_raw(group) == Some(*id),
            Self::Descendants => {
                let ancestors = std::iter::successors(Some(parent), |id| Some(all.get(id)?.0));
                ancestors.take(all.len()).any(|id| Pid::from_raw(id) == Some(getpid()))
            }
        };
        all.iter()
            .filter(|(_, ids)| is_ours(ids))
            .filter_map(|(id, _)| Pid::from_raw(*id))
            .collect()
    }
}

/// None for a process that has ended. Source: the manual page proc(5).
fn parent_and_group(id: i32) -> Option<(i32, i32)> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| !matches!(*state, "Z" | "X"))?;
    Some((fields.next()?.parse().ok()?, fields.next()?.parse::<i32>().ok()?.max(0)))
}
