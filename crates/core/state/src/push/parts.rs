//! Splits a push into entries of the log.

use std::sync::Arc;

use super::{Edit, PushCommand, RolloutPlan};
use crate::Key;
use crate::codec::encoded_bytes;

/// The size at which a push is split into several log entries, so that heartbeats and other writes
/// can pass between them.
const PART_BYTES: usize = 512 << 10;

/// Returns the commands of a push, in order. `id` must be random. Only the last command writes
/// keys.
pub fn commands(
    id: u64,
    prefix: Key,
    edits: Vec<Edit>,
    plan: Option<Arc<RolloutPlan>>,
) -> Vec<PushCommand> {
    let mut parts = Parts {
        id,
        prefix,
        commands: Vec::new(),
        offset: 0,
        edits: Vec::new(),
        bytes: encoded_bytes(&plan),
    };
    for edit in edits {
        parts.reserve(encoded_bytes(&edit));
        parts.edits.push(edit);
    }
    // The last command also carries the plan.
    parts.reserve(encoded_bytes(&plan));

    let mut commands = parts.commands;
    commands.push(PushCommand::Finish {
        id,
        prefix: parts.prefix,
        staged: parts.offset,
        edits: parts.edits,
        plan,
    });
    commands
}

/// A push that is being split into parts.
struct Parts {
    id: u64,
    prefix: Key,
    /// The commands of the parts that are complete.
    commands: Vec<PushCommand>,
    /// The number of edits in the complete parts.
    offset: u64,
    /// The edits of the part that is being filled.
    edits: Vec<Edit>,
    /// The size of the part that is being filled.
    bytes: usize,
}

impl Parts {
    /// Makes room for `bytes` more, and completes the present part first if they do not fit in it.
    fn reserve(&mut self, bytes: usize) {
        if self.bytes + bytes > PART_BYTES && !self.edits.is_empty() {
            let edits = std::mem::take(&mut self.edits);
            let next_offset = self.offset + edits.len() as u64;
            self.commands.push(PushCommand::Part {
                id: self.id,
                prefix: self.prefix.clone(),
                offset: self.offset,
                edits,
            });
            self.offset = next_offset;
            self.bytes = 0;
        }
        self.bytes += bytes;
    }
}
