//! Constructors that pair each query with the type of its result.
//!
//! Between agents, a query is one enum and its answer is another, so the compiler cannot see which
//! variants belong together. The tables in this file state that once. Each of their lines becomes a
//! function that builds the query and knows how to extract the result from the answer.
//!
//! For example, `trust() = Query::Trust => Body::Trust: Trust;` defines `pub fn trust()`. That
//! function builds `Query::Trust`, whose answer is the variant `Body::Trust` with a `Trust` in it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tribune_api::listing::SignOnMethod;

use super::{Body, Query};
use crate::acl::{AclQuery, AclRow, TokenRules};
use crate::backup::Schedule;
use crate::catalog::{
    Catalog, CatalogBody, CheckRow, Instance, InstanceStatus, Neighbourhood, NodeInfo, NodeRow,
    ServiceRead, ServiceRow,
};
use crate::cluster_settings::{AutopilotRow, FeatureGates, MuteRow, SystemInfo};
use crate::config_entry::{EntryQuery, EntryRow};
use crate::coordinate::{CoordinateQuery, CoordinateRow};
use crate::history::{
    DryRunRequest, HistoryBody, HistoryQuery, KeyDiff, KeyOrPrefix, Rule, Version,
};
use crate::ids::{Index, Key, NodeName, ServiceName};
use crate::kv::{KvBody, KvCommand, KvQuery, KvRow};
use crate::mesh_ca::{PublicCaRoot, Trust};
use crate::outcome::Refusal;
use crate::paged_lists::{ListQuery, ListSource, Listed};
use crate::prepared_query::{PreparedError, PreparedRead, PreparedRow};
use crate::push::{Follower, NodeSteps, OriginProof, PushBody, PushQuery, Rollout};
use crate::replication::{CopyQuery, SourceChanges};
use crate::session::{EndCause, SessionDeletion, SessionQuery, SessionRow};
use crate::summary::Summary;
use crate::txn::{TxnOutcome, TxnQuery};

/// A query whose answer has rows of the type `T`.
#[derive(Clone, Debug)]
pub struct TypedQuery<T, Q> {
    /// The query to run. `Q` is normally `Query`. Catalog reads use `Catalog` instead, which only
    /// says which nodes, services or checks to return. The caller adds the request's filters and
    /// sort order to turn it into a full `Query`.
    pub query: Q,
    /// Extracts the rows from an answer. It returns `None` for the answer to a different query.
    pub rows: fn(&Body) -> Option<&T>,
}

/// A node with its services, or `None` if the node is not registered.
pub type NodeServices = Option<(Arc<NodeRow>, Vec<Arc<ServiceRow>>)>;

/// Defines functions that each build a query and know how to extract its result from the response.
///
/// The first line has the form `QueryType: pattern => binding;`. The response `Body` is matched
/// against `pattern`, and the result is then looked for in the variable `binding`:
///
/// - `Query: body => body;` binds the whole `Body`, so the result is a variant of `Body` itself.
/// - `Query: Body::Kv(body) => body;` unwraps `Body::Kv`, so the result is a variant of the enum
///   inside it.
///
/// Each further line declares a function as `name(arguments) = query => Variant: Type;`. `Variant`
/// is the enum variant that holds the result, and `Type` is the type of the result.
macro_rules! queries {
    ($query_type:ty: $body_pattern:pat => $inner_body:ident; $(
        $name:ident($($argument:ident: $argument_type:ty),*)
            = $query:expr => $variant:path: $result_type:ty;
    )*) => {$(
        #[doc = concat!("`", stringify!($query), "`")]
        pub fn $name($($argument: $argument_type),*) -> TypedQuery<$result_type, $query_type> {
            #[allow(irrefutable_let_patterns, reason = "some rows are directly in the body")]
            let rows: fn(&Body) -> Option<&$result_type> = |body| {
                let $body_pattern = body else { return None };
                if let $variant(rows) = $inner_body { Some(rows) } else { None }
            };
            TypedQuery { query: $query, rows }
        }
    )*};
}

// Constructors for miscellaneous queries. Each of these has its own variant of `Body` for its
// result, whereas the groups further down share a variant such as `Body::Kv`.
queries! { Query: body => body;
    sessions(which: SessionQuery) = Query::Session(which) => Body::Session: Vec<Arc<SessionRow>>;
    coordinates(which: CoordinateQuery) = Query::Coordinate(which)
        => Body::Coordinate: Vec<Arc<CoordinateRow>>;
    txn(ops: Vec<u8>) = Query::Txn(TxnQuery { ops }) => Body::Txn: TxnOutcome;
    txn_bytes(ops: Vec<u8>) = Query::TxnBytes(TxnQuery { ops }) => Body::Bytes: usize;
    ca_roots() = Query::ConnectRoots => Body::ConnectRoots: Vec<Arc<PublicCaRoot>>;
    autopilot() = Query::Autopilot => Body::Autopilot: Option<AutopilotRow>;
    feature_gates() = Query::FeatureGates => Body::FeatureGates: Option<FeatureGates>;
    mutes() = Query::Mutes => Body::Mutes: Vec<Arc<MuteRow>>;
    warning_mutes() = Query::WarningMutes => Body::Mutes: Vec<Arc<MuteRow>>;
    backup_schedule() = Query::BackupSchedule => Body::BackupSchedule: Option<Arc<Schedule>>;
    acl(which: AclQuery) = Query::Acl(which) => Body::Acl: Vec<AclRow>;
    own_rules() = Query::Acl(AclQuery::OwnRules) => Body::Rules: Option<TokenRules>;
    system() = Query::System => Body::System: SystemInfo;
    summary() = Query::Summary => Body::Summary: Summary;
    list(which: ListQuery) = Query::List(which.into()) => Body::List: Listed;
    list_index(of: ListSource) = Query::ListIndex(of) => Body::ListIndex: Index;
    prepared(which: PreparedRead) = Query::Prepared(which)
        => Body::Prepared: Result<Vec<PreparedRow>, PreparedError>;
    entries(which: EntryQuery) = Query::Entries(which.into()) => Body::Entries: Vec<Arc<EntryRow>>;
    trust() = Query::Trust => Body::Trust: Trust;
    copies(which: CopyQuery) = Query::Copies(which.into())
        => Body::Copies: Option<Box<SourceChanges>>;
    sign_on_methods() = Query::SignOnMethods => Body::SignOnMethods: Vec<SignOnMethod>;
}

// Reads of the current KV keys.
queries! { Query: Body::Kv(body) => body;
    kv_get(key: Key) = Query::Kv(KvQuery::Get(key)) => KvBody::Rows: Vec<Arc<KvRow>>;
    kv_list(prefix: Key) = Query::Kv(KvQuery::List(prefix)) => KvBody::Rows: Vec<Arc<KvRow>>;
    kv_keys(prefix: Key, separator: Vec<u8>) = Query::Kv(KvQuery::Keys { prefix, separator })
        => KvBody::Keys: Vec<Key>;
}

// Reads of earlier versions of KV keys, and dry runs of writes.
queries! { Query: Body::History(body) => body;
    kv_versions(target: KeyOrPrefix, before: Index, limit: usize, has_values: bool)
        = HistoryQuery::Versions { target, before, limit, has_values }.into()
        => HistoryBody::Versions: Vec<Version>;
    kv_at(target: KeyOrPrefix, index: Index) = HistoryQuery::At(target, index).into()
        => HistoryBody::Rows: Result<Vec<Arc<KvRow>>, String>;
    kv_diff(target: KeyOrPrefix, from: Option<Index>, to: Option<Index>)
        = HistoryQuery::Diff { target, from, to }.into()
        => HistoryBody::Diff: Result<Vec<KeyDiff>, String>;
    // What a single KV write would change.
    kv_dry_run(command: KvCommand) = HistoryQuery::DryRun(command).into()
        => HistoryBody::Diff: Result<Vec<KeyDiff>, String>;
    kv_versions_after(target: KeyOrPrefix, after: Index, limit: usize, has_values: bool)
        = HistoryQuery::VersionsAfter { target, after, limit, has_values }.into()
        => HistoryBody::Versions: Vec<Version>;
    // Simulates either a bulk write of KV keys, or a reset of keys to earlier values. The result
    // says whether the operation would be allowed. For a reset, it also lists the keys that would
    // change.
    kv_trial(trial: DryRunRequest) = HistoryQuery::Trial(trial).into()
        => HistoryBody::Trial: Result<Vec<KeyDiff>, Refusal>;
    session_deletions(after: Index, cause: EndCause)
        = HistoryQuery::SessionDeletions { after, cause }.into()
        => HistoryBody::SessionDeletions: Vec<SessionDeletion>;
    // Lists the key prefixes that have limits on how many old KV values are kept. Each comes with
    // its limits, and with the number of bytes that its recorded changes occupy.
    history_rules() = HistoryQuery::Rules.into() => HistoryBody::Rules: Vec<(Rule, u64)>;
}

// Constructors for the queries about bulk writes of KV keys, and about the nodes that sync keys to
// local files or programs.
queries! { Query: Body::Push(body) => body;
    rollouts(prefix: Key) = PushQuery::Rollouts(prefix).into()
        => PushBody::Rollouts: Vec<Arc<Rollout>>;
    node_steps(prefix: Key, node: NodeName) = PushQuery::Steps(prefix, node).into()
        => PushBody::Steps: NodeSteps;
    // Counts the keys under `prefix` that were written or deleted at `index`, and have not been
    // changed again since.
    intact_keys(prefix: Key, index: Index) = PushQuery::Intact(prefix, index).into()
        => PushBody::Intact: u64;
    keys_origin(prefix: Key) = PushQuery::Origin(prefix).into() => PushBody::Origin: OriginProof;
    held_keys(prefix: Key) = PushQuery::Held(prefix).into() => PushBody::Held: Vec<Arc<KvRow>>;
    followers(prefix: Key) = PushQuery::Followers(prefix).into()
        => PushBody::Followers: Vec<Follower>;
}

// Constructors for catalog queries. Each returns a `Catalog`, which only says which nodes, services
// or checks to read. The caller adds the request's filters and sort order to turn it into a full
// `Query`.
queries! { Catalog: Body::Catalog(body) => body;
    nodes() = Catalog::Nodes => CatalogBody::Nodes: Vec<Arc<NodeRow>>;
    node(name: NodeName) = Catalog::Node(name) => CatalogBody::Node: NodeServices;
    node_at(address: IpAddr) = Catalog::Address(address) => CatalogBody::Node: NodeServices;
    node_infos() = Catalog::NodeInfos => CatalogBody::NodeInfos: Vec<NodeInfo>;
    // Every node with its services and checks, reduced to the fields needed to count them.
    census() = Catalog::Census => CatalogBody::NodeInfos: Vec<NodeInfo>;
    node_info(name: NodeName) = Catalog::NodeInfo(name) => CatalogBody::NodeInfos: Vec<NodeInfo>;
    services() = Catalog::Services => CatalogBody::Services: BTreeMap<ServiceName, Vec<String>>;
    instances(of: ServiceRead) = Catalog::Service(of) => CatalogBody::Instances: Vec<Instance>;
    ingress(of: ServiceRead) = Catalog::Ingress(of) => CatalogBody::Instances: Vec<Instance>;
    all_instances() = Catalog::Dump => CatalogBody::Instances: Vec<Instance>;
    neighbourhood(of: Neighbourhood) = Catalog::Neighbourhood(of)
        => CatalogBody::Instances: Vec<Instance>;
    // A query whose result is always empty. It serves requests for data that Tribune does not
    // support, such as the services of a peered cluster. Those requests still block like any other,
    // so that clients do not poll in a busy loop.
    nothing() = Catalog::Nothing => CatalogBody::Instances: Vec<Instance>;
    statuses(of: ServiceRead) = Catalog::ServiceStatus(of)
        => CatalogBody::InstanceStatuses: Vec<InstanceStatus>;
    virtual_address(of: ServiceName) = Catalog::VirtualAddress(of)
        => CatalogBody::Address: Option<IpAddr>;
    node_checks(of: NodeName) = Catalog::NodeChecks(of) => CatalogBody::Checks: Vec<Arc<CheckRow>>;
    service_checks(of: ServiceName) = Catalog::ServiceChecks(of)
        => CatalogBody::Checks: Vec<Arc<CheckRow>>;
    checks_in(state: String) = Catalog::State(state) => CatalogBody::Checks: Vec<Arc<CheckRow>>;
}

impl From<HistoryQuery> for Query {
    fn from(query: HistoryQuery) -> Query {
        Query::History(Box::new(query))
    }
}

impl From<PushQuery> for Query {
    fn from(query: PushQuery) -> Query {
        Query::Push(Box::new(query))
    }
}

impl From<Catalog> for Query {
    fn from(what: Catalog) -> Query {
        Query::Catalog(what.into())
    }
}
