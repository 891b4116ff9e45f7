//! An operator who saves backups at any server, and restores one of them now and then. As an agent
//! does, it repeats each entry until it has the outcome. Sometimes it stops in the middle.
//! Now and then it puts the cluster in standby for a few of its requests.

use std::collections::VecDeque;

use bytes::Bytes;
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::{Mode, SystemCommand};
use tribune_state::level::LEVEL_BACKUP;
use tribune_state::{Command, Index, Outcome};

use super::request::{Action, Response};
use crate::rng::Rng;
use crate::server::machine::Server;

/// The rates at which it begins a restore, and at which it gives one up.
const BEGINS_PER_MILLE: u32 = 50;
const STOPS_PER_MILLE: u32 = 10;
const PARTS_MAX: usize = 12;
/// The rates at which it begins a standby, and at which it ends one.
const STANDBY_PER_MILLE: u32 = 10;
const SERVES_PER_MILLE: u32 = 200;

#[derive(Debug, Default)]
pub struct Operator {
    /// The index and the rows of each backup.
    backups: Vec<(Index, Bytes)>,
    /// The rest of the restore that is under way.
    commands: VecDeque<BackupCommand>,
}

impl Operator {
    pub fn receive(&mut self, action: &Action, response: &Response) {
        if let (Action::Write(Command::Backup(sent)), Response::Wrote(outcome)) = (action, response)
            && self.commands.pop_front_if(|next| next == sent).is_some()
            && *outcome != Outcome::Done
        {
            self.commands.clear();
        }
    }
}

/// A change of the mode, if one is due. After the faults, the cluster must serve.
pub(super) fn change_of_mode(
    is_in_standby: bool,
    has_faults: bool,
    rng: &mut Rng,
) -> Option<Action> {
    let mode = match is_in_standby {
        true if !has_faults || rng.chance(SERVES_PER_MILLE) => Mode::Serving,
        false if has_faults && rng.chance(STANDBY_PER_MILLE) => Mode::Standby,
        _ => return None,
    };
    Some(Action::Write(Command::System(SystemCommand::Mode(mode))))
}

/// The next request of the operator, if it has one. `id` is unique.
pub(super) fn action(
    operator: &mut Operator,
    servers: &[Server],
    id: u64,
    rng: &mut Rng,
) -> Option<Action> {
    if rng.chance(STOPS_PER_MILLE) {
        operator.commands.clear();
    }
    if operator.commands.is_empty() && rng.chance(BEGINS_PER_MILLE) {
        let view = rng.pick(servers)?.process.as_ref()?.access.view();
        // Before its first session, the cluster may lack the node that sessions need.
        view.sessions()
            .iter()
            .next()
            .filter(|_| view.system().level >= LEVEL_BACKUP)?;
        let mut rows = Vec::new();
        view.backup_rows().for_each(|row| row.put(&mut rows));
        operator.backups.push((view.index(), rows.into()));

        let (index, rows) = rng.pick(&operator.backups)?;
        let size = rows.len() / (1 + rng.place(PARTS_MAX)) + 1;
        for (offset, part) in (0..).step_by(size).zip(rows.chunks(size)) {
            let bytes = rows.slice_ref(part);
            operator
                .commands
                .push_back(BackupCommand::Part { id, offset, bytes });
        }
        let bytes = rows.len() as u64;
        let scope = RestoreScope::All(*index);
        operator
            .commands
            .push_back(BackupCommand::Finish { id, bytes, scope });
    }
    Some(Action::Write(Command::Backup(
        operator.commands.front()?.clone(),
    )))
}
