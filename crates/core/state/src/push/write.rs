//! The writes of pushes and rollouts.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::rows::{Edit, End, Rollout, RolloutPlan, conflict, critical_checks};
use super::{errors, locks, rules, witnesses};
use crate::codec::encoded_bytes;
use crate::event::Event;
use crate::history::{Authorship, is_same};
use crate::ids::{Index, Key, NodeName};
use crate::kv;
use crate::kv::KvRow;
use crate::outcome::{Outcome, Refusal};
use crate::store::{Tables, Writer};

/// The parts of an unfinished push are dropped if no further part arrives within this time.
const PAUSE_MS_MAX: u64 = 60_000;
/// Limits the number of unfinished pushes whose parts are stored.
const STAGED_MAX: usize = 64;
/// Limits the total size of all unfinished pushes. It fits four of the largest, with long keys.
const STAGED_BYTES_MAX: u64 = 6 * PUSH_BYTES_MAX as u64;
/// Limits the number of rollouts that run at the same time.
const RUNNING_MAX: usize = 8;
/// How many ended rollouts are remembered.
const ENDED_MAX: usize = 16;

/// A write that belongs to a push or a staged rollout. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PushCommand {
    /// Stores the edits from `offset` on for the push with this random id. Repeating a part has no
    /// effect.
    Part {
        id: u64,
        prefix: Key,
        offset: u64,
        edits: Vec<Edit>,
    },
    /// Completes a push, which consists of `staged` edits from earlier parts and of `edits`.
    /// Without a plan it writes the keys, and with a plan it begins a rollout.
    Finish {
        id: u64,
        prefix: Key,
        staged: u64,
        edits: Vec<Edit>,
        plan: Option<Arc<RolloutPlan>>,
    },
    /// Records that a step of a rollout has passed. Steps are counted from 1.
    Pass { id: Index, step: u64 },
    /// Stops and undoes the running rollout of a prefix. If `id` is given, it must match too.
    Stop {
        prefix: Key,
        id: Option<Index>,
        why: String,
    },
    /// Sets the prefixes that nodes apply.
    Follow(Vec<(NodeName, BTreeSet<Key>)>),
    /// Works like `Finish`, but is refused if a key of the prefix has changed after `cas`.
    FinishIf {
        id: u64,
        prefix: Key,
        staged: u64,
        edits: Vec<Edit>,
        plan: Option<Arc<RolloutPlan>>,
        cas: Index,
    },
}

impl PushCommand {
    /// Turns `Finish` into `FinishIf`, if there is a condition.
    #[must_use]
    pub fn with_cas(self, cas: Option<Index>) -> PushCommand {
        match (self, cas) {
            (
                PushCommand::Finish {
                    id,
                    prefix,
                    staged,
                    edits,
                    plan,
                },
                Some(cas),
            ) => PushCommand::FinishIf {
                id,
                prefix,
                staged,
                edits,
                plan,
                cas,
            },
            (command, _) => command,
        }
    }

    pub fn cas(&self) -> Option<Index> {
        if let PushCommand::FinishIf { cas, .. } = self {
            Some(*cas)
        } else {
            None
        }
    }
}

/// Applies a command. `by` is the authorship that the history records for this entry. If the entry
/// writes the keys of a rollout, `by` is replaced by the authorship of that rollout.
pub(crate) fn apply(
    writer: &mut Writer<'_>,
    command: &PushCommand,
    by: &mut Authorship,
) -> Outcome {
    match try_apply(writer, command, by) {
        Ok(keys) => Outcome::Written {
            index: writer.index,
            keys: keys as u64,
        },
        Err(refusal) => Outcome::Refused(refusal),
    }
}

/// Applies a command, and returns the number of keys that its outcome reports.
fn try_apply(
    writer: &mut Writer<'_>,
    command: &PushCommand,
    by: &mut Authorship,
) -> Result<usize, Refusal> {
    match command {
        PushCommand::Part {
            id,
            prefix,
            offset,
            edits,
        } => stage(writer.tables, *id, prefix, *offset, edits),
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
            // The staged parts are removed even if the push is then refused.
            let edits = take_edits(writer.tables, *id, prefix, *staged, edits)?;
            let allowed = rules::allow_push(writer.tables, prefix, command.cas());
            allowed?;
            match plan {
                Some(plan) if !edits.is_empty() => begin(writer, prefix, edits, plan, by),
                _ => Ok(write_edits(writer, &edits).len()),
            }
        }
        PushCommand::Pass { id, step } => {
            let is_at_step =
                |rollout: &Rollout| rollout.id == *id && rollout.begun.len() as u64 == *step;
            match find_running(writer.tables, is_at_step) {
                Some(rollout) => Ok(advance(writer, rollout, by)),
                None => Ok(0),
            }
        }
        PushCommand::Stop { prefix, id, why } => {
            let is_named = |rollout: &Rollout| {
                rollout.prefix == *prefix && id.is_none_or(|id| id == rollout.id)
            };
            if let Some(rollout) = find_running(writer.tables, is_named) {
                // The reason leaves out `why`, which may contain a value. More tokens may read a
                // reason in the history than may read the rollout's error.
                by.reason = rules::undo_reason(rollout.id);
                Ok(stop(writer, rollout, why))
            } else {
                by.reason.clear();
                Err(Refusal::Invalid(format!(
                    "no push in steps runs for {:?}",
                    prefix.to_string()
                )))
            }
        }
        PushCommand::Follow(nodes) => {
            let follows = &mut writer.tables.pushes.follows;
            for (node, prefixes) in nodes {
                if prefixes.is_empty() {
                    follows.remove(&node.folded());
                } else {
                    follows.insert(node.folded(), Arc::new(prefixes.clone()));
                }
            }
            Ok(0)
        }
    }
}

/// Returns a copy of the first running rollout that `is_wanted` accepts.
fn find_running(tables: &Tables, is_wanted: impl Fn(&Rollout) -> bool) -> Option<Rollout> {
    let found = tables.pushes.running().find(|rollout| is_wanted(rollout))?;
    Some(Rollout::clone(found))
}

/// Drops the parts of pushes that their agent has abandoned. Call this for every log entry.
pub(crate) fn drop_abandoned(tables: &mut Tables) {
    if tables.pushes.staged.is_empty() {
        return;
    }
    let now_ms = tables.system.running_ms();
    let before = tables.pushes.staged.clone();
    for (id, push) in before.iter() {
        if now_ms.abs_diff(push.wall_ms) > PAUSE_MS_MAX {
            tables.pushes.staged.remove(id);
        }
    }
}

/// Ends all running rollouts without writing any key, because a restore replaces their keys.
pub(crate) fn stop_all(writer: &mut Writer<'_>) {
    let running: Vec<_> = writer.tables.pushes.running().cloned().collect();
    for rollout in running {
        end(
            writer,
            Arc::unwrap_or_clone(rollout),
            errors::RESTORED.to_owned(),
            true,
        );
    }
}

/// Stores one part of a push until its last command arrives.
fn stage(
    tables: &mut Tables,
    id: u64,
    prefix: &Key,
    offset: u64,
    edits: &[Edit],
) -> Result<usize, Refusal> {
    let all = &mut tables.pushes.staged;
    let known = all.get(&id).filter(|staged| staged.prefix == *prefix);
    let arrived = known.map_or(0, |staged| staged.edits.len() as u64);
    if offset < arrived {
        return Ok(0);
    }
    let is_id_of_other_push = known.is_none() && all.contains_key(&id);
    if offset > arrived || is_id_of_other_push {
        return Err(Refusal::Invalid(INCOMPLETE.to_owned()));
    }

    let mut staged = all.remove(&id).unwrap_or_default();
    staged.prefix = prefix.clone();
    staged.wall_ms = tables.system.running_ms();
    staged.bytes += encoded_bytes(&edits) as u64;
    let bytes = staged.bytes + all.values().map(|other| other.bytes).sum::<u64>();
    if all.len() >= STAGED_MAX || bytes > STAGED_BYTES_MAX {
        return Err(Refusal::Conflict(
            "too many large pushes are under way".to_owned(),
        ));
    }
    Arc::make_mut(&mut staged.edits).extend_from_slice(edits);
    check_size(&staged.edits)?;
    all.insert(id, staged);
    Ok(0)
}

const INCOMPLETE: &str = "a part of the push is missing: it has paused for too long";

fn check_size(edits: &[Edit]) -> Result<(), Refusal> {
    let bytes: usize = edits.iter().map(|edit| edit.row.value().len()).sum();
    if edits.len() <= PUSH_KEYS_MAX && bytes <= PUSH_BYTES_MAX {
        return Ok(());
    }
    let limits = format!("{PUSH_KEYS_MAX} keys and {PUSH_BYTES_MAX} bytes");
    Err(Refusal::Invalid(format!("a push has at most {limits}")))
}

/// Removes the staged parts of a push, and returns their edits followed by `last`. The edits are
/// checked, and those that would change a held key are left out.
fn take_edits(
    tables: &mut Tables,
    id: u64,
    prefix: &Key,
    count: u64,
    last: &[Edit],
) -> Result<Vec<Edit>, Refusal> {
    let all = &mut tables.pushes.staged;
    let is_staged = all.get(&id).is_some_and(|staged| staged.prefix == *prefix);
    let staged = if is_staged { all.remove(&id) } else { None };
    let mut edits = staged
        .map(|staged| Arc::unwrap_or_clone(staged.edits))
        .unwrap_or_default();
    if edits.len() as u64 != count {
        return Err(Refusal::Invalid(INCOMPLETE.to_owned()));
    }
    edits.extend_from_slice(last);
    let mut edits = check_edits(prefix, edits, |key| tables.kv.get(key))?;
    edits.retain(|edit| locks::allows(tables, edit));
    Ok(edits)
}

/// Validates the edits of a push, and returns those that change a key, sorted by key. Each returned
/// edit expects the present index of its key.
///
/// # Errors
/// If the edits are too large or invalid, or a key does not have the expected index.
pub fn check_edits<'a>(
    prefix: &Key,
    mut edits: Vec<Edit>,
    row_of: impl Fn(&Key) -> Option<&'a Arc<KvRow>>,
) -> Result<Vec<Edit>, Refusal> {
    check_size(&edits)?;
    edits.order_by(|one, other| one.row.key().cmp(other.row.key()));
    let mut previous: &[u8] = &[];
    for key in edits.iter().map(|edit| edit.row.key()) {
        let problem = if !key.starts_with(&prefix.0) {
            "does not begin with the prefix"
        } else if key.is_empty() {
            "is no key"
        } else if key == previous {
            "is in the push twice"
        } else {
            previous = key;
            continue;
        };
        return Err(Refusal::Invalid(format!(
            "{:?} {problem}",
            String::from_utf8_lossy(key)
        )));
    }
    if let Some(message) = conflict(&edits, &row_of) {
        return Err(Refusal::Conflict(message));
    }

    edits.retain_mut(|edit| {
        let row = row_of(&edit.row.key_owned());
        edit.expected = Some(row.map_or(Index(0), |row| row.modify_index));
        !is_same(row, edit.after())
    });
    Ok(edits)
}

/// Writes the edits to the keys, and returns the edits that would undo that.
fn write_edits(writer: &mut Writer<'_>, edits: &[Edit]) -> Vec<Edit> {
    // Held keys are filtered out again, because a rollout may have begun before the cluster's level
    // protected locks.
    let edits: Vec<&Edit> = edits
        .iter()
        .filter(|edit| locks::allows(writer.tables, edit))
        .collect();

    let mut undo_edits = Vec::with_capacity(edits.len());
    for edit in edits {
        let key = edit.row.key_owned();
        let before = writer.tables.kv.get(&key).cloned();
        kv::replace(writer, &key, edit.after().map(Arc::as_ref));
        let expected = Some(if edit.is_delete {
            Index(0)
        } else {
            writer.index
        });
        undo_edits.push(Edit {
            is_delete: before.is_none(),
            row: before.unwrap_or(edit.row.clone()),
            expected,
        });
    }
    undo_edits
}

/// Begins a rollout with its first step, and returns the number of keys that it changes.
fn begin(
    writer: &mut Writer<'_>,
    prefix: &Key,
    edits: Vec<Edit>,
    plan: &Arc<RolloutPlan>,
    by: &Authorship,
) -> Result<usize, Refusal> {
    let Tables {
        pushes,
        catalog,
        system,
        ..
    } = &*writer.tables;
    let overlaps = |other: &&Arc<Rollout>| {
        other.prefix.0.starts_with(&prefix.0) || prefix.0.starts_with(&other.prefix.0)
    };
    if let Some(other) = pushes.running().find(overlaps) {
        let other = other.prefix.to_string();
        return Err(Refusal::Conflict(format!(
            "a push in steps runs for {other:?} already"
        )));
    }
    if pushes.running().count() >= RUNNING_MAX {
        return Err(Refusal::Conflict(format!(
            "{RUNNING_MAX} pushes in steps run already"
        )));
    }

    let critical = critical_checks(catalog).filter(|(node, _)| pushes.follows.contains_key(*node));
    let scope = if writer.tables.has_safety_rules() {
        Some(prefix.clone())
    } else {
        None
    };
    let keys = edits.len();
    let rollout = Rollout {
        id: writer.index,
        prefix: prefix.clone(),
        plan: plan.clone(),
        wall_ms: system.stamp_ms,
        by: by.clone(),
        keys: keys as u64,
        begun: Vec::new(),
        end: None,
        critical: Arc::new(
            critical
                .map(|(node, check)| (node.clone(), check.clone()))
                .collect(),
        ),
        edits: Arc::new(edits),
        witnesses: Arc::default(),
        scope,
    };
    advance(writer, rollout, &mut by.clone());
    Ok(keys)
}

/// Begins the next step, or ends the rollout after its last one.
fn advance(writer: &mut Writer<'_>, mut rollout: Rollout, by: &mut Authorship) -> usize {
    if rollout.written().is_some() {
        end(writer, rollout, String::new(), false);
        return 0;
    }
    if let Some(conflict) = rollout.conflict(&writer.tables.kv) {
        return stop(writer, rollout, &conflict);
    }

    rollout.begun.push(writer.index);
    if rollout.written().is_some() {
        by.clone_from(&rollout.by);
        rollout.edits = Arc::new(write_edits(writer, &rollout.edits));
    }
    if writer.tables.has_safety_rules() {
        witnesses::add(writer.tables, &mut rollout);
    }
    put(writer, rollout);
    0
}

/// Ends a rollout early. If it has written its keys, the old values are written back, unless
/// another write has changed one of the keys since. Returns the number of keys written back.
fn stop(writer: &mut Writer<'_>, rollout: Rollout, cause: &str) -> usize {
    if rollout.written().is_none() {
        end(writer, rollout, cause.to_owned(), true);
        return 0;
    }

    if let Some(conflict) = rollout.conflict(&writer.tables.kv) {
        let error = if conflict == cause && writer.tables.has_safety_rules() {
            format!("{cause}, so it is not undone")
        } else {
            format!("{cause}. It is not undone: {conflict}")
        };
        end(writer, rollout, error, false);
        return 0;
    }

    let keys = write_edits(writer, &rollout.edits).len();
    end(writer, rollout, cause.to_owned(), true);
    keys
}

/// Records the end of a rollout, and forgets the oldest ended rollout if there are too many.
fn end(writer: &mut Writer<'_>, mut rollout: Rollout, error: String, is_undone: bool) {
    rollout.end = Some(End {
        index: writer.index,
        error,
        is_undone,
    });
    let without_value = |edit: &Edit| Edit {
        row: Arc::new(edit.row.without_value()),
        ..*edit
    };
    rollout.edits = Arc::new(rollout.edits.iter().map(without_value).collect());
    rollout.critical = Arc::default();
    rollout.witnesses = Arc::default();
    put(writer, rollout);
    errors::purge(writer.tables, None);

    let pushes = &mut writer.tables.pushes;
    let ended = pushes
        .rollouts
        .values()
        .filter_map(|rollout| Some((rollout.end.as_ref()?.index, rollout.id)));
    let ended: Vec<(Index, Index)> = ended.collect();
    if ended.len() > ENDED_MAX
        && let Some((end, id)) = ended.iter().min()
    {
        pushes.floor = *end;
        pushes.rollouts.remove(id);
    }
}

/// Stores a rollout, and widens its scope to the shortest prefix through which a node applies it.
fn put(writer: &mut Writer<'_>, mut rollout: Rollout) {
    if let Some(scope) = &mut rollout.scope {
        let applied = writer
            .tables
            .pushes
            .follows
            .values()
            .flat_map(|prefixes| prefixes.iter());
        let shortest = applied
            .filter(|prefix| scope.0.starts_with(&prefix.0))
            .min();
        *scope = shortest.unwrap_or(scope).clone();
    }
    writer
        .tables
        .pushes
        .rollouts
        .insert(rollout.id, Arc::new(rollout));
    writer.events.push(Event::Rollout);
}
