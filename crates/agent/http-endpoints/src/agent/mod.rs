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
/// Source: transcripts/status/basic.txt.
const STATS: &str = include_str!("stats.json");

/// Returns the commit that this program was built from. Consul always reports a revision, so a
/// build without one reports a placeholder.
fn revision() -> String {
    let Build { revision, .. } = Build::of_process();
    if revision.is_empty() {
        return "tribune".to_owned();
    }
    revision.to_owned()
}

/// Returns the first port among the gRPC addresses that this agent has opened, or -1 if there is
/// none. Until the open addresses are known, all configured ones count.
fn grpc_port(api: &Api, addresses: &[ListenAddress]) -> i32 {
    let open = api.monitoring.grpc_addresses.get();
    let addresses: Vec<_> = addresses
        .iter()
        .filter(|address| open.is_none_or(|open| open.contains(address)))
        .cloned()
        .collect();
    first_port(&addresses).map_or(-1, i32::from)
}

/// The supported Envoy versions. Nomad runs the image of the first version in this list, which is
/// also the one that our tests run.
const ENVOY_VERSIONS: [&str; 4] = ["1.40.2", "1.39.0", "1.38.0", "1.37.0"];

pub async fn self_(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let node = &api.config.node;
    let network = &api.config.network;
    let members = api.membership.lan.members();
    let own_member = members.iter().find(|member| *member.name == *node.name);
    let envoys = ENVOY_VERSIONS.map(str::to_owned).to_vec();
    let mut stats = stats(&api, &members);
    if let Some(cause) = api.why_no_leader().await {
        stats
            .entry("consul".to_owned())
            .or_default()
            .insert("no_leader".to_owned(), cause);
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
        coord: Some(origin()),
        member: own_member.map(member).unwrap_or_default(),
        stats,
        meta: node_meta(&api.config),
        xds: Some(wire::SelfXds {
            supported_proxies: [("envoy".to_owned(), envoys)].into_iter().collect_map(),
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

/// Returns the routing table of each of this agent's edge load balancers. Consul has no such route.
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
fn origin() -> Coordinate {
    Coordinate {
        vec: vec![0.0; 8],
        error: 1.5,
        adjustment: 0.0,
        height: 1e-5,
    }
}

fn member(known: &Member) -> wire::Member {
    let [
        protocol_min,
        protocol_max,
        protocol_cur,
        delegate_min,
        delegate_max,
        delegate_cur,
    ] = known.versions;
    // Hide Tribune's own gossip tags, so that clients see only the tags that Consul agents have.
    let tags = known
        .tags
        .iter()
        .filter(|(name, _)| !agents::is_own_tag(name));
    // Report the server role for every server, even one that hides that role from Consul agents.
    let is_server_role = |name| name == agents::ROLE && agents::is_server(known);
    let tags = tags.map(|(name, value)| {
        let value = if is_server_role(name) {
            agents::ROLE_SERVER
        } else {
            value
        };
        (name.to_owned(), value.to_owned())
    });
    wire::Member {
        name: known.name.to_string(),
        addr: known.address.ip().to_string(),
        port: known.address.port(),
        tags: tags.collect_map(),
        // The discriminants of `MemberStatus` are the status numbers that Serf uses.
        status: known.status as i64,
        protocol_min,
        protocol_max,
        protocol_cur,
        delegate_min,
        delegate_max,
        delegate_cur,
    }
}

fn stats(api: &Api, members: &[Member]) -> BTreeMap<String, TextMap> {
    let mut stats: BTreeMap<String, TextMap> =
        serde_json::from_slice(STATS.as_bytes()).unwrap_or_default();
    let mut put = |part: &str, name: &str, value: String| {
        stats
            .entry(part.to_owned())
            .or_default()
            .insert(name.to_owned(), value);
    };

    let checks = api.local.as_ref().map(Local::checks).unwrap_or_default();
    let services = api.local.as_ref().map(Local::services).unwrap_or_default();
    let of_kind = |kind: &str| checks.values().filter(|check| check.kind == kind).count();
    put("agent", "check_monitors", of_kind("script").to_string());
    put("agent", "check_ttls", of_kind("ttl").to_string());
    put("agent", "checks", checks.len().to_string());
    put("agent", "services", services.len().to_string());

    let (version, prerelease) = CONSUL_VERSION
        .split_once('-')
        .unwrap_or((CONSUL_VERSION, ""));
    put("build", "prerelease", prerelease.to_owned());
    put("build", "revision", revision());
    put("build", "version", version.to_owned());

    let status = api.cluster.status();
    let acl = if api.config.security.acl_enabled {
        "enabled"
    } else {
        "disabled"
    };
    put("consul", "acl", acl.to_owned());
    put("consul", "bootstrap", (status.peers.len() == 1).to_string());
    put("consul", "leader", status.is_leader.to_string());
    put(
        "consul",
        "leader_addr",
        status.leader.clone().unwrap_or_default(),
    );
    put("consul", "server", api.config.role.server.to_string());

    let contact_ms = if status.is_leader {
        0
    } else {
        status.last_contact_ms
    };
    put("raft", "applied_index", status.applied.to_string());
    put("raft", "commit_index", status.committed.to_string());
    put("raft", "last_contact", format!("{contact_ms}ms"));
    put("raft", "last_log_index", status.last.to_string());
    put("raft", "last_log_term", status.term.to_string());
    put(
        "raft",
        "last_snapshot_index",
        status.newest_snapshot.0.to_string(),
    );
    put(
        "raft",
        "last_snapshot_term",
        status.newest_snapshot.1.to_string(),
    );
    put("raft", "latest_configuration", status.peers.join(","));
    put(
        "raft",
        "num_peers",
        status.peers.len().saturating_sub(1).to_string(),
    );
    let raft_state = if status.is_leader {
        "Leader"
    } else {
        "Follower"
    };
    put("raft", "state", raft_state.to_owned());
    put("raft", "term", status.term.to_string());

    let cpus = std::thread::available_parallelism()
        .map_or(1, std::num::NonZero::get)
        .to_string();
    put("runtime", "arch", std::env::consts::ARCH.to_owned());
    put("runtime", "cpu_count", cpus.clone());
    put("runtime", "max_procs", cpus);
    put("runtime", "os", std::env::consts::OS.to_owned());

    let encrypted = api.membership.lan.has_key() || !api.config.encrypt.expose().is_empty();
    for (pool, members) in [
        ("serf_lan", members),
        ("serf_wan", &api.membership.wan.members()),
    ] {
        let count = |status| {
            members
                .iter()
                .filter(|member| member.status == status)
                .count()
        };
        put(pool, "encrypted", encrypted.to_string());
        put(pool, "failed", count(MemberStatus::Failed).to_string());
        put(pool, "left", count(MemberStatus::Left).to_string());
        put(pool, "members", members.len().to_string());
    }
    stats
}

/// Lists the members of the LAN or WAN gossip pool. Network segments are a feature of Consul
/// Enterprise, so `segment=_all` selects just the default segment.
///
/// Source: transcripts/agent/node.txt.
pub async fn members(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let wan = !call.params.get("wan").is_empty();
    match call.params.get("segment") {
        "" => {}
        _ if wan => return Err(HttpError::bad(messages::SEGMENT_WITH_WAN)),
        "_all" => {}
        _ => return Err(HttpError::internal(messages::SEGMENTS_UNSUPPORTED)),
    }
    let filter = filter(&call, &MEMBER)?;

    let members = if wan {
        api.membership.wan.members()
    } else {
        api.membership.lan.members()
    };
    let permissions = access::permissions(&api, &call.caller).await?;
    permissions.count(Resource::Node.read("").and_below());
    let visible = RowFilter::new(&permissions);
    let mut members: Vec<_> = members.iter().map(member).collect();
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
    let found = api
        .long_work
        .run(async move { tribune_os::machine::collect(&path) })
        .await?;
    Ok(Reply::json(&found, api.layout(&call.params)))
}
