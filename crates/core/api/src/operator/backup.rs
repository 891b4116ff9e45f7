//! The JSON types of backups and restores. Consul has none of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::time::GoTime;

/// What a restore takes from an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct RestoreReport {
    /// The index of the archive.
    pub index: u64,
    pub is_from_consul: bool,
    /// The number of rows of each kind.
    pub taken: BTreeMap<String, u64>,
    pub left_out: BTreeMap<String, LeftOut>,
    /// None if the restore leaves the tokens alone, or access control is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens: Option<TokenChanges>,
    /// The backup of the data that the restore has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<SavedBackup>,
    /// The datacenter of the archive's nodes, if it is not the one that they are restored into.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_datacenter: Option<String>,
    /// The held locks that the restore of a prefix leaves alone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<String>,
    /// True if the cluster is still in standby, and the request did not expect that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_standby: bool,
}

/// The warning for [`RestoreReport::is_in_standby`].
pub const STANDBY_WARNING: &str = "the cluster is in standby, so it accepts no writes. Unless \
    `tribune migrate` is under way, run `tribune operator mode -set=serving`";

/// What a restore does to tokens. Each is given by its accessor and description, and by its auth
/// method if it comes from a login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct TokenChanges {
    /// Agents or the operator need these, so they stay as they are.
    pub kept: Vec<String>,
    pub removed: Vec<String>,
    /// Only the archive has these. They include tokens that were deleted since.
    pub added: Vec<String>,
    /// These work afterwards, although the restore removes their auth method.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_method: Vec<String>,
    /// The agents that may use a token which the restore removes or narrows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreported_agents: Vec<UnreportedAgent>,
    /// True if there may be such agents, but a server of an earlier version cannot name them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_older_servers: bool,
    /// In a secondary datacenter: the primary. Tokens that return from there are not `removed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
}

/// An agent that has not said in time which tokens it uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UnreportedAgent {
    pub node: String,
    /// True if the leader has an earlier report. The tokens in it are kept.
    pub has_earlier_report: bool,
}

/// A backup on the disk of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SavedBackup {
    pub node: String,
    pub path: String,
}

impl RestoreReport {
    /// Keeps only what concerns access control.
    ///
    /// # Errors
    /// If there is no token.
    pub fn keep_acl(&mut self) -> Result<(), String> {
        self.taken.retain(|what, _| what.contains("ACL"));
        self.left_out.retain(|what, _| what.contains("ACL"));
        if self.taken.contains_key("ACL tokens") {
            Ok(())
        } else {
            Err("the snapshot has no tokens".to_owned())
        }
    }

    /// Makes this the report of a restore that takes only so many keys.
    ///
    /// # Errors
    /// If there are none. The prefix is then more likely a mistake than a wish to delete its keys.
    pub fn keep_keys(&mut self, prefix: &str, count: u64) -> Result<(), String> {
        self.taken.clear();
        self.taken.insert("keys".to_owned(), count);
        self.left_out.clear();
        if count > 0 {
            Ok(())
        } else {
            Err(format!("no key in the snapshot begins with {prefix:?}"))
        }
    }
}

/// The records of one kind that a restore does not take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeftOut {
    pub count: u64,
    pub reason: String,
}

/// The answer of `operator/backup`: how scheduled backups go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BackupStatus {
    /// The time between two backups.
    pub interval: String,
    /// The start of the last backup that succeeded; the zero time without one.
    pub last_success: GoTime,
    /// The server that made it.
    pub node: String,
    /// The name of its file.
    pub name: String,
    /// True if a backup is due for a whole interval.
    pub is_late: bool,
    /// Why the last attempt failed; empty if it did not.
    pub error: String,
}
