//! Restores in the model. It does not read their bytes: a restore brings back the model of the
//! entry at which the backup was saved.

use std::mem::replace;

use tribune_ordering::CollectOrdered;
use tribune_state::Outcome;
use tribune_state::backup::{BackupCommand, RestoreScope};

use super::{Change, Expected, Model, Sessions};

#[derive(Clone, Debug, Default)]
pub struct Restores {
    /// The id of the restore under way, and its bytes so far.
    pub staged: Option<(u64, u64)>,
    finished: Option<u64>,
    /// Every session that ever began.
    pub sessions: Sessions,
}

pub(super) fn run(
    model: &mut Model,
    command: &BackupCommand,
    changes: &mut Vec<Change>,
) -> Expected {
    let Restores {
        staged, finished, ..
    } = &mut model.restores;
    let mut take = |id: &u64| {
        staged
            .take_if(|(staged, _)| staged == id)
            .map(|(_, bytes)| bytes)
    };
    match command {
        BackupCommand::Part { id, .. } | BackupCommand::Finish { id, .. }
            if *finished == Some(*id) => {}
        BackupCommand::Cancel { id } => _ = take(id),
        BackupCommand::Part { id, offset, bytes } => match take(id).unwrap_or(0) {
            have if have < *offset => return Expected::Any,
            have => *staged = Some((*id, have.max(offset + bytes.len() as u64))),
        },
        BackupCommand::Finish {
            id,
            bytes,
            scope: RestoreScope::All(index),
        } => {
            if take(id) != Some(*bytes) {
                return Expected::Any;
            }
            *finished = Some(*id);
            go_back(model, index.0, changes);
        }
        BackupCommand::Finish { .. } | BackupCommand::Schedule(_) => return Expected::Any,
    }
    Expected::Outcome(Outcome::Done)
}

fn go_back(model: &mut Model, to: u64, changes: &mut Vec<Change>) {
    let saved = model.past.at(to);
    let all = Default::default();
    let rows = saved
        .under(&all)
        .map(|(key, row)| (key.clone(), row.clone()))
        .collect_map();
    let sessions = saved
        .sessions()
        .map(|(id, _)| (id, model.restores.sessions[&id].clone()));
    for (id, session) in replace(&mut model.sessions, sessions.collect_map()) {
        let held = model
            .keys
            .rows
            .iter()
            .filter(|(_, row)| row.session == Some(id));
        let lost = held.filter(|(key, _)| rows.get(*key).is_none_or(|row| row.session != Some(id)));
        let released = lost.map(|(key, _)| key.clone()).collect();
        changes.push(Change::Ended {
            id,
            released,
            lock_delay_ms: session.lock_delay_ms,
        });
    }
    changes.extend(
        saved
            .sessions()
            .map(|(id, ttl_ms)| Change::Begun { id, ttl_ms }),
    );
    changes.extend(
        rows.keys()
            .chain(model.keys.rows.keys())
            .cloned()
            .map(Change::Key),
    );
    model.keys.rows = rows;
}
