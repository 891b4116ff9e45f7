//! The JSON types of backups and restores. Consul has none of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::time::GoTime;

/// Describes what a restore takes from a backup archive, and what it leaves out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct RestoreReport {
    /// The Raft index at which the backup was taken.
    pub index: u64,
    pub is_from_consul: bool,
    /// The number of restored rows of each kind.
    pub taken: BTreeMap<String, u64>,
    /// The data in the backup that is not restored. For each kind of record, this gives the number
    /// of skipped records and the reason for skipping them.
    pub left_out: BTreeMap<String, LeftOut>,
    /// How the restore changes ACL tokens. `None` if it leaves them alone, or ACLs are disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens: Option<TokenChanges>,
    /// Where the cluster saved a backup of its old data before the restore overwrote it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<SavedBackup>,
    /// The datacenter of the archive's nodes, if it is not the one that they are restored into.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_datacenter: Option<String>,
    /// The keys that the restore of a prefix leaves alone, because sessions hold locks on them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<String>,
    /// True if the user should be warned that the cluster still refuses writes after the restore,
    /// because it is in standby mode. This is always false if the restore was requested with the
    /// `standby` parameter, because that caller already knows about the mode.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_standby: bool,
}

/// The warning for [`RestoreReport::is_in_standby`].
pub const STANDBY_WARNING: &str = "the cluster is in standby, so it accepts no writes. Unless \
    `tribune migrate` is under way, run `tribune operator mode -set=serving`";

/// Describes what a restore does to ACL tokens. Each token is listed with its accessor id and its
/// description, and with its auth method if it comes from a login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct TokenChanges {
    /// The current ACL tokens that the restore carries over, so that their holders are not locked
    /// out. Examples are the token that requested the restore, and the tokens that running agents
    /// use. A token is not listed if the backup already has it with enough permissions.
    pub kept: Vec<String>,
    /// The tokens that the restore deletes.
    pub removed: Vec<String>,
    /// The tokens that the restore adds, because they are in the backup but not in the cluster.
    /// This includes tokens that were deleted after the backup was taken.
    pub added: Vec<String>,
    /// The tokens that remain valid after the restore, although the restore removes the auth method
    /// that issued them. They are listed so that the operator can replace and delete them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_method: Vec<String>,
    /// The agents that did not say in time which tokens they use. They may depend on a token that
    /// the restore removes or leaves with fewer permissions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreported_agents: Vec<UnreportedAgent>,
    /// Before a restore that could remove ACL tokens in use, the agents are asked which tokens they
    /// use. Servers with an older version of Tribune do not track which agents have replied. This
    /// is true if the agents were asked and the cluster has such a server. `unreported_agents` is
    /// then empty, even if some agents did not reply.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_older_servers: bool,
    /// The name of the primary datacenter, if the backup is restored into a secondary one.
    /// `removed` omits the tokens that replication from the primary will bring back after the
    /// restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
}

/// An agent that did not reply in time when it was asked, before a restore, which ACL tokens it
/// uses. The restore relies on these replies to decide which tokens to keep, so it may delete a
/// token that this agent needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UnreportedAgent {
    pub node: String,
    /// True if the leader still has an earlier list of the ACL tokens that the agent on `node`
    /// uses. The restore then normally keeps the tokens in that list, so that the agent is not
    /// locked out.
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
    /// Removes everything except the ACL data from this report, for a restore of only the ACLs.
    ///
    /// # Errors
    /// Fails if the backup contains no tokens.
    pub fn keep_acl(&mut self) -> Result<(), String> {
        self.taken.retain(|kind, _| kind.contains("ACL"));
        self.left_out.retain(|kind, _| kind.contains("ACL"));
        if self.taken.contains_key("ACL tokens") {
            Ok(())
        } else {
            Err("the snapshot has no tokens".to_owned())
        }
    }

    /// Rewrites this report for a restore of only the KV keys below `prefix`. `count` is the number
    /// of those keys in the backup.
    ///
    /// # Errors
    /// Fails if `count` is zero. The prefix is then more likely a typo than a request to delete all
    /// of its keys.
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

/// The number of records of one kind that are in the backup but are not restored, and the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeftOut {
    pub count: u64,
    pub reason: String,
}

/// The response of `operator/backup`, which reports the status of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BackupStatus {
    /// The time between two backups.
    pub interval: String,
    /// When the last successful backup started. Go's zero time if none has succeeded.
    pub last_success: GoTime,
    /// The server that made the last successful backup.
    pub node: String,
    /// The file name of the last successful backup.
    pub name: String,
    /// True if the next backup is overdue by more than a whole interval.
    pub is_late: bool,
    /// Why the last attempt failed; empty if it did not.
    pub error: String,
}
