//! Work that only a server can do, and that is neither a command nor a query: it needs the gossip
//! pool of the servers, uses a stored secret, makes a private key, or writes to a server's disk.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_api::operator::copies::{Differences, Promotion, Settlement, Unreached};
use tribune_api::operator::datacenter::{DatacenterReport, LinkTest};
use tribune_api::operator::mode::{ModeChange, ModeReport};
use tribune_api::operator::trends::{ClusterTrend, ServiceTrend};
use tribune_diagnosis::Audience;
use tribune_federation::FederationStatus;
use tribune_gossip::KeyAction;
use tribune_mesh_ca_core::datacenters::RootReport;
use tribune_mesh_rules::write::EntryWrite;
use tribune_pki::built_in::CertificateRequest;
use tribune_pki::signatures::{Note, ServerKeys};
use tribune_positional::DeserializePositional;
use tribune_replica::datacenters::Datacenter;
use tribune_replica::name_conflicts::NameConflict;
use tribune_replica::requests::Consistency;
use tribune_state::config_entry::EntryKey;
use tribune_state::connect::{SharedSettings, Trust};
use tribune_state::copies::{Claim, EpochIndex};
use tribune_state::prepared_query::PreparedError;
use tribune_state::prepared_query::execute::{Dependencies, Execute, Execution};
use tribune_state::{Index, Key, Secret};

/// A request for work that only a server can do.
///
/// This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ServerCall {
    Keyring(KeyringRequest),
    /// Replaces the signing root of the built-in CA with a new one.
    RotateRoot,
    /// Signs a note that lets the agent whose certificate has this hash use keepers, or be one.
    KeeperNote([u8; 32]),
    /// Saves a backup before the restore with this id. Repeat the call while it returns `Pending`.
    SaveBackup(u64),
    /// Lists the datacenters. This call needs no token.
    Datacenters,
    /// Sends an event to all agents of the server's datacenter.
    SendEvent {
        name: String,
        payload: Vec<u8>,
    },
    /// Runs a prepared query.
    Execute(Box<Execute>, Consistency),
    /// Asks for the status of replication from the primary datacenter. This call needs no token.
    Replication,
    /// Asks for the state of the server's datacenter, and of its copies that overlap this prefix.
    Report(String),
    /// Tests the links between all servers and the named datacenter, in both directions.
    WhyDatacenter(String),
    /// Tests the links from this server to the named datacenter. This call needs no token.
    TestLinks(String),
    RemoveDatacenter(String),
    /// Runs a prepared query like `Execute`, but returns the instances in a fixed order, together
    /// with the data that they depend on.
    ExecuteForWatch(Box<Execute>, Consistency),
    Mesh(Box<MeshCall>),
    /// A mesh call that a secondary datacenter has forwarded to the primary. It is not forwarded
    /// again.
    MeshOfPrimary(Box<MeshCall>),
    /// Asks for the history of the cluster over the last hour.
    ClusterTrend,
    /// Asks for the history of the named service over the last hour.
    ServiceTrend(String),
    Copies(Box<CopyCall>),
    /// Runs a prepared query like `Execute`, but returns the outcome of `ExecuteForWatch`, which
    /// also lists the datacenters that did not answer.
    ExecuteForDns(Box<Execute>, Consistency),
    /// Lists the datacenter names that several clusters use. This call needs no token.
    NameConflicts,
    /// Asks what is wrong in the server's datacenter. This call needs no leader.
    Diagnose(Audience),
    /// Applies the given change of mode, if any, and then reports the mode of the cluster.
    Mode(Option<ModeChange>),
    /// Signs a certificate for a Consul agent, whose token is in the request. Only a server may
    /// make this call.
    SignAgent(Box<CertificateRequest>),
    /// Changes the mode like `Mode`, but lets a cluster start serving even if it received no data.
    ForceMode(ModeChange),
    /// Executes a prepared query for the upstream of a proxy, like `ExecuteForWatch`. The call
    /// needs no leader, and the failover follows the health of the service behind sidecars and
    /// gateways.
    ExecuteForProxy(Box<Execute>),
}

/// The result of a `ServerCall`.
///
/// This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum CallOutcome {
    Done,
    Failed(String),
    Keyring(Vec<PoolReport>),
    /// A note for keepers, its signature, and the public keys of the servers.
    KeeperNote(Note, Bytes, ServerKeys),
    Pending,
    /// The name of the server that saved a backup, and the path of the file. A server that stores
    /// nothing returns `Done` instead.
    Saved(String, String),
    Datacenters(Vec<Datacenter>),
    Executed(Result<Execution, PreparedError>),
    Replication(ReplicationStatus),
    Report(DatacenterReport),
    Links(Vec<LinkTest>),
    ExecutedForWatch(Result<(Execution, Dependencies), PreparedError>),
    Mesh(MeshOutcome),
    ClusterTrend(ClusterTrend),
    ServiceTrend {
        trend: ServiceTrend,
        is_filtered: bool,
    },
    Copies(CopyOutcome),
    NameConflicts(Vec<NameConflict>),
    /// The diagnosis, already encoded as the API response, so that it can gain fields without a
    /// new call.
    Diagnosis(Bytes),
    Mode(Box<ModeReport>),
}

/// A call about the rows that datacenters copy from each other.
///
/// This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopyCall {
    /// Asks which datacenter this one considers the primary. This call needs no token.
    FederationStatus,
    /// Lists the rows in which this datacenter's copies differ from their sources.
    Differences,
    Settle(Settlement),
    /// Makes this datacenter the primary.
    Promote(PromoteOptions),
    /// Asks the primary to give up the ownership of its rows.
    HandOver(Claim),
    /// Asks for the fingerprint of the token that this datacenter uses for copying.
    TokenFingerprint,
    /// Lists the datacenters whose copies of these keys have not received this datacenter's last
    /// purge.
    Unreached(Key),
    /// Waits briefly until this datacenter's copies of `keys` include `write` from the datacenter
    /// `source`. This call needs no token.
    AwaitWrite {
        source: String,
        keys: Key,
        write: EpochIndex,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PromoteOptions {
    pub is_forced: bool,
    pub is_dry_run: bool,
}

/// The result of a `CopyCall`.
///
/// This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum CopyOutcome {
    Done,
    /// Which datacenter this one considers the primary. `None` until all of its servers record the
    /// lineage of copied rows.
    FederationStatus(Option<Box<FederationStatus>>),
    Differences(Differences),
    Promotion(Box<Promotion>),
    Fingerprint(u64),
    Unreached(Vec<Unreached>),
}

/// A call about the service mesh: its configuration entries, or its certificate authority.
///
/// This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum MeshCall {
    /// Asks for the mesh settings that an agent needs. This call needs no token.
    Status,
    Write(EntryWrite),
    CaConfig,
    /// Changes the settings of the CA. The value is the `Config` field of the request, as JSON.
    SetCaConfig(Secret<String>),
    SignLeaf(LeafRequest),
    /// Signs an intermediate CA for a secondary datacenter, from its signing request.
    SignIntermediate(Vec<u8>),
    /// Validates a write against this datacenter's entries, and returns its outcome without
    /// applying it.
    DryRun(EntryWrite),
    /// Asks which roots the datacenter trusts and needs. This call needs no token.
    RootReport,
    /// Asks for the settings of the CA that a promoted datacenter takes over.
    SharedSettings,
    /// Tells the CA to stop waiting for a datacenter that an operator has removed.
    ForgetDatacenter(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct LeafRequest {
    pub service: String,
    /// Additional host names for the certificate. Only an ingress gateway may ask for any.
    pub host_names: Vec<String>,
    /// A PKCS #10 signing request, which proves that the agent has the private key.
    pub signing_request: Vec<u8>,
}

/// The result of a `MeshCall`.
///
/// This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum MeshOutcome {
    Status {
        denies_by_default: bool,
        /// After a root rotation, an agent renews certificates at a random moment within this time.
        rotation_spread: Duration,
    },
    /// The write succeeded, and changed these configuration entries.
    Written(Vec<EntryKey>),
    /// A check-and-set index did not match, or the server has reached its rate limit for signing.
    NotNow,
    /// The settings of the CA, already encoded as the API response.
    CaConfig(Secret<String>),
    /// A new certificate, with the trusted roots and the index at the time of signing.
    Signed {
        pem: String,
        trust: Trust,
        index: Index,
    },
    RootReport(Box<RootReport>),
    SharedSettings(Box<SharedSettings>),
}

/// The status of a datacenter's replication of tokens and policies. Times are in milliseconds since
/// 1970, or 0 for never.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct ReplicationStatus {
    /// The name of the primary datacenter; empty in the primary datacenter itself.
    pub primary: String,
    pub has_all_tokens: bool,
    /// The index in the primary datacenter up to which policies are copied. The next two fields
    /// give that index for roles and tokens.
    pub policy_index: u64,
    pub role_index: u64,
    pub token_index: u64,
    pub last_success_ms: u64,
    pub last_error_ms: u64,
    pub error: String,
}

impl ReplicationStatus {
    /// True if the last attempt has succeeded.
    pub fn is_running(&self) -> bool {
        self.last_success_ms > self.last_error_ms
    }
}

/// What an operator wants to do with the gossip keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyringRequest {
    #[serde(with = "SentAction")]
    pub action: KeyAction,
    pub key: Secret<Vec<u8>>,
    pub relay_factor: u8,
    /// True to leave out the WAN pool, which spans all datacenters.
    pub is_local_only: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "KeyAction")]
enum SentAction {
    List,
    Install,
    Use,
    Remove,
}

/// How the members of one gossip pool answered a keyring request.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct PoolReport {
    pub is_wan: bool,
    /// The number of living members in the pool.
    pub nodes: usize,
    /// The number of members that reported a failure.
    pub failed: usize,
    /// The number of members that did not answer.
    pub silent: usize,
    /// Error messages for members that failed or did not answer, by node name.
    pub messages: BTreeMap<String, String>,
    /// For each key in base64: how many members have installed it, and how many use it as their
    /// primary key.
    pub keys: Secret<BTreeMap<String, (usize, usize)>>,
}
