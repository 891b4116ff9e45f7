//! What the agent says about itself: its node, its `consul` service, and its tags in the gossip
//! pool.
//!
//! Source: transcripts catalog/basic, agent/node, status/basic for names and shapes.

use std::collections::BTreeMap;
use std::sync::OnceLock;

pub use tribune_api::version::{CONSUL_VERSION, TRIBUNE_VERSION};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::ListenAddress;
use tribune_ordering::CollectOrdered as _;
use tribune_replica::agents;
use tribune_server::Identity;
use tribune_state::catalog::{
    Locality, NodeRow, Register, SERVER_SERVICE, ServiceRow, serf_health,
};

/// The commit that this program is built from, and its date. Only the binary knows them, so that a
/// new commit compiles nothing else.
#[derive(Clone, Copy, Debug)]
pub struct Build {
    /// The first digits of the commit; empty if unknown.
    pub revision: &'static str,
    /// RFC 3339.
    pub date: &'static str,
}

static BUILD: OnceLock<Build> = OnceLock::new();

impl Build {
    /// Makes this the build of the process. Only the first call has an effect.
    pub fn install(self) {
        // It fails only if there is one.
        let _ = BUILD.set(self);
    }

    pub fn of_process() -> Build {
        *BUILD.get_or_init(|| Build {
            revision: "",
            date: tribune_api::version::BUILD_DATE,
        })
    }

    /// `e7813bc4.2026-12-24` for the gossip pool; empty if unknown.
    pub fn short(self) -> String {
        let day = self.date.split('T').next().unwrap_or_default();
        if self.revision.is_empty() {
            String::new()
        } else {
            format!("{}.{day}", self.revision)
        }
    }
}

/// The registration of the server: its node, the `consul` service, and the check that it is alive.
pub fn own_registration(config: &RuntimeConfig, identity: &Identity) -> Register {
    let node = node_row(config, identity);
    let service = ServiceRow {
        node: node.node.clone(),
        id: SERVER_SERVICE.into(),
        service: SERVER_SERVICE.into(),
        meta: Some(service_meta(config).into()),
        port: config.network.server.port().into(),
        ..ServiceRow::default()
    };
    let checks = vec![serf_health(node.node.clone(), true)];
    Register {
        node,
        skip_node_update: false,
        service: Some(service),
        checks,
    }
}

/// The addresses at which others reach the node, by their names.
pub fn tagged_addresses(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let network = &config.network;
    let main = [
        ("lan".to_owned(), network.advertise),
        ("wan".to_owned(), network.advertise_wan),
    ];
    let all = main.into_iter().chain(network.by_family.clone());
    let mut tagged = all
        .map(|(tag, address)| (tag, address.to_string()))
        .collect_map();
    tagged.extend(config.node.tagged_addresses.clone());
    tagged
}

pub fn node_row(config: &RuntimeConfig, identity: &Identity) -> NodeRow {
    let region = config.node.region.clone();
    let zone = config.node.zone.clone();
    let locality = (!region.is_empty()).then(|| Box::new(Locality { region, zone }));
    NodeRow {
        id: identity.node_id.to_string(),
        node: config.node.name.as_str().into(),
        address: config.network.advertise.to_string(),
        datacenter: config.node.datacenter.clone(),
        tagged_addresses: Some(tagged_addresses(config).into()),
        meta: Some(node_meta(config).into()),
        locality,
        ..NodeRow::default()
    }
}

/// The node's metadata with what every server adds.
pub fn node_meta(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let mut meta = config.node.meta.clone();
    meta.insert("consul-network-segment".to_owned(), String::new());
    meta.insert("consul-version".to_owned(), CONSUL_VERSION.to_owned());
    meta
}

fn service_meta(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let mut meta = texts([
        ("non_voter", "false"),
        ("raft_version", "3"),
        ("read_replica", "false"),
        ("serf_protocol_current", "2"),
        ("serf_protocol_max", "5"),
        ("serf_protocol_min", "1"),
        ("version", CONSUL_VERSION),
    ]);
    meta.extend(grpc_ports(config));
    meta
}

/// The tags of the agent in the gossip pool. Others know by them which agents are servers, and how
/// to reach those.
pub fn tags(config: &RuntimeConfig, identity: &Identity) -> BTreeMap<String, String> {
    // Agents of earlier versions know their like by the end.
    let build = match Build::of_process().short() {
        revision if revision.is_empty() => format!("{CONSUL_VERSION}:v{TRIBUNE_VERSION}:tribune"),
        revision => format!("{CONSUL_VERSION}:{revision}:v{TRIBUNE_VERSION}:tribune"),
    };
    let mut tags = texts([
        ("build", &build),
        ("dc", &config.node.datacenter),
        ("id", &identity.node_id.to_string()),
        (agents::PORT_VERSION, agents::PORT_VERSION_DATACENTERS),
        (agents::ROLE, agents::ROLE_CLIENT),
        ("segment", ""),
        ("vsn", "2"),
        ("vsn_max", "3"),
        ("vsn_min", "2"),
    ]);
    if config.role.server {
        tags.extend(server_tags(config));
    } else if config.role.is_keeper {
        tags.insert(
            agents::KEEPER.to_owned(),
            config.network.server.port().to_string(),
        );
    }
    tags
}

fn server_tags(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let network = &config.network;
    let mut tags = texts([
        (
            "acls",
            if config.security.acl_enabled {
                "1"
            } else {
                "0"
            },
        ),
        ("ft_fs", "1"),
        ("ft_si", "1"),
        ("port", &network.server.port().to_string()),
        ("raft_vsn", "3"),
        (agents::ROLE, agents::ROLE_SERVER),
    ]);
    tags.extend(grpc_ports(config));
    let wan_port = network
        .serf_wan
        .map(|wan| ("wan_join_port".to_owned(), wan.port().to_string()));
    tags.extend(wan_port);
    if config.rpc_tls.files.cert_file.is_some() {
        tags.insert("use_tls".to_owned(), "1".to_owned());
    }
    if config.role.bootstrap && !config.dev {
        tags.insert("bootstrap".to_owned(), "1".to_owned());
    }
    if config.role.bootstrap_expect > 0 {
        tags.insert(
            "expect".to_owned(),
            config.role.bootstrap_expect.to_string(),
        );
    }
    tags
}

fn texts<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect_map()
}

fn grpc_ports(config: &RuntimeConfig) -> impl Iterator<Item = (String, String)> {
    let ports = [
        ("grpc_port", &config.network.grpc),
        ("grpc_tls_port", &config.network.grpc_tls),
    ];
    ports
        .into_iter()
        .filter_map(|(key, addresses)| Some((key.to_owned(), first_port(addresses)?.to_string())))
}

/// The port of the first address that has one.
pub fn first_port(addresses: &[ListenAddress]) -> Option<u16> {
    addresses
        .iter()
        .find_map(ListenAddress::tcp)
        .map(|address| address.port())
}
