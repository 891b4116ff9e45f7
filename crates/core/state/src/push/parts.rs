//! Splits a push into entries of the log.

use std::sync::Arc;

use super::{Edit, PushCommand, RolloutPlan};
use crate::Key;
use crate::codec::encoded_bytes;

/// The bytes of one entry. Heartbeats and other writes pass between two of them.
const PART_BYTES: usize = 512 << 10;

/// The commands of a push with a random id, in order. Only the last one writes keys.
pub fn commands(
    id: u64,
    prefix: Key,
    edits: Vec<Edit>,
    plan: Option<Arc<RolloutPlan>>,
) -> Vec<PushCommand> {
    let mut commands = Vec::new();
    let mut offset = 0;
    let mut part = Vec::new();
    let mut bytes = encoded_bytes(&plan);
    for edit in edits.into_iter().map(Some).chain([None]) {
        let more = edit
            .as_ref()
            .map_or_else(|| encoded_bytes(&plan), encoded_bytes);
        if bytes + more > PART_BYTES && !part.is_empty() {
            let edits = std::mem::take(&mut part);
            let prefix = prefix.clone();
            let next = offset + edits.len() as u64;
            commands.push(PushCommand::Part {
                id,
                prefix,
                offset,
                edits,
            });
            offset = next;
            bytes = 0;
        }
        bytes += more;
        part.extend(edit);
    }
    commands.push(PushCommand::Finish {
        id,
        prefix,
        staged: offset,
        edits: part,
        plan,
    });
    commands
}
