//! Chooses the writes of a world. It mostly leaves the keys of a running rollout alone, so that
//! rollouts also succeed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::history::{HistoryCommand, KeyOrPrefix, Limits};
use tribune_state::kv::{KvCommand, KvRow, Lock};
use tribune_state::push::{Edit, PushCommand, RolloutPlan};
use tribune_state::txn::{KvOp, TxnCommand, TxnOp};
use tribune_state::{Command, Index, Key, SessionId, Tenancy};

use super::model::{Model, kv_set, overlap};
use super::node::Node;
use crate::rng::Rng;

const KEYS: [&str; 8] = ["a/1", "a/10", "a/2", "a/x/1", "a/x/2", "b/1", "b/2", "c"];
const PREFIXES: [&str; 4] = ["", "a/", "a/x/", "b/"];
/// Writes choose among so few values that they often repeat one. Pushed values are all new.
const VALUES: u64 = 6;
/// It holds all locks, and never ends.
pub const SESSION: SessionId = SessionId(uuid::Uuid::from_u128(1));
/// The longest times of a plan.
pub const HOLD_MS_MAX: u64 = 1500;
pub const TIMEOUT_MS_MAX: u64 = 12_000;

#[derive(Default)]
pub struct Operator {
    /// The rest of the push under way. Other writes come between its entries.
    push: VecDeque<PushCommand>,
}

impl Operator {
    /// A write with its name.
    pub fn write(
        &mut self,
        model: &Model,
        nodes: &[Node],
        rng: &mut Rng,
    ) -> Option<(&'static str, Command)> {
        let target = any_target(rng);
        let mut busy = model
            .running
            .values()
            .flat_map(|rollout| rollout.edits.keys());
        if busy.any(|key| target.has(&key.0)) && !rng.chance(15) {
            return None;
        }
        let mut keys = keys_of(&target);
        Some(match rng.below(1000) {
            0..20 => {
                // The value is new, so that the history has each change of a lock.
                let set = kv_set(keys.swap_remove(rng.place(keys.len())), any_new_value(rng));
                if model.held.contains(&set.key) {
                    (
                        "release",
                        Command::Kv(KvCommand::Unlock(set, SESSION.to_string())),
                    )
                } else {
                    (
                        "lock",
                        Command::Kv(KvCommand::Lock(set, SESSION.to_string())),
                    )
                }
            }
            20..450 => ("write", Command::Kv(any_write(&target, &keys, rng))),
            450..600 => {
                let mut writes: Vec<_> = (0..3).map(|_| any_write(&target, &keys, rng)).collect();
                let wrong_cas = KvCommand::Cas(kv_set(keys.pop()?, 0), Index(u64::MAX));
                writes.extend(rng.chance(100).then_some(wrong_cas));
                let ops = writes
                    .into_iter()
                    .map(|it| TxnOp::Kv(KvOp::Write(it)))
                    .collect();
                ("transaction", Command::Txn(TxnCommand { ops }))
            }
            600..750 => {
                let [index, cas] =
                    [700, 300].map(|it| rng.chance(it).then(|| any_index(model, rng)));
                (
                    "undo",
                    Command::History(HistoryCommand::Undo { target, index, cas }),
                )
            }
            750..755 => ("purge", Command::History(HistoryCommand::Purge(target))),
            755..770 => {
                let limit = HistoryCommand::Limit(any_prefix(rng), any_limits(rng));
                ("change of limits", Command::History(limit))
            }
            770..790 => {
                let reap = SystemCommand::ReapOldest {
                    through: model.newest(),
                    most: 2,
                };
                ("removal of tombstones", Command::System(reap))
            }
            800..805 => {
                let scope = RestoreScope::Keys(any_prefix(rng));
                (
                    "restore of a prefix",
                    Command::Backup(BackupCommand::Finish {
                        id: rng.any(),
                        bytes: 0,
                        scope,
                    }),
                )
            }
            790..800 => {
                let stop = PushCommand::Stop {
                    prefix: any_prefix(rng),
                    id: None,
                    why: "no".into(),
                };
                ("stop of a push in steps", Command::Push(stop))
            }
            _ => {
                if self.push.is_empty() && target.is_prefix {
                    self.push = any_push(model, nodes, &target, rng);
                }
                let command = self.push.pop_front()?;
                let name = match &command {
                    PushCommand::Finish { plan: Some(_), .. } => "push in steps",
                    PushCommand::Finish { staged: 1.., .. } => "push in parts",
                    PushCommand::Finish { .. } => "push",
                    PushCommand::FinishIf { .. } => "push with cas",
                    _ => "part of a push",
                };
                (name, Command::Push(command))
            }
        })
    }
}

pub fn any_target(rng: &mut Rng) -> KeyOrPrefix {
    if rng.chance(400) {
        KeyOrPrefix::prefix(any_prefix(rng))
    } else {
        KeyOrPrefix::key(KEYS[rng.place(KEYS.len())])
    }
}

/// Mostly a recent one.
pub fn any_index(model: &Model, rng: &mut Rng) -> Index {
    let distance_max = [4, 16, 64, 512][rng.place(4)];
    Index(model.newest().0.saturating_sub(rng.below(distance_max)))
}

fn any_prefix(rng: &mut Rng) -> Key {
    PREFIXES[rng.place(PREFIXES.len())].into()
}

fn keys_of(target: &KeyOrPrefix) -> Vec<Key> {
    KEYS.into_iter()
        .filter(|key| target.has(key.as_bytes()))
        .map(Key::from)
        .collect()
}

fn any_write(target: &KeyOrPrefix, keys: &[Key], rng: &mut Rng) -> KvCommand {
    let key = keys[rng.place(keys.len())].clone();
    match rng.below(10) {
        0 if target.is_prefix => KvCommand::DeleteTree(target.key.clone()),
        0..3 => KvCommand::Delete(key),
        _ => KvCommand::Set(kv_set(key, rng.below(VALUES))),
    }
}

fn any_new_value(rng: &mut Rng) -> u64 {
    VALUES + rng.below(1 << 32)
}

fn any_limits(rng: &mut Rng) -> Option<Limits> {
    let usual = Limits::default();
    Some(match rng.below(10) {
        0 => Limits {
            changes: 0,
            ..usual
        },
        1 => Limits {
            changes: 1,
            ..usual
        },
        2 => Limits {
            changes: 3,
            ..usual
        },
        3 => Limits {
            age_ms: rng.below(5000),
            ..usual
        },
        4 => Limits {
            bytes: rng.below(4000),
            ..usual
        },
        5 => usual,
        _ => return None,
    })
}

/// The entries of a push. A part may be lost or repeated.
fn any_push(
    model: &Model,
    nodes: &[Node],
    target: &KeyOrPrefix,
    rng: &mut Rng,
) -> VecDeque<PushCommand> {
    let id = rng.any();
    let prefix = &target.key;
    let mut edits = Vec::new();
    for key in keys_of(target) {
        let index = model
            .state(model.newest())
            .get(&key)
            .map_or(Index(0), |row| row.1);
        let set = kv_set(key, any_new_value(rng));
        let row = Arc::new(KvRow::new(
            Tenancy::default(),
            &set.key.0,
            &set.value,
            set.flags,
            Lock::default(),
            index,
        ));
        let edit = Edit {
            row,
            is_delete: rng.chance(200),
            expected: rng.chance(200).then_some(index),
        };
        if rng.chance(600) {
            edits.insert(rng.place(edits.len() + 1), edit);
        }
    }
    let plan = rng
        .chance(500)
        .then(|| any_plan(nodes, prefix, &edits, rng));
    let mut commands = VecDeque::new();
    let mut staged = 0;
    while !edits.is_empty() && rng.chance(400) {
        let edits = Vec::from_iter(edits.pop());
        let part = PushCommand::Part {
            id,
            prefix: prefix.clone(),
            offset: staged,
            edits,
        };
        commands.extend(vec![part; [0, 2, 1, 1, 1, 1, 1, 1][rng.place(8)]]);
        staged += 1;
    }
    let finish = PushCommand::Finish {
        id,
        prefix: prefix.clone(),
        staged,
        edits,
        plan,
    };
    commands.push_back(finish.with_cas(rng.chance(300).then(|| any_index(model, rng))));
    commands
}

/// It seldom selects a node that applies none of the keys, and so will never report them.
fn any_plan(nodes: &[Node], prefix: &Key, edits: &[Edit], rng: &mut Rng) -> Arc<RolloutPlan> {
    let mut steps = vec![BTreeSet::new(); 1 + rng.place(2)];
    for node in nodes
        .iter()
        .filter(|node| overlap(&node.target.key, prefix))
    {
        let is_concerned = edits.iter().any(|edit| node.target.has(edit.row.key()));
        let step = rng.place(steps.len());
        if rng.chance(if is_concerned { 700 } else { 50 }) {
            steps[step].insert(node.name.folded());
        }
    }
    Arc::new(RolloutPlan {
        steps,
        hold_ms: rng.below(HOLD_MS_MAX),
        timeout_ms: rng.below(TIMEOUT_MS_MAX),
    })
}
