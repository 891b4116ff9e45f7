//! Decides which process groups belong to a child program, and which of them get a signal. This
//! file makes no system calls: it works on a `Table`, a listing of all processes by id.
//!
//! A program can span several groups, because `timeout`, an interactive shell and Tribune itself
//! start programs in new ones. `extend` finds those groups. A process in another session has left
//! on purpose, as a daemon does, and counts only after [`Groups::include_detached`]. `recipients`
//! withholds a signal from a group whose parent can forward it. If that parent exits, `take_missed`
//! returns the withheld SIGINT or SIGTERM for direct delivery.
//!
//! Invariant: the group of this process is never one of the program's groups.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Signal;

use super::adoption::Adoption;
use super::process_table::{Entry, Table, ancestors};

/// These signals are sent directly to each process group of the child program, instead of relying
/// on parent processes to forward them. A parent cannot forward SIGKILL or SIGSTOP, because it
/// cannot catch them. SIGCONT undoes SIGSTOP, so it must reach the same groups.
const FOR_ALL_GROUPS: [Signal; 3] = [Signal::KILL, Signal::STOP, Signal::CONT];

#[derive(Default)]
struct Group {
    /// A SIGINT or SIGTERM that was not sent to this process group, because the process that
    /// started the group was expected to forward it. If that process exits, the signal is sent to
    /// the group after all.
    withheld: Option<Signal>,
}

/// The process groups of one child program.
pub(super) struct Groups {
    /// The id of the current process, which has started the child program.
    own_id: i32,
    /// The id of the process group in which the child program was started.
    first_group: i32,
    /// The child program's process groups, by id.
    by_id: BTreeMap<i32, Group>,
    /// Identifies the child program's descendants in other sessions, such as daemons. `None` until
    /// `include_detached` is called.
    adoption: Option<Adoption>,
}

impl Groups {
    pub fn new(own_id: i32, first_group: i32) -> Groups {
        let mut by_id = BTreeMap::new();
        by_id.insert(first_group, Group::default());
        Groups {
            own_id,
            first_group,
            by_id,
            adoption: None,
        }
    }

    pub fn include_detached(&mut self, adoption: Adoption) {
        self.adoption = Some(adoption);
    }

    pub fn includes_detached(&self) -> bool {
        self.adoption.is_some()
    }

    pub fn contains(&self, group: i32) -> bool {
        self.by_id.contains_key(&group)
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// True if the child program has a process group besides the one in which it was started.
    pub fn has_others(&self) -> bool {
        self.by_id.keys().any(|group| *group != self.first_group)
    }

    /// Forgets the process groups for which `exists` returns false, because the system may reuse
    /// their ids.
    ///
    /// `exists` should ask the kernel about the group directly, and not search a listing of all
    /// processes. A listing can miss a process that starts while it is being read, so a live group
    /// could look empty.
    pub fn retain(&mut self, exists: impl Fn(i32) -> bool) {
        self.by_id.retain(|group, _| exists(*group));
    }

    /// Adds the process groups that members of the known groups have started. Removes the groups
    /// that are in another session than this process, unless `include_detached` has been called.
    pub fn extend(&mut self, table: &Table) {
        let Some(this_process) = table.get(&self.own_id) else {
            return;
        };

        for entry in table.values() {
            if !self.is_in_tracked_session(*entry, *this_process) {
                self.by_id.remove(&entry.group);
            }
        }

        // The members of a newly found process group may have started further groups, so repeat
        // until no new group is found.
        loop {
            let new_groups = self.find_new_groups(table, *this_process);
            if new_groups.is_empty() {
                return;
            }
            for group in new_groups {
                self.by_id.insert(group, Group::default());
            }
        }
    }

    /// Returns true if `process` is in the same session as `this_process`. After a call of
    /// `include_detached`, daemons are tracked too, so any session is accepted.
    fn is_in_tracked_session(&self, process: Entry, this_process: Entry) -> bool {
        self.includes_detached() || process.session == this_process.session
    }

    /// Returns the groups that contain a descendant of the child program, but are not known yet.
    fn find_new_groups(&self, table: &Table, this_process: Entry) -> BTreeSet<i32> {
        let mut new_groups = BTreeSet::new();
        for (id, entry) in table {
            let is_candidate = self.is_in_tracked_session(*entry, this_process)
                && entry.group != this_process.group
                && !self.contains(entry.group);
            if !is_candidate || !self.belongs_to_program(table, *id) {
                continue;
            }
            // A descendant of the child program may have joined a process group that an unrelated
            // process leads. Skip that group, because signalling it would hit unrelated processes.
            let leader_id = entry.group;
            let has_unrelated_leader =
                table.contains_key(&leader_id) && !self.belongs_to_program(table, leader_id);
            if !has_unrelated_leader {
                new_groups.insert(entry.group);
            }
        }
        new_groups
    }

    /// Returns the child program's process groups to which `signal` should be sent now.
    ///
    /// A group is normally left out if the process that started it is alive and can forward the
    /// signal. Otherwise the group could get SIGTERM twice, which makes many programs abandon their
    /// cleanup. A SIGINT or SIGTERM that is held back is recorded, so that it can still be sent if
    /// that process exits.
    pub fn recipients(&mut self, table: &Table, signal: Signal) -> Vec<i32> {
        let with_parent = self.groups_with_parent(table);
        let mut recipients = Vec::new();
        for (id, group) in &mut self.by_id {
            let is_left_to_parent = !FOR_ALL_GROUPS.contains(&signal) && with_parent.contains(id);
            if [Signal::INT, Signal::TERM].contains(&signal) {
                group.withheld = is_left_to_parent.then_some(signal);
            }
            if !is_left_to_parent {
                recipients.push(*id);
            }
        }
        recipients
    }

    /// Returns the process groups that have probably missed a SIGINT or SIGTERM, each with its
    /// signal. A missed signal is returned only once.
    ///
    /// `recipients` skips a group when the process that started the group is expected to forward
    /// the signal. If that process has exited since, it has probably not done so, as is usual for
    /// shells.
    pub fn take_missed(&mut self, table: &Table) -> Vec<(i32, Signal)> {
        let with_parent = self.groups_with_parent(table);
        let mut missed = Vec::new();
        for (id, group) in &mut self.by_id {
            if with_parent.contains(id) {
                continue;
            }
            if let Some(signal) = group.withheld.take() {
                missed.push((*id, signal));
            }
        }
        missed
    }

    /// Returns true if an ancestor of the process `id` is in one of the child program's groups.
    /// After `include_detached`, a daemon of the program that has lost those ancestors counts too.
    fn belongs_to_program(&self, table: &Table, id: i32) -> bool {
        if let Some(adoption) = &self.adoption
            && adoption.includes(table, id)
        {
            return true;
        }
        let Some(entry) = table.get(&id) else {
            return false;
        };
        let mut parents = ancestors(table, *entry).filter_map(|parent| table.get(&parent));
        parents.any(|parent| self.contains(parent.group))
    }

    /// Returns the process groups that need no direct signal, because a parent is expected to
    /// forward signals to them, as `timeout` does. A group qualifies if one of its members has a
    /// live parent that is outside the group but belongs to the child program.
    ///
    /// The group in which the child program was started never qualifies, because Tribune signals it
    /// directly. The result may contain untracked groups, which callers ignore.
    fn groups_with_parent(&self, table: &Table) -> BTreeSet<i32> {
        let mut groups = BTreeSet::new();
        for entry in table.values() {
            let Some(parent) = table.get(&entry.parent) else {
                continue;
            };
            let has_parent_in_other_group =
                parent.group != entry.group && self.contains(parent.group);
            if has_parent_in_other_group && entry.group != self.first_group {
                groups.insert(entry.group);
            }
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An id, a parent, a group and a session.
    type Row = [i32; 4];

    const PROGRAM: Row = [20, 10, 20, 5];
    const WORKER: Row = [30, 20, 30, 5];
    const ORPHANED_WORKER: Row = [30, 1, 30, 5];

    /// Adds process 1, the user's shell, another job of it, and this process in a script's group.
    fn table(rows: &[Row]) -> Table {
        let around = [[1, 0, 1, 1], [5, 1, 5, 5], [6, 5, 6, 5], [10, 5, 9, 5]];
        let entry = |&[id, parent, group, session]: &Row| {
            (
                id,
                Entry {
                    parent,
                    group,
                    session,
                },
            )
        };
        around.iter().chain(rows).map(entry).collect()
    }

    fn noted(rows: &[Row]) -> Groups {
        let mut groups = Groups::new(10, 20);
        groups.extend(&table(rows));
        groups
    }

    fn killed(groups: &mut Groups, rows: &[Row]) -> Vec<i32> {
        groups.extend(&table(rows));
        groups.recipients(&table(rows), Signal::KILL)
    }

    #[test]
    fn only_groups_that_the_program_has_started_in_this_session_belong_to_it() {
        let check = |case: &str, rows: &[Row], expected: &[i32]| {
            assert_eq!(killed(&mut noted(rows), rows), expected, "{case}");
        };
        check("nested", &[PROGRAM, WORKER, [40, 30, 40, 5]], &[20, 30, 40]);
        check(
            "below an orphaned member",
            &[[21, 1, 20, 5], [30, 21, 30, 5]],
            &[20, 30],
        );
        check(
            "in two steps",
            &[PROGRAM, WORKER, [31, 1, 30, 5], [40, 31, 40, 5]],
            &[20, 30, 40],
        );
        check("without a leader", &[PROGRAM, [31, 20, 30, 5]], &[20, 30]);
        check(
            "setsid",
            &[PROGRAM, [30, 20, 30, 30], [40, 30, 40, 30]],
            &[20],
        );
        check("orphaned before", &[PROGRAM, ORPHANED_WORKER], &[20]);
        check("in our group", &[PROGRAM, [30, 20, 9, 5]], &[20]);
        check("in a stranger's group", &[PROGRAM, [30, 20, 6, 5]], &[20]);
        check(
            "a loop of parents",
            &[PROGRAM, [30, 31, 30, 5], [31, 30, 30, 5]],
            &[20],
        );
    }

    #[test]
    fn detached_workers_belong_to_a_program_that_is_being_stopped() {
        let check = |case: &str, rows: &[Row], expected: &[i32]| {
            let mut groups = noted(rows);
            groups.include_detached(Adoption {
                adopter: 10,
                bystanders: [11].into(),
            });
            assert_eq!(killed(&mut groups, rows), expected, "{case}");
        };
        check(
            "setsid",
            &[PROGRAM, [30, 20, 30, 30], [40, 30, 40, 30]],
            &[20, 30, 40],
        );
        check("an adopted daemon", &[PROGRAM, [31, 10, 30, 30]], &[20, 30]);
        check("an adopted worker", &[PROGRAM, [30, 10, 30, 5]], &[20, 30]);
        check(
            "a bystander",
            &[PROGRAM, [11, 10, 11, 11], [12, 11, 12, 11]],
            &[20],
        );
        check("in our group", &[PROGRAM, [30, 10, 9, 5]], &[20]);
        check("a stranger's daemon", &[PROGRAM, [30, 1, 30, 30]], &[20]);
    }

    #[test]
    fn without_a_table_the_first_group_gets_every_signal() {
        let mut groups = Groups::new(10, 20);
        groups.extend(&Table::new());
        assert_eq!(groups.recipients(&Table::new(), Signal::TERM), [20]);
        assert_eq!(groups.take_missed(&Table::new()), []);
    }

    #[test]
    fn a_group_is_asked_to_end_once_and_only_after_its_parent_has_ended() {
        let before = table(&[PROGRAM, WORKER]);
        let after = table(&[ORPHANED_WORKER]);
        let mut groups = noted(&[PROGRAM, WORKER]);
        assert_eq!(groups.recipients(&before, Signal::TERM), [20]);
        assert_eq!(groups.recipients(&before, Signal::USR1), [20]);
        assert_eq!(groups.take_missed(&before), []);
        assert_eq!(groups.take_missed(&after), [(30, Signal::TERM)]);
        assert_eq!(groups.take_missed(&after), []);

        groups.recipients(&before, Signal::INT);
        assert_eq!(groups.recipients(&after, Signal::TERM), [20, 30]);
        assert_eq!(groups.take_missed(&after), []);
    }

    #[test]
    fn an_orphan_stays_noted_but_a_reused_id_does_not() {
        let mut groups = noted(&[PROGRAM, WORKER]);
        groups.retain(|group| group != 20);
        assert_eq!(
            killed(&mut groups, &[ORPHANED_WORKER, [20, 5, 20, 5]]),
            [30]
        );
        killed(&mut groups, &[[30, 1, 30, 30]]);
        assert!(groups.is_empty());
    }
}
