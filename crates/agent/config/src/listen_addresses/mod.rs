//! Computes the addresses that the agent listens on and advertises, from its address and port
//! settings. A setting may contain a template, which selects addresses of the machine's interfaces.
//!
//! `build` reads each setting through a `Reader`, which expands the templates, splits the result
//! into words, and parses each word as an address. Mistakes are collected in `Findings`, and a
//! default stands in for each invalid value.
//!
//! Invariant: no two listeners of the result have the same address and port.

mod advertised;
pub mod cloud;
mod listen_address;
mod registries;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use tribune_ordering::Order as _;

pub use self::listen_address::{ListenAddress, PortClaim};
pub use self::registries::{RegistryPort, RegistryProtocol};
use super::address_templates::blocks::is_global;
use super::address_templates::{self, Expanded};
use super::environment::{Environment, InterfaceAddress, InterfaceFlags};
use super::error::Findings;
use super::settings::Settings;

/// The standard DNS port, for a recursor that is given without one.
const DNS_PORT: u16 = 53;

/// The default of `ports.grpc_tls` on a server.
const SERVER_GRPC_TLS_PORT: i64 = 8503;

/// The port range that disables the assignment of ports.
const NO_PORTS: RangeInclusive<u16> = 0..=0;

/// The addresses at which the agent listens, and those that it advertises. A disabled port has
/// none.
#[derive(Clone, Debug, PartialEq)]
pub struct NetworkConfig {
    pub bind: IpAddr,
    pub client: Vec<IpAddr>,
    pub advertise: IpAddr,
    pub advertise_wan: IpAddr,
    /// The node's advertised address in each IP family, under tags such as `lan_ipv6`.
    pub by_family: BTreeMap<String, IpAddr>,
    pub dns: Vec<SocketAddr>,
    /// The DNS servers for other domains.
    pub recursors: Vec<SocketAddr>,
    pub http: Vec<ListenAddress>,
    pub https: Vec<ListenAddress>,
    pub grpc: Vec<ListenAddress>,
    pub grpc_tls: Vec<ListenAddress>,
    /// The ports for the clients of Eureka and Nacos.
    pub registries: Vec<RegistryPort>,
    pub server: SocketAddr,
    pub serf_lan: Option<SocketAddr>,
    pub serf_wan: Option<SocketAddr>,
    /// The ports that can be assigned to sidecars. `0..=0` disables the assignment.
    pub sidecar_ports: RangeInclusive<u16>,
    /// The ports that can be assigned to exposed checks. `0..=0` disables the assignment.
    pub expose_ports: RangeInclusive<u16>,
    pub unix_sockets: UnixSockets,
}

impl NetworkConfig {
    /// True if any port uses the settings in `tls.https`.
    pub fn has_https(&self) -> bool {
        !self.https.is_empty() || self.registries.iter().any(|port| port.uses_tls)
    }
}

/// Owner and permissions of unix sockets; None for the defaults of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSockets {
    pub user: Option<String>,
    pub group: Option<String>,
    pub mode: Option<u32>,
}

/// The machine on which a configuration is being read. Some settings depend on it, such as the
/// default addresses.
#[derive(Clone, Copy)]
pub struct Host<'a> {
    pub environment: &'a dyn Environment,
    /// True if the configuration is being loaded by the agent that will use it. False for the
    /// `validate` command, which may check a configuration that is meant for another machine.
    pub is_local: bool,
    /// The addresses of the agent if it is already running. A reload does not change them.
    pub running: Option<&'a NetworkConfig>,
}

/// Reads all address and port settings. During a reload, only `recursors` takes its new value.
pub fn build(settings: &Settings, host: Host, findings: &mut Findings) -> NetworkConfig {
    let mut reader = Reader::new(settings, host, findings);
    let bind = reader.bind().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let client_words = reader.words("client_addr");
    let client: Vec<IpAddr> = client_words
        .iter()
        .filter_map(|word| reader.parse_ip("client_addr", word))
        .collect();
    let advertise = advertise_address(&mut reader, host, bind);
    let advertise_wan = reader.advertised("advertise_addr_wan", "Advertise WAN", advertise);
    let advertise_wan = advertise_wan.unwrap_or(advertise);
    let dns = reader.dns(&client);
    let recursors = reader.recursors(&dns);
    let http = reader.listeners("http", &client);
    let https = reader.listeners("https", &client);
    let is_unix = |address: &ListenAddress| matches!(address, ListenAddress::Unix(_));
    if https.iter().any(is_unix) {
        reader
            .findings
            .rule("unix sockets do not support TLS: use addresses.http");
    }
    let grpc = reader.listeners("grpc", &client);
    let grpc_tls = reader.listeners("grpc_tls", &client);
    let registries = registries::read(&mut reader, &client);
    let serf_lan_ip = reader.one("serf_lan").unwrap_or(bind);
    let serf_wan_ip = reader.one("serf_wan").unwrap_or(bind);
    let network = NetworkConfig {
        bind,
        client,
        advertise,
        advertise_wan,
        by_family: advertised::by_family(&mut reader, host, advertise, advertise_wan),
        dns,
        recursors,
        http,
        https,
        grpc,
        grpc_tls,
        registries,
        server: SocketAddr::new(bind, reader.server_port()),
        serf_lan: reader
            .port("ports.serf_lan")
            .map(|port| SocketAddr::new(serf_lan_ip, port)),
        serf_wan: reader
            .port("ports.serf_wan")
            .map(|port| SocketAddr::new(serf_wan_ip, port)),
        sidecar_ports: reader.port_range("ports.sidecar_min_port", "ports.sidecar_max_port"),
        expose_ports: reader.port_range("ports.expose_min_port", "ports.expose_max_port"),
        unix_sockets: reader.unix_sockets(),
    };

    if reader.is_start {
        let warnings =
            advertised::closed_port_warnings(&network, settings.get("server"), &reader.addresses);
        reader.findings.warnings.extend(warnings);
    }
    // If a template in an address setting has matched none of this machine's addresses, the setting
    // has fallen back to its default. Two listeners could then wrongly appear to share an address,
    // so skip the check.
    if !reader.has_empty_template {
        refuse_shared_addresses(&network, settings.get("server"), findings);
    }
    match host.running {
        Some(running) => NetworkConfig {
            recursors: network.recursors,
            ..running.clone()
        },
        None => network,
    }
}

/// Returns `advertise_addr` if it is set, or else the bind address. If the agent binds to all
/// addresses, one of the machine's addresses is chosen.
fn advertise_address(reader: &mut Reader<'_>, host: Host, bind: IpAddr) -> IpAddr {
    if let Some(configured) = reader.advertised("advertise_addr", "Advertise", bind) {
        return configured;
    }
    if !bind.is_unspecified() {
        return bind;
    }
    let (chosen, warning) = detect_advertise_address(bind, &reader.addresses);
    if host.is_local
        && let Some(warning) = warning
    {
        reader.findings.warnings.push(warning);
    }
    chosen
}

/// Expands the address templates in `retry_join` and `retry_join_wan`.
pub fn expand_joins(settings: &mut Settings, host: Host, findings: &mut Findings) {
    for key in ["retry_join", "retry_join_wan"] {
        let texts: Vec<String> = settings.get(key);
        if texts
            .iter()
            .any(|text| address_templates::is_template(text))
        {
            let found = Reader::new(settings, host, findings).address_list(key);
            settings.replace(key, found.into());
        }
    }
}

/// Reads addresses and ports from the settings, and reports their mistakes to `findings`.
struct Reader<'a> {
    settings: &'a Settings,
    addresses: Vec<InterfaceAddress>,
    findings: &'a mut Findings,
    /// Whether the agent is starting, as opposed to reloading or validating its configuration.
    is_start: bool,
    /// True if a template in an address setting has matched none of this machine's addresses. This
    /// is set only during a reload or a validation, because at startup such a template is an error.
    has_empty_template: bool,
}

impl<'a> Reader<'a> {
    fn new(settings: &'a Settings, host: Host, findings: &'a mut Findings) -> Reader<'a> {
        let addresses = host.environment.addresses();
        let is_start = host.is_local && host.running.is_none();
        Reader {
            settings,
            addresses,
            findings,
            is_start,
            has_empty_template: false,
        }
    }

    /// Reports that a template matches no address of this machine. This is an error only if the
    /// agent is starting. After a reload the address may exist by the next start, and `tribune
    /// validate` may be checking a configuration for another machine.
    fn report_empty_template(&mut self, reason: String) {
        if self.is_start {
            self.findings.rule(reason);
            return;
        }
        self.has_empty_template = true;
        self.findings.warn(reason);
    }

    /// Returns the space-separated addresses in the setting `key`, after expanding its templates.
    /// Paths of Unix sockets are returned unchanged.
    fn words(&mut self, key: &str) -> Vec<String> {
        let text: String = self.settings.get(key);
        self.expand(key, &text)
    }

    /// Expands the templates in a string and splits it into addresses. A template that finds
    /// nothing is reported, because silently using another address would surprise the operator.
    fn expand(&mut self, key: &str, text: &str) -> Vec<String> {
        let words = self.try_expand(key, text);
        if words.as_ref().is_some_and(Vec::is_empty) && address_templates::is_template(text) {
            self.report_empty_template(self.no_address_message(key, text));
        }
        words.unwrap_or_default()
    }

    /// Expands the templates in `text`, and splits the result into addresses. If a template is
    /// invalid, this records an error and returns `None`.
    ///
    /// If only a part of `text` finds no address, this records a warning. Reporting a completely
    /// empty result is left to the caller.
    fn try_expand(&mut self, key: &str, text: &str) -> Option<Vec<String>> {
        let Expanded {
            text: expanded,
            lacks_word: has_part_without_address,
        } = match address_templates::expand(text, &self.addresses) {
            Ok(expanded) => expanded,
            Err(reason) => {
                let reason = format!("{key}: cannot use the template {text:?}: {reason}");
                self.findings.value(reason);
                return None;
            }
        };
        let words: Vec<String> = expanded.split_whitespace().map(str::to_owned).collect();
        if has_part_without_address && !words.is_empty() {
            let what = format!("{key}: a part of");
            self.findings.warn(address_templates::finds_nothing(
                &what,
                text,
                &self.addresses,
            ));
        }
        Some(words)
    }

    fn no_address_message(&self, key: &str, text: &str) -> String {
        address_templates::finds_nothing(&format!("{key}: the template"), text, &self.addresses)
    }

    /// Reads a list of addresses. Each template in the list may expand to any number of addresses.
    fn address_list(&mut self, key: &str) -> Vec<String> {
        let texts: Vec<String> = self.settings.get(key);
        let mut words = Vec::new();
        let mut empty_templates = Vec::new();
        for text in &texts {
            if !address_templates::is_template(text) {
                words.push(text.trim().to_owned());
                continue;
            }
            if text.contains("provider=") {
                words.extend(self.expand_cloud_entry(key, text));
                continue;
            }
            let Some(found) = self.try_expand(key, text) else {
                return Vec::new();
            };
            if found.is_empty() {
                empty_templates.push(self.no_address_message(key, text));
            }
            words.extend(found);
        }

        // An address template that matches nothing is a real problem only if the whole setting
        // yields no address. Otherwise it is just a warning.
        if words.is_empty() {
            for reason in empty_templates {
                self.report_empty_template(reason);
            }
        } else {
            self.findings.warnings.extend(empty_templates);
        }
        words
    }

    /// Expands the templates in a cloud auto-join entry. The entry may contain secrets, so the
    /// error for an invalid template does not quote it.
    fn expand_cloud_entry(&mut self, key: &str, text: &str) -> Option<String> {
        let Ok(expanded) = address_templates::expand(text, &self.addresses) else {
            self.findings
                .value(format!("{key}: a provider's entry has an invalid template"));
            return None;
        };
        Some(expanded.text)
    }

    /// Reads `bind_addr`. An empty value is an error, because falling back to the default would
    /// make the agent listen on every address.
    fn bind(&mut self) -> Option<IpAddr> {
        let text: String = self.settings.get("bind_addr");
        if text.trim().is_empty() {
            let advice = "set an address of this machine, or 0.0.0.0 for all of them";
            self.findings
                .rule(format!("bind_addr cannot be empty: {advice}"));
        }
        self.one("bind_addr")
    }

    /// Parses `word`, a part of the setting `key`, as an IP address with or without brackets.
    fn parse_ip(&mut self, key: &str, word: &str) -> Option<IpAddr> {
        let bare = word
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
            .unwrap_or(word);
        let address = bare.parse().ok();
        if address.is_none() {
            self.findings
                .value(format!("{key}: invalid ip address: {word}"));
        }
        address
    }

    /// Reads a setting that may hold at most one IP address. Returns `None` if it is empty or
    /// invalid.
    fn one(&mut self, key: &str) -> Option<IpAddr> {
        let words = self.words(key);
        match words.as_slice() {
            [] => None,
            [word] => self.parse_ip(key, word),
            several => {
                let several = several.join(" ");
                self.findings
                    .value(format!("{key}: multiple addresses found: {several}"));
                None
            }
        }
    }

    /// Reads an advertise address from `key`, or else from `<key>_ipv4` or `<key>_ipv6`, whichever
    /// matches the IP family of `family_of`. `name` stands for the setting in error messages.
    fn advertised(&mut self, key: &str, name: &str, family_of: IpAddr) -> Option<IpAddr> {
        let family = if family_of.is_ipv6() { "ipv6" } else { "ipv4" };
        let address = self
            .one(key)
            .or_else(|| self.one(&format!("{key}_{family}")));
        if address.is_some_and(|address| address.is_unspecified()) {
            self.findings
                .rule(format!("{name} address cannot be 0.0.0.0, :: or [::]"));
        }
        address
    }

    /// Returns the listen addresses of a protocol: `addresses.<protocol>`, or else `client_addr`.
    fn listeners(&mut self, protocol: &str, client: &[IpAddr]) -> Vec<ListenAddress> {
        let port = self.port(&format!("ports.{protocol}"));
        let key = format!("addresses.{protocol}");
        let words = self.words(&key);
        if words.is_empty() {
            let Some(port) = port else {
                return Vec::new();
            };
            return client
                .iter()
                .map(|ip| ListenAddress::Tcp(SocketAddr::new(*ip, port)))
                .collect();
        }
        let mut listeners = Vec::new();
        for word in &words {
            if let Some(path) = word.strip_prefix("unix://") {
                // A unix socket is opened even if the protocol's port is disabled.
                listeners.push(ListenAddress::Unix(PathBuf::from(path)));
            } else if let (Some(ip), Some(port)) = (self.parse_ip(&key, word), port) {
                listeners.push(ListenAddress::Tcp(SocketAddr::new(ip, port)));
            }
        }
        listeners
    }

    fn dns(&mut self, client: &[IpAddr]) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for listener in self.listeners("dns", client) {
            match listener {
                ListenAddress::Tcp(address) => addresses.push(address),
                ListenAddress::Unix(_) => {
                    self.findings.rule("DNS address cannot be a unix socket");
                }
            }
        }
        addresses
    }

    /// Reads the upstream DNS servers. An address without a port gets port 53.
    fn recursors(&mut self, listeners: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut recursors: Vec<SocketAddr> = Vec::new();
        for word in self.address_list("recursors") {
            if let Ok(address) = word.parse() {
                recursors.push(address);
            } else if let Some(ip) = self.parse_ip("recursors", &word) {
                recursors.push(SocketAddr::new(ip, DNS_PORT));
            }
        }

        for recursor in &recursors {
            if recursor.ip().is_unspecified() {
                self.findings
                    .rule("DNS recursor address cannot be 0.0.0.0, :: or [::]");
            } else if listeners
                .iter()
                .any(|listener| self.reaches(*recursor, *listener))
            {
                self.findings.rule(format!(
                    "recursors: {recursor} is the address of this agent: set another \
                     DNS server"
                ));
            }
        }
        recursors
    }

    /// Whether packets to an address reach a listener of this agent.
    fn reaches(&self, address: SocketAddr, listener: SocketAddr) -> bool {
        if address.port() != listener.port() {
            return false;
        }
        let ip = address.ip();
        if listener.ip() == ip {
            return true;
        }
        let is_local = ip.is_loopback() || self.addresses.iter().any(|local| local.address == ip);
        listener.ip().is_unspecified() && is_local
    }

    /// Reads a port. Returns `None` if the port is disabled (-1 or 0) or invalid.
    fn port(&mut self, key: &str) -> Option<u16> {
        let is_default = !self.settings.is_set(key);
        let number: i64 = match key {
            "ports.grpc_tls" if is_default && self.settings.get("server") => SERVER_GRPC_TLS_PORT,
            _ => self.settings.get(key),
        };
        if number == -1 || number == 0 {
            return None;
        }
        let port = u16::try_from(number).ok();
        if port.is_none() {
            self.findings
                .value(format!("{key}: invalid port: {number}"));
        }
        port
    }

    /// Reads `ports.server`, which, unlike the other ports, cannot be disabled.
    fn server_port(&mut self) -> u16 {
        if matches!(self.settings.get("ports.server"), -1_i64 | 0) {
            self.findings
                .rule("ports.server must be a valid port from 1 to 65535");
        }
        self.port("ports.server").unwrap_or_default()
    }

    fn port_range(&mut self, min_key: &str, max_key: &str) -> RangeInclusive<u16> {
        let (Some(min), Some(max)) = (self.port(min_key), self.port(max_key)) else {
            return NO_PORTS;
        };
        if max < min {
            self.findings.rule(format!(
                "{min_key} must be less than {max_key}. To disable, set both to zero."
            ));
            return NO_PORTS;
        }
        min..=max
    }

    fn unix_sockets(&mut self) -> UnixSockets {
        let mode: String = self.settings.get("unix_sockets.mode");
        let bits = u32::from_str_radix(&mode, 8)
            .ok()
            .filter(|bits| *bits <= 0o7777);
        if bits.is_none() && !mode.is_empty() {
            self.findings
                .value(format!("unix_sockets.mode: invalid mode: {mode}"));
        }
        let non_empty = |key| Some(self.settings.get(key)).filter(|text: &String| !text.is_empty());
        UnixSockets {
            user: non_empty("unix_sockets.user"),
            group: non_empty("unix_sockets.group"),
            mode: bits,
        }
    }
}

/// Chooses the address to advertise when the agent is bound to all addresses, with a warning if the
/// choice is not obvious. A private IPv4 or a public IPv6 address is preferred, then any other
/// reachable address, and finally the loopback address.
fn detect_advertise_address(
    bind: IpAddr,
    addresses: &[InterfaceAddress],
) -> (IpAddr, Option<String>) {
    let (kind, loopback): (_, IpAddr) = match bind {
        IpAddr::V4(_) => ("private IPv4", Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(_) => ("public IPv6", Ipv6Addr::LOCALHOST.into()),
    };
    // Prefer an interface that is up, and among those, one that has a default route.
    let mut addresses: Vec<&InterfaceAddress> = addresses.iter().collect();
    addresses.order_by_key(|address| {
        let interface = &address.interface;
        let has_default = interface.has_default_route || interface.has_other_default_route;
        (!interface.has(InterfaceFlags::IFF_UP), !has_default)
    });
    let reachable = addresses
        .iter()
        .map(|found| found.address)
        .filter(|address| address.is_ipv4() == bind.is_ipv4() && is_global(*address));
    let is_preferred = |address: &IpAddr| match bind {
        IpAddr::V4(_) => is_private(*address),
        IpAddr::V6(_) => !is_private(*address),
    };
    let (preferred, others): (Vec<IpAddr>, Vec<IpAddr>) = reachable.partition(is_preferred);
    let chosen = preferred
        .first()
        .or(others.first())
        .copied()
        .unwrap_or(loopback);
    let reason = match preferred.as_slice() {
        [_] => return (chosen, None),
        [] => format!("no {kind} address found"),
        several => {
            let several: Vec<String> = several.iter().map(ToString::to_string).collect();
            format!("several {kind} addresses found: {}", several.join(", "))
        }
    };
    let advice = "set advertise_addr to change it";
    let warning = format!("{reason}; the agent advertises {chosen}, {advice}");
    (chosen, Some(warning))
}

/// True for an address that is not routed on the internet: RFC 1918, carrier-grade NAT, unique
/// local.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_carrier_grade_nat = matches!(v4.octets(), [100, 64..=127, _, _]);
            v4.is_private() || is_carrier_grade_nat
        }
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

/// Refuses two listeners with one address. Otherwise one of them, at random, would fail at the
/// start.
fn refuse_shared_addresses(network: &NetworkConfig, is_server: bool, findings: &mut Findings) {
    let mut claims: Vec<(&str, ListenAddress)> = Vec::new();
    let tcp = |address: &SocketAddr| ListenAddress::Tcp(*address);
    claims.extend(network.dns.iter().map(|address| ("DNS", tcp(address))));
    let listeners = [
        ("HTTP", &network.http),
        ("HTTPS", &network.https),
        ("GRPC", &network.grpc),
        ("GRPC_TLS", &network.grpc_tls),
    ];
    for (name, addresses) in listeners {
        claims.extend(addresses.iter().map(|address| (name, address.clone())));
    }
    for port in &network.registries {
        claims.push((port.protocol.name(), port.address.clone()));
    }
    if is_server {
        claims.push(("RPC", tcp(&network.server)));
        if let Some(address) = &network.serf_wan {
            claims.push(("Serf WAN", tcp(address)));
        }
    }
    if let Some(address) = &network.serf_lan {
        claims.push(("Serf LAN", tcp(address)));
    }

    for (index, (name, address)) in claims.iter().enumerate() {
        let earlier = claims
            .iter()
            .take(index)
            .find(|(_, other)| address.collides_with(other));
        if let Some((holder, _)) = earlier {
            findings.rule(format!(
                "{name} address {address} already configured for {holder}"
            ));
        }
    }
}

#[cfg(test)]
mod tests;
