//! The configuration of a replica, which is the core of a server: consensus, the state and the
//! leader's tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_state::catalog::Register;
use tribune_state::cluster_settings::AutopilotSettings;
use tribune_state::config_entry::{EntryRow, EntryTables, kind};
use tribune_state::mesh_ca::CaRoot;

use crate::message::Hello;

/// The configuration of a replica.
#[derive(Default)]
pub struct ReplicaConfig {
    /// This server's Raft id, which is never 0. The id belongs to the server's data directory, so a
    /// server that starts over with an empty directory gets a new id.
    pub id: u64,
    /// The Raft ids of the initial voters, or empty if this server has yet to join or start a
    /// cluster. If there is a snapshot, its list of voters is used instead. Membership changes in
    /// the log are applied on top.
    pub voters: Vec<u64>,
    /// The minimum number of log entries between two routine snapshots. Once it is reached, a
    /// snapshot is written if that would noticeably speed up the next start.
    pub snapshot_entries: u64,
    /// The total size of new entries, in bytes, after which a snapshot is due.
    pub snapshot_bytes: u64,
    /// The maximum time that a consistent read waits for a quorum.
    pub leader_wait: Duration,
    /// The message with which this server introduces itself to others. `None` if the members are
    /// fixed, as in some tests.
    pub hello: Option<Hello>,
    /// True if this server is configured to join other agents by gossip. If it has no data, it then
    /// waits a few seconds for that join, to find an existing cluster before it starts a new one.
    pub joins: bool,
    /// The id of the cluster that this server belonged to before it started, from the file
    /// `cluster-id` in its data directory. A server that has lost its log uses it to rejoin the
    /// right cluster. `None` if there is no such file.
    pub remembered_cluster: Option<uuid::Uuid>,
    /// True if this server keeps everything in memory.
    pub is_temporary: bool,
    /// True if this server starts after a reboot of the machine, or after more than a minute of
    /// downtime.
    ///
    /// A new leader normally waits a while before it marks the nodes that are missing from the
    /// gossip pool as failed, because their agents may not have found it yet. If this is true, it
    /// waits less long. Other machines may have gone down too, and the catalog would still show
    /// them as healthy.
    pub was_down_long: bool,
    /// The node and service that this server registers for itself in the catalog. If this is
    /// `None`, the server does not register itself.
    pub own: Option<Register>,
    /// The cluster id and the root certificate for the mesh's CA that this server proposes if it
    /// becomes the first leader of a new cluster. If this is `None`, as in some tests, it proposes
    /// neither.
    pub first: Option<(uuid::Uuid, CaRoot)>,
    /// The settings of autopilot for a new cluster.
    pub autopilot: AutopilotSettings,
    /// The initial feature gates of a new cluster, by name.
    pub feature_gates: BTreeMap<String, bool>,
    pub automatic_entries: AutomaticEntries,
    /// Resolves the ACL token of a caller to its permissions.
    pub acl: std::sync::Arc<tribune_state::acl::Resolver>,
    /// Multiplies all timeouts of consensus; 0 means 1.
    pub raft_multiplier: u32,
    /// The wall time at the start, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The seed of every random choice.
    pub seed: u64,
}

/// The configuration entries that a new cluster gets without any action by a user.
///
/// A server may abandon its new cluster to join an existing one, but only if no user data would be
/// lost. These entries do not count as user data.
#[derive(Clone, Debug, Default)]
pub struct AutomaticEntries {
    /// The configuration entries that the setting `config_entries.bootstrap` listed when this
    /// server started.
    pub bootstrap: EntryTables,
    /// True in a secondary datacenter, where configuration entries are replicated from the primary
    /// datacenter. The setting `config_entries.bootstrap` creates no entries there.
    pub are_copies: bool,
}

impl AutomaticEntries {
    /// True if the configuration entry `row` is there without any action by a user, for example
    /// because the setting `config_entries.bootstrap` created it. An entry that a user has changed
    /// since then does not count.
    pub(crate) fn contains(&self, row: &EntryRow) -> bool {
        if self.are_copies {
            // The caller wants to know whether a new cluster can be abandoned without losing user
            // data. A secondary datacenter can replicate its configuration entries from the primary
            // again, so losing them does no harm.
            //
            // The exception is the kinds of entry that Tribune defines for itself (`kind::OWN`).
            // They hold data that users write through other APIs, such as manually assigned virtual
            // addresses.
            return !kind::OWN.contains(&row.kind.as_str());
        }
        self.bootstrap
            .get(&row.kind, &row.name)
            .is_some_and(|configured| configured.json == row.json)
    }
}
