//! Splits a push (an atomic write of many keys) into entries of the Raft log. `Part` commands
//! buffer the edits on the servers, and one `Finish` command applies them all.

use std::sync::Arc;

use super::{Edit, PushCommand, RolloutPlan};
use crate::Key;
use crate::codec::encoded_bytes;

/// A bulk write of keys is split into log entries of about this size, so that heartbeats and other
/// writes can pass between them.
const PART_BYTES: usize = 512 << 10;

/// Splits a bulk write of keys into Raft commands, which must be proposed in order. The earlier
/// commands only buffer their edits under `id`, which must be random. The keys do not change before
/// the last command.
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
        staged_count: 0,
        edits: Vec::new(),
        bytes: encoded_bytes(&plan),
    };
    for edit in edits {
        parts.reserve(encoded_bytes(&edit));
        parts.edits.push(edit);
    }
    // The `Finish` command below carries the remaining edits and also `plan`, the optional schedule
    // for delivering the new KV values to the nodes in steps. Reserve room for `plan`, so that the
    // command does not become too large.
    parts.reserve(encoded_bytes(&plan));

    let mut commands = parts.commands;
    commands.push(PushCommand::Finish {
        id,
        prefix: parts.prefix,
        staged: parts.staged_count,
        edits: parts.edits,
        plan,
    });
    commands
}

/// The state for splitting a bulk write of keys into several log entries.
struct Parts {
    id: u64,
    prefix: Key,
    /// The `PushCommand::Part` commands that have been built so far. Each carries one portion of a
    /// large atomic write of keys. The servers buffer the portions until a final command applies
    /// them all at once.
    commands: Vec<PushCommand>,
    /// The total number of key writes and deletions in `commands`.
    staged_count: u64,
    /// A bulk write that is too large for one Raft log entry is split into several commands. These
    /// are the key writes and deletions for the command that is currently being filled.
    edits: Vec<Edit>,
    /// The encoded size, so far, of the Raft command that is being filled with `edits`.
    bytes: usize,
}

impl Parts {
    /// Makes room for `bytes` more bytes in the Raft command that is being filled. If the command
    /// would grow beyond `PART_BYTES`, it is added to `commands` as it is, and a new one is
    /// started.
    fn reserve(&mut self, bytes: usize) {
        if self.bytes + bytes > PART_BYTES && !self.edits.is_empty() {
            let edits = std::mem::take(&mut self.edits);
            let edit_count = edits.len() as u64;
            self.commands.push(PushCommand::Part {
                id: self.id,
                prefix: self.prefix.clone(),
                offset: self.staged_count,
                edits,
            });
            self.staged_count += edit_count;
            self.bytes = 0;
        }
        self.bytes += bytes;
    }
}
