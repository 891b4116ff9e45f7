//! Decides which process groups belong to a program, and which of them get a signal.
//!
//! `timeout`, an interactive shell and Tribune itself start programs in new groups. A process in
//! another session has left on purpose, and belongs to the program only after
//! [`Groups::include_detached`]. This file makes no system calls.
//! Invariant: the group of this process is never among them.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Signal;

use super::adoption::Adoption;
use super::process_table::{Entry, Table, ancestors};

/// No parent can pass these on: it cannot catch the first two, and may not have stopped itself.
const FOR_ALL_GROUPS: [Signal; 3] = [Signal::KILL, Signal::STOP, Signal::CONT];

pub(super) struct Groups {
    /// The id of this process.
    own_id: i32,
    /// The group in which the program has started.
    first: i32,
    /// Each with the request to end that its parent is expected to pass on.
    noted: BTreeMap<i32, Option<Signal>>,
    /// Set once the workers that have detached themselves belong to the program too.
    adoption: Option<Adoption>,
}

impl Groups {
    pub fn new(own_id: i32, first: i32) -> Groups {
        let mut noted = BTreeMap::new();
        noted.insert(first, None);
        Groups {
            own_id,
            first,
            noted,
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
        self.noted.contains_key(&group)
    }

    pub fn is_empty(&self) -> bool {
        self.noted.is_empty()
    }

    /// True if there is a group besides the first.
    pub fn has_others(&self) -> bool {
        self.noted.keys().any(|group| *group != self.first)
    }

    /// Forgets the groups that have ended, whose ids the system may use again. A table cannot show
    /// that: it misses a process that starts while it is read.
    pub fn retain(&mut self, exists: impl Fn(i32) -> bool) {
        self.noted.retain(|group, _| exists(*group));
    }

    /// Notes the groups of all that the members of the noted groups have started.
    pub fn extend(&mut self, table: &Table) {
        let Some(own) = table.get(&self.own_id) else {
            return;
        };
        let includes_detached = self.includes_detached();
        let is_in_reach = |entry: &Entry| includes_detached || entry.session == own.session;
        for stranger in table.values().filter(|entry| !is_in_reach(entry)) {
            self.noted.remove(&stranger.group);
        }
        loop {
            let new = table.iter().filter(|(id, entry)| {
                is_in_reach(entry)
                    && entry.group != own.group
                    && !self.contains(entry.group)
                    && self.is_of_program(table, **id)
                    // A process may also join the group of a stranger.
                    && (!table.contains_key(&entry.group) || self.is_of_program(table, entry.group))
            });
            let new: BTreeSet<i32> = new.map(|(_, entry)| entry.group).collect();
            if new.is_empty() {
                return;
            }
            self.noted
                .extend(new.into_iter().map(|group| (group, None)));
        }
    }

    /// The groups that get a signal now. Many programs skip their cleanup at a second SIGTERM, so
    /// a group gets none while its parent can pass it on.
    pub fn recipients(&mut self, table: &Table, signal: Signal) -> Vec<i32> {
        let with_parent = self.with_parent(table);
        let mut recipients = Vec::new();
        for (group, expected) in &mut self.noted {
            let is_direct = FOR_ALL_GROUPS.contains(&signal) || !with_parent.contains(group);
            if [Signal::INT, Signal::TERM].contains(&signal) {
                *expected = (!is_direct).then_some(signal);
            }
            recipients.extend(is_direct.then_some(*group));
        }
        recipients
    }

    /// The requests to end that groups have probably missed, because their parents have ended
    /// without waiting for them, as a shell does. Each is returned once.
    pub fn take_missed(&mut self, table: &Table) -> Vec<(i32, Signal)> {
        let with_parent = self.with_parent(table);
        let orphans = self
            .noted
            .iter_mut()
            .filter(|(group, _)| !with_parent.contains(group));
        orphans
            .filter_map(|(group, expected)| Some((*group, expected.take()?)))
            .collect()
    }

    fn is_of_program(&self, table: &Table, id: i32) -> bool {
        if self
            .adoption
            .as_ref()
            .is_some_and(|adoption| adoption.includes(table, id))
        {
            return true;
        }
        let Some(entry) = table.get(&id) else {
            return false;
        };
        let mut parents = ancestors(table, *entry).filter_map(|parent| table.get(&parent));
        parents.any(|parent| self.contains(parent.group))
    }

    /// The groups, other than the first, with a member whose parent is in another noted group.
    fn with_parent(&self, table: &Table) -> BTreeSet<i32> {
        let has_parent = |entry: &&Entry| {
            let parent = table.get(&entry.parent);
            parent.is_some_and(|parent| parent.group != entry.group && self.contains(parent.group))
        };
        let groups = table.values().filter(has_parent).map(|entry| entry.group);
        groups.filter(|group| *group != self.first).collect()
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
