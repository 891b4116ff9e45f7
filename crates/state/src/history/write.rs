//! Undo, and the writes that limit or purge the history.

use serde::{Deserialize, Serialize};

use super::past;
use super::read::KeyDiff;
use super::rows::{Limits, Target};
use super::tables::{CHANGES_MAX, RULES_MAX};
use crate::ids::{Index, Key};
use crate::kv;
use crate::outcome::{Outcome, Refusal};
use crate::store::Writer;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryCommand {
    /// Writes keys as they were at `index`; without one, before their last change. With `cas`, none
    /// of them may have changed after that index. A prefix leaves out the keys of sessions.
    Undo { target: Target, index: Option<Index>, cas: Option<Index> },
    /// Forgets the old values of keys. Their times and authors stay.
    Purge(Target),
    /// Sets the limits of a prefix, or removes them.
    Limit(Key, Option<Limits>),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &HistoryCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(keys) => Outcome::Written { index: writer.index, keys: keys as u64 },
        Err(why) => Outcome::Refused(why),
    }
}

/// Returns the number of keys.
fn try_apply(writer: &mut Writer<'_>, command: &HistoryCommand) -> Result<usize, Refusal> {
    let history = &mut writer.tables.history;
    match command {
        HistoryCommand::Undo { target, index, cas } => undo(writer, target, *index, *cas),
        HistoryCommand::Purge(target) => Ok(history.purge(target)),
        HistoryCommand::Limit(_, Some(limits)) if limits.changes > CHANGES_MAX => {
            Err(Refusal::Invalid(format!("a key has at most {CHANGES_MAX} versions")))
        }
        HistoryCommand::Limit(prefix, limits) => {
            let is_new = limits.is_some() && history.rule_of(&prefix.0).prefix != *prefix;
            if is_new && history.groups.len() >= RULES_MAX {
                return Err(Refusal::Invalid(format!("at most {RULES_MAX} prefixes have limits")));
            }
            history.set_rule(writer.index, prefix, *limits);
            Ok(0)
        }
    }
}

fn undo(
    writer: &mut Writer<'_>,
    target: &Target,
    index: Option<Index>,
    cas: Option<Index>,
) -> Result<usize, Refusal> {
    let tables = &*writer.tables;
    if let Some(cas) = cas {
        let has_history = |key: &[u8]| tables.history.rule_of(key).limits.changes > 0;
        let newest = target.newest(tables, has_history).max(tables.backup.history.restored);
        if newest > cas {
            let (key, newest) = (target.key.to_string(), newest.0);
            return Err(Refusal::Conflict(format!("{key:?} has changed at index {newest}")));
        }
    }
    let index = index.map_or_else(|| past::before_last(tables, target), Ok);
    let index = index.map_err(Refusal::Invalid)?;
    if index >= writer.index {
        return Err(Refusal::Invalid(format!("index {} is in the future", index.0)));
    }
    let mut differences = past::diff(tables, target, (index, None)).map_err(Refusal::Invalid)?;
    // A lock must not end, and the key of an ended session must not return.
    differences.retain(|KeyDiff { before, after, .. }| {
        !target.is_prefix || before.iter().chain(after).all(|row| row.session().is_none())
    });
    for difference in &differences {
        kv::replace(writer, &difference.key, difference.before.as_deref());
    }
    Ok(differences.len())
}
