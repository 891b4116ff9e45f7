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
use tribune_federation::Standing;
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

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ServerCall {
    Keyring(KeyringRequest),
    /// Lets a new root of the built-in CA sign.
    RotateRoot,
    /// Signs the note for keepers, for the certificate with this hash.
    KeeperNote([u8; 32]),
    /// Saves a backup before the restore with this id. Repeat it while it is `Pending`.
    SaveBackup(u64),
    /// Lists the datacenters. It needs no token.
    Datacenters,
    /// Sends an event to all agents of the server's datacenter.
    SendEvent {
        name: String,
        payload: Vec<u8>,
    },
    /// Runs a prepared query.
    Execute(Box<Execute>, Consistency),
    /// Asks how the copying from the primary datacenter goes. It needs no token.
    Replication,
    /// Asks for the state of the server's datacenter, and of its copies that overlap this prefix.
    Report(String),
    /// Tests the links of all servers with this datacenter, in both directions.
    WhyDatacenter(String),
    /// Tests the links of this server to that datacenter. It needs no token.
    TestLinks(String),
    RemoveDatacenter(String),
    /// As `Execute`, with the instances in a fixed order, and with what they depend on.
    ExecuteForWatch(Box<Execute>, Consistency),
    Mesh(Box<MeshCall>),
    /// The same from a secondary datacenter. It is not passed on again.
    MeshOfPrimary(Box<MeshCall>),
    /// Asks for the last hour of the cluster, or of the service with this name.
    ClusterTrend,
    ServiceTrend(String),
    Copies(Box<CopyCall>),
    /// As `Execute`, with the outcome of `ExecuteForWatch`, which names the silent datacenters.
    ExecuteForDns(Box<Execute>, Consistency),
    /// Lists the names that several clusters use. It needs no token.
    NameConflicts,
    /// Asks what is wrong in the server's datacenter. It needs no leader.
    Diagnose(Audience),
    /// Reports the mode of the cluster, after this change if there is one.
    Mode(Option<ModeChange>),
    /// Signs for one of Consul's agents, whose token is in the request. Only a server may ask.
    SignAgent(Box<CertificateRequest>),
    /// As `Mode`, but a cluster may begin to serve although it has received no data.
    ForceMode(ModeChange),
    /// Executes a prepared query for the upstream of a proxy, like `ExecuteForWatch`. The call
    /// needs no leader, and the failover follows the health of the service behind sidecars and
    /// gateways.
    ExecuteForProxy(Box<Execute>),
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum CallOutcome {
    Done,
    Failed(String),
    Keyring(Vec<PoolReport>),
    /// A note with its signature.
    KeeperNote(Note, Bytes, ServerKeys),
    Pending,
    /// The name of the server, and the path of the file. `Done` if the server stores nothing.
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
    /// The response of the API, so that it can grow without another call.
    Diagnosis(Bytes),
    Mode(Box<ModeReport>),
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopyCall {
    /// Asks which datacenter this one takes for the primary. It needs no token.
    Standing,
    /// Lists the rows in which its copies differ from their sources.
    Differences,
    Settle(Settlement),
    /// Makes this datacenter the primary.
    Promote(PromoteOptions),
    /// Lets the primary give its rows up.
    HandOver(Claim),
    /// Asks for the fingerprint of the token with which it copies.
    TokenFingerprint,
    /// Names the datacenters whose copies of these keys lack this one's last purge.
    Unreached(Key),
    /// Waits a moment until its copies of these keys have that source's write. It needs no token.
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

/// Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum CopyOutcome {
    Done,
    /// None until all its servers record lineage.
    Standing(Option<Box<Standing>>),
    Differences(Differences),
    Promotion(Box<Promotion>),
    Fingerprint(u64),
    Unreached(Vec<Unreached>),
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum MeshCall {
    /// It needs no token.
    Status,
    Write(EntryWrite),
    CaConfig,
    /// With the field `Config` as JSON.
    SetCaConfig(Secret<String>),
    SignLeaf(LeafRequest),
    /// With the signing request of a secondary datacenter.
    SignIntermediate(Vec<u8>),
    /// Checks a write against this datacenter's entries, and has its outcome without making it.
    DryRun(EntryWrite),
    /// Asks which roots the datacenter trusts and needs. It needs no token.
    RootReport,
    /// Asks for the settings of the CA that a promoted datacenter takes over.
    SharedSettings,
    /// Tells the CA to stop waiting for a datacenter that an operator has removed.
    ForgetDatacenter(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct LeafRequest {
    pub service: String,
    /// Only an ingress gateway may have any.
    pub host_names: Vec<String>,
    /// PKCS #10, which proves that the agent has the key.
    pub signing_request: Vec<u8>,
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum MeshOutcome {
    Status {
        denies_by_default: bool,
        /// After a rotation, an agent renews at a random moment within this time.
        rotation_spread: Duration,
    },
    /// With the entries that have changed.
    Written(Vec<EntryKey>),
    /// A `cas` does not hold, or the server is signing as fast as it may.
    NotNow,
    /// The response of the API.
    CaConfig(Secret<String>),
    /// A certificate, with the roots and the index at its signing.
    Signed {
        pem: String,
        trust: Trust,
        index: Index,
    },
    RootReport(Box<RootReport>),
    SharedSettings(Box<SharedSettings>),
}

/// How a datacenter copies tokens and policies. Times are milliseconds since 1970, or 0.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct ReplicationStatus {
    /// Empty in the primary datacenter itself.
    pub primary: String,
    pub has_all_tokens: bool,
    /// The primary's indexes.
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
    /// True to leave out the pool of all datacenters.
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

/// What the members of one pool have answered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct PoolReport {
    pub is_wan: bool,
    /// The numbers of living members, of those that failed, and of those that did not answer.
    pub nodes: usize,
    pub failed: usize,
    pub silent: usize,
    /// The reasons of these, by node.
    pub messages: BTreeMap<String, String>,
    /// For each key in base64: how many members have it, and how many use it.
    pub keys: Secret<BTreeMap<String, (usize, usize)>>,
}
