//! Builds *bootstrap* files, which Envoy and gRPC clients read when they start. A bootstrap tells
//! them how to reach their agent, which sends the rest of their configuration over xDS.
//!
//! Source: Consul 2.1 documentation, "Envoy proxy configuration reference".

mod admin_listeners;
mod envoy_file;
mod grpc_file;
mod link;
mod stats;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tribune_mesh_model::Registration;
use tribune_mesh_model::codec::Opaque;
use tribune_mesh_model::settings::{Findings, ProxySettings};

pub use self::envoy_file::EnvoyBootstrap;
use self::envoy_file::*;
pub use self::grpc_file::{GrpcBootstrap, for_grpc};
pub use self::link::{AgentLink, BootstrappedProxy, ForeignBootstrap, LinkTls};
use crate::messages::{FileLog, split_address};

/// The size limit of a compiled regular expression. Envoy's default of 100 is too small for the
/// expressions that match SPIFFE IDs.
const REGEX_SIZE_MAX: u32 = 1 << 20;

/// Tells Envoy to get its resources from the agent. A timeout of zero makes Envoy wait for them
/// indefinitely before it reports itself ready.
const FROM_AGENT: ConfigSource = ConfigSource {
    ads: NoSettings {},
    resource_api_version: "V3",
    initial_fetch_timeout: "0s",
};

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{0}: {1:?} is not an IP address with a port")]
    Address(&'static str, String),
    #[error("{0} is not valid JSON: {1}")]
    Json(&'static str, serde_json::Error),
}

/// What a proxy's bootstrap needs besides its registration.
pub struct ProxyOptions<'a> {
    pub datacenter: &'a str,
    /// The address of Envoy's admin port.
    pub admin: &'a str,
    /// The path of the admin port's access log, or empty for no log.
    pub admin_log: &'a str,
    /// The address at which Envoy's `/ready` endpoint is exposed, or empty for none.
    pub ready_address: &'a str,
    /// The local port of another program that serves Prometheus metrics in Envoy's place. Envoy
    /// forwards requests for metrics to that port. If this is empty, Envoy serves its own metrics.
    pub metrics_backend_port: &'a str,
    pub metrics_path: &'a str,
    /// True if the metrics of upstream clusters also get Consul's deprecated labels, such as
    /// `consul.service` in addition to `consul.destination.service`.
    pub has_deprecated_tags: bool,
    /// Reads an environment variable.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
}

/// The identity of an xDS client that calls services directly, outside the service mesh. It is
/// either a gRPC application or a standalone Envoy.
#[derive(Clone, Copy)]
pub struct DirectNode<'a> {
    pub id: &'a str,
    /// The availability zone in which the client runs. The client prefers service instances in the
    /// same zone.
    pub zone: &'a str,
}

impl DirectNode<'_> {
    /// Returns the `node` section of the bootstrap, with which the client identifies itself.
    fn with_metadata(self, metadata: Option<NodeMetadata>) -> Node {
        let locality = Some(Locality {
            zone: self.zone.to_owned(),
        });
        Node {
            id: self.id.to_owned(),
            cluster: self.id.to_owned(),
            locality,
            metadata,
        }
    }
}

/// Builds the bootstrap file of an Envoy outside the mesh, which defines its own listeners. That
/// Envoy gets the clusters of `services`, or of all services if the list is empty.
///
/// # Errors
/// Fails if `admin` is not a valid address.
pub fn for_edge(
    link: &AgentLink,
    node: DirectNode<'_>,
    admin: &str,
    services: &[String],
) -> Result<EnvoyBootstrap, BootstrapError> {
    let node = node.with_metadata(Some(NodeMetadata::Edge {
        services: services.to_vec(),
    }));
    Ok(for_envoy(link, node, admin_address(admin)?))
}

/// Builds the bootstrap file of a sidecar or a gateway. The central defaults must already be merged
/// into its registration. Settings that cannot be used are added to `findings`.
///
/// # Errors
/// Fails if an option or a setting of the proxy is invalid.
pub fn for_proxy(
    link: &AgentLink,
    proxy: &Registration,
    options: &ProxyOptions<'_>,
    findings: &mut Findings,
) -> Result<EnvoyBootstrap, BootstrapError> {
    let raw_config = proxy.proxy.config.clone().unwrap_or_default();
    let config = ProxySettings::read(&raw_config, findings).config;
    let metadata = Some(NodeMetadata::Proxy {
        namespace: "default",
        partition: "default",
    });
    let node = Node {
        id: proxy.id.clone(),
        cluster: proxy.service.clone(),
        locality: None,
        metadata,
    };
    let admin = admin_address(options.admin)?;
    let mut file = for_envoy(link, node, admin);
    // A mesh proxy also gets its listeners from the agent.
    file.dynamic_resources.lds_config = Some(FROM_AGENT);
    if !options.admin_log.is_empty() {
        let path = Path {
            path: options.admin_log.to_owned(),
        };
        file.admin
            .access_log
            .push(Extension::new("admin", FileLog::TYPE_URL, path));
    }

    let resources = &mut file.static_resources;
    admin_listeners::add(resources, &config, admin, options)?;
    let extra_clusters = embedded(
        "envoy_extra_static_clusters_json",
        &config.extra_clusters_json,
    )?;
    resources
        .clusters
        .extend(extra_clusters.into_iter().map(GeneratedOrCustom::Users));
    let extra_listeners = embedded(
        "envoy_extra_static_listeners_json",
        &config.extra_listeners_json,
    )?;
    resources
        .listeners
        .get_or_insert_default()
        .extend(extra_listeners.into_iter().map(GeneratedOrCustom::Users));
    file.telemetry = Some(stats::telemetry(&proxy.service, &config, options)?);
    Ok(file)
}

/// Builds what every Envoy bootstrap has: the admin port, and the connection to the agent.
fn for_envoy(link: &AgentLink, node: Node, admin: SocketAddr) -> EnvoyBootstrap {
    // A request may carry the same header several times. Envoy is told to join the values and test
    // them as one string. If it tested each value separately, a caller could satisfy an intention
    // by adding a permitted value next to a forbidden one.
    let static_layer = RuntimeFlags {
        regex_size_max: REGEX_SIZE_MAX,
        routes_split_headers: false,
        rules_split_headers: false,
    };
    EnvoyBootstrap {
        admin: Admin {
            address: link::address(&admin.to_string()),
            access_log: Vec::new(),
        },
        node,
        layered_runtime: Runtime {
            layers: [RuntimeLayer {
                name: "base",
                static_layer,
            }],
        },
        static_resources: StaticResources {
            clusters: vec![GeneratedOrCustom::Own(link.envoy_cluster())],
            listeners: None,
        },
        dynamic_resources: DynamicResources {
            cds_config: FROM_AGENT,
            ads_config: link.envoy_ads(),
            lds_config: None,
        },
        telemetry: None,
    }
}

/// Parses a setting that contains JSON objects separated by commas.
fn embedded(key: &'static str, text: &str) -> Result<Vec<Opaque>, BootstrapError> {
    serde_json::from_slice(format!("[{text}]").as_bytes())
        .map_err(|error| BootstrapError::Json(key, error))
}

/// Parses the address of the admin port. A bare port binds to localhost, because the admin port has
/// no authentication.
fn admin_address(text: &str) -> Result<SocketAddr, BootstrapError> {
    let port = text.trim_start_matches(':').parse::<u16>();
    port.map(|port| (Ipv4Addr::LOCALHOST, port).into())
        .or_else(|_| listen_address("-admin-bind", text))
}

/// Parses `host:port`, where an empty host means every address. `key` names the setting in errors.
fn listen_address(key: &'static str, text: &str) -> Result<SocketAddr, BootstrapError> {
    let (host, port) = split_address(text);
    let ip: Option<IpAddr> = match host {
        "" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        host => host.parse().ok(),
    };
    // `split_address` also returns port 0 for a missing or invalid port.
    let has_port = port > 0 || text.ends_with(":0");
    match ip {
        Some(ip) if has_port => Ok(SocketAddr::new(ip, port)),
        _ => Err(BootstrapError::Address(key, text.to_owned())),
    }
}
