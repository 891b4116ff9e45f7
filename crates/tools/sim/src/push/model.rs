//! The naive model of keys and pushes. It keeps the keys after every entry, and forgets nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tribune_sorted::SortedMap;
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::history::{HistoryCommand, KeyOrPrefix};
use tribune_state::kv::{KvCommand, KvRow, KvSet};
use tribune_state::push::{Edit, KeysVersion, PushCommand, RolloutPlan};
use tribune_state::txn::{KvOp, TxnOp};
use tribune_state::{Command, Index, Key, NodeName, Outcome};

use super::past::Past;
use super::safety;
use crate::violation::{RuleResult, hold};

/// Keys with their values. A number stands for a value with its flags: see [`kv_set`].
pub type Values = SortedMap<Key, u64>;
/// The same with the modify index of each.
pub type Keys = SortedMap<Key, (u64, Index)>;
/// None deletes a key.
type Edits = SortedMap<Key, Option<u64>>;

/// The parts of a push may be dropped after this time.
const PAUSE_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub struct Model {
    /// By the index, which is that in the log.
    states: Vec<Keys>,
    keys: Keys,
    /// The keys that the session holds, now and by the index.
    pub held: BTreeSet<Key>,
    held_at: Vec<BTreeSet<Key>>,
    pub past: Past,
    /// By id, with the time of the first part.
    parts: SortedMap<u64, (u64, Vec<Edit>)>,
    pub running: BTreeMap<Index, Rollout>,
    pub ended: BTreeMap<Index, (Rollout, Ending)>,
    /// The nodes with a critical check, and those that are down. Names are in lower case.
    pub critical: BTreeSet<NodeName>,
    pub down: BTreeSet<NodeName>,
    /// The nodes that have left or lost their service, with the index of that.
    pub gone: SortedMap<NodeName, Index>,
    /// The last index of their previous absence.
    pub gone_until: SortedMap<NodeName, Index>,
}

#[derive(Clone, Debug)]
pub struct Rollout {
    pub prefix: Key,
    pub plan: Arc<RolloutPlan>,
    pub edits: Edits,
    /// The index of each step so far.
    pub begun: Vec<Index>,
    pub ended_at: Index,
    /// The nodes that had a critical check before.
    pub critical: BTreeSet<NodeName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Done,
    Undone,
    /// Another write has changed its keys after its last step wrote them.
    Failed,
}

impl Rollout {
    pub fn written(&self) -> Option<Index> {
        self.begun.get(self.plan.steps.len()).copied()
    }

    /// True if a step up to this index has selected the node.
    pub fn has_selected(&self, node: &NodeName, index: Index) -> bool {
        let mut steps = self.plan.steps.iter().zip(&self.begun);
        steps.any(|(nodes, begun)| *begun <= index && nodes.contains(&node.folded()))
    }

    /// True if one of its keys differs between two states.
    pub fn differs(&self, one: &Keys, other: &Keys) -> bool {
        self.edits.keys().any(|key| one.get(key) != other.get(key))
    }
}

impl Model {
    pub fn new() -> Model {
        Model {
            states: vec![Keys::new()],
            held_at: vec![BTreeSet::new()],
            ..Model::default()
        }
    }

    pub fn newest(&self) -> Index {
        Index(self.states.len() as u64 - 1)
    }

    pub fn state(&self, index: Index) -> &Keys {
        &self.states[place(index)]
    }

    pub fn values(&self, target: &KeyOrPrefix, index: Index) -> Values {
        let keys = self
            .state(index)
            .iter()
            .filter(|(key, _)| target.has(&key.0));
        keys.map(|(key, (value, _))| (key.clone(), *value))
            .collect()
    }

    /// True if an undo to this index leaves a key alone because of its lock.
    pub fn is_spared(&self, target: &KeyOrPrefix, key: &Key, index: Index) -> bool {
        self.held.contains(key) || target.is_prefix && self.held_at[place(index)].contains(key)
    }

    pub fn rollout(&self, id: Index) -> &Rollout {
        self.running.get(&id).unwrap_or_else(|| &self.ended[&id].0)
    }

    /// The files that a version stands for.
    pub fn files(&self, target: &KeyOrPrefix, version: &KeysVersion) -> Values {
        let mut files = self.values(target, Index(version.index));
        let edits = version
            .pushes
            .iter()
            .flat_map(|id| &self.rollout(Index(*id)).edits);
        for (key, value) in edits.filter(|(key, _)| target.has(&key.0)) {
            files.remove(key);
            files.extend(value.map(|value| (key.clone(), value)));
        }
        files
    }

    /// Applies the next entry. Where the store may refuse, the model follows its outcome.
    pub fn apply(&mut self, wall_ms: u64, command: &Command, outcome: &Outcome) -> RuleResult {
        let is_done = !matches!(outcome, Outcome::Refused(_));
        let is_excused = safety::check_write(self, command, is_done)?;
        self.past.begin_entry(wall_ms, command);
        let (may_succeed, may_refuse) = match command {
            Command::Kv(command) => self.write([command]),
            Command::Txn(txn) => self.write(txn.ops.iter().filter_map(|op| match op {
                TxnOp::Kv(KvOp::Write(command)) => Some(command),
                _ => None,
            })),
            Command::History(HistoryCommand::Undo { target, index, cas }) => {
                self.undo(target, (*index, *cas), is_done)
            }
            Command::Push(command) => self.push(wall_ms, command, is_done),
            // The backup has no keys.
            Command::Backup(BackupCommand::Finish {
                scope: RestoreScope::Keys(prefix),
                ..
            }) if is_done => {
                let keys = self.keys.keys().filter(|key| key.0.starts_with(&prefix.0));
                let free: Vec<_> = keys
                    .filter(|key| !self.held.contains(key))
                    .cloned()
                    .collect();
                free.iter().for_each(|key| self.set(key, None));
                (true, false)
            }
            _ => (true, false),
        };
        self.states.push(self.keys.clone());
        self.held_at.push(self.held.clone());
        hold(
            "refusal",
            if is_done {
                may_succeed
            } else {
                may_refuse || is_excused
            },
            || format!("{outcome:?} for {command:?}"),
        )
    }

    fn set(&mut self, key: &Key, value: Option<u64>) {
        let index = Index(self.states.len() as u64);
        if self.keys.get(key).map(|(value, _)| *value) != value {
            self.keys.remove(key);
            self.held.retain(|held| held != key || value.is_some());
            self.keys
                .extend(value.map(|value| (key.clone(), (value, index))));
            self.past.add_change(key, index);
        }
    }

    /// The operator sends `Cas` only to make a transaction fail.
    fn write<'a>(&mut self, commands: impl IntoIterator<Item = &'a KvCommand>) -> Allowed {
        let commands = Vec::from_iter(commands);
        let fails = commands
            .iter()
            .any(|command| matches!(command, KvCommand::Cas(..)));
        for command in commands.into_iter().filter(|_| !fails) {
            match command {
                KvCommand::Set(set) => self.set(&set.key, Some(number(&set.value, set.flags))),
                KvCommand::Lock(set, _) => {
                    self.set(&set.key, Some(number(&set.value, set.flags)));
                    self.held.insert(set.key.clone());
                }
                KvCommand::Unlock(set, _) => {
                    self.set(&set.key, Some(number(&set.value, set.flags)));
                    self.held.remove(&set.key);
                }
                KvCommand::DeleteTree(prefix) => {
                    let keys = self.keys.keys().filter(|key| key.0.starts_with(&prefix.0));
                    keys.cloned()
                        .collect::<Vec<_>>()
                        .iter()
                        .for_each(|key| self.set(key, None));
                }
                other => self.set(other.key(), None),
            }
        }
        (true, false)
    }

    /// Locks and keys without history stay as they are.
    fn undo(
        &mut self,
        target: &KeyOrPrefix,
        (index, cas): (Option<Index>, Option<Index>),
        is_done: bool,
    ) -> Allowed {
        let Some(index) = index.or(self.past.before_last(target)) else {
            return (false, true);
        };
        let is_newer = |key: &Key| cas.is_some_and(|cas| self.past.last_change(key) > cas);
        let keys: Vec<_> = self.past.keys(target).cloned().collect();
        let may_refuse = keys.iter().any(is_newer) || !self.past.must_answer(target, index);
        let keys: Vec<_> = keys
            .into_iter()
            .filter(|key| self.past.has_history(key))
            .collect();
        // The store may have forgotten a delete before the index. The undo leaves that key absent.
        let is_known =
            |key: &Key| self.keys.contains_key(key) || self.past.last_change(key) > index;
        let may_succeed = !keys.iter().any(|key| is_newer(key) && is_known(key));
        let old = self.values(target, index);
        let (spared, free): (Vec<_>, Vec<_>) = keys
            .iter()
            .partition(|key| self.is_spared(target, key, index));
        let differs = |key: &Key| old.get(key) != self.keys.get(key).map(|(value, _)| value);
        let is_of_lock = !target.is_prefix && spared.into_iter().any(differs);
        free.iter()
            .filter(|_| is_done)
            .for_each(|key| self.set(key, old.get(*key).copied()));
        (may_succeed && !is_of_lock, may_refuse || is_of_lock)
    }

    fn push(&mut self, wall_ms: u64, command: &PushCommand, is_done: bool) -> Allowed {
        match command {
            PushCommand::Part {
                id, offset, edits, ..
            } => {
                let (first_ms, all) = self.parts.entry(*id).or_insert((wall_ms, Vec::new()));
                if *offset == all.len() as u64 {
                    all.extend_from_slice(edits);
                }
                let has_gap = *offset > all.len() as u64;
                (!has_gap, has_gap || wall_ms - *first_ms > PAUSE_MS_MAX)
            }
            PushCommand::Finish {
                id,
                prefix,
                staged,
                edits,
                plan,
            }
            | PushCommand::FinishIf {
                id,
                prefix,
                staged,
                edits,
                plan,
                ..
            } => {
                let (first_ms, mut all) = self.parts.remove(id).unwrap_or((wall_ms, Vec::new()));
                let is_whole = all.len() as u64 == *staged;
                all.extend_from_slice(edits);
                let is_right = self.finish(prefix, &all, plan.as_ref(), is_done) && is_whole;
                (is_right, !is_right || wall_ms - first_ms > PAUSE_MS_MAX)
            }
            PushCommand::Pass { id, step } => {
                if self
                    .running
                    .get(id)
                    .is_some_and(|it| it.begun.len() as u64 == *step)
                {
                    self.pass(*id);
                }
                (true, false)
            }
            PushCommand::Stop { prefix, id, .. } => {
                let mut all = self.running.iter().filter(|(_, it)| it.prefix == *prefix);
                let found = all
                    .find(|(own, _)| id.is_none_or(|id| id == **own))
                    .map(|it| *it.0);
                found.into_iter().for_each(|id| self.stop(id));
                (found.is_some(), found.is_none())
            }
            PushCommand::Follow(_) => (true, false),
        }
    }

    /// False if another write or push is in the way.
    fn finish(
        &mut self,
        prefix: &Key,
        all: &[Edit],
        plan: Option<&Arc<RolloutPlan>>,
        is_done: bool,
    ) -> bool {
        let mut edits = Edits::new();
        let mut is_free = true;
        for Edit {
            row,
            is_delete,
            expected,
        } in all
        {
            let old = self.keys.get(&row.key_owned());
            let new = (!is_delete).then(|| value_of(row));
            is_free &= expected.is_none_or(|index| index == old.map_or(Index(0), |old| old.1));
            edits.extend((old.map(|old| old.0) != new).then(|| (row.key_owned(), new)));
        }
        edits.retain(|key, _| !self.held.contains(key));
        let Some(plan) = plan.filter(|_| !edits.is_empty()).cloned() else {
            edits
                .iter()
                .filter(|_| is_done)
                .for_each(|(key, value)| self.set(key, *value));
            return is_free;
        };

        if is_done {
            let id = Index(self.states.len() as u64);
            let critical = self.critical.clone();
            let prefix = prefix.clone();
            self.running.insert(
                id,
                Rollout {
                    prefix,
                    plan,
                    edits,
                    begun: vec![id],
                    ended_at: Index(0),
                    critical,
                },
            );
        }
        is_free
    }

    fn pass(&mut self, id: Index) {
        let mut rollout = self.running[&id].clone();
        if rollout.written().is_some() {
            return self.end(id, Ending::Done);
        }
        if rollout.differs(self.state(id), &self.keys) {
            return self.end(id, Ending::Undone);
        }
        rollout.begun.push(Index(self.states.len() as u64));
        if rollout.written().is_some() {
            rollout
                .edits
                .iter()
                .for_each(|(key, value)| self.set(key, *value));
        }
        self.running.insert(id, rollout);
    }

    fn stop(&mut self, id: Index) {
        let rollout = self.running[&id].clone();
        if let Some(written) = rollout.written() {
            if rollout.differs(self.state(written), &self.keys) {
                return self.end(id, Ending::Failed);
            }
            for key in rollout.edits.keys() {
                self.set(key, self.state(id).get(key).map(|(value, _)| *value));
            }
        }
        self.end(id, Ending::Undone);
    }

    fn end(&mut self, id: Index, ending: Ending) {
        let ended_at = Index(self.states.len() as u64);
        self.ended.extend(self.running.remove(&id).map(|rollout| {
            (
                id,
                (
                    Rollout {
                        ended_at,
                        ..rollout
                    },
                    ending,
                ),
            )
        }));
    }
}

/// Whether the store may do a command, and whether it may refuse it.
type Allowed = (bool, bool);

pub fn place(index: Index) -> usize {
    usize::try_from(index.0).unwrap_or_default()
}

pub fn overlap(one: &Key, other: &Key) -> bool {
    one.0.starts_with(&other.0) || other.0.starts_with(&one.0)
}

/// Two neighbouring numbers differ only in the flags.
pub fn kv_set(key: Key, number: u64) -> KvSet {
    KvSet {
        key,
        value: (number / 2).to_string().into(),
        flags: number % 2,
    }
}

fn number(value: &[u8], flags: u64) -> u64 {
    String::from_utf8_lossy(value)
        .parse()
        .map_or(u64::MAX, |half: u64| half * 2 + flags)
}

pub fn value_of(row: &KvRow) -> u64 {
    number(row.value(), row.flags())
}

pub fn values_of(rows: &[Arc<KvRow>]) -> Values {
    rows.iter()
        .map(|row| (row.key_owned(), value_of(row)))
        .collect()
}
