//! Finds what would stop an agent's start, for `validate`. It changes nothing on the machine.
//!
//! The files may be for another machine or user. So what is only missing here gives a warning at
//! most, and what no start could get past is an error.

use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use tribune_base::Failure;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::{BalancerConfig, ListenAddress, PortClaim};
use tribune_gossip::{Tags, check_names};
use tribune_membership::{pool_marks, self_registration, wan_pool};
use tribune_ordering::Order as _;
use tribune_server::{IDENTITY_FILE, Identity};
use tribune_takeover::{Takeover, TakeoverError};

use crate::local_services::ReloadableProber;
use crate::{bootstrap_entries, load_balancers};

/// Returns warnings.
///
/// # Errors
/// If the agent would refuse to start.
pub fn preflight(config: &RuntimeConfig) -> Result<Vec<String>, Failure> {
    tribune_auth::initial_file::try_initial_file(config)?;
    let mut warnings = Vec::from_iter(tribune_certificates::try_certificates(config)?);
    warnings.extend(tribune_certificates::auto_encrypt::refused_names(config));
    warnings.extend(other_certificates(config)?);
    warnings.extend(bootstrap_entries::warnings(config));
    tribune_log::check_syslog_facility(&config.log)?;
    gossip_names(config)?;
    if !tribune_takeover::has_taken_over(config) {
        pool_marks::check_label(config)?;
    }
    balancer_ports(config)?;
    written_paths(config)?;
    warnings.extend(consul_files(config)?);
    let missing = missing_addresses(config)
        .into_iter()
        .chain(missing_for_sockets(config));
    let missing = missing.chain(tribune_log::syslog_failure(&config.log));
    warnings.extend(missing.map(|why| format!("the agent would not start on this machine: {why}")));
    Ok(warnings)
}

/// Tries the data directory of a Consul agent, so that its faults are known before it is stopped.
fn consul_files(config: &RuntimeConfig) -> Result<Vec<String>, TakeoverError> {
    match Takeover::find(config).map_or(Ok(Vec::new()), |takeover| takeover.rehearse(config)) {
        Err(TakeoverError::Io(why)) => Ok(vec![format!("data_dir was not checked: {why}")]),
        result => result,
    }
}

fn gossip_names(config: &RuntimeConfig) -> Result<(), Failure> {
    let network = &config.network;
    let node = &config.node;
    let identity = Identity::fresh(None);
    let mut tags = self_registration::tags(config, &identity);
    let mut name = node.name.clone();
    if config.role.server && network.serf_wan.is_some() {
        name = wan_pool::name(config);
        tags = wan_pool::tags(config, &identity);
    } else if network.serf_lan.is_none() {
        return Ok(());
    }
    check_names(&name, &config.join.label)?;
    let too_long = |why| format!("the name of the datacenter is too long for gossip: {why}").into();
    Tags::new(&tags).map(drop).map_err(too_long)
}

/// Refuses a load balancer whose port the agent needs for something else.
fn balancer_ports(config: &RuntimeConfig) -> Result<(), Failure> {
    let network = &config.network;
    let http = network
        .http
        .iter()
        .chain(&network.https)
        .filter_map(ListenAddress::tcp);
    let server = Some(network.server).filter(|_| config.role.server);
    let own = http
        .chain(network.dns.iter().copied())
        .chain(network.serf_lan)
        .chain(server);
    let mut taken: Vec<_> = own.map(PortClaim::of_agent).collect();
    let mut balancers = config.balancers();
    balancers.retain(|config| !config.balancer().is_optional);
    for address in balancers.iter().flat_map(BalancerConfig::addresses) {
        let has_both_families = load_balancers::ports::serves_both_families(address, config);
        let new = PortClaim {
            address,
            has_both_families,
        };
        if let Some(other) = taken.iter().find(|old| old.collides_with(new)) {
            let other = other.address;
            return Err(
                format!("load_balancer: {address} collides with the agent's {other}").into(),
            );
        }
        taken.push(new);
    }
    Ok(())
}

/// Tries the certificates of checks and load balancers.
fn other_certificates(config: &RuntimeConfig) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    let mut can_read = |files: Vec<&Path>| {
        let unreadable = files
            .into_iter()
            .find(|file| !tribune_os::files::can_read(file));
        let warning = |file| format!("cannot read {file:?} here, so it was not checked");
        warnings.extend(unreadable.map(warning));
        unreadable.is_none()
    };
    if let Some(tls) = &config.check_tls {
        let files = [&tls.ca_file, &tls.ca_path, &tls.cert_file, &tls.key_file];
        if can_read(files.into_iter().filter_map(Option::as_deref).collect()) {
            ReloadableProber::prepare(config)?;
        }
    }
    for balancer in &config.load_balancers {
        let files = [
            &balancer.cert_file,
            &balancer.key_file,
            &balancer.instance_ca_file,
        ];
        if can_read(
            files
                .into_iter()
                .filter(|file| !file.is_empty())
                .map(Path::new)
                .collect(),
        ) {
            load_balancers::plain::tls_configs(balancer)?;
        }
    }
    for front_door in &config.front_doors {
        if can_read(tribune_front_door::files(front_door)) {
            tribune_front_door::check(front_door)?;
        }
    }
    Ok(warnings)
}

/// What the agent creates at a path.
#[derive(Clone, Copy, PartialEq)]
enum Created {
    Directory,
    File,
    Socket,
}

fn written_paths(config: &RuntimeConfig) -> Result<(), Failure> {
    let log_file = config.log.file.as_deref().map(tribune_log::file_of_agent);
    let single = [
        (
            "data_dir",
            config.role.data_dir.as_deref(),
            Created::Directory,
        ),
        ("pid_file", config.role.pid_file.as_deref(), Created::File),
        ("log_file", log_file.as_deref(), Created::File),
    ];
    let single = single
        .into_iter()
        .filter_map(|(key, path, kind)| Some((key, path?, kind)));
    let sinks = config
        .audit
        .sinks
        .iter()
        .map(|sink| ("audit.sink", &*sink.path, Created::File));
    let sockets = socket_paths(config).map(|path| ("addresses", path, Created::Socket));
    for (key, path, kind) in single.chain(sinks).chain(sockets) {
        if let Some(why) = obstacle(path, kind) {
            return Err(format!("{key}: cannot create {path:?}: {why}").into());
        }
    }
    Ok(())
}

fn obstacle(path: &Path, kind: Created) -> Option<String> {
    if kind == Created::Socket && std::os::unix::net::SocketAddr::from_pathname(path).is_err() {
        return Some("the path is too long for a unix socket".to_owned());
    }
    let existing = |ancestor| Some((ancestor, Path::metadata(ancestor).ok()?.file_type()));
    let (nearest, found) = path.ancestors().find_map(existing)?;
    match if nearest == path {
        kind
    } else {
        Created::Directory
    } {
        Created::Directory if !found.is_dir() => Some(format!("{nearest:?} is not a directory")),
        Created::File if found.is_dir() => Some("it is a directory".to_owned()),
        Created::Socket if !found.is_socket() => Some("it exists, and is not a socket".to_owned()),
        _ => None,
    }
}

/// The sockets of the HTTP API. The agent starts without one for gRPC.
fn socket_paths(config: &RuntimeConfig) -> impl Iterator<Item = &Path> {
    config
        .network
        .http
        .iter()
        .filter_map(|address| match address {
            ListenAddress::Unix(path) => Some(path.as_path()),
            ListenAddress::Tcp(_) => None,
        })
}

/// Only for a machine on which the agent has run: files for others name other addresses.
fn missing_addresses(config: &RuntimeConfig) -> Vec<String> {
    if !config
        .role
        .data_dir
        .as_ref()
        .is_some_and(|data| data.join(IDENTITY_FILE).exists())
    {
        return Vec::new();
    }
    let network = &config.network;
    let mut addresses: Vec<IpAddr> = network.dns.iter().map(|address| address.ip()).collect();
    addresses.extend(network.serf_lan.map(|address| address.ip()));
    addresses.extend(config.role.server.then_some(network.bind));
    addresses.extend(
        network
            .http
            .iter()
            .chain(&network.https)
            .filter_map(crate::listeners::ip),
    );
    addresses.order();
    addresses.dedup();
    addresses.retain(|address| UdpSocket::bind((*address, 0)).is_err());
    addresses
        .iter()
        .map(|address| format!("it has no address {address}"))
        .collect()
}

fn missing_for_sockets(config: &RuntimeConfig) -> Vec<String> {
    let network = &config.network;
    let parents = socket_paths(config).filter_map(Path::parent);
    let parents = parents.filter(|parent| !parent.as_os_str().is_empty() && !parent.exists());
    let parents = parents.map(|parent| format!("the directory {parent:?} of a socket is missing"));
    let owner = socket_paths(config)
        .next()
        .map(|_| crate::listeners::owner(&network.unix_sockets));
    let owner = owner.and_then(Result::err).map(|why| why.to_string());
    parents.chain(owner).collect()
}
