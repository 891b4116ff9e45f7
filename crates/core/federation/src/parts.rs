//! Splits the changes of a copy into entries of the log. Rows that have changed together take
//! effect together, up to the size of one push.

use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_state::codec::encoded_bytes;
use tribune_state::copies::{CopyCommand, CopyScope, PartEnd, PlanPart, RowChange};
use tribune_state::{Command, Index};

use crate::Site;
use crate::site::command;

/// One entry has about this many bytes at most, or one longer row.
const PART_BYTES: usize = 256 << 10;
/// A push counts only its values, but these changes also have keys and versions.
const GROUP_BYTES_MAX: usize = 2 * PUSH_BYTES_MAX;

/// The commands of one plan. After one that fails, the others must be dropped.
pub(crate) struct Parts {
    scope: CopyScope,
    revision: Index,
    plan: u64,
    count: u64,
    pub commands: Vec<Command>,
}

impl Parts {
    pub fn new(site: Site<'_>, scope: &CopyScope) -> Parts {
        let stream = site.view.copies().streams().get(scope);
        let revision = stream.map(|stream| stream.revision).unwrap_or_default();
        Parts {
            scope: scope.clone(),
            revision,
            plan: site.random,
            count: 0,
            commands: Vec::new(),
        }
    }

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
            }
            self.push(
                batch,
                if is_full {
                    PartEnd::Apply
                } else {
                    PartEnd::Hold
                },
            );
        }
        self.push(Vec::new(), end);
    }

    fn push(&mut self, changes: Vec<RowChange>, end: PartEnd) {
        let Parts {
            revision,
            plan,
            count: number,
            ..
        } = *self;
        let part = PlanPart {
            scope: self.scope.clone(),
            revision,
            plan,
            number,
            changes,
            end,
        };
        self.commands.push(command(CopyCommand::Store(part)));
        self.count += 1;
    }
}

/// The items in order, in lists that each fit into an entry.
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
