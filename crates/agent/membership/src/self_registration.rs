//! What the agent says about itself: its node, its `consul` service, and its tags in the gossip
//! pool. The tags and metadata use Consul's names and values, so that Consul's agents and tools
//! understand them.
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

/// The commit that this program was built from, and its date. The binary crate supplies them at run
/// time, so that a new commit does not recompile the other crates.
#[derive(Clone, Copy, Debug)]
pub struct Build {
    /// The first digits of the commit; empty if unknown.
    pub revision: &'static str,
    /// The date in RFC 3339 format.
    pub date: &'static str,
}

static BUILD: OnceLock<Build> = OnceLock::new();

impl Build {
    /// Sets the build information that this process reports. Only the first call has an effect.
    pub fn install(self) {
        // `set` fails only if `BUILD` already has a value, which is then kept.
        let _ = BUILD.set(self);
    }

    /// Returns the build information that was passed to `install`. If `install` has not been
    /// called, the result has an empty `revision`.
    pub fn of_process() -> Build {
        *BUILD.get_or_init(|| Build {
            revision: "",
            date: tribune_api::version::BUILD_DATE,
        })
    }

    /// Formats the build like `e7813bc4.2026-12-24`, or as an empty string if it is unknown.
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
    let is_alive = true;
    let checks = vec![serf_health(node.node.clone(), is_alive)];
    Register {
        node,
        skip_node_update: false,
        service: Some(service),
        checks,
    }
}

/// Returns the node's tagged addresses, such as `lan` and `wan`, keyed by their tags.
pub fn tagged_addresses(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let network = &config.network;
    let lan_and_wan = [
        ("lan".to_owned(), network.advertise),
        ("wan".to_owned(), network.advertise_wan),
    ];
    let advertised = lan_and_wan.into_iter().chain(network.by_family.clone());
    let mut tagged = advertised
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

/// Returns the configured node metadata, plus the `consul-` keys that Consul's agents also set.
pub fn node_meta(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let mut meta = config.node.meta.clone();
    meta.insert("consul-network-segment".to_owned(), String::new());
    meta.insert("consul-version".to_owned(), CONSUL_VERSION.to_owned());
    meta
}

/// Returns the metadata of the `consul` service, which every server registers.
fn service_meta(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let mut meta = string_map([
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

/// Returns this agent's initial gossip tags. Other agents use them to tell which members are
/// servers, and how to reach those.
pub fn tags(config: &RuntimeConfig, identity: &Identity) -> BTreeMap<String, String> {
    // The `build` tag must end in `:tribune`, because agents of earlier versions recognise other
    // Tribune agents by that suffix.
    let revision = Build::of_process().short();
    let build = if revision.is_empty() {
        format!("{CONSUL_VERSION}:v{TRIBUNE_VERSION}:tribune")
    } else {
        format!("{CONSUL_VERSION}:{revision}:v{TRIBUNE_VERSION}:tribune")
    };
    let mut tags = string_map([
        ("build", &build),
        ("dc", &config.node.datacenter),
        ("id", &identity.node_id.to_string()),
        (agents::PORT_VERSION, agents::PORT_VERSION_DATACENTERS),
        (agents::ROLE, agents::ROLE_CLIENT),
        ("segment", ""),
        // The current, highest and lowest version of Consul's protocol.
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

/// Returns the gossip tags that only a server has.
fn server_tags(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let network = &config.network;
    let acls = if config.security.acl_enabled {
        "1"
    } else {
        "0"
    };
    let mut tags = string_map([
        ("acls", acls),
        // The `ft_` tags are feature flags that Consul's servers announce.
        ("ft_fs", "1"),
        ("ft_si", "1"),
        ("port", &network.server.port().to_string()),
        ("raft_vsn", "3"),
        (agents::ROLE, agents::ROLE_SERVER),
    ]);
    tags.extend(grpc_ports(config));
    if let Some(wan) = network.serf_wan {
        tags.insert("wan_join_port".to_owned(), wan.port().to_string());
    }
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

fn string_map<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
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
