//! The parts of Envoy's bootstrap file that Tribune writes, as serde types with Envoy's field
//! names. `EnvoyBootstrap` is the whole file.
//!
//! Tribune's own proxy also reads such a file, to learn how to reach its agent (`LinkParts`). The
//! types that it reads derive `Deserialize`, and skip the fields that it does not need. A field of
//! type `[T; 1]` is a list in which Tribune always writes one item.
//!
//! Source: Envoy 1.39 documentation, "Bootstrap".

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tribune_mesh_model::codec::Opaque;

#[derive(Serialize)]
pub struct EnvoyBootstrap {
    pub(super) admin: Admin,
    pub(super) node: Node,
    pub(super) layered_runtime: Runtime,
    pub(super) static_resources: StaticResources,
    pub(super) dynamic_resources: DynamicResources,
    #[serde(flatten)]
    pub(super) telemetry: Option<Telemetry>,
}

/// The parts of an Envoy bootstrap file that Tribune's proxy reads when it runs in place of Envoy.
#[derive(Deserialize)]
pub(super) struct LinkParts {
    pub node: Node,
    pub static_resources: StaticClusters,
    pub dynamic_resources: AdsOnly,
}

#[derive(Deserialize)]
pub(super) struct StaticClusters {
    pub clusters: Vec<GeneratedOrCustom<Cluster>>,
}

/// The part of `dynamic_resources` that says how to reach the agent's aggregated xDS service (ADS).
#[derive(Deserialize)]
pub(super) struct AdsOnly {
    pub ads_config: AdsConfig,
}

/// A part of the file that Tribune generates (`Own`), or that a user supplies as JSON in a proxy's
/// `Config` (`Users`). A user's part can be anything that Envoy accepts.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum GeneratedOrCustom<T> {
    Own(T),
    Users(Opaque),
}

/// An extension of Envoy with its settings.
#[derive(Serialize, Deserialize)]
pub(super) struct Extension<T> {
    pub name: String,
    pub typed_config: Typed<T>,
}

/// Settings together with the URL of their protobuf type.
#[derive(Serialize, Deserialize)]
pub(super) struct Typed<T> {
    #[serde(rename = "@type")]
    pub type_url: String,
    #[serde(flatten)]
    pub settings: T,
}

/// An empty JSON object.
#[derive(Serialize)]
pub(super) struct NoSettings {}

#[derive(Serialize)]
pub(super) struct Admin {
    pub address: Address,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub access_log: Vec<Extension<Path>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Address {
    SocketAddress { address: String, port_value: u16 },
    Pipe(Path),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Path {
    pub path: String,
}

/// How an xDS client introduces itself. gRPC's bootstrap file uses the same form.
#[derive(Serialize, Deserialize)]
pub(super) struct Node {
    pub id: String,
    #[serde(default)]
    pub cluster: String,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<NodeMetadata>,
}

#[derive(Serialize)]
pub(super) struct Locality {
    pub zone: String,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum NodeMetadata {
    /// The node metadata that an Envoy proxy in the service mesh sends to its xDS server.
    Proxy {
        namespace: &'static str,
        partition: &'static str,
    },
    /// The node metadata that an Envoy outside the service mesh sends to its xDS server. `services`
    /// names the services for which that Envoy wants clusters. An empty list means all services.
    Edge { services: Vec<String> },
    /// The node metadata that a gRPC application sends when it uses xDS directly, without a proxy.
    /// `token` is the application's ACL token.
    Grpc { token: String },
}

#[derive(Serialize)]
pub(super) struct Runtime {
    pub layers: [RuntimeLayer; 1],
}

#[derive(Serialize)]
pub(super) struct RuntimeLayer {
    pub name: &'static str,
    pub static_layer: RuntimeFlags,
}

#[derive(Serialize)]
pub(super) struct RuntimeFlags {
    #[serde(rename = "re2.max_program_size.error_level")]
    pub regex_size_max: u32,
    /// True if routes match each value of a repeated header alone, instead of the joined values.
    #[serde(rename = "envoy.reloadable_features.match_headers_individually")]
    pub routes_split_headers: bool,
    /// True if Envoy's RBAC rules, which enforce intentions, match each value of a repeated HTTP
    /// header separately, instead of the joined values.
    #[serde(rename = "envoy.reloadable_features.rbac_match_headers_individually")]
    pub rules_split_headers: bool,
}

#[derive(Serialize)]
pub(super) struct StaticResources {
    pub clusters: Vec<GeneratedOrCustom<Cluster>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Vec<GeneratedOrCustom<Listener>>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Cluster {
    pub name: String,
    #[serde(rename = "type", skip_deserializing)]
    pub discovery: &'static str,
    #[serde(skip_deserializing)]
    pub dns_lookup_family: &'static str,
    pub load_assignment: Assignment,
    #[serde(skip_deserializing, skip_serializing_if = "BTreeMap::is_empty")]
    pub typed_extension_protocol_options: BTreeMap<&'static str, Typed<HttpOptions>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transport_socket: Option<Extension<UpstreamTls>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Assignment {
    pub cluster_name: String,
    pub endpoints: [EndpointGroup; 1],
}

#[derive(Serialize, Deserialize)]
pub(super) struct EndpointGroup {
    pub lb_endpoints: [LbEndpoint; 1],
}

#[derive(Serialize, Deserialize)]
pub(super) struct LbEndpoint {
    pub endpoint: Addressed,
}

/// Any object of Envoy's whose only field is `address`.
#[derive(Serialize, Deserialize)]
pub(super) struct Addressed {
    pub address: Address,
}

#[derive(Serialize)]
pub(super) struct HttpOptions {
    pub explicit_http_config: ExplicitHttp,
}

#[derive(Serialize)]
pub(super) struct ExplicitHttp {
    pub http2_protocol_options: Http2Options,
}

#[derive(Serialize)]
pub(super) struct Http2Options {
    pub connection_keepalive: Keepalive,
}

#[derive(Serialize)]
pub(super) struct Keepalive {
    pub interval: &'static str,
    pub timeout: &'static str,
}

#[derive(Serialize, Deserialize)]
pub(super) struct UpstreamTls {
    #[serde(default)]
    pub sni: String,
    pub common_tls_context: CommonTls,
}

#[derive(Serialize, Deserialize)]
pub(super) struct CommonTls {
    pub validation_context: Validation,
    #[serde(skip_deserializing)]
    pub tls_params: TlsParameters,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tls_certificates: Vec<TlsCertificate>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Validation {
    pub trusted_ca: InlineText,
    #[serde(skip_deserializing, skip_serializing_if = "Vec::is_empty")]
    pub match_typed_subject_alt_names: Vec<SanMatcher>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct InlineText {
    pub inline_string: String,
}

#[derive(Serialize)]
pub(super) struct SanMatcher {
    pub san_type: &'static str,
    pub matcher: ExactText,
}

#[derive(Serialize)]
pub(super) struct ExactText {
    pub exact: String,
}

#[derive(Default, Serialize)]
pub(super) struct TlsParameters {
    pub tls_maximum_protocol_version: &'static str,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct TlsCertificate {
    pub certificate_chain: FileName,
    pub private_key: FileName,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct FileName {
    pub filename: String,
}

#[derive(Serialize)]
pub(super) struct Listener {
    pub name: String,
    pub address: Address,
    pub filter_chains: [FilterChain; 1],
}

#[derive(Serialize)]
pub(super) struct FilterChain {
    pub filters: [Extension<HttpManager>; 1],
}

#[derive(Serialize)]
pub(super) struct HttpManager {
    pub stat_prefix: &'static str,
    pub normalize_path: bool,
    pub route_config: RouteTable,
    pub http_filters: [Extension<NoSettings>; 1],
}

#[derive(Serialize)]
pub(super) struct RouteTable {
    pub virtual_hosts: [VirtualHost; 1],
}

#[derive(Serialize)]
pub(super) struct VirtualHost {
    pub name: &'static str,
    pub domains: [&'static str; 1],
    pub routes: [Route; 1],
}

#[derive(Serialize)]
pub(super) struct Route {
    pub r#match: PathMatch,
    pub route: RouteAction,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PathMatch {
    Path(String),
    Prefix(String),
}

#[derive(Serialize)]
pub(super) struct RouteAction {
    pub cluster: &'static str,
    pub prefix_rewrite: &'static str,
}

/// Tells Envoy to fetch its clusters (`cds_config`) and listeners (`lds_config`) over one xDS
/// stream to the agent (`ads_config`).
#[derive(Serialize)]
pub(super) struct DynamicResources {
    pub cds_config: ConfigSource,
    pub ads_config: AdsConfig,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lds_config: Option<ConfigSource>,
}

#[derive(Serialize)]
pub(super) struct ConfigSource {
    pub ads: NoSettings,
    pub resource_api_version: &'static str,
    pub initial_fetch_timeout: &'static str,
}

#[derive(Serialize, Deserialize)]
pub(super) struct AdsConfig {
    #[serde(skip_deserializing)]
    pub api_type: &'static str,
    #[serde(skip_deserializing)]
    pub transport_api_version: &'static str,
    #[serde(skip_deserializing)]
    pub set_node_on_first_message_only: bool,
    pub grpc_services: [GrpcService; 1],
}

#[derive(Serialize, Deserialize)]
pub(super) struct GrpcService {
    #[serde(default)]
    pub initial_metadata: Vec<Metadata>,
    #[serde(skip_deserializing)]
    pub envoy_grpc: EnvoyGrpc,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Metadata {
    pub key: String,
    pub value: String,
}

#[derive(Default, Serialize)]
pub(super) struct EnvoyGrpc {
    pub cluster_name: &'static str,
    pub retry_policy: RetryPolicy,
}

#[derive(Default, Serialize)]
pub(super) struct RetryPolicy {
    pub retry_back_off: BackOff,
}

#[derive(Default, Serialize)]
pub(super) struct BackOff {
    pub base_interval: &'static str,
    pub max_interval: &'static str,
}

#[derive(Serialize)]
pub(super) struct Telemetry {
    pub stats_config: GeneratedOrCustom<StatsConfig>,
    pub stats_sinks: Vec<GeneratedOrCustom<Extension<Addressed>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stats_flush_interval: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tracing: Option<Opaque>,
}

#[derive(Serialize)]
pub(super) struct StatsConfig {
    pub stats_tags: Vec<StatsTag>,
    pub use_all_default_tags: bool,
}

#[derive(Serialize)]
pub(super) struct StatsTag {
    pub tag_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fixed_value: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub regex: String,
}

impl<T> Extension<T> {
    pub fn new(name: &str, type_url: &str, settings: T) -> Extension<T> {
        let typed_config = Typed {
            type_url: type_url.to_owned(),
            settings,
        };
        Extension {
            name: name.to_owned(),
            typed_config,
        }
    }
}
