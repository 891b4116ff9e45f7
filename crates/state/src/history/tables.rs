//! Keeps the changes of keys within their limits.
//!
//! Invariant: what is dropped depends only on the rows and the entry, so all servers drop the same.

use std::borrow::Borrow;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use smallvec::SmallVec;

use super::rows::{Authorship, Before, Change, HistoryRow, Limits, Rule, Target};
use crate::ids::{Index, Key};
use crate::kv::{KeyChanges, KvRow};
use crate::table::{Set, compare_by_key};

/// Each write compares its key with all rules.
pub(super) const RULES_MAX: usize = 64;
/// Each write of a key copies its list of changes.
pub(super) const CHANGES_MAX: u32 = 1000;
/// Of a series of changes within a second of each other, the first and the last few are kept.
const QUICK_MS: u64 = 1000;
const QUICK_KEPT: usize = 5;
/// The most changes that one entry drops for their age.
const EXPIRED_MAX: usize = 256;
/// The memory of a key with history besides its name and its changes.
const KEY_BYTES: u64 = 96;

/// The history. It is empty until the cluster has the level for it.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryTables {
    keys: Set<ByKey>,
    /// By prefix; the first has the empty one.
    pub(super) groups: Arc<Vec<Group>>,
    pub(super) gaps: Arc<Vec<(Key, Index)>>,
    /// The indexes of a backup and of its restore. Nothing is known of those between.
    pub(super) restores: Arc<Vec<(Index, Index)>>,
    /// Changes of one author share this.
    last_by: Option<Arc<Authorship>>,
}

/// The keys of one rule.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub rule: Rule,
    pub bytes: u64,
    by_age: Set<ByAge>,
}

/// The changes of a key, from old to new. There is at least one.
#[derive(Clone, Debug)]
pub(super) struct KeyHistory {
    pub key: Box<[u8]>,
    pub changes: Changes,
}

type Changes = SmallVec<[Change; 1]>;

impl KeyHistory {
    fn bytes(&self) -> u64 {
        KEY_BYTES + self.key.len() as u64 + self.changes.iter().map(Change::bytes).sum::<u64>()
    }

    /// The time and the index of its oldest change.
    fn age(&self) -> (u64, Index) {
        self.changes.first().map(|first| (first.wall_ms, first.index)).unwrap_or_default()
    }
}

impl HistoryTables {
    pub fn has_begun(&self) -> bool {
        !self.groups.is_empty()
    }

    /// An empty history, which knows nothing before `floor`, with the rules of this one.
    pub fn emptied(&self, floor: Index) -> HistoryTables {
        let mut new = HistoryTables::default();
        new.load_rule(Rule { floor, ..Rule::default() });
        self.groups.iter().for_each(|group| new.load_rule(Rule { floor, ..group.rule.clone() }));
        new
    }

    pub fn bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.bytes).sum()
    }

    /// Adds the changes of one entry, and drops what is beyond the limits.
    pub fn record(&mut self, (index, wall_ms): (Index, u64), by: Authorship, keys: &KeyChanges) {
        let mut by = Some(by);
        for (before, after) in keys {
            let Some(key) = before.as_ref().or(after.as_ref()).map(|row| row.key()) else {
                continue;
            };
            let changes_max = self.rule_of(key).limits.changes as usize;
            if changes_max == 0 || is_same(before.as_ref(), after.as_ref()) {
                continue;
            }
            let old = self.get(key);
            let last = old.and_then(|old| old.changes.last());
            if last.is_some_and(|last| last.index == index) {
                continue;
            }
            let previous = last.map(|last| last.index).unwrap_or_default();
            let is_quick = last.is_some_and(|last| wall_ms.saturating_sub(last.wall_ms) < QUICK_MS);
            let kept = old.map_or(&[][..], |old| &old.changes);
            let mut changes = Changes::with_capacity(kept.len() + 1);
            changes.extend(kept.iter().cloned());
            if let Some(by) = by.take().filter(|by| self.last_by.as_deref() != Some(by)) {
                self.last_by = Some(Arc::new(by));
            }
            let (by, before) = (self.last_by.clone().unwrap_or_default(), before.clone().into());
            changes.push(Change { index, previous, wall_ms, by, before, is_quick });
            if changes.iter().rev().take_while(|change| change.is_quick).count() > QUICK_KEPT {
                changes.remove(changes.len() - 1 - QUICK_KEPT);
            }
            changes.drain(..changes.len().saturating_sub(changes_max));
            self.put(KeyHistory { key: key.into(), changes });
        }
        self.drop_oldest(wall_ms);
    }

    fn drop_oldest(&mut self, wall_ms: u64) {
        let mut expired = 0;
        for place in 0..self.groups.len() {
            while let Some(Group { rule, bytes, by_age }) = self.groups.get(place)
                && let Some(ByAge(oldest)) = by_age.get_min()
                && (*bytes > rule.limits.bytes
                    || expired < EXPIRED_MAX
                        && wall_ms.saturating_sub(oldest.age().0) > rule.limits.age_ms)
            {
                expired += 1;
                self.drop_first(KeyHistory::clone(oldest));
            }
        }
        while self.bytes() > self.rule_of(&[]).limits.bytes
            && let Some(ByAge(oldest)) = self.groups.iter().flat_map(|it| it.by_age.get_min()).min()
        {
            self.drop_first(KeyHistory::clone(oldest));
        }
    }

    fn drop_first(&mut self, mut history: KeyHistory) {
        let dropped = history.changes.remove(0);
        if !history.changes.is_empty() {
            return self.put(history);
        }
        let old = self.keys.remove(&*history.key);
        if let Some((ByKey(old), group)) = old.zip(group_of(&mut self.groups, &history.key)) {
            group.bytes -= old.bytes();
            group.by_age.remove(&ByAge(old));
            group.rule.floor = group.rule.floor.max(dropped.index);
        }
    }

    fn put(&mut self, history: KeyHistory) {
        let Some(group) = group_of(&mut self.groups, &history.key) else { return };
        let new = Arc::new(history);
        group.bytes += new.bytes();
        if let Some(ByKey(old)) = self.keys.insert(ByKey(new.clone())) {
            group.bytes -= old.bytes();
            if old.age() != new.age() {
                group.by_age.remove(&ByAge(old));
            }
        }
        group.by_age.insert(ByAge(new));
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyHistory> {
        self.keys.get(key).map(|found| &*found.0)
    }

    pub(super) fn of<'a>(&'a self, target: &'a Target) -> impl Iterator<Item = &'a KeyHistory> {
        let from = self.keys.range::<_, [u8]>((Included(target.key.as_bytes()), Unbounded));
        from.map(|found| &*found.0).take_while(|history| target.has(&history.key))
    }

    /// Before the history has begun, all keys have a rule that keeps nothing.
    pub(super) fn rule_of(&self, key: &[u8]) -> &Rule {
        static NONE: Rule = Rule {
            prefix: Key(bytes::Bytes::new()),
            limits: Limits { changes: 0, age_ms: 0, bytes: 0 },
            floor: Index(0),
        };
        let mut rules = self.groups.iter().rev().map(|group| &group.rule);
        rules.find(|rule| key.starts_with(&rule.prefix.0)).unwrap_or(&NONE)
    }

    /// True if a rule forbids the history of a key.
    pub fn is_off(&self, key: &[u8]) -> bool {
        self.has_begun() && self.rule_of(key).limits.changes == 0
    }

    /// The prefixes with such a rule.
    pub fn prefixes_off(&self) -> impl Iterator<Item = &Key> {
        self.groups.iter().filter(|it| it.rule.limits.changes == 0).map(|it| &it.rule.prefix)
    }

    /// Turns the history off wherever it is off in `earlier`.
    pub fn keep_off(&mut self, index: Index, earlier: &Self) {
        let own = Vec::from_iter(self.groups.iter().map(|it| it.rule.prefix.clone()));
        for prefix in earlier.prefixes_off().chain(own.iter().filter(|it| earlier.is_off(&it.0))) {
            self.turn_off(index, prefix);
        }
    }

    pub fn turn_off(&mut self, index: Index, prefix: &Key) {
        if !self.is_off(&prefix.0) && self.has_room_for(prefix) {
            self.set_rule(index, prefix, Some(Limits { changes: 0, ..Limits::default() }));
        }
    }

    pub(super) fn has_room_for(&self, prefix: &Key) -> bool {
        self.groups.len() < RULES_MAX || self.rule_of(&prefix.0).prefix == *prefix
    }

    pub fn has_old_values(&self, target: &Target) -> bool {
        self.of(target).flat_map(|history| &history.changes).any(Change::has_value)
    }

    /// Forgets the old values of the chosen keys. Returns their number.
    pub(super) fn purge(
        &mut self,
        target: &Target,
        is_chosen: impl Fn(&KeyHistory) -> bool,
    ) -> usize {
        let found =
            self.of(target).filter(|it| is_chosen(it) && it.changes.iter().any(Change::has_value));
        let found: Vec<KeyHistory> = found.cloned().collect();
        let count = found.len();
        for mut history in found {
            let with_value = history.changes.iter_mut().filter(|change| change.has_value());
            with_value.for_each(|change| change.before = Before::Purged);
            self.put(history);
        }
        count
    }

    /// Sets or removes the rule of a prefix. The empty one returns to the defaults.
    pub(super) fn set_rule(&mut self, index: Index, prefix: &Key, limits: Option<Limits>) {
        let earlier = self.rule_of(&prefix.0).clone();
        let floor = if earlier.limits.changes == 0 { index } else { earlier.floor };
        let target = Target::prefix(prefix.clone());
        let is_moved = |history: &&KeyHistory| self.rule_of(&history.key).prefix == earlier.prefix;
        let moved: Vec<KeyHistory> = self.of(&target).filter(is_moved).cloned().collect();
        for history in &moved {
            let old = self.keys.remove(&*history.key);
            if let Some((ByKey(old), group)) = old.zip(group_of(&mut self.groups, &history.key)) {
                group.bytes -= old.bytes();
                group.by_age.remove(&ByAge(old));
            }
        }
        match limits.or(prefix.is_empty().then(Limits::default)) {
            Some(limits) => self.load_rule(Rule { prefix: prefix.clone(), limits, floor }),
            None if earlier.prefix == *prefix => {
                Arc::make_mut(&mut self.groups).retain(|group| group.rule.prefix != *prefix);
                self.add_gap(prefix.clone(), floor);
            }
            None => {}
        }
        let changes_max = self.rule_of(&prefix.0).limits.changes as usize;
        for mut history in moved.into_iter().filter(|_| changes_max > 0) {
            history.changes.drain(..history.changes.len().saturating_sub(changes_max));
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
            Ok(place) => groups.get_mut(place).into_iter().for_each(|it| it.rule = rule.clone()),
            Err(place) => groups.insert(place, Group { rule, ..Group::default() }),
        }
    }

    pub fn rows(&self) -> impl Iterator<Item = HistoryRow> {
        let rules = self.groups.iter().map(|group| HistoryRow::Rule(group.rule.clone()));
        let gaps = self.gaps.iter().map(|(prefix, floor)| HistoryRow::Gap(prefix.clone(), *floor));
        let changes = self.keys.iter().flat_map(|ByKey(history)| {
            let key = Key::from(&*history.key);
            history.changes.iter().map(move |it| HistoryRow::Change(key.clone(), it.clone()))
        });
        let restores = self.restores.iter().map(|(from, to)| HistoryRow::Restored(*from, *to));
        rules.chain(gaps).chain(restores).chain(changes)
    }

    /// Adds a row; false if it is out of order or beyond a limit.
    pub fn load(&mut self, row: HistoryRow) -> bool {
        match row {
            HistoryRow::Rule(rule) => {
                let is_next = self.groups.last().map_or(rule.prefix.is_empty(), |last| {
                    last.rule.prefix < rule.prefix && self.groups.len() < RULES_MAX
                });
                if !is_next || !self.keys.is_empty() || rule.limits.changes > CHANGES_MAX {
                    return false;
                }
                self.load_rule(rule);
            }
            HistoryRow::Gap(prefix, floor) => self.add_gap(prefix, floor),
            HistoryRow::Restored(from, to) => self.add_restore(from, to),
            HistoryRow::Change(key, mut change) => {
                let old = self.get(&key.0).map_or(&[][..], |old| &old.changes);
                let is_full = old.len() >= self.rule_of(&key.0).limits.changes as usize;
                let is_other = matches!(&change.before, Before::Row(row) if row.key() != key.0);
                if is_full || is_other || old.last().is_some_and(|it| it.index >= change.index) {
                    return false;
                }
                let mut changes = Changes::with_capacity(old.len() + 1);
                changes.extend(old.iter().cloned());
                change.by = self.last_by.take().filter(|by| *by == change.by).unwrap_or(change.by);
                self.last_by = Some(change.by.clone());
                changes.push(change);
                self.put(KeyHistory { key: key.as_bytes().into(), changes });
            }
        }
        true
    }
}

fn group_of<'a>(groups: &'a mut Arc<Vec<Group>>, key: &[u8]) -> Option<&'a mut Group> {
    Arc::make_mut(groups).iter_mut().rev().find(|group| key.starts_with(&group.rule.prefix.0))
}

/// True if both are absent, or have the same value and flags.
pub(crate) fn is_same(one: Option<&Arc<KvRow>>, other: Option<&Arc<KvRow>>) -> bool {
    one.map(|row| (row.value(), row.flags)) == other.map(|row| (row.value(), row.flags))
}

#[derive(Clone, Debug)]
struct ByAge(Arc<KeyHistory>);
compare_by_key!(ByAge, |row| (row.0.age(), &*row.0.key));

#[derive(Clone, Debug)]
struct ByKey(Arc<KeyHistory>);
compare_by_key!(ByKey, |row| &*row.0.key);

impl Borrow<[u8]> for ByKey {
    fn borrow(&self) -> &[u8] {
        &self.0.key
    }
}
