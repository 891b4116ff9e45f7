//! The JSON types of the agent: its services, the registration of services and checks, its members.
//! The definitions of services and checks accept all of Consul's keys, even those that are unused.
//! Invariant: fields stand in the order Consul prints them.

pub mod host;
pub mod metrics;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::catalog::TextMap;
use crate::coordinate::Coordinate;
use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::health::HealthCheck;
use crate::json::is_default;
pub use crate::service::{AgentService, ServiceDefinition};

/// In the response to a reload, this header lists the changed configuration keys that take effect
/// only after a restart, separated by commas. The header is absent if there are none.
pub const RESTART_KEYS_HEADER: &str = "x-tribune-restart-keys";

/// The header with which a response warns that the request may not do what its sender intended.
pub const WARNING_HEADER: &str = "x-tribune-warning";

/// `agent/health/service/id|name`: a service with the aggregated status of its checks.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/service.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentServiceHealth {
    pub aggregated_status: String,
    pub service: Option<AgentService>,
    pub checks: Option<Vec<AgentCheck>>,
}

/// A health check within [`AgentServiceHealth`]. It has its own type because Consul prints checks
/// differently in that response: `Type` is always empty, and the definition lists every field, even
/// those that have their default value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentCheck {
    pub node: String,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    pub name: String,
    pub status: String,
    pub notes: String,
    pub output: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub service_name: String,
    /// A service without tags has `None` here, not an empty list. Source: Consul's behaviour, as
    /// recorded in transcripts/random/agent2.
    pub service_tags: Option<Vec<String>>,
    #[serde(rename = "Type")]
    pub kind: String,
    pub exposed_port: i64,
    pub definition: AgentCheckDefinition,
    pub create_index: u64,
    pub modify_index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentCheckDefinition {
    #[serde(serialize_with = "as_text")]
    pub interval: GoDuration,
    #[serde(serialize_with = "as_text")]
    pub timeout: GoDuration,
    #[serde(serialize_with = "as_text")]
    pub deregister_critical_service_after: GoDuration,
    #[serde(rename = "HTTP")]
    pub http: String,
    pub header: Option<BTreeMap<String, Vec<String>>>,
    pub method: String,
    pub body: String,
    #[serde(rename = "TLSServerName")]
    pub tls_server_name: String,
    #[serde(rename = "TLSSkipVerify")]
    pub tls_skip_verify: bool,
    #[serde(rename = "TCP")]
    pub tcp: String,
    #[serde(rename = "TCPUseTLS")]
    pub tcp_use_tls: bool,
    #[serde(rename = "UDP")]
    pub udp: String,
    #[serde(rename = "GRPC")]
    pub grpc: String,
    #[serde(rename = "OSService")]
    pub os_service: String,
    #[serde(rename = "GRPCUseTLS")]
    pub grpc_use_tls: bool,
}

impl From<HealthCheck> for AgentCheck {
    fn from(check: HealthCheck) -> Self {
        AgentCheck {
            service_tags: check.service_tags.filter(|tags| !tags.is_empty()),
            kind: String::new(),
            definition: AgentCheckDefinition::default(),
            node: check.node,
            check_id: check.check_id,
            name: check.name,
            status: check.status,
            notes: check.notes,
            output: check.output,
            service_id: check.service_id,
            service_name: check.service_name,
            exposed_port: check.exposed_port,
            create_index: check.create_index,
            modify_index: check.modify_index,
        }
    }
}

/// Declares the structs `CheckDefinition` (a check inside a service's definition) and
/// `CheckRegistration` (a check that is registered on its own). Both get the fields that are passed
/// to the macro, and omit default values from their JSON.
///
/// In addition, `CheckDefinition` has `CheckID` and `ID`, and `CheckRegistration` has `ID`,
/// `ServiceID` and an ACL `Token`.
macro_rules! check_types {
    ($($(#[$attribute:meta])* $field:ident: $type:ty,)*) => {
        /// A check of a [`ServiceDefinition`]. Durations are strings or numbers of nanoseconds.
        ///
        /// Source: Consul 2.1 documentation, "Agent HTTP API", transcripts/agent/check.txt.
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub struct CheckDefinition {
            #[serde(rename = "CheckID", skip_serializing_if = "is_default", alias = "check_id")]
            pub check_id: String,
            /// An alternative name for `CheckID`. If both are given, `CheckID` is used.
            #[serde(rename = "ID", skip_serializing_if = "is_default")]
            pub id: String,
            $(
                $(#[$attribute])*
                #[serde(skip_serializing_if = "is_default")]
                pub $field: $type,
            )*
        }

        /// The body of `PUT /v1/agent/check/register`, which has no `CheckID` field.
        ///
        /// Source: Consul's behaviour, as recorded in transcripts/agent/types.txt.
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub struct CheckRegistration {
            #[serde(rename = "ID", skip_serializing_if = "is_default")]
            pub id: String,
            #[serde(rename = "ServiceID", skip_serializing_if = "is_default", alias = "service_id")]
            pub service_id: String,
            #[serde(skip_serializing_if = "is_default")]
            pub token: String,
            $(
                $(#[$attribute])*
                #[serde(skip_serializing_if = "is_default")]
                pub $field: $type,
            )*
        }

        impl CheckRegistration {
            /// Converts the registration to a definition, dropping the service id and the token.
            pub fn into_definition(self) -> CheckDefinition {
                CheckDefinition {
                    check_id: self.id,
                    id: String::new(),
                    $($field: self.$field,)*
                }
            }
        }
    };
}

// The fields that `CheckDefinition` and `CheckRegistration` have in common.
check_types! {
    name: String,
    status: String,
    notes: String,
    /// The command of a script check. `Args` is the newer name for this field.
    #[serde(alias = "script_args")]
    script_args: Option<Vec<String>>,
    args: Option<Vec<String>>,
    #[serde(rename = "HTTP")]
    http: String,
    header: Option<BTreeMap<String, Vec<String>>>,
    method: String,
    body: String,
    #[serde(alias = "disable_redirects")]
    disable_redirects: bool,
    #[serde(rename = "TCP")]
    tcp: String,
    #[serde(rename = "TCPUseTLS", alias = "tcp_use_tls")]
    tcp_use_tls: bool,
    #[serde(rename = "UDP")]
    udp: String,
    #[serde(rename = "GRPC")]
    grpc: String,
    #[serde(rename = "GRPCUseTLS", alias = "grpc_use_tls")]
    grpc_use_tls: bool,
    #[serde(rename = "H2PING")]
    h2ping: String,
    /// Whether an H2PING check uses TLS. The default is true.
    #[serde(rename = "H2PingUseTLS", alias = "h2ping_use_tls")]
    h2ping_use_tls: Option<bool>,
    #[serde(rename = "OSService", alias = "os_service")]
    os_service: String,
    #[serde(rename = "DockerContainerID", alias = "docker_container_id")]
    docker_container_id: String,
    shell: String,
    #[serde(alias = "alias_node")]
    alias_node: String,
    #[serde(alias = "alias_service")]
    alias_service: String,
    #[serde(serialize_with = "as_text")]
    interval: GoDuration,
    #[serde(serialize_with = "as_text")]
    timeout: GoDuration,
    #[serde(rename = "TTL", serialize_with = "as_text")]
    ttl: GoDuration,
    #[serde(rename = "TLSServerName", alias = "tls_server_name")]
    tls_server_name: String,
    #[serde(rename = "TLSSkipVerify", alias = "tls_skip_verify")]
    tls_skip_verify: bool,
    #[serde(alias = "success_before_passing")]
    success_before_passing: i64,
    #[serde(alias = "failures_before_warning")]
    failures_before_warning: i64,
    #[serde(alias = "failures_before_critical")]
    failures_before_critical: i64,
    #[serde(serialize_with = "as_text", alias = "deregister_critical_service_after")]
    deregister_critical_service_after: GoDuration,
    output_max_size: i64,
}

/// The body of `PUT /v1/agent/check/update/<id>`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CheckUpdate {
    pub status: String,
    pub output: String,
}

/// A member of the gossip pool.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Member {
    pub name: String,
    pub addr: String,
    pub port: u16,
    pub tags: TextMap,
    /// The status of the member: 0 is none, 1 alive, 2 leaving, 3 left, and 4 failed.
    pub status: i64,
    /// The lowest, highest and current version of the memberlist protocol that the member speaks.
    pub protocol_min: u8,
    pub protocol_max: u8,
    pub protocol_cur: u8,
    /// The lowest, highest and current version of the serf protocol that the member speaks.
    pub delegate_min: u8,
    pub delegate_max: u8,
    pub delegate_cur: u8,
}

/// The response of `GET /v1/agent/self`. The name has an underscore because `Self` is a keyword.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Self_ {
    pub config: SelfConfig,
    pub debug_config: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coord: Option<Coordinate>,
    pub member: Member,
    pub stats: BTreeMap<String, TextMap>,
    pub meta: TextMap,
    #[serde(rename = "xDS", skip_serializing_if = "Option::is_none")]
    pub xds: Option<SelfXds>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SelfConfig {
    pub datacenter: String,
    pub primary_datacenter: String,
    pub node_name: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub revision: String,
    pub server: bool,
    pub version: String,
    pub build_date: String,
    pub bind_addr: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SelfXds {
    pub supported_proxies: BTreeMap<String, Vec<String>>,
    pub port: i32,
    pub ports: XdsPorts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct XdsPorts {
    pub plaintext: i32,
    #[serde(rename = "TLS")]
    pub tls: i32,
}

/// The response of `GET /v1/agent/version`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Version {
    #[serde(rename = "SHA")]
    pub sha: String,
    pub build_date: String,
    pub human_version: String,
    #[serde(rename = "FIPS")]
    pub fips: String,
}
