//! Rules about the agent's cluster: bootstrap, data directory, and the agents to join.
//!
//! `role`, `gossip` and `check_allowed_networks` run first. `refuse_unsupported` runs last, and
//! works out whether the agent must connect to others, and so needs files for TLS.
//!
//! Each check adds to `Findings`: `rule` records an error, and `warn` a warning. `host.is_local` is
//! true if the agent itself loads the configuration, and false for `tribune validate`.

use std::cell::OnceCell;
use std::net::IpAddr;

use tribune_api::address::host_and_port;

use super::certificates;
use crate::environment::{Environment, InterfaceAddress};
use crate::error::{ConfigError, Findings};
use crate::listen_addresses::cloud::CloudJoin;
use crate::runtime::{Host, JoinConfig, NetworkConfig, RoleConfig, RuntimeConfig};
use crate::settings::Settings;

/// The limit for the multiplier of Raft's timeouts. Above it, elections take minutes.
const RAFT_MULTIPLIER_MAX: i64 = 10;

/// Checks the settings of the agent's role, and sets the defaults that depend on that role.
pub fn role(role: &mut RoleConfig, settings: &Settings, host: Host, findings: &mut Findings) {
    check_bootstrap(role, settings, findings);
    if role.is_keeper && role.server {
        findings.warn("keeper has no effect on a server: set it on client agents".to_owned());
    }
    check_data_dir(role, settings, host, findings);
    check_raft(settings, findings);
    if !settings.is_set("leave_on_terminate") {
        role.leave_on_terminate = !role.server;
    }
    if !settings.is_set("skip_leave_on_interrupt") {
        role.skip_leave_on_interrupt = role.server;
    }
}

fn check_data_dir(role: &RoleConfig, settings: &Settings, host: Host, findings: &mut Findings) {
    if settings.is_dev()
        && let Some(dir) = &role.data_dir
    {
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
}

fn check_raft(settings: &Settings, findings: &mut Findings) {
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
}

/// Checks that `bootstrap` and `bootstrap_expect` fit each other and the agent's role.
fn check_bootstrap(role: &RoleConfig, settings: &Settings, findings: &mut Findings) {
    let expect = role.bootstrap_expect;
    let dev = settings.is_dev();
    // A value of the wrong type has already been reported, and must not cause further errors.
    let is_client = !role.server && !settings.has_wrong_type("server");
    // `bootstrap_expect = 1` means the same as `bootstrap = true`. So only a value above 1
    // conflicts with dev mode or with `bootstrap`.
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
        findings
            .remarks
            .push(format!("bootstrap_expect > 0: expecting {expect} servers"));
    }
}

/// Refuses gossip settings of zero, with which gossip would never pause or every node would seem
/// failed.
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

/// Warns if the agent's own address is outside its allowed gossip networks, because other agents
/// with the same list would ignore it.
pub fn check_allowed_networks(config: &RuntimeConfig, host: Host, findings: &mut Findings) {
    let join = &config.join;
    let network = &config.network;
    // The warning below is given only on the agent's own machine. `tribune validate` may run on
    // another machine, where it would check the wrong address.
    let is_agent_machine = host.is_local;
    let uses_lan = true;
    let uses_wan = config.role.server;
    for (key, networks, address, is_used) in [
        (
            "serf_lan_allowed_cidrs",
            &join.allowed_networks,
            network.advertise,
            uses_lan,
        ),
        (
            "serf_wan_allowed_cidrs",
            &join.wan_allowed_networks,
            network.advertise_wan,
            uses_wan,
        ),
    ] {
        let is_excluded =
            !networks.is_empty() && !networks.iter().any(|allowed| allowed.contains(&address));
        if is_used && is_agent_machine && is_excluded {
            findings.warn(format!(
                "{key} lacks this agent's own address {address}: agents with the same list ignore \
                 this one. Add its network"
            ));
        }
    }
}

/// Refuses configurations with which the agent could not take part in its cluster. These checks run
/// only if no other error has been found.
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
        let needs_others = true;
        certificates::between_agents(config, settings, needs_others, findings);
    }
    let expect = config.role.bootstrap_expect;
    let needs_gossip = is_client || expect > 1 || !config.join.agents.is_empty();
    if needs_gossip && config.network.serf_lan.is_none() {
        findings.rule(
            "ports.serf_lan is disabled, but agents find each other by gossip: only a single \
             server works without it",
        );
    }
    if config.role.server {
        check_server(config, settings, host, findings);
    }
}

/// Warns if a server both starts a cluster and joins one, and checks its files for TLS.
fn check_server(config: &RuntimeConfig, settings: &Settings, host: Host, findings: &mut Findings) {
    let expect = config.role.bootstrap_expect;
    // Find out whether `retry_join` names another server. That may need DNS lookups, so skip it
    // if `bootstrap_expect` already says that there are other servers.
    let other_server = if expect > 1 {
        None
    } else {
        find_other_server(config, settings, host)
    };
    if let Some(other) = &other_server {
        warn_if_bootstrapping(&config.role, &other.target, findings);
    }

    let bootstraps_alone = config.dev || config.role.bootstrap || expect == 1;
    let joins_other_server = other_server.is_some_and(|other| other.is_known);
    // A server that cannot bootstrap alone must connect to other servers. Assume this only if the
    // agent itself loads the configuration (`host.is_local`). `tribune validate` may not have been
    // given the flag or file that sets `bootstrap_expect`, and could then reject a correct
    // configuration.
    let waits_for_others = host.is_local && !bootstraps_alone;
    // A missing TLS file is an error if this server has to connect to other servers, and is
    // otherwise only a warning.
    let needs_others = joins_other_server || expect > 1 || waits_for_others;
    certificates::between_agents(config, settings, needs_others, findings);
}

/// Warns if a server that is configured to join `target` would start a cluster of its own.
fn warn_if_bootstrapping(role: &RoleConfig, target: &str, findings: &mut Findings) {
    let mut bootstrap_keys = Vec::new();
    if role.bootstrap {
        bootstrap_keys.push("bootstrap");
    }
    if role.bootstrap_expect == 1 {
        bootstrap_keys.push("bootstrap_expect");
    }
    if bootstrap_keys.is_empty() {
        return;
    }
    let keys = bootstrap_keys.join(" and ");
    findings.warn(format!(
        "retry_join = {target:?}: this server starts a cluster of its own if it has no \
         data yet; to join one, remove {keys}"
    ));
}

/// An entry of `retry_join` that does not refer to this server.
struct OtherServer {
    target: String,
    /// False for a host name that does not resolve yet. The DNS server may start after this agent.
    is_known: bool,
}

/// Returns an entry of `retry_join` that seems to refer to another machine, which suggests that
/// this server is meant to join others. Host names are examined last, because they need a slow DNS
/// lookup.
fn find_other_server(
    config: &RuntimeConfig,
    settings: &Settings,
    host: Host,
) -> Option<OtherServer> {
    let environment = host.environment;
    let this_server = ThisServer {
        network: &config.network,
        environment,
        names: [
            first_label(&config.node.name),
            first_label(&environment.hostname().unwrap_or_default()),
        ],
        interfaces: OnceCell::new(),
    };
    let targets: Vec<String> = settings.get("retry_join");

    let mut host_names = Vec::new();
    for target in &targets {
        match this_server.classify(target) {
            JoinTarget::ThisServer => {}
            JoinTarget::OtherMachine => {
                return Some(OtherServer {
                    target: CloudJoin::shown(target),
                    is_known: true,
                });
            }
            JoinTarget::NeedsLookup => host_names.push(target),
        }
    }

    for target in host_names {
        let (name, _) = split_port(target);
        let addresses = environment.resolve(name);
        let is_known = !addresses.is_empty();
        let is_this_server = is_known
            && addresses
                .into_iter()
                .all(|address| this_server.has_address(address));
        if !is_this_server {
            return Some(OtherServer {
                target: target.clone(),
                is_known,
            });
        }
    }
    None
}

/// What an entry of `retry_join` refers to.
enum JoinTarget {
    ThisServer,
    OtherMachine,
    /// The `retry_join` entry is a host name. Only a DNS lookup can tell whether that name refers
    /// to this server.
    NeedsLookup,
}

/// The names and addresses by which `retry_join` may refer to this server.
struct ThisServer<'a> {
    network: &'a NetworkConfig,
    environment: &'a dyn Environment,
    /// This server's node name and host name, in lower case and cut off at the first dot. A
    /// `retry_join` entry with the same first label is taken to mean this server.
    names: [String; 2],
    /// The machine's addresses. They are listed only when needed, because that is slow.
    interfaces: OnceCell<Vec<InterfaceAddress>>,
}

impl ThisServer<'_> {
    /// Tells, without a DNS lookup, what an entry of `retry_join` refers to.
    fn classify(&self, target: &str) -> JoinTarget {
        let (name, _) = split_port(target);
        match name.parse::<IpAddr>() {
            Ok(address) if self.has_address(address) => JoinTarget::ThisServer,
            Ok(_) => JoinTarget::OtherMachine,
            Err(_) if self.names.contains(&first_label(name)) => JoinTarget::ThisServer,
            Err(_) if CloudJoin::is_cloud_entry(target) => JoinTarget::OtherMachine,
            Err(_) => JoinTarget::NeedsLookup,
        }
    }

    fn has_address(&self, address: IpAddr) -> bool {
        let configured = [
            self.network.bind,
            self.network.advertise,
            self.network.advertise_wan,
        ];
        if address.is_loopback() || address.is_unspecified() || configured.contains(&address) {
            return true;
        }
        let interfaces = self.interfaces.get_or_init(|| self.environment.addresses());
        interfaces.iter().any(|local| local.address == address)
    }
}

fn first_label(name: &str) -> String {
    name.split('.').next().unwrap_or(name).to_lowercase()
}

/// Validates the cloud auto-join entries of `retry_join` and `retry_join_wan`.
fn check_clouds(settings: &Settings, findings: &mut Findings) {
    for key in ["retry_join", "retry_join_wan"] {
        let entries: Vec<String> = settings.get(key);
        for (number, entry) in (1..).zip(&entries) {
            if !CloudJoin::is_cloud_entry(entry) {
                continue;
            }
            match CloudJoin::parse(entry) {
                Ok(join) => {
                    for warning in join.warnings() {
                        findings.warn(format!("{key}: {join} {warning}"));
                    }
                }
                Err(error) => findings.rule(format!("{key}, entry {number}: {error}")),
            }
        }
    }
}

/// Adds a port to the address of an agent to join. The default is this agent's own LAN gossip port.
pub fn gossip_address(target: &str, network: &NetworkConfig) -> String {
    if CloudJoin::is_cloud_entry(target) {
        return target.to_owned();
    }
    let (host, port) = split_port(target);
    // `serf_lan` is `None` if gossip is disabled. That is allowed only on a standalone server,
    // which never joins other agents, so the fallback port 0 does not matter.
    let default_port = network.serf_lan.map_or(0, |address| address.port());
    let port: u16 = port
        .and_then(|port| port.parse().ok())
        .unwrap_or(default_port);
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
