//! Splits the changes of a copy into entries of the Raft log. Rows that changed together in the
//! source take effect together here, as long as they are no larger than one push of keys.

use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_state::codec::encoded_bytes;
use tribune_state::copies::{CopyCommand, CopyScope, PartEnd, PlanPart, RowChange};
use tribune_state::{Command, Index};

use crate::ServerContext;
use crate::context::command;

/// The approximate size limit of one log entry. A single row that is larger gets its own entry.
const PART_BYTES: usize = 256 << 10;
/// The size limit for replicated changes that are applied atomically. It is twice the limit for one
/// atomic write of many keys (`PUSH_BYTES_MAX`). That limit counts only values, while this one also
/// counts keys and versions.
const GROUP_BYTES_MAX: usize = 2 * PUSH_BYTES_MAX;

/// The sequence of Raft commands that stores one set of replicated changes. If one command fails,
/// the remaining ones must be dropped.
pub(crate) struct Parts {
    scope: CopyScope,
    revision: Index,
    plan_id: u64,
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
            plan_id: context.random,
            next_number: 0,
            commands: Vec::new(),
        }
    }

    /// Splits `changes` into Raft commands, and appends those to `self.commands`. `end` says what
    /// happens once the last of them is stored.
    pub fn add(&mut self, changes: Vec<RowChange>, end: PartEnd) {
        let mut batches = batches(changes).into_iter().peekable();
        let mut rows = 0;
        let mut bytes = 0;
        while let Some(batch) = batches.next() {
            if batches.peek().is_none() {
                return self.push(batch, end);
            }
            rows += batch.len();
            bytes += encoded_bytes(&batch);
            let is_full = rows > PUSH_KEYS_MAX || bytes > GROUP_BYTES_MAX;
            if is_full {
                rows = 0;
                bytes = 0;
                self.push(batch, PartEnd::Apply);
            } else {
                self.push(batch, PartEnd::Hold);
            }
        }
        self.push(Vec::new(), end);
    }

    fn push(&mut self, changes: Vec<RowChange>, end: PartEnd) {
        let part = PlanPart {
            scope: self.scope.clone(),
            revision: self.revision,
            plan: self.plan_id,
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
    let mut bytes = 0;
    for item in items {
        let size = encoded_bytes(&item);
        bytes += size;
        match batches.last_mut() {
            Some(batch) if bytes <= PART_BYTES => batch.push(item),
            _ => {
                batches.push(vec![item]);
                bytes = size;
            }
        }
    }
    batches
}
