//! `/v1/agent/`: this agent and its gossip pool. The agent's own services and checks are handled in
//! `services_and_checks.rs`.
//! Invariant: responses never contain secrets, and show the operator's settings over the defaults.

pub mod control;
mod debug_config;
pub mod metrics;
pub mod monitor;
pub mod pprof;
pub mod services_and_checks;
pub mod why_service;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use tribune_api::catalog::TextMap;
use tribune_api::coordinate::Coordinate;
use tribune_api::version::CONSUL_VERSION;
use tribune_api::{agent as wire, messages};
use tribune_cluster::Status;
use tribune_config::runtime::ListenAddress;
use tribune_gossip::{Member, MemberStatus};
use tribune_http_api::filter::{filter, matching};
use tribune_http_api::meta::mark_filtered;
use tribune_http_api::{Api, Call, HttpError, access};
use tribune_http_server::Reply;
use tribune_local_services::Local;
use tribune_membership::self_registration::{Build, first_port, node_meta};
use tribune_ordering::CollectOrdered as _;
use tribune_replica::agents;
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::filter::MEMBER;

use self::debug_config::debug_config;

/// The entries of `Stats` in `/v1/agent/self` that never change, as JSON.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
const STATS: &str = include_str!("stats.json");

/// The supported Envoy versions, as reported by `/v1/agent/self`. The order matters: Nomad reads
/// that endpoint, and runs the Envoy image of the first version. Our tests run that version too.
const ENVOY_VERSIONS: [&str; 4] = ["1.40.2", "1.39.0", "1.38.0", "1.37.0"];

/// The port number that is reported for a listener that is turned off.
const PORT_DISABLED: i32 = -1;

/// Returns the commit that this program was built from. Consul always reports a revision, so a
/// build without one reports a placeholder.
fn revision() -> String {
    let Build { revision, .. } = Build::of_process();
    if revision.is_empty() {
        return "tribune".to_owned();
    }
    revision.to_owned()
}

/// Returns the port of the first configured gRPC address in `addresses`, skipping any that the
/// agent has failed to open. During startup, those failures are not known yet, so no address is
/// skipped.
fn grpc_port(api: &Api, addresses: &[ListenAddress]) -> i32 {
    let open = api.monitoring.grpc_addresses.get();
    let addresses: Vec<_> = addresses
        .iter()
        .filter(|address| open.is_none_or(|open| open.contains(address)))
        .cloned()
        .collect();
    first_port(&addresses).map_or(PORT_DISABLED, i32::from)
}

/// Handles `/v1/agent/self`: this agent's configuration, gossip member and statistics.
pub async fn self_(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let node = &api.config.node;
    let network = &api.config.network;
    let members = api.membership.lan.members();
    let own_member = members.iter().find(|member| *member.name == *node.name);
    let envoy_versions = ENVOY_VERSIONS.map(str::to_owned).to_vec();
    let mut stats = stats(&api, &members);
    if let Some(cause) = api.why_no_leader().await {
        put(&mut stats, "consul", "no_leader", cause);
    }
    let answer = wire::Self_ {
        config: wire::SelfConfig {
            datacenter: node.datacenter.clone(),
            primary_datacenter: node.primary_datacenter.clone(),
            node_name: node.name.clone(),
            node_id: api.membership.node_id.clone(),
            revision: revision(),
            server: api.config.role.server,
            version: CONSUL_VERSION.to_owned(),
            build_date: Build::of_process().date.to_owned(),
            bind_addr: network.bind.to_string(),
        },
        debug_config: debug_config(&api),
        coord: Some(unmeasured_coordinate()),
        member: own_member.map(wire_member).unwrap_or_default(),
        stats,
        meta: node_meta(&api.config),
        xds: Some(wire::SelfXds {
            supported_proxies: [("envoy".to_owned(), envoy_versions)]
                .into_iter()
                .collect_map(),
            port: grpc_port(&api, &network.grpc),
            ports: wire::XdsPorts {
                plaintext: grpc_port(&api, &network.grpc),
                tls: grpc_port(&api, &network.grpc_tls),
            },
        }),
    };
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

/// Reports the status of this agent's load balancers. Consul has no such route.
pub async fn load_balancers(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let balancers = &api.monitoring.load_balancers;
    let rows = if call.params.is_on("listeners") {
        balancers.listeners()
    } else {
        balancers.status()
    };
    Ok(Reply::json(&rows, api.layout(&call.params)))
}

/// Returns the route tables of this agent's load balancers, for those balancers that have one.
/// Consul has no such endpoint.
pub async fn balancer_routes(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::json(
        &api.monitoring.load_balancers.routes(&call.params)?,
        api.layout(&call.params),
    ))
}

/// Explains how this agent's edge load balancers would route a URL. Consul has no such route.
pub async fn why_url(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::json(
        &api.monitoring.load_balancers.explain(&call.params)?,
        api.layout(&call.params),
    ))
}

/// The coordinate of a node that has measured no distances.
fn unmeasured_coordinate() -> Coordinate {
    Coordinate {
        vec: vec![0.0; 8],
        error: 1.5,
        adjustment: 0.0,
        height: 1e-5,
    }
}

/// Converts a member of a gossip pool to its form in the HTTP API.
fn wire_member(member: &Member) -> wire::Member {
    let [
        protocol_min,
        protocol_max,
        protocol_cur,
        delegate_min,
        delegate_max,
        delegate_cur,
    ] = member.versions;
    // Hide Tribune's own gossip tags, so that clients see only the tags that Consul agents have.
    let tags = member
        .tags
        .iter()
        .filter(|(name, _)| !agents::is_own_tag(name));
    // A Tribune server may gossip the `role` of a client, so that Consul agents do not send it
    // their RPC calls. The HTTP API should still show it as a server.
    let is_server_role = |name| name == agents::ROLE && agents::is_server(member);
    let tags = tags.map(|(name, value)| {
        let value = if is_server_role(name) {
            agents::ROLE_SERVER
        } else {
            value
        };
        (name.to_owned(), value.to_owned())
    });
    wire::Member {
        name: member.name.to_string(),
        addr: member.address.ip().to_string(),
        port: member.address.port(),
        tags: tags.collect_map(),
        // The discriminants of `MemberStatus` are the status numbers that Serf uses.
        status: member.status as i64,
        protocol_min,
        protocol_max,
        protocol_cur,
        delegate_min,
        delegate_max,
        delegate_cur,
    }
}

/// The `Stats` of `/v1/agent/self`: named sections, each of which maps names to values.
type Stats = BTreeMap<String, TextMap>;

/// Builds the statistics from the fixed entries in `STATS` and this agent's current values.
fn stats(api: &Api, lan_members: &[Member]) -> Stats {
    let mut stats: Stats = serde_json::from_slice(STATS.as_bytes()).unwrap_or_default();
    add_agent_stats(&mut stats, api);
    add_build_stats(&mut stats);
    let status = api.cluster.status();
    add_consul_stats(&mut stats, api, &status);
    add_raft_stats(&mut stats, &status);
    add_runtime_stats(&mut stats);

    let is_encrypted = api.membership.lan.has_key() || !api.config.encrypt.expose().is_empty();
    let wan_members = api.membership.wan.members();
    add_pool_stats(&mut stats, "serf_lan", lan_members, is_encrypted);
    add_pool_stats(&mut stats, "serf_wan", &wan_members, is_encrypted);
    stats
}

fn put(stats: &mut Stats, section: &str, name: &str, value: String) {
    stats
        .entry(section.to_owned())
        .or_default()
        .insert(name.to_owned(), value);
}

fn add_agent_stats(stats: &mut Stats, api: &Api) {
    let checks = api.local.as_ref().map(Local::checks).unwrap_or_default();
    let services = api.local.as_ref().map(Local::services).unwrap_or_default();
    let count = |kind: &str| checks.values().filter(|check| check.kind == kind).count();
    put(
        stats,
        "agent",
        "check_monitors",
        count("script").to_string(),
    );
    put(stats, "agent", "check_ttls", count("ttl").to_string());
    put(stats, "agent", "checks", checks.len().to_string());
    put(stats, "agent", "services", services.len().to_string());
}

fn add_build_stats(stats: &mut Stats) {
    let (version, prerelease) = CONSUL_VERSION
        .split_once('-')
        .unwrap_or((CONSUL_VERSION, ""));
    put(stats, "build", "prerelease", prerelease.to_owned());
    put(stats, "build", "revision", revision());
    put(stats, "build", "version", version.to_owned());
}

fn add_consul_stats(stats: &mut Stats, api: &Api, status: &Status) {
    let acl = if api.config.security.acl_enabled {
        "enabled"
    } else {
        "disabled"
    };
    let has_single_server = status.peers.len() == 1;
    let leader_address = status.leader.clone().unwrap_or_default();
    for (name, value) in [
        ("acl", acl.to_owned()),
        ("bootstrap", has_single_server.to_string()),
        ("leader", status.is_leader.to_string()),
        ("leader_addr", leader_address),
        ("server", api.config.role.server.to_string()),
    ] {
        put(stats, "consul", name, value);
    }
}

fn add_raft_stats(stats: &mut Stats, status: &Status) {
    let (state, contact_ms) = if status.is_leader {
        ("Leader", 0)
    } else {
        ("Follower", status.last_contact_ms)
    };
    let (snapshot_index, snapshot_term) = status.newest_snapshot;
    let other_servers = status.peers.len().saturating_sub(1);
    for (name, value) in [
        ("applied_index", status.applied.to_string()),
        ("commit_index", status.committed.to_string()),
        ("last_contact", format!("{contact_ms}ms")),
        ("last_log_index", status.last.to_string()),
        ("last_log_term", status.term.to_string()),
        ("last_snapshot_index", snapshot_index.to_string()),
        ("last_snapshot_term", snapshot_term.to_string()),
        ("latest_configuration", status.peers.join(",")),
        ("num_peers", other_servers.to_string()),
        ("state", state.to_owned()),
        ("term", status.term.to_string()),
    ] {
        put(stats, "raft", name, value);
    }
}

fn add_runtime_stats(stats: &mut Stats) {
    let cpus = std::thread::available_parallelism()
        .map_or(1, std::num::NonZero::get)
        .to_string();
    put(stats, "runtime", "arch", std::env::consts::ARCH.to_owned());
    put(stats, "runtime", "cpu_count", cpus.clone());
    put(stats, "runtime", "max_procs", cpus);
    put(stats, "runtime", "os", std::env::consts::OS.to_owned());
}

fn add_pool_stats(stats: &mut Stats, pool: &str, members: &[Member], is_encrypted: bool) {
    let count = |status: MemberStatus| {
        members
            .iter()
            .filter(|member| member.status == status)
            .count()
    };
    put(stats, pool, "encrypted", is_encrypted.to_string());
    put(
        stats,
        pool,
        "failed",
        count(MemberStatus::Failed).to_string(),
    );
    put(stats, pool, "left", count(MemberStatus::Left).to_string());
    put(stats, pool, "members", members.len().to_string());
}

/// Lists the members of the LAN or WAN gossip pool. Network segments are a feature of Consul
/// Enterprise, so `segment=_all` selects just the default segment.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/node.txt.
pub async fn members(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let wan = !call.params.get("wan").is_empty();
    match call.params.get("segment") {
        "" => {}
        _ if wan => return Err(HttpError::bad(messages::SEGMENT_WITH_WAN)),
        "_all" => {}
        _ => return Err(HttpError::rejected(messages::SEGMENTS_UNSUPPORTED)),
    }
    let filter = filter(&call, &MEMBER)?;

    let members = if wan {
        api.membership.wan.members()
    } else {
        api.membership.lan.members()
    };
    let permissions = access::permissions(&api, &call.caller).await?;
    // Operators derive policies from the permissions that each token has used. Filtering the list
    // below is not counted as a use, so count a read of all nodes here.
    permissions.count(Resource::Node.read("").and_below());
    let visible = RowFilter::new(&permissions);
    let mut members: Vec<_> = members.iter().map(wire_member).collect();
    members.retain(|member| visible.shows(Resource::Node, &member.name));
    let members: Vec<_> = matching(filter, members, Clone::clone)?;
    Ok(mark_filtered(
        Reply::json(&members, api.layout(&call.params)),
        visible.is_filtered(),
    ))
}

pub async fn version(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let answer = wire::Version {
        sha: revision(),
        build_date: Build::of_process().date.to_owned(),
        human_version: CONSUL_VERSION.to_owned(),
        fips: String::new(),
    };
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

/// Information on the host.
pub async fn host(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let path = api
        .config
        .role
        .data_dir
        .clone()
        .unwrap_or_else(|| PathBuf::from("/"));
    // Reading /proc may take long on a host with many processes.
    let host = api
        .long_work
        .run(async move { tribune_os::machine::collect(&path) })
        .await?;
    Ok(Reply::json(&host, api.layout(&call.params)))
}
