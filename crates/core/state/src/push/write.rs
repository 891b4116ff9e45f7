//! Applies the commands of pushes. A push writes many KV keys atomically.
//!
//! A push that is too large for one command arrives in `Part` commands. It is *incomplete*, and its
//! edits wait in the table `staged`, until `Finish` arrives.
//!
//! A push with a plan becomes a *rollout*, whose id is the log index at which it began. Each step
//! of the plan shows the new values to more nodes, and `Pass` begins the next step. After the
//! plan's steps, a final step writes the keys. `Stop` ends a rollout early, and undoes that write.
//!
//! `Rollout::edits` holds the new values until the final step, and then the edits that undo them.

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

/// The stored parts of a push are dropped if its next part does not arrive within this time.
const PAUSE_MS_MAX: u64 = 60_000;
/// The maximum number of pushes that may be waiting for further parts at the same time.
const INCOMPLETE_MAX: usize = 64;
/// A push (an atomic write of many keys) that is too large for one log entry arrives in parts,
/// which are stored until the last one arrives. This limits the total size of all stored parts.
///
/// The size includes key names, whereas `PUSH_BYTES_MAX` counts only values. The limit leaves room
/// for four pushes of the maximum size, plus half as much again for their key names.
const INCOMPLETE_BYTES_MAX: u64 = 6 * PUSH_BYTES_MAX as u64;
/// The maximum number of rollouts that may run at the same time.
const RUNNING_MAX: usize = 8;
/// How many rollouts stay in the state after they have finished or been stopped.
const ENDED_MAX: usize = 16;
/// The modify index that stands for a key that does not exist.
const NO_SUCH_KEY: Index = Index(0);
/// A large write of many KV keys (a push) is sent in parts. This is the error if a part arrives and
/// the earlier parts are not all stored, usually because they were discarded after a long pause.
const PART_MISSING: &str = "a part of the push is missing: it has paused for too long";

/// A command for a push, which writes many KV keys atomically, or for a rollout, which is a
/// push that reaches the nodes in steps. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PushCommand {
    /// Stores one part of a multi-key write that is too large for a single command. `id` is a
    /// random id that all parts share, and `offset` is the number of edits in the earlier parts.
    /// Repeating a part has no effect.
    Part {
        id: u64,
        prefix: Key,
        offset: u64,
        edits: Vec<Edit>,
    },
    /// Completes a multi-key write. The write consists of the edits that earlier `Part` commands
    /// have stored, followed by `edits`; `staged` is the number of stored edits. If `plan` is
    /// `None`, the keys are written at once. Otherwise the new values reach the nodes in the steps
    /// that `plan` lists.
    Finish {
        id: u64,
        prefix: Key,
        staged: u64,
        edits: Vec<Edit>,
        plan: Option<Arc<RolloutPlan>>,
    },
    /// Records that step number `step` of the rollout `id` has succeeded, so that the next step can
    /// begin. Steps are counted from 1.
    Pass { id: Index, step: u64 },
    /// Stops and undoes the rollout that is running for `prefix`. If `id` is given, the
    /// rollout must also have that id.
    Stop {
        prefix: Key,
        id: Option<Index>,
        why: String,
    },
    /// Records, for each listed node, the KV prefixes that the node watches for new values. An
    /// empty set removes the node's record.
    Follow(Vec<(NodeName, BTreeSet<Key>)>),
    /// The check-and-set form of `Finish`: the push is refused if a key under `prefix` has changed
    /// after the index `cas`. Keys that are in use as locks do not count.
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
    /// Adds the check-and-set index `cas` to a `Finish` command, which turns it into `FinishIf`. If
    /// `cas` is `None` or the command is of another kind, returns the command unchanged.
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

/// Applies a `PushCommand`. `by` holds the author and the reason that the KV history will record
/// for this log entry. If the entry writes the keys at the end of a rollout, `by` is
/// replaced by the author and reason with which the rollout was started.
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

/// Applies one command of a push, and returns the number of keys for the client's response.
///
/// - `Finish` and `FinishIf` return the number of keys that the push changes, even if a rollout
///   writes them only later.
/// - `Stop` returns the number of keys that get their old values back.
/// - All other commands return 0.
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
        } => {
            store_part(writer.tables, *id, prefix, *offset, edits)?;
            Ok(0)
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
            // This command completes a write of many KV keys, whose earlier parts are buffered in
            // the tables. Take those parts out first, so that their memory is freed even if the
            // write is refused below.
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
            if let Some(rollout) = find_running(writer.tables, is_at_step) {
                advance(writer, rollout, by);
            }
            Ok(0)
        }
        PushCommand::Stop { prefix, id, why } => {
            let is_named = |rollout: &Rollout| {
                rollout.prefix == *prefix && id.is_none_or(|id| id == rollout.id)
            };
            // `why` explains why the rollout is being stopped, and may quote a secret KV value. So
            // it is stored only as the rollout's error message, which ACLs guard strictly. The
            // sender of the `Stop` command may have put the same text in `by.reason`, which more
            // callers can read in the KV history. Both branches therefore overwrite `by.reason`.
            if let Some(rollout) = find_running(writer.tables, is_named) {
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
            record_follows(writer.tables, nodes);
            Ok(0)
        }
    }
}

/// Records the KV prefixes that each node watches. An empty set removes the record of its node.
fn record_follows(tables: &mut Tables, nodes: &[(NodeName, BTreeSet<Key>)]) {
    let follows = &mut tables.pushes.follows;
    for (node, prefixes) in nodes {
        if prefixes.is_empty() {
            follows.remove(&node.folded());
        } else {
            follows.insert(node.folded(), Arc::new(prefixes.clone()));
        }
    }
}

/// Returns a copy of the first running rollout that `is_wanted` accepts.
fn find_running(tables: &Tables, is_wanted: impl Fn(&Rollout) -> bool) -> Option<Rollout> {
    let found = tables.pushes.running().find(|rollout| is_wanted(rollout))?;
    Some(Rollout::clone(found))
}

/// Drops the stored parts of each multi-key write whose sender has sent no further part for
/// `PAUSE_MS_MAX`. Call this for every log entry.
pub(crate) fn drop_abandoned(tables: &mut Tables) {
    if tables.pushes.staged.is_empty() {
        return;
    }
    let now_ms = tables.system.running_ms();
    let incomplete_pushes = tables.pushes.staged.clone();
    for (id, push) in incomplete_pushes.iter() {
        // `push` is a large KV write that arrives in parts, and `push.wall_ms` is when its latest
        // part arrived, by the same clock as `now_ms`. After a long pause, assume that the sender
        // has given up, and free the buffered parts.
        if now_ms.abs_diff(push.wall_ms) > PAUSE_MS_MAX {
            tables.pushes.staged.remove(id);
        }
    }
}

/// Ends all running rollouts without writing any key. A restore from a backup calls this,
/// because it replaces the keys that the rollouts would change.
pub(crate) fn stop_all(writer: &mut Writer<'_>) {
    let running: Vec<_> = writer.tables.pushes.running().cloned().collect();
    for rollout in running {
        let rollout = Arc::unwrap_or_clone(rollout);
        end(writer, rollout, Ending::Undone(errors::RESTORED.to_owned()));
    }
}

/// Stores one part of a large multi-key write until the `Finish` command completes that write.
fn store_part(
    tables: &mut Tables,
    id: u64,
    prefix: &Key,
    offset: u64,
    edits: &[Edit],
) -> Result<(), Refusal> {
    let incomplete_pushes = &mut tables.pushes.staged;
    let earlier_parts = incomplete_pushes
        .get(&id)
        .filter(|push| push.prefix == *prefix);
    let stored_edits = earlier_parts.map_or(0, |push| push.edits.len() as u64);
    let is_repeated_part = offset < stored_edits;
    if is_repeated_part {
        return Ok(());
    }
    let is_id_of_other_push = earlier_parts.is_none() && incomplete_pushes.contains_key(&id);
    if offset > stored_edits || is_id_of_other_push {
        return Err(Refusal::Invalid(PART_MISSING.to_owned()));
    }

    // Take the earlier parts out, and put them back only if the new part is accepted. A push that
    // exceeds a size limit is thus discarded, and does not keep using buffer space.
    let mut push = incomplete_pushes.remove(&id).unwrap_or_default();
    push.prefix = prefix.clone();
    // Despite the field's name, this is the cluster's running time, which `drop_abandoned` uses.
    push.wall_ms = tables.system.running_ms();
    push.bytes += encoded_bytes(&edits) as u64;
    let others_bytes: u64 = incomplete_pushes.values().map(|other| other.bytes).sum();
    if incomplete_pushes.len() >= INCOMPLETE_MAX || push.bytes + others_bytes > INCOMPLETE_BYTES_MAX
    {
        return Err(Refusal::Conflict(
            "too many large pushes are under way".to_owned(),
        ));
    }
    Arc::make_mut(&mut push.edits).extend_from_slice(edits);
    check_size(&push.edits)?;
    incomplete_pushes.insert(id, push);
    Ok(())
}

fn check_size(edits: &[Edit]) -> Result<(), Refusal> {
    let bytes: usize = edits.iter().map(|edit| edit.row.value().len()).sum();
    if edits.len() <= PUSH_KEYS_MAX && bytes <= PUSH_BYTES_MAX {
        return Ok(());
    }
    let limits = format!("{PUSH_KEYS_MAX} keys and {PUSH_BYTES_MAX} bytes");
    Err(Refusal::Invalid(format!("a push has at most {limits}")))
}

/// Returns all edits of a push, an atomic write of many keys that may have arrived in several
/// parts. Takes the edits of the earlier parts out of the buffer for `id`, appends `last_edits`,
/// and validates the result.
///
/// Edits to keys that are in use as locks are dropped without an error, so that the push does not
/// disturb the programs that hold those locks.
fn take_edits(
    tables: &mut Tables,
    id: u64,
    prefix: &Key,
    expected_stored_edits: u64,
    last_edits: &[Edit],
) -> Result<Vec<Edit>, Refusal> {
    let incomplete_pushes = &mut tables.pushes.staged;
    let has_parts = incomplete_pushes
        .get(&id)
        .is_some_and(|push| push.prefix == *prefix);
    let parts = if has_parts {
        incomplete_pushes.remove(&id)
    } else {
        None
    };
    let mut edits = parts
        .map(|push| Arc::unwrap_or_clone(push.edits))
        .unwrap_or_default();
    if edits.len() as u64 != expected_stored_edits {
        return Err(Refusal::Invalid(PART_MISSING.to_owned()));
    }
    edits.extend_from_slice(last_edits);
    let mut edits = check_edits(prefix, edits, |key| tables.kv.get(key))?;
    edits.retain(|edit| locks::allows(tables, edit));
    Ok(edits)
}

/// Validates the edits of a multi-key write, and returns those that really change a key, sorted by
/// key. In each returned edit, `expected` is set to the key's current modify index, or to 0 if the
/// key does not exist.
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
    check_keys(prefix, &edits)?;
    if let Some(message) = conflict(&edits, &row_of) {
        return Err(Refusal::Conflict(message));
    }

    edits.retain_mut(|edit| {
        let row = row_of(&edit.row.key_owned());
        edit.expected = Some(row.map_or(NO_SUCH_KEY, |row| row.modify_index));
        !is_same(row, edit.after())
    });
    Ok(edits)
}

/// Checks that each key starts with `prefix`, is not empty, and occurs only once.
fn check_keys(prefix: &Key, sorted_edits: &[Edit]) -> Result<(), Refusal> {
    let mut previous: &[u8] = &[];
    for key in sorted_edits.iter().map(|edit| edit.row.key()) {
        let invalid = |problem: &str| {
            Refusal::Invalid(format!("{:?} {problem}", String::from_utf8_lossy(key)))
        };
        if !key.starts_with(&prefix.0) {
            return Err(invalid("does not begin with the prefix"));
        }
        if key.is_empty() {
            return Err(invalid("is no key"));
        }
        if key == previous {
            return Err(invalid("is in the push twice"));
        }
        previous = key;
    }
    Ok(())
}

/// Writes the edits to the keys, and returns the edits that would undo that.
fn write_edits(writer: &mut Writer<'_>, edits: &[Edit]) -> Vec<Edit> {
    // Skip keys that are locked by a session. `take_edits` normally removes them, but a rollout may
    // have started before the cluster was upgraded to a version that protects locked keys.
    let edits: Vec<&Edit> = edits
        .iter()
        .filter(|edit| locks::allows(writer.tables, edit))
        .collect();

    let mut undo_edits = Vec::with_capacity(edits.len());
    for edit in edits {
        let key = edit.row.key_owned();
        let before = writer.tables.kv.get(&key).cloned();
        kv::replace(writer, &key, edit.after().map(Arc::as_ref));
        let new_modify_index = if edit.is_delete {
            NO_SUCH_KEY
        } else {
            writer.index
        };
        undo_edits.push(Edit {
            is_delete: before.is_none(),
            row: before.unwrap_or(edit.row.clone()),
            expected: Some(new_modify_index),
        });
    }
    undo_edits
}

/// Starts a rollout, which sends `edits` to the nodes in the steps that `plan` lists.
/// Returns the number of keys that the whole rollout changes.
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

    // A rollout stops if a node's health check turns critical. Remember the checks that are
    // critical already, so that they do not stop it.
    let already_critical =
        critical_checks(catalog).filter(|(node, _)| pushes.follows.contains_key(*node));
    // `scope` is the key prefix that a caller must be allowed to read in order to see the rollout's
    // error message. Leave it unset below the log format `LEVEL_SAFETY`, so that entries of older
    // versions give the same result when replayed.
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
            already_critical
                .map(|(node, check)| (node.clone(), check.clone()))
                .collect(),
        ),
        edits: Arc::new(edits),
        witnesses: Arc::default(),
        scope,
    };
    // Start the rollout's first step. `advance` may overwrite its last argument with the rollout's
    // author, so that the KV history names that author. Here `by` is that author already, so a
    // temporary clone will do.
    advance(writer, rollout, &mut by.clone());
    Ok(keys)
}

/// Moves a rollout of new KV values on to its next step, or marks it as completed if the
/// final step has passed. If an unrelated write has changed one of the rollout's keys before the
/// final step, the rollout is stopped instead.
fn advance(writer: &mut Writer<'_>, mut rollout: Rollout, by: &mut Authorship) {
    let has_passed_final_step = rollout.written().is_some();
    if has_passed_final_step {
        end(writer, rollout, Ending::Completed);
        return;
    }
    // The keys must still be as they were when the rollout began.
    if let Some(conflict) = rollout.conflict(&writer.tables.kv) {
        stop(writer, rollout, &conflict);
        return;
    }

    // The final step, which follows the plan's steps, writes the values to the KV store.
    let is_final_step = rollout.begun.len() == rollout.plan.steps.len();
    rollout.begun.push(writer.index);
    if is_final_step {
        // The KV history attributes the write to whoever started the rollout.
        by.clone_from(&rollout.by);
        let undo_edits = write_edits(writer, &rollout.edits);
        rollout.edits = Arc::new(undo_edits);
    }
    // Record the nodes that have been sent the new values, and their services: if one later
    // disappears from the catalog, the values may be the cause. Skip this below the log format
    // `LEVEL_SAFETY`, so that entries of older versions give the same result when replayed.
    if writer.tables.has_safety_rules() {
        witnesses::add(writer.tables, &mut rollout);
    }
    put(writer, rollout);
}

/// Stops a rollout. If the rollout has already written its keys, their old values are
/// restored, unless another write has changed one of the keys since. Returns the number of restored
/// keys.
fn stop(writer: &mut Writer<'_>, rollout: Rollout, cause: &str) -> usize {
    if rollout.written().is_none() {
        end(writer, rollout, Ending::Undone(cause.to_owned()));
        return 0;
    }

    // The keys must still be as the rollout has written them. Otherwise, restoring the old values
    // would overwrite an unrelated write.
    if let Some(conflict) = rollout.conflict(&writer.tables.kv) {
        // `conflict` says which key an unrelated write has changed. If that is also why the rollout
        // stops (`cause`), say it only once. Older versions of Tribune say it twice, and all
        // servers must store the same message, so this needs the log format `LEVEL_SAFETY`.
        let error = if conflict == cause && writer.tables.has_safety_rules() {
            format!("{cause}, so it is not undone")
        } else {
            format!("{cause}. It is not undone: {conflict}")
        };
        end(writer, rollout, Ending::NotUndone(error));
        return 0;
    }

    // When the rollout wrote its values to the KV store, `rollout.edits` was replaced by the edits
    // that restore the old values. Apply those edits.
    let restored_keys = write_edits(writer, &rollout.edits).len();
    end(writer, rollout, Ending::Undone(cause.to_owned()));
    restored_keys
}

/// How a rollout ends. The strings are error messages.
enum Ending {
    Completed,
    /// The rollout was stopped, and the keys have their old values.
    Undone(String),
    /// The rollout was stopped after writing its keys. The old values were not put back, because an
    /// unrelated write has since changed one of the keys.
    NotUndone(String),
}

/// Marks a rollout as ended. If more than `ENDED_MAX` ended rollouts are then stored,
/// removes the oldest.
fn end(writer: &mut Writer<'_>, mut rollout: Rollout, ending: Ending) {
    let is_undone = matches!(ending, Ending::Undone(_));
    let error = match ending {
        Ending::Completed => String::new(),
        Ending::Undone(error) | Ending::NotUndone(error) => error,
    };
    rollout.end = Some(End {
        index: writer.index,
        error,
        is_undone,
    });
    // An ended rollout keeps the names of its keys, but not their values.
    let without_value = |edit: &Edit| Edit {
        row: Arc::new(edit.row.without_value()),
        ..*edit
    };
    rollout.edits = Arc::new(rollout.edits.iter().map(without_value).collect());
    rollout.critical = Arc::default();
    rollout.witnesses = Arc::default();
    put(writer, rollout);
    // The rollout's error message can include a program's output, and so may quote KV values. Erase
    // it if it might quote a key whose history is turned off, because such values must not be kept.
    let further_keys_to_erase = None;
    errors::purge(writer.tables, further_keys_to_erase);
    evict_oldest_ended(writer.tables);
}

/// Removes the rollout that ended first, if more than `ENDED_MAX` ended rollouts are stored.
fn evict_oldest_ended(tables: &mut Tables) {
    let pushes = &mut tables.pushes;
    let ended = pushes
        .rollouts
        .values()
        .filter_map(|rollout| Some((rollout.end.as_ref()?.index, rollout.id)));
    let ended: Vec<(Index, Index)> = ended.collect();
    if ended.len() > ENDED_MAX
        && let Some((ended_at, id)) = ended.iter().min()
    {
        // A blocking query for rollouts reports the highest index among them, but at least `floor`.
        // Set `floor` to the index at which this rollout ended, so that removing the rollout does
        // not lower the reported index.
        pushes.floor = *ended_at;
        pushes.rollouts.remove(id);
    }
}

/// Stores `rollout`, and updates `rollout.scope`, the key prefix that a caller must be allowed to
/// read in order to see the rollout's error message.
///
/// That message can come from a node, and can quote any key that the node watches. So if the scope
/// is `app/db/` and some node watches `app/`, the scope is widened to `app/`.
fn put(writer: &mut Writer<'_>, mut rollout: Rollout) {
    if let Some(scope) = &mut rollout.scope {
        let watched_prefixes = writer
            .tables
            .pushes
            .follows
            .values()
            .flat_map(|prefixes| prefixes.iter());
        // `min` finds the widest watched prefix that contains `scope`, because a prefix sorts
        // before its extensions.
        let widest = watched_prefixes
            .filter(|prefix| scope.0.starts_with(&prefix.0))
            .min();
        *scope = widest.unwrap_or(scope).clone();
    }
    writer
        .tables
        .pushes
        .rollouts
        .insert(rollout.id, Arc::new(rollout));
    writer.events.push(Event::Rollout);
}
