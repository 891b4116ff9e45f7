//! The writes of pushes and rollouts.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::rows::{Edit, End, Rollout, RolloutPlan, conflict, critical_checks};
use super::rules::UNDO_REASON;
use super::{errors, locks, rules, witnesses};
use crate::codec::encoded_bytes;
use crate::event::Event;
use crate::history::{Authorship, is_same};
use crate::ids::{Index, Key, NodeName};
use crate::kv;
use crate::kv::KvRow;
use crate::outcome::{Outcome, Refusal};
use crate::store::{Tables, Writer};

/// The parts of a push are dropped this long after the last one.
const PAUSE_MS_MAX: u64 = 60_000;
/// The most pushes whose parts wait, and their bytes: four of the largest with long keys.
const STAGED_MAX: usize = 64;
const STAGED_BYTES_MAX: u64 = 6 * PUSH_BYTES_MAX as u64;
/// The most rollouts at a time, and the number of ended ones that are kept.
const RUNNING_MAX: usize = 8;
const ENDED_MAX: usize = 16;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PushCommand {
    /// The edits from `offset` on of the push with this random id. It may be repeated.
    Part {
        id: u64,
        prefix: Key,
        offset: u64,
        edits: Vec<Edit>,
    },
    /// Writes the `staged` edits of the parts and these, or with a plan begins a rollout of them.
    Finish {
        id: u64,
        prefix: Key,
        staged: u64,
        edits: Vec<Edit>,
        plan: Option<Arc<RolloutPlan>>,
    },
    /// This step of a rollout, counted from 1, has passed.
    Pass { id: Index, step: u64 },
    /// Undoes the rollout of a prefix; with an id, only that one.
    Stop {
        prefix: Key,
        id: Option<Index>,
        why: String,
    },
    /// Sets the prefixes that nodes apply.
    Follow(Vec<(NodeName, BTreeSet<Key>)>),
    /// As `Finish`, unless a key of the prefix has changed after the index `cas`.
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

/// `by` is the author of the entry. It becomes that of a rollout whose keys the entry writes.
pub(crate) fn apply(
    writer: &mut Writer<'_>,
    command: &PushCommand,
    by: &mut Authorship,
) -> Outcome {
    let keys = match command {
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
            let all = take_edits(writer.tables, *id, prefix, *staged, edits);
            let allowed = rules::allow_push(writer.tables, prefix, command.cas());
            all.and_then(|edits| {
                allowed?;
                match plan {
                    Some(plan) if !edits.is_empty() => begin(writer, prefix, edits, plan, by),
                    _ => Ok(write(writer, &edits).len()),
                }
            })
        }
        PushCommand::Pass { id, step } => {
            let is_at_step =
                |rollout: &Rollout| rollout.id == *id && rollout.begun.len() as u64 == *step;
            let found = find_running(writer.tables, is_at_step);
            Ok(found.map_or(0, |rollout| pass(writer, rollout, by)))
        }
        PushCommand::Stop { prefix, id, why } => {
            let is_named = |rollout: &Rollout| {
                rollout.prefix == *prefix && id.is_none_or(|id| id == rollout.id)
            };
            if let Some(rollout) = find_running(writer.tables, is_named) {
                // The reason leaves out `why`: it may show a value, and more tokens read reasons.
                by.reason = format!("{UNDO_REASON}{}", rollout.id.0);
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
    };
    let written = |keys| Outcome::Written {
        index: writer.index,
        keys: keys as u64,
    };
    keys.map_or_else(Outcome::Refused, written)
}

/// A copy of the first running rollout that matches.
fn find_running(tables: &Tables, is_wanted: impl Fn(&Rollout) -> bool) -> Option<Rollout> {
    let found = tables.pushes.running().find(|rollout| is_wanted(rollout))?;
    Some(Rollout::clone(found))
}

/// Drops the parts of pushes whose agent has gone. To be called for each entry.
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

/// Ends all rollouts without a write: a backup has replaced their keys.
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

fn stage(
    tables: &mut Tables,
    id: u64,
    prefix: &Key,
    offset: u64,
    edits: &[Edit],
) -> Result<usize, Refusal> {
    let all = &mut tables.pushes.staged;
    let known = all.get(&id).filter(|staged| staged.prefix == *prefix);
    let have = known.map_or(0, |staged| staged.edits.len() as u64);
    if offset < have {
        return Ok(0);
    }
    let is_id_of_other_push = known.is_none() && all.contains_key(&id);
    if offset > have || is_id_of_other_push {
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

/// The checked edits of all parts, without the edits to held keys.
fn take_edits(
    tables: &mut Tables,
    id: u64,
    prefix: &Key,
    count: u64,
    last: &[Edit],
) -> Result<Vec<Edit>, Refusal> {
    let all = &mut tables.pushes.staged;
    let is_own = all.get(&id).is_some_and(|staged| staged.prefix == *prefix);
    let staged = if is_own { all.remove(&id) } else { None };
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

/// The edits that change a key, in the order of the keys.
///
/// # Errors
/// If they are too large or invalid, or a key has an index other than expected.
pub fn check_edits<'a>(
    prefix: &Key,
    mut edits: Vec<Edit>,
    row_of: impl Fn(&Key) -> Option<&'a Arc<KvRow>>,
) -> Result<Vec<Edit>, Refusal> {
    check_size(&edits)?;
    edits.order_by(|one, other| one.row.key().cmp(other.row.key()));
    let mut previous: &[u8] = &[];
    for key in edits.iter().map(|edit| edit.row.key()) {
        let why = if !key.starts_with(&prefix.0) {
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
            "{:?} {why}",
            String::from_utf8_lossy(key)
        )));
    }
    if let Some(why) = conflict(&edits, &row_of) {
        return Err(Refusal::Conflict(why));
    }
    edits.retain_mut(|edit| {
        let row = row_of(&edit.row.key_owned());
        edit.expected = Some(row.map_or(Index(0), |row| row.modify_index));
        !is_same(row, edit.after())
    });
    Ok(edits)
}

/// Returns the edits that undo it.
fn write(writer: &mut Writer<'_>, edits: &[Edit]) -> Vec<Edit> {
    // A rollout may have begun before the cluster had the rule.
    let edits: Vec<&Edit> = edits
        .iter()
        .filter(|edit| locks::allows(writer.tables, edit))
        .collect();
    let undo = |edit: &Edit| {
        let key = edit.row.key_owned();
        let before = writer.tables.kv.get(&key).cloned();
        kv::replace(writer, &key, edit.after().map(Arc::as_ref));
        let expected = Some(if edit.is_delete {
            Index(0)
        } else {
            writer.index
        });
        Edit {
            is_delete: before.is_none(),
            row: before.unwrap_or(edit.row.clone()),
            expected,
        }
    };
    edits.into_iter().map(undo).collect()
}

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
        scope: writer.tables.has_safety_rules().then(|| prefix.clone()),
    };
    pass(writer, rollout, &mut by.clone());
    Ok(keys)
}

/// Begins the next step, or ends the rollout after its last one.
fn pass(writer: &mut Writer<'_>, mut rollout: Rollout, by: &mut Authorship) -> usize {
    if rollout.written().is_some() {
        end(writer, rollout, String::new(), false);
        return 0;
    }
    if let Some(why) = rollout.conflict(&writer.tables.kv) {
        return stop(writer, rollout, &why);
    }
    rollout.begun.push(writer.index);
    if rollout.written().is_some() {
        by.clone_from(&rollout.by);
        rollout.edits = Arc::new(write(writer, &rollout.edits));
    }
    if writer.tables.has_safety_rules() {
        witnesses::add(writer.tables, &mut rollout);
    }
    put(writer, rollout);
    0
}

/// Returns the number of keys that it has written back.
fn stop(writer: &mut Writer<'_>, rollout: Rollout, why: &str) -> usize {
    let (error, is_undone, keys) = match (rollout.written(), rollout.conflict(&writer.tables.kv)) {
        (None, _) => (why.to_owned(), true, 0),
        (Some(_), None) => (why.to_owned(), true, write(writer, &rollout.edits).len()),
        (Some(_), Some(conflict)) if conflict == why && writer.tables.has_safety_rules() => {
            (format!("{why}, so it is not undone"), false, 0)
        }
        (Some(_), Some(conflict)) => (format!("{why}. It is not undone: {conflict}"), false, 0),
    };
    end(writer, rollout, error, is_undone);
    keys
}

fn end(writer: &mut Writer<'_>, mut rollout: Rollout, error: String, is_undone: bool) {
    rollout.end = Some(End {
        index: writer.index,
        error,
        is_undone,
    });
    let bare = |edit: &Edit| Edit {
        row: Arc::new(edit.row.without_value()),
        ..*edit
    };
    rollout.edits = Arc::new(rollout.edits.iter().map(bare).collect());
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
