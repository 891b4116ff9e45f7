//! The rules of `sync` blocks.

use serde_json::Value as Json;
use tribune_file_sync::SyncSettings;

use crate::error::Findings;
use crate::settings::Settings;

/// The most `sync` blocks that a configuration may have. Each block tells the agent to keep local
/// files up to date with KV keys. The agent sends the status of all blocks to the leader in a
/// single message, which must not grow too large.
const BLOCKS_MAX: usize = 64;

pub(crate) fn read(settings: &Settings, findings: &mut Findings) -> Vec<SyncSettings> {
    let mut blocks: Vec<SyncSettings> = Vec::new();
    for (at, block) in settings.get::<Vec<Json>>("sync").iter().enumerate() {
        if block.get("prefix").is_some_and(|prefix| prefix == "") {
            findings.warn(format!(
                "sync[{at}]: an empty prefix means all keys; if you want that, write \"/\""
            ));
        }
        match SyncSettings::parse(block) {
            Ok(new)
                if blocks
                    .iter()
                    .any(|other| other.destination() == new.destination()) =>
            {
                let path = new.destination().display();
                findings.rule(format!("sync[{at}]: another block already writes {path}"));
            }
            Ok(new) => blocks.push(new),
            Err(error) => findings.rule(format!("sync[{at}]: {error}")),
        }
    }
    if blocks.len() > BLOCKS_MAX {
        findings.rule(format!(
            "an agent can have at most {BLOCKS_MAX} sync blocks"
        ));
    }
    blocks
}
