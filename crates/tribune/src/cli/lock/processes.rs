//! A program with all that it has started. A shell ends before those, and passes no signals on.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

pub(crate) enum Processes {
    Group(Pid),
    /// All below this process, which must adopt the orphans among them.
    Descendants,
}

impl Processes {
    /// Some may have ended already.
    pub fn send(&self, signal: Signal) {
        match self {
            Self::Group(id) => _ = kill_process_group(*id, signal),
            Self::Descendants => {
                self.running().into_iter().for_each(|id| _ = kill_process(id, signal))
            }
        }
    }

    pub fn running(&self) -> Vec<Pid> {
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
