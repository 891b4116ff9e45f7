//! Keeps the changes of keys within their limits.
//!
//! Invariant: what is dropped depends only on the rows and the entry, so all servers drop the same.

use std::borrow::Borrow;
use std::sync::Arc;

use super::group::{ChangeList, Changes, Group, KeyHistory, creation_of, first_change};
use super::order::Age;
use super::rows::{Before, Change, HistoryRow, KeyOrPrefix, Limits, Rule};
use crate::age::RowAges;
use crate::authorship::{Authorship, Creation};
use crate::ids::{Index, Key};
use crate::kv::{KeyChanges, KvRow, KvTables};
use crate::table::{Tree, compare_by_key, section};

/// Each write compares its key with all rules.
pub(super) const RULES_MAX: usize = 64;
/// Each write of a key copies its list of changes.
pub(super) const CHANGES_MAX: u32 = 1000;
/// Of a series of changes within a second of each other, the first and the last few are kept.
const QUICK_MS: u64 = 1000;
const QUICK_KEPT: usize = 5;
/// The most changes that one entry drops for their age.
const EXPIRED_MAX: usize = 256;
/// A note stays in memory as long as its row, beyond the history's limits, so it must be short.
const NOTE_REASON_BYTES_MAX: usize = 32;

/// The history. It is empty until the cluster has the level for it.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryTables {
    /// Without the keys that were written only once: see the module `group`.
    keys: Tree<ByKey>,
    /// By prefix; the first has the empty one.
    pub(super) groups: Arc<Vec<Group>>,
    pub(super) gaps: Arc<Vec<(Key, Index)>>,
    /// The indexes of a backup and of its restore. Nothing is known of those between.
    pub(super) restores: Arc<Vec<(Index, Index)>>,
    /// Changes of one author share this.
    last_by: Option<Arc<Authorship>>,
    /// The notes in all current rows after this index still count, which spares a scan its lookups.
    notes_dropped_through: Index,
    /// False below `LEVEL_EXPIRY`: see the module `order`.
    is_ordered_by_index: bool,
}

impl HistoryTables {
    pub fn has_begun(&self) -> bool {
        !self.groups.is_empty()
    }

    /// An empty history, which knows nothing before `floor`, with the rules of this one.
    pub fn emptied(&self, floor: Index) -> HistoryTables {
        let mut new = HistoryTables {
            notes_dropped_through: floor,
            is_ordered_by_index: self.is_ordered_by_index,
            ..HistoryTables::default()
        };
        new.load_rule(Rule {
            floor,
            ..Rule::default()
        });
        self.groups.iter().for_each(|group| {
            new.load_rule(Rule {
                floor,
                ..group.rule.clone()
            })
        });
        new
    }

    /// From now on, the change with the lowest index counts as the oldest, whatever its date.
    pub fn order_by_index(&mut self) {
        if !self.is_ordered_by_index {
            self.is_ordered_by_index = true;
            Arc::make_mut(&mut self.groups)
                .iter_mut()
                .for_each(Group::order_by_index);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.bytes).sum()
    }

    /// Adds the changes of one entry, and drops what is beyond the limits. Without `ages`, dates
    /// decide what is too old.
    pub fn record(
        &mut self,
        kv: &KvTables,
        (index, wall_ms): (Index, u64),
        ages: Option<RowAges<'_>>,
        by: Authorship,
        keys: &KeyChanges,
    ) {
        let mut by = Some(by);
        // A change dated in the future is not a recent one. Earlier versions took it for one, and
        // below `LEVEL_EXPIRY` this server must reach the same state as they do.
        let has_age_clock = ages.is_some();
        let pause_ms = |last_ms: u64| {
            if has_age_clock {
                wall_ms.abs_diff(last_ms)
            } else {
                wall_ms.saturating_sub(last_ms)
            }
        };
        for (before, after) in keys {
            let Some(key) = before.as_ref().or(after.as_ref()).map(|row| row.key()) else {
                continue;
            };
            before.iter().for_each(|row| self.convert_to_list(row));
            let changes_max = self.rule_of(key).limits.changes as usize;
            if changes_max == 0 || is_same(before.as_ref(), after.as_ref()) {
                continue;
            }
            let row = kv.find(key);
            let old = self.get(key, row);
            let kept = old.as_ref().map_or(&[][..], |old| &old.changes);
            let last = kept.last();
            if last.is_some_and(|last| last.index == index) {
                continue;
            }
            let previous = last.map(|last| last.index).unwrap_or_default();
            let is_quick = last.is_some_and(|last| pause_ms(last.wall_ms) < QUICK_MS);
            let mut changes = Changes::with_capacity(kept.len() + 1);
            changes.extend(kept.iter().cloned());
            if let Some(by) = by.take().filter(|by| self.last_by.as_deref() != Some(by)) {
                self.last_by = Some(Arc::new(by));
            }
            let by = self.last_by.clone().unwrap_or_default();
            let before = before.clone().into();
            changes.push(Change {
                index,
                previous,
                wall_ms,
                by,
                before,
                is_quick,
            });
            if changes
                .iter()
                .rev()
                .take_while(|change| change.is_quick)
                .count()
                > QUICK_KEPT
            {
                changes.remove(changes.len() - 1 - QUICK_KEPT);
            }
            changes.drain(..changes.len().saturating_sub(changes_max));
            self.store(key, row, changes);
        }
        self.drop_oldest(wall_ms, ages);
    }

    fn drop_oldest(&mut self, wall_ms: u64, ages: Option<RowAges<'_>>) {
        let age_ms = |(date_ms, index, _): Age<'_>| match ages {
            Some(ages) => ages.age_ms(index),
            None => wall_ms.saturating_sub(date_ms),
        };
        let mut expired = 0;
        for place in 0..self.groups.len() {
            while let Some(group @ Group { rule, bytes, .. }) = self.groups.get(place)
                && let Some(oldest) = group.oldest()
                && (*bytes > rule.limits.bytes
                    || expired < EXPIRED_MAX && age_ms(oldest) > rule.limits.age_ms)
            {
                expired += 1;
                self.drop_first(place);
            }
        }
        while self.bytes() > self.rule_of(&[]).limits.bytes
            && let Some((_, place)) = self
                .groups
                .iter()
                .zip(0..)
                .filter_map(|(it, place)| Some((it.oldest()?, place)))
                .min()
        {
            self.drop_first(place);
        }
    }

    /// Drops the oldest change of a group.
    fn drop_first(&mut self, place: usize) {
        let Some(group) = Arc::make_mut(&mut self.groups).get_mut(place) else {
            return;
        };
        let Some((_, index, key)) = group.oldest() else {
            return;
        };
        if let Some(row) = group.oldest_created() {
            group.remove_created(&row);
            self.notes_dropped_through = self.notes_dropped_through.max(index);
        } else if let Some(ByKey(list)) = self.keys.get(key).filter(|it| it.0.changes.len() > 1) {
            let mut list = ChangeList::clone(list);
            list.changes.remove(0);
            return self.put(list);
        } else if let Some(ByKey(list)) = self.keys.remove(key) {
            group.remove(list);
        }
        group.rule.floor = group.rule.floor.max(index);
    }

    fn put(&mut self, list: ChangeList) {
        let Some(group) = group_of(&mut self.groups, &list.key) else {
            return;
        };
        let new = Arc::new(list);
        group.put(new.clone(), self.keys.insert(ByKey(new)).map(|old| old.0));
    }

    /// Stores the changes of a key. `row` is its current one.
    fn store(&mut self, key: &[u8], row: Option<&Arc<KvRow>>, changes: Changes) {
        if let (Some(row), [change]) = (row, &*changes)
            && Self::note_creation(row, change)
        {
            return group_of(&mut self.groups, key)
                .into_iter()
                .for_each(|it| it.put_created(row));
        }
        if let Some(row) = row.filter(|row| row.creation.0.get().is_some()) {
            self.notes_dropped_through = self.notes_dropped_through.max(row.modify_index);
            self.convert_to_list(row);
        }
        self.put(ChangeList {
            key: key.into(),
            changes,
        });
    }

    /// True if the row can stand for this change, because it was the key's first.
    fn note_creation(row: &KvRow, change: &Change) -> bool {
        let Change {
            index,
            previous: Index(0),
            before: Before::Absent,
            is_quick: false,
            ..
        } = change
        else {
            return false;
        };
        if *index != row.modify_index || change.by.reason.len() > NOTE_REASON_BYTES_MAX {
            return false;
        }
        let creation = Creation {
            wall_ms: change.wall_ms,
            by: change.by.clone(),
        };
        *row.creation.0.get_or_init(|| creation.clone()) == creation
    }

    /// Gives a key a list of changes, if this row stands for its history.
    pub fn convert_to_list(&mut self, row: &Arc<KvRow>) {
        if self.is_created(row)
            && let Some(group) = group_of(&mut self.groups, row.key())
        {
            group.remove_created(row);
            self.put(creation_of(row).to_list());
        }
    }

    fn is_created(&self, row: &Arc<KvRow>) -> bool {
        row.creation.0.get().is_some()
            && self.group(row.key()).is_some_and(|it| it.has_created(row))
    }

    /// The history of a key. `row` is its current one.
    pub(super) fn get<'a>(
        &'a self,
        key: &[u8],
        row: Option<&'a Arc<KvRow>>,
    ) -> Option<KeyHistory<'a>> {
        match row.filter(|row| self.is_created(row)) {
            Some(row) => Some(creation_of(row)),
            None => self.keys.get(key).map(|found| found.0.history()),
        }
    }

    /// The histories of a target's keys, by name.
    pub(super) fn of<'a>(
        &'a self,
        kv: &'a KvTables,
        target: &'a KeyOrPrefix,
    ) -> impl Iterator<Item = KeyHistory<'a>> {
        let mut lists = self.lists(target).peekable();
        let noted = target.rows(kv).filter(|row| row.creation.0.get().is_some());
        let mut created = noted
            .filter(|row| row.modify_index > self.notes_dropped_through || self.is_created(row))
            .peekable();
        std::iter::from_fn(move || {
            match created.next_if(|row| lists.peek().is_none_or(|list| *row.key() < *list.key)) {
                Some(row) => Some(creation_of(row)),
                None => lists.next().map(ChangeList::history),
            }
        })
    }

    /// The same without the keys that were written only once.
    pub(super) fn lists<'a>(
        &'a self,
        target: &'a KeyOrPrefix,
    ) -> impl Iterator<Item = &'a ChangeList> {
        let from = self.keys.starting_at(target.key.as_bytes());
        from.map(|found| &*found.0)
            .take_while(|list| target.has(&list.key))
    }

    fn group(&self, key: &[u8]) -> Option<&Group> {
        self.groups
            .iter()
            .rfind(|group| key.starts_with(&group.rule.prefix.0))
    }

    /// Before the history has begun, all keys have a rule that keeps nothing.
    pub(super) fn rule_of(&self, key: &[u8]) -> &Rule {
        static NONE: Rule = Rule {
            prefix: Key(bytes::Bytes::new()),
            limits: Limits {
                changes: 0,
                age_ms: 0,
                bytes: 0,
            },
            floor: Index(0),
        };
        self.group(key).map_or(&NONE, |group| &group.rule)
    }

    /// True if a rule forbids the history of a key.
    pub fn is_off(&self, key: &[u8]) -> bool {
        self.has_begun() && self.rule_of(key).limits.changes == 0
    }

    /// The prefixes with such a rule.
    pub fn prefixes_off(&self) -> impl Iterator<Item = &Key> {
        self.groups
            .iter()
            .filter(|it| it.rule.limits.changes == 0)
            .map(|it| &it.rule.prefix)
    }

    /// Turns the history off wherever it is off in `earlier`.
    pub fn keep_off(&mut self, index: Index, earlier: &Self) {
        let own: Vec<_> = self
            .groups
            .iter()
            .map(|it| it.rule.prefix.clone())
            .collect();
        for prefix in earlier
            .prefixes_off()
            .chain(own.iter().filter(|it| earlier.is_off(&it.0)))
        {
            self.turn_off(index, prefix);
        }
    }

    pub fn turn_off(&mut self, index: Index, prefix: &Key) {
        if !self.is_off(&prefix.0) && self.has_room_for(prefix) {
            self.set_rule(
                index,
                prefix,
                Some(Limits {
                    changes: 0,
                    ..Limits::default()
                }),
            );
        }
    }

    pub(super) fn has_room_for(&self, prefix: &Key) -> bool {
        self.groups.len() < RULES_MAX || self.rule_of(&prefix.0).prefix == *prefix
    }

    pub fn has_old_values(&self, target: &KeyOrPrefix) -> bool {
        self.lists(target)
            .flat_map(|history| &history.changes)
            .any(Change::has_value)
    }

    /// Forgets the old values of the chosen keys. Returns their number.
    pub(super) fn purge(
        &mut self,
        target: &KeyOrPrefix,
        is_chosen: impl Fn(&ChangeList) -> bool,
    ) -> usize {
        let found = self
            .lists(target)
            .filter(|it| is_chosen(it) && it.changes.iter().any(Change::has_value));
        let found: Vec<ChangeList> = found.cloned().collect();
        let count = found.len();
        for mut history in found {
            let with_value = history
                .changes
                .iter_mut()
                .filter(|change| change.has_value());
            with_value.for_each(|change| change.before = Before::Purged);
            self.put(history);
        }
        count
    }

    /// Sets or removes the rule of a prefix. The empty one returns to the defaults.
    pub(super) fn set_rule(&mut self, index: Index, prefix: &Key, limits: Option<Limits>) {
        let earlier = self.rule_of(&prefix.0).clone();
        let floor = if earlier.limits.changes == 0 {
            index
        } else {
            earlier.floor
        };
        let target = KeyOrPrefix::prefix(prefix.clone());
        let is_moved = |history: &&ChangeList| self.rule_of(&history.key).prefix == earlier.prefix;
        let moved: Vec<ChangeList> = self.lists(&target).filter(is_moved).cloned().collect();
        for history in &moved {
            let old = self.keys.remove(&*history.key);
            if let Some((ByKey(old), group)) = old.zip(group_of(&mut self.groups, &history.key)) {
                group.remove(old);
            }
        }
        let mut created = Vec::new();
        if let Some(group) = group_of(&mut self.groups, &prefix.0) {
            created.extend(group.created().filter(|row| target.has(row.key())).cloned());
            created.iter().for_each(|row| group.remove_created(row));
        }
        match limits.or(prefix.is_empty().then(Limits::default)) {
            Some(limits) => self.load_rule(Rule {
                prefix: prefix.clone(),
                limits,
                floor,
            }),
            None if earlier.prefix == *prefix => {
                Arc::make_mut(&mut self.groups).retain(|group| group.rule.prefix != *prefix);
                self.add_gap(prefix.clone(), floor);
            }
            None => {}
        }
        let changes_max = self.rule_of(&prefix.0).limits.changes as usize;
        if let Some(group) = group_of(&mut self.groups, &prefix.0).filter(|_| changes_max > 0) {
            created.iter().for_each(|row| group.put_created(row));
        } else {
            let dropped = created.iter().map(|row| row.modify_index);
            self.notes_dropped_through = dropped.fold(self.notes_dropped_through, Index::max);
        }
        for mut history in moved.into_iter().filter(|_| changes_max > 0) {
            history
                .changes
                .drain(..history.changes.len().saturating_sub(changes_max));
            self.put(history);
        }
    }

    /// Beyond the limit, the oldest gap holds for all keys.
    fn add_gap(&mut self, prefix: Key, floor: Index) {
        let gaps = Arc::make_mut(&mut self.gaps);
        gaps.push((prefix, floor));
        if gaps.len() > RULES_MAX {
            let oldest = gaps.remove(0).1.max(gaps.remove(0).1);
            gaps.insert(0, (Key::default(), oldest));
        }
    }

    /// Beyond the limit, the oldest two count as one.
    pub fn add_restore(&mut self, from: Index, to: Index) {
        let restores = Arc::make_mut(&mut self.restores);
        restores.push((from, to));
        if restores.len() > RULES_MAX {
            let [one, next] = [restores.remove(0), restores.remove(0)];
            restores.insert(0, (one.0.min(next.0), one.1.max(next.1)));
        }
    }

    fn load_rule(&mut self, rule: Rule) {
        let groups = Arc::make_mut(&mut self.groups);
        match groups.binary_search_by(|group| group.rule.prefix.cmp(&rule.prefix)) {
            Ok(place) => groups
                .get_mut(place)
                .into_iter()
                .for_each(|it| it.rule = rule.clone()),
            Err(place) => {
                let mut group = Group::new(rule);
                if self.is_ordered_by_index {
                    group.order_by_index();
                }
                groups.insert(place, group);
            }
        }
    }

    /// The number of [`HistoryTables::rows`].
    pub fn row_count(&self) -> usize {
        let changes = self.keys.iter().map(|it| it.0.changes.len());
        let of_groups = self.groups.iter().map(|it| 1 + it.created_count());
        self.gaps.len() + self.restores.len() + changes.chain(of_groups).sum::<usize>()
    }

    pub fn rows(&self) -> impl Iterator<Item = HistoryRow> {
        let rules = self
            .groups
            .iter()
            .map(|group| HistoryRow::Rule(group.rule.clone()));
        let gaps = self
            .gaps
            .iter()
            .map(|(prefix, floor)| HistoryRow::Gap(prefix.clone(), *floor));
        let changes = self.keys.iter().flat_map(|ByKey(history)| {
            let key = Key::from(&*history.key);
            history
                .changes
                .iter()
                .map(move |it| HistoryRow::Change(key.clone(), it.clone()))
        });
        let restores = self
            .restores
            .iter()
            .map(|(from, to)| HistoryRow::Restored(*from, *to));
        let created = self
            .groups
            .iter()
            .flat_map(Group::created)
            .filter_map(|row| Some(HistoryRow::Change(row.key_owned(), first_change(row)?)));
        let sections = vec![
            section(rules),
            section(gaps),
            section(restores),
            section(changes),
            section(created),
        ];
        sections.into_iter().flatten()
    }

    /// Adds a row, after all keys; false if it is out of order or beyond a limit.
    pub fn load(&mut self, kv: &KvTables, row: HistoryRow) -> bool {
        match row {
            HistoryRow::Rule(rule) => {
                let is_next = self.groups.last().map_or(rule.prefix.is_empty(), |last| {
                    last.rule.prefix < rule.prefix && self.groups.len() < RULES_MAX
                });
                if !is_next || self.bytes() > 0 || rule.limits.changes > CHANGES_MAX {
                    return false;
                }
                self.load_rule(rule);
            }
            HistoryRow::Gap(prefix, floor) => self.add_gap(prefix, floor),
            HistoryRow::Restored(from, to) => self.add_restore(from, to),
            HistoryRow::Change(key, mut change) => {
                let row = kv.get(&key);
                let old = self.get(&key.0, row);
                let old = old.as_ref().map_or(&[][..], |old| &old.changes);
                let is_full = old.len() >= self.rule_of(&key.0).limits.changes as usize;
                let is_other = matches!(&change.before, Before::Row(row) if row.key() != key.0);
                if is_full || is_other || old.last().is_some_and(|it| it.index >= change.index) {
                    return false;
                }
                let mut changes = Changes::with_capacity(old.len() + 1);
                changes.extend(old.iter().cloned());
                change.by = self
                    .last_by
                    .take()
                    .filter(|by| *by == change.by)
                    .unwrap_or(change.by);
                self.last_by = Some(change.by.clone());
                changes.push(change);
                self.store(&key.0, row, changes);
            }
        }
        true
    }
}

fn group_of<'a>(groups: &'a mut Arc<Vec<Group>>, key: &[u8]) -> Option<&'a mut Group> {
    Arc::make_mut(groups)
        .iter_mut()
        .rev()
        .find(|group| key.starts_with(&group.rule.prefix.0))
}

/// True if both are absent, or have the same value and flags.
pub(crate) fn is_same(one: Option<&Arc<KvRow>>, other: Option<&Arc<KvRow>>) -> bool {
    one.map(|row| (row.value(), row.flags())) == other.map(|row| (row.value(), row.flags()))
}

#[derive(Clone, Debug)]
struct ByKey(Arc<ChangeList>);
compare_by_key!(ByKey, |row| &*row.0.key);

impl Borrow<[u8]> for ByKey {
    fn borrow(&self) -> &[u8] {
        &self.0.key
    }
}
