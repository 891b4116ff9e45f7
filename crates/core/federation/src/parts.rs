//! Splits the changes that are replicated from another datacenter into entries of the Raft log.
//!
//! Each entry is one *part*. Parts that end with `PartEnd::Hold` are set aside, and take effect
//! together with the next part that does not; such a run of parts is a *group*. So rows that
//! changed together in the source take effect together here, unless they exceed a group's limits.

use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_state::codec::encoded_bytes;
use tribune_state::replication::{CopyCommand, CopyScope, PartEnd, PlanPart, RowChange};
use tribune_state::{Command, Index};

use crate::ServerContext;
use crate::context::command;

/// The approximate size limit of one log entry. A single row that is larger gets its own entry.
const PART_BYTES: usize = 256 << 10;
/// Changes that are replicated from another datacenter take effect atomically, up to this size and
/// up to `PUSH_KEYS_MAX` rows. A larger set of changes is applied in several steps.
///
/// The limit is twice that for one atomic write of many keys (`PUSH_BYTES_MAX`), so that such a
/// write stays atomic when it is replicated. The factor is needed because `PUSH_BYTES_MAX` counts
/// only values, while this limit also counts keys and versions.
const GROUP_BYTES_MAX: usize = 2 * PUSH_BYTES_MAX;

/// The sequence of Raft commands that stores one set of replicated changes. If one command fails,
/// the remaining ones must be dropped.
pub(crate) struct Parts {
    /// Which rows are replicated.
    scope: CopyScope,
    /// The index at which the replicated rows had last changed when these commands were computed.
    /// The commands are rejected if the rows have changed since then.
    revision: Index,
    /// A random id that is put into every command in `commands`. It lets the state machine tell
    /// these commands apart from those of another attempt to store replicated changes.
    attempt_id: u64,
    /// Replicated changes are split across several Raft commands, which are numbered from 0. This
    /// is the number for the next command.
    next_number: u64,
    pub commands: Vec<Command>,
}

impl Parts {
    pub fn new(context: ServerContext<'_>, scope: &CopyScope) -> Parts {
        let stream = context.view.copies().streams().get(scope);
        let revision = stream.map(|stream| stream.revision).unwrap_or_default();
        Parts {
            scope: scope.clone(),
            revision,
            attempt_id: context.random,
            next_number: 0,
            commands: Vec::new(),
        }
    }

    /// Splits `changes` into parts, and appends one Raft command for each to `self.commands`.
    ///
    /// `end` says what the state machine does at the last part: apply the changes, or apply them
    /// and also record how far replication has got. Do not pass `PartEnd::Hold`, which sets changes
    /// aside to be applied later. This function limits how much is set aside, and does not count
    /// what an earlier call has left.
    pub fn add(&mut self, changes: Vec<RowChange>, end: PartEnd) {
        let mut parts = batches(changes).into_iter().peekable();
        let mut group_rows = 0;
        let mut group_bytes = 0;
        while let Some(part) = parts.next() {
            let is_last = parts.peek().is_none();
            if is_last {
                self.push(part, end);
                return;
            }
            group_rows += part.len();
            group_bytes += encoded_bytes(&part);
            let is_group_full = group_rows > PUSH_KEYS_MAX || group_bytes > GROUP_BYTES_MAX;
            if is_group_full {
                group_rows = 0;
                group_bytes = 0;
                self.push(part, PartEnd::Apply);
            } else {
                self.push(part, PartEnd::Hold);
            }
        }
        // We get here only if there were no changes to store. Still add one empty Raft command,
        // because the argument `end` may carry a new replication position that has to be stored.
        self.push(Vec::new(), end);
    }

    fn push(&mut self, changes: Vec<RowChange>, end: PartEnd) {
        let part = PlanPart {
            scope: self.scope.clone(),
            revision: self.revision,
            plan: self.attempt_id,
            number: self.next_number,
            changes,
            end,
        };
        self.commands.push(command(CopyCommand::Store(part)));
        self.next_number += 1;
    }
}

/// Splits `items`, in order, into batches that each fit into one log entry.
pub(crate) fn batches<T: serde::Serialize>(items: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let mut batches = Vec::<Vec<T>>::new();
    let mut batch_bytes = 0;
    for item in items {
        let item_bytes = encoded_bytes(&item);
        batch_bytes += item_bytes;
        match batches.last_mut() {
            Some(batch) if batch_bytes <= PART_BYTES => batch.push(item),
            _ => {
                batches.push(vec![item]);
                batch_bytes = item_bytes;
            }
        }
    }
    batches
}
