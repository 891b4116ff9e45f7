//! The JSON types of prepared queries.
//! Invariant: fields are declared in the order in which Consul prints them.
//!
//! Source: transcripts/query/basic.txt.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::acl::Credential;
use crate::health::CheckServiceNode;

/// A stored query for the healthy instances of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PreparedQuery {
    #[serde(rename = "ID")]
    pub id: String,
    /// The name of the query. For a template, this is the prefix of the names that it matches.
    pub name: String,
    /// The query is deleted when this session ends.
    pub session: String,
    /// The query runs with this token instead of the caller's. Only a management token can read it.
    pub token: Credential,
    pub template: QueryTemplate,
    pub service: ServiceQuery,
    #[serde(rename = "DNS")]
    pub dns: QueryDns,
    pub create_index: u64,
    pub modify_index: u64,
}

/// Turns a query into a template, which matches every name that starts with the query's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryTemplate {
    /// The type of the template: `name_prefix_match`, or empty for a plain query.
    #[serde(rename = "Type")]
    pub kind: String,
    /// A regular expression whose capture groups provide the values of `${match(N)}`.
    pub regexp: String,
    pub remove_empty_tags: bool,
}

/// Selects the instances that a query returns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceQuery {
    pub service: String,
    /// A feature of Consul Enterprise, which is not supported.
    pub sameness_group: String,
    pub failover: QueryFailover,
    /// True to omit instances with a warning, and not only critical ones.
    pub only_passing: bool,
    #[serde(rename = "IgnoreCheckIDs")]
    pub ignore_check_ids: Option<Vec<String>>,
    /// Sorts instances by their distance from this node. Also accepts `_agent` and `_ip`.
    pub near: String,
    /// An instance must have all of these tags. A tag that starts with `!` must be absent instead.
    pub tags: Option<Vec<String>>,
    pub node_meta: Option<BTreeMap<String, String>>,
    pub service_meta: Option<BTreeMap<String, String>>,
    /// True to return the service's mesh endpoints instead of its instances.
    pub connect: bool,
    pub peer: String,
}

/// Where a query looks if its own datacenter has no instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryFailover {
    /// How many of the nearest datacenters to try, by round-trip time.
    pub nearest_n: i64,
    pub datacenters: Option<Vec<String>>,
    pub targets: Option<Vec<FailoverTarget>>,
}

/// One place to fail over to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FailoverTarget {
    pub peer: String,
    /// The datacenter to query. Empty means the query's own datacenter.
    pub datacenter: String,
    /// The service to look up when a prepared query fails over to this target. If empty, the query
    /// looks up the same service as before the failover. Consul has no such field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service: String,
}

/// The settings of a query's DNS answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryDns {
    #[serde(rename = "TTL")]
    pub ttl: String,
}

/// The answer to `GET /v1/query/NAME/execute`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueryResult {
    pub service: String,
    pub nodes: Vec<CheckServiceNode>,
    #[serde(rename = "DNS")]
    pub dns: QueryDns,
    /// The datacenter of the instances.
    pub datacenter: String,
    pub peer_name: String,
    /// The number of other datacenters that were asked.
    pub failovers: usize,
    #[serde(flatten)]
    pub meta: QueryMeta,
}

/// The answer to `GET /v1/query/NAME/explain`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueryExplanation {
    /// The query. If it is a template, its variables are filled in.
    pub query: PreparedQuery,
    #[serde(flatten)]
    pub meta: QueryMeta,
}

/// The metadata of a read. The responses of `execute` and `explain` repeat it in their bodies, in
/// addition to the HTTP headers.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueryMeta {
    pub index: u64,
    /// The time since the server last heard from the leader, in nanoseconds.
    pub last_contact: u64,
    pub known_leader: bool,
    pub consistency_level: &'static str,
    pub not_modified: bool,
    /// Consul uses this number to say whether a blocking query or its streaming backend served the
    /// read. Tribune always sends 0.
    pub backend: u8,
    #[serde(rename = "ResultsFilteredByACLs")]
    pub results_filtered_by_acls: bool,
}
