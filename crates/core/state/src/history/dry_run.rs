//! Shows what a KV write would change, without making it. Such a dry run applies the write to a
//! copy of the tables, so it follows the rules of the real write.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::error::DryRunError;
use super::{KeyDiff, KeyOrPrefix};
use crate::kv::{self, KvCommand};
use crate::level::LEVEL_SAFETY;
use crate::store::{Tables, Writer};
use crate::{Index, Key, Outcome, Refusal, push};

/// A KV operation to simulate: an undo (resetting keys to earlier values) or a push (writing many
/// keys at one index). New variants go at the end, because the order is part of the encoding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum DryRunRequest {
    /// Resets keys to the values that they had at `index`. If `index` is `None`, it undoes the last
    /// change. If `cas` is given, the undo is refused if a key has changed after the index in
    /// `cas`.
    Undo {
        target: KeyOrPrefix,
        index: Option<Index>,
        cas: Option<Index>,
    },
    /// Asks whether a bulk write of keys under `prefix` would be refused because it conflicts with
    /// another write. With `cas`, a change under `prefix` after that index counts as a conflict,
    /// unless the key is in use as a lock. The request does not carry the keys and values to write,
    /// because they may be too large for a query.
    Push { prefix: Key, cas: Option<Index> },
}

impl DryRunRequest {
    /// Returns the key or prefix that the simulated operation would write. A dry run changes
    /// nothing, but still requires ACL permission to write those keys.
    pub(crate) fn target(&self) -> KeyOrPrefix {
        match self {
            DryRunRequest::Undo { target, .. } => target.clone(),
            DryRunRequest::Push { prefix, .. } => KeyOrPrefix::prefix(prefix.clone()),
        }
    }

    /// Simulates the requested KV operation on a copy of `tables`, and returns the keys that would
    /// change, or the reason why the operation would be refused.
    ///
    /// For `DryRunRequest::Push`, the returned list is always empty. That request only asks whether
    /// a bulk write under a prefix would be allowed, and does not include the keys to write.
    pub(super) fn run(
        &self,
        tables: &Tables,
        current_index: Index,
    ) -> Result<Vec<KeyDiff>, Refusal> {
        // A dry run tells the client whether an undo or a bulk write of keys would be refused, for
        // example because another bulk write to the same keys is in progress. The real write makes
        // some of those checks only from the log format `LEVEL_SAFETY` on. Before that, a dry run
        // could not predict the write's outcome, so refuse the dry run.
        if !tables.has_safety_rules() {
            return Err(Refusal::Level {
                have: tables.system.level.0,
                need: LEVEL_SAFETY.0,
            });
        }
        let mut copy = tables.clone();
        let next_index = Index(current_index.0 + 1);
        let mut writer = Writer::new(&mut copy, next_index);
        match self {
            DryRunRequest::Undo { target, index, cas } => {
                super::write::undo(&mut writer, target, *index, *cas)?;
            }
            DryRunRequest::Push { prefix, cas } => push::rules::allow_push(tables, prefix, *cas)?,
        }
        Ok(changes(writer))
    }
}

/// Returns the keys that a single KV command would change, or why it would fail.
pub(super) fn dry_run(
    tables: &Tables,
    current_index: Index,
    command: &KvCommand,
) -> Result<Vec<KeyDiff>, DryRunError> {
    let row = tables.kv.get(command.key());
    let mut copy = tables.clone();
    let next_index = Index(current_index.0 + 1);
    let mut writer = Writer::new(&mut copy, next_index);
    match (kv::apply(&mut writer, command), command) {
        (Outcome::Refused(refusal), _) => return Err(DryRunError::Refused(refusal)),
        // `Flag(false)` means that the command's condition does not hold.
        (Outcome::Flag(false), KvCommand::Lock(..)) => {
            return Err(DryRunError::LockHeld);
        }
        (Outcome::Flag(false), KvCommand::Unlock(..)) => {
            return Err(DryRunError::LockNotHeld);
        }
        (Outcome::Flag(false), _) => {
            let current = row.map_or(Index(0), |row| row.modify_index);
            return Err(DryRunError::StaleIndex { current });
        }
        _ => {}
    }
    Ok(changes(writer))
}

/// Returns the old and new row of each key that `writer` has changed.
fn changes(writer: Writer<'_>) -> Vec<KeyDiff> {
    let changes = writer.keys.into_iter().filter_map(|(before, after)| {
        let either_row = before.as_ref().or(after.as_ref())?;
        Some(KeyDiff {
            key: either_row.key_owned(),
            before,
            after,
        })
    });
    changes.collect()
}
