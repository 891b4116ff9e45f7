//! While a cluster is in standby, its log gets no write of keys or sessions, and no session
//! expires. So a backup from then has every acknowledged write.

use tribune_state::Command;

use super::{RuleResult, hold};

/// The entry with this index is committed in standby.
pub fn committed(at: u64, command: &Command) -> RuleResult {
    let changes_data = matches!(
        command,
        Command::Kv(_) | Command::Session(_) | Command::Txn(_)
    );
    hold("no write is applied in standby", !changes_data, || {
        format!("entry {at} is {command:?}")
    })
}
