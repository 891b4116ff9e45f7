//! Rules about the agent's cluster: bootstrap, data directory, and the agents to join.

use std::cell::LazyCell;
use std::net::IpAddr;

use tribune_api::address::host_and_port;

use super::certificates;
use crate::error::{ConfigError, Findings};
use crate::network::cloud::CloudJoin;
use crate::runtime::{Host, JoinConfig, NetworkConfig, RoleConfig, RuntimeConfig};
use crate::settings::Settings;

pub fn role(role: &mut RoleConfig, settings: &Settings, host: Host, findings: &mut Findings) {
    bootstrap(role, settings, findings);
    if role.is_keeper && role.server {
        findings.warn("keeper has no effect on a server: set it on client agents".to_owned());
    }
    if let Some(dir) = role.data_dir.as_ref().filter(|_| settings.is_dev()) {
        findings.warn(format!(
            "-dev keeps all data in memory and does not use data_dir {:?}; for a server that keeps \
             its data, replace -dev with -server -bootstrap-expect=1",
            dir.display()
        ));
    }
    match &role.data_dir {
        None if !settings.is_dev() && !settings.has_wrong_type("data_dir") => {
            findings.errors.push(ConfigError::NoDataDir);
        }
        Some(dir) if host.environment.is_dir(dir).is_ok_and(|is_dir| !is_dir) => {
            findings.rule(format!("data_dir {:?} is not a directory", dir.display()));
        }
        _ => {}
    }
    let version: i64 = settings.get("raft_protocol");
    if version != 3 {
        findings.rule(format!("raft_protocol cannot be {version}. Must be 3"));
    }
    let multiplier: i64 = settings.get("performance.raft_multiplier");
    if !(1..=RAFT_MULTIPLIER_MAX).contains(&multiplier) {
        findings.rule(format!(
            "performance.raft_multiplier cannot be {multiplier}. Must be between 1 and \
             {RAFT_MULTIPLIER_MAX}"
        ));
    }
    if !settings.is_set("leave_on_terminate") {
        role.leave_on_terminate = !role.server;
    }
    if !settings.is_set("skip_leave_on_interrupt") {
        role.skip_leave_on_interrupt = role.server;
    }
}

fn bootstrap(role: &RoleConfig, settings: &Settings, findings: &mut Findings) {
    let expect = role.bootstrap_expect;
    let dev = settings.is_dev();
    let is_client = !role.server && !settings.has_wrong_type("server");
    // One expected server means the same as `bootstrap`, and a server of -dev is one.
    if expect > 1 && dev {
        findings.rule("'bootstrap_expect > 0' not allowed in dev mode");
    } else if expect > 0 && is_client {
        findings.rule("'bootstrap_expect > 0' requires 'server = true'");
    }
    if expect > 1 && role.bootstrap {
        findings.rule("'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive");
    }
    if role.bootstrap && is_client {
        findings.rule("'bootstrap = true' requires 'server = true'");
    }
    if role.bootstrap && !dev {
        findings.warn("bootstrap = true: do not enable unless necessary");
    }
    match expect {
        2 => findings.warn(
            "bootstrap_expect = 2: A cluster with 2 servers will provide no failure tolerance. \
             See https://developer.hashicorp.com/docs/internals/consensus.html#deployment-table",
        ),
        even if even > 2 && even % 2 == 0 => findings.warn(
            "bootstrap_expect is even number: A cluster with an even number of servers does not \
             achieve optimum fault tolerance.",
        ),
        _ => {}
    }
    if expect > 1 {
        findings.warn(format!("{EXPECTING} {expect} servers"));
    }
}

/// True for a line among the warnings that describes a correct setting. `validate` prints it, as
/// Consul does, but it asks nothing of the reader of a log.
pub fn is_remark(warning: &str) -> bool {
    warning.starts_with(EXPECTING)
}

const EXPECTING: &str = "bootstrap_expect > 0: expecting";

/// Refuses settings with which gossip would never pause, or take every node for failed.
pub fn gossip(join: &JoinConfig, findings: &mut Findings) {
    for (key, is_zero) in [
        ("lan.gossip_interval", join.gossip_interval.is_zero()),
        ("lan.gossip_nodes", join.gossip_nodes == 0),
        ("lan.probe_interval", join.probe_interval.is_zero()),
        ("lan.probe_timeout", join.probe_timeout.is_zero()),
        ("lan.suspicion_mult", join.suspicion_mult == 0),
        ("lan.retransmit_mult", join.retransmit_mult == 0),
        ("wan.gossip_interval", join.wan_gossip_interval.is_zero()),
        ("wan.gossip_nodes", join.wan_gossip_nodes == 0),
        ("wan.probe_interval", join.wan_probe_interval.is_zero()),
        ("wan.probe_timeout", join.wan_probe_timeout.is_zero()),
        ("wan.suspicion_mult", join.wan_suspicion_mult == 0),
        ("wan.retransmit_mult", join.wan_retransmit_mult == 0),
    ] {
        if is_zero {
            findings.rule(format!("gossip_{key} cannot be 0"));
        }
    }
}

/// Warns if the agent is outside of its own networks: others with the same list ignore it.
pub fn own_networks(config: &RuntimeConfig, host: Host, findings: &mut Findings) {
    let join = &config.join;
    let network = &config.network;
    for (key, networks, address, is_used) in [
        (
            "serf_lan_allowed_cidrs",
            &join.allowed_networks,
            network.advertise,
            true,
        ),
        (
            "serf_wan_allowed_cidrs",
            &join.wan_allowed_networks,
            network.advertise_wan,
            config.role.server,
        ),
    ] {
        if is_used
            && host.is_local
            && !networks.is_empty()
            && !networks.iter().any(|allowed| allowed.contains(&address))
        {
            findings.warn(format!(
                "{key} lacks this agent's own address {address}: agents with the same list ignore \
                 this one. Add its network"
            ));
        }
    }
}

/// Refuses what clusters cannot do yet. Other errors come first.
pub fn refuse_unsupported(
    config: &RuntimeConfig,
    settings: &Settings,
    host: Host,
    findings: &mut Findings,
) {
    if !findings.errors.is_empty() {
        return;
    }
    let is_client = !config.role.server;
    check_clouds(settings, findings);
    if is_client {
        certificates::between_agents(config, settings, true, findings);
    }
    let expect = config.role.bootstrap_expect;
    let has_others = is_client || expect > 1 || !config.join.agents.is_empty();
    if has_others && config.network.serf_lan.is_none() {
        findings.rule(
            "ports.serf_lan is disabled, but agents find each other by gossip: only a single \
             server works without it",
        );
    }
    if config.role.server {
        // To find out, the names of `retry_join` may have to be looked up.
        let other = if expect > 1 {
            None
        } else {
            other_server(config, settings, host)
        };
        let begins = [
            ("bootstrap", config.role.bootstrap),
            ("bootstrap_expect", expect == 1),
        ];
        let begins = begins
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(key, _)| key);
        let begins = begins.collect::<Vec<_>>().join(" and ");
        if let Some(Other { target, .. }) = other.as_ref().filter(|_| !begins.is_empty()) {
            findings.warn(format!(
                "retry_join = {target:?}: this server starts a cluster of its own if it has no \
                 data yet; to join one, remove {begins}"
            ));
        }
        let is_single = config.dev || config.role.bootstrap || expect == 1;
        // Another file, or a flag, may say how many there are.
        let has_other = other.is_some_and(|other| other.is_known);
        let needs_others = has_other || expect > 1 || (host.is_local && !is_single);
        certificates::between_agents(config, settings, needs_others, findings);
    }
}

/// An address to join that is not one of this server.
struct Other {
    target: String,
    /// False for a name that has no address yet. The name server may start after this one.
    is_known: bool,
}

/// The first address to join that is not one of this server.
fn other_server(config: &RuntimeConfig, settings: &Settings, host: Host) -> Option<Other> {
    let network = &config.network;
    let environment = host.environment;
    let addresses = LazyCell::new(|| environment.addresses());
    let is_own_address = |address: IpAddr| {
        address.is_loopback()
            || address.is_unspecified()
            || [network.bind, network.advertise, network.advertise_wan].contains(&address)
            || addresses.iter().any(|local| local.address == address)
    };
    let first_label = |name: &str| name.split('.').next().unwrap_or(name).to_lowercase();
    let own_names = [
        config.node.name.clone(),
        environment.hostname().unwrap_or_default(),
    ];
    let own_names = own_names.map(|name| first_label(&name));
    // None if only its name server can tell.
    let is_own = |target: &str| {
        let (name, _) = split_port(target);
        match name.parse() {
            Ok(address) => Some(is_own_address(address)),
            Err(_) if own_names.contains(&first_label(name)) => Some(true),
            Err(_) => CloudJoin::is_meant(target).then_some(false),
        }
    };
    let targets: Vec<String> = settings.get("retry_join");
    let other = targets.iter().find(|target| is_own(target) == Some(false));
    let other = other.map(|target| Other {
        target: CloudJoin::shown(target),
        is_known: true,
    });
    let names = targets.iter().filter(|target| is_own(target).is_none());
    let look_up = |target: &String| {
        let found = environment.resolve(split_port(target).0);
        let is_known = !found.is_empty();
        let is_own = is_known && found.into_iter().all(is_own_address);
        (!is_own).then(|| Other {
            target: target.clone(),
            is_known,
        })
    };
    other.or_else(|| names.into_iter().find_map(look_up))
}

/// Checks the entries that ask a cloud.
fn check_clouds(settings: &Settings, findings: &mut Findings) {
    for key in ["retry_join", "retry_join_wan"] {
        let entries: Vec<String> = settings.get(key);
        for (number, entry) in (1..)
            .zip(&entries)
            .filter(|(_, it)| CloudJoin::is_meant(it))
        {
            match CloudJoin::parse(entry) {
                Ok(join) => {
                    for warning in join.warnings() {
                        findings.warn(format!("{key}: {join} {warning}"));
                    }
                }
                Err(why) => findings.rule(format!("{key}, entry {number}: {why}")),
            }
        }
    }
}

/// The address of an agent to join, with a port. The default is that of this agent.
pub fn gossip_address(target: &str, network: &NetworkConfig) -> String {
    if CloudJoin::is_meant(target) {
        return target.to_owned();
    }
    let (host, port) = split_port(target);
    let own_port = network.serf_lan.map_or(0, |address| address.port());
    let port: u16 = port.and_then(|port| port.parse().ok()).unwrap_or(own_port);
    host_and_port(host, port)
}

/// The host and the port of `host`, `host:port`, `[address]` or `[address]:port`.
fn split_port(target: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = target
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
    {
        return (host, rest.strip_prefix(':'));
    }
    match target.split_once(':') {
        Some((host, port)) if !port.contains(':') => (host, Some(port)),
        _ => (target, None),
    }
}

/// The limit for the multiplier of Raft's timeouts. Above it, elections take minutes.
const RAFT_MULTIPLIER_MAX: i64 = 10;
