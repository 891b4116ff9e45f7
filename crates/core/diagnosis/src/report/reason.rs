//! Why a problem exists, as a typed value. Programs and translations read its `Code`, and never
//! match the English sentence that is derived from it.

use serde::{Deserialize, Serialize};
use tribune_api::time::GoTime;
pub use tribune_mesh_model::traffic::CallFailure;
use tribune_outcomes::Cause;

use super::Names;

/// A reason states only what is known. No variant may share a code with [`Cause`], because
/// `Observed` is untagged. A code of a later version is read as [`Cause::Unknown`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    tag = "Code",
    rename_all = "kebab-case",
    rename_all_fields = "PascalCase"
)]
pub enum Reason {
    // Why the server that was asked knows no leader.
    LeaderSilent,
    Electing,
    VotersMissing(Box<MissingVoters>),
    /// The cluster does not accept this server. The problem's error says why.
    ServerRefused,
    /// This server has no data, and no other agent has answered it yet.
    NobodyJoined,
    /// This server has no data, and the leader of `server` has not added it yet.
    AwaitingAdmission {
        server: String,
    },
    DataWithoutMajority {
        server: String,
    },
    DataOnSilentServer {
        server: String,
    },
    /// This server has no data, and cannot ask `server` whether that has any.
    PeerPortSilent {
        server: String,
    },
    NoBootstrapExpect,
    BootstrapExpectDiffers {
        own: usize,
        others: Vec<NamedCount>,
    },
    TooFewFound {
        expected: usize,
        found: Names,
    },

    // Servers.
    ServerSilent,
    /// The server answers gossip, but not at its server port.
    ServerPortSilent,
    /// The server answers at its server port, but not gossip.
    GossipSilent,
    ServerSlow,
    ServerBehind {
        entries: u64,
    },
    /// The disk is read-only, or the data directory was removed.
    DiskUnwritable,
    TwoVoters,
    FewerVoters {
        expected: usize,
        voters: usize,
    },
    /// One voter is left, because these servers have failed and are no longer members.
    ServersDropped {
        servers: Names,
    },

    // Nodes.
    AgentSilent {
        /// True while the cluster applies no write, so that the node cannot return or be removed.
        is_catalog_frozen: bool,
    },
    /// The agent answers gossip but reaches no server, and does not say why.
    GossipOnly,
    /// The servers refuse one of the agent's tokens, and the agent does not say which.
    TokenRefused,
    ReleasesDiffer {
        releases: Vec<Release>,
    },

    // Checks. The problem names the check, and has its output.
    CheckFailing,
    /// The check has been critical since it was registered, and has no output.
    CheckWithoutResult,
    CheckFlapping,
    /// An operator has started maintenance or a drain.
    PlannedWork,
    /// An older agent has described a proxy's trouble in the output of its check.
    ProxyNote,

    // Requests.
    NotInCatalog,
    /// The catalog has no instance, because the node of the last one has left or was removed.
    NodeLeft {
        node: String,
    },
    /// A part finds no instance, although `passing` instances pass all their checks.
    InstancesNotFound {
        passing: usize,
    },
    ReporterSilent,
    /// The agent through which a `tribune lb` process reports has left the cluster.
    AgentLeft,
    /// The counts cover the last minute. `attempts` is 0 if only another datacenter knows it.
    CallsFail {
        failure: CallFailure,
        caller: String,
        failures: u64,
        attempts: u64,
    },
    CallsDenied {
        by: DeniedBy,
        caller: String,
        denied: u64,
    },

    // Load balancers and application configuration. The problem's error has the details.
    BalancerError,
    TagsRefused,
    CertificateError,
    KeysRefused,
    RolloutStopped,

    // Other datacenters.
    RemoteNoLeader,
    NameShared,
    PrimaryDisputed,
    CopyError,
    CopyBehind,
    RowsDiffer {
        /// The number of differing rows in each copy.
        copies: Vec<NamedCount>,
        /// True if the other datacenter has found the differences, in its own copies.
        is_detected_there: bool,
        /// Why other changes are not copied either, if that is known to be the case.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        obstacle: Option<CopyObstacle>,
    },

    // Certificates and backups.
    NotRenewed,
    RootNotReplaced,
    RootFromFuture {
        valid_from: GoTime,
    },
    RootMayBeInUse,
    BackupError,
    BackupOverdue {
        last_start: GoTime,
    },

    // A migration from Consul. Only an operator gets the names of servers.
    /// This cluster is in standby while Consul's servers do the work.
    ConsulServes {
        servers: Names,
        is_withdrawn: bool,
        /// True if Consul has taken the data back, so that this cluster is no longer needed.
        may_stop: bool,
    },
    /// This cluster was paused during a move back to Consul, whose servers do not run yet.
    Paused,
    /// This cluster is withdrawn and has received no data, and no Consul server runs.
    NoData,
    /// This cluster is withdrawn, and Consul's failed servers may have newer data.
    ConsulMayBeNewer,
    /// This cluster is withdrawn although it has data, and no Consul server runs.
    WithdrawnWithData,
    /// Consul's servers run although this cluster is not in standby.
    ConsulCompetes {
        servers: Names,
        could_elect: bool,
    },
    /// Consul's agents use another Tribune cluster, or would do so after a migration.
    OtherCluster {
        other: Names,
        own: Names,
        is_after_move: bool,
    },
    /// These servers lack the setting `serve_consul_agents`.
    NotServing {
        servers: Names,
    },
    /// Consul's servers have failed, and this cluster's mode does not let it replace them.
    NotToldToServe,
    /// A Consul agent uses the streaming backend, which Tribune does not serve.
    Streaming,
    /// A server has refused the certificate of a Consul agent, or refused to sign one.
    CertificateRefused,

    /// What the failing part has observed itself.
    #[serde(untagged)]
    Observed(Cause),
}

impl Reason {
    pub const UNKNOWN: Reason = Reason::Observed(Cause::Unknown);
}

impl Default for Reason {
    fn default() -> Reason {
        Reason::UNKNOWN
    }
}

impl From<Cause> for Reason {
    fn from(cause: Cause) -> Reason {
        Reason::Observed(cause)
    }
}

/// The voters that are unavailable while too few remain for a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MissingVoters {
    /// The server that was asked.
    pub server: String,
    /// The number of all voters.
    pub voters: usize,
    pub silent: Names,
    /// The silent voters that gossip still finds alive.
    pub gossiping: Names,
    /// The voters that run, but cannot write to their disks.
    pub unwritable: Names,
    /// The voters that run, but have lost their data.
    pub empty: Names,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NamedCount {
    pub name: String,
    pub count: usize,
}

/// Why a copy takes only the revocations of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyObstacle {
    /// The source was probably promoted before this datacenter was upgraded.
    PromotedEarly,
    /// The source has lost its data, or is another cluster.
    ForeignSource,
}

/// A release, and the agents that run it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Release {
    pub release: String,
    pub nodes: Names,
}

/// What denies calls in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeniedBy {
    Intention,
    /// No intention applies, and the default is to deny.
    Default,
    HttpRules,
}
