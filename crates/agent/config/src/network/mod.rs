//! The addresses of the agent, built from addresses, templates and ports.
//! Invariant: no two listeners of the result have the same address and port.

mod advertised;
pub mod cloud;
mod listen_address;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use tribune_ordering::Order as _;

pub use self::listen_address::{ListenAddress, PortClaim};
use super::environment::{Environment, InterfaceAddress, InterfaceFlags};
use super::error::Findings;
use super::settings::Settings;
use super::templates::blocks::is_global;
use super::templates::{self, Expanded};

/// The addresses at which the agent listens, and those that it advertises. A disabled port has
/// none.
#[derive(Clone, Debug, PartialEq)]
pub struct NetworkConfig {
    pub bind: IpAddr,
    pub client: Vec<IpAddr>,
    pub advertise: IpAddr,
    pub advertise_wan: IpAddr,
    /// The addresses of the node in each family, by tags such as `lan_ipv6`.
    pub by_family: BTreeMap<String, IpAddr>,
    pub dns: Vec<SocketAddr>,
    /// The DNS servers for other domains.
    pub recursors: Vec<SocketAddr>,
    pub http: Vec<ListenAddress>,
    pub https: Vec<ListenAddress>,
    pub grpc: Vec<ListenAddress>,
    pub grpc_tls: Vec<ListenAddress>,
    pub server: SocketAddr,
    pub serf_lan: Option<SocketAddr>,
    pub serf_wan: Option<SocketAddr>,
    /// `0..=0` means none.
    pub sidecar_ports: RangeInclusive<u16>,
    /// `0..=0` means none.
    pub expose_ports: RangeInclusive<u16>,
    pub unix_sockets: UnixSockets,
}

/// Owner and permissions of unix sockets; None for the defaults of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSockets {
    pub user: Option<String>,
    pub group: Option<String>,
    pub mode: Option<u32>,
}

/// The machine that reads a configuration, which may be for another machine.
#[derive(Clone, Copy)]
pub struct Host<'a> {
    pub environment: &'a dyn Environment,
    /// True if the agent runs on this machine.
    pub is_local: bool,
    /// The addresses of the agent if it runs already. A reload keeps them.
    pub running: Option<&'a NetworkConfig>,
}

pub fn build(settings: &Settings, host: Host, findings: &mut Findings) -> NetworkConfig {
    let mut reader = Reader::new(settings, host, findings);
    let bind = reader.bind().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let client = reader.words("client_addr");
    let client: Vec<IpAddr> = client
        .iter()
        .filter_map(|word| reader.ip("client_addr", word))
        .collect();
    let advertise = match reader.advertised("advertise_addr", "Advertise", bind) {
        None if bind.is_unspecified() => {
            let (chosen, warning) = detected(bind, &reader.addresses);
            reader
                .findings
                .warnings
                .extend(warning.filter(|_| host.is_local));
            chosen
        }
        given => given.unwrap_or(bind),
    };
    let advertise_wan = reader.advertised("advertise_addr_wan", "Advertise WAN", advertise);
    let advertise_wan = advertise_wan.unwrap_or(advertise);
    let dns = reader.dns(&client);
    let recursors = reader.recursors(&dns);
    let http = reader.listeners("http", &client);
    let https = reader.listeners("https", &client);
    if https
        .iter()
        .any(|address| matches!(address, ListenAddress::Unix(_)))
    {
        reader
            .findings
            .rule("unix sockets do not support TLS: use addresses.http");
    }
    let grpc = reader.listeners("grpc", &client);
    let grpc_tls = reader.listeners("grpc_tls", &client);
    let serf_lan_ip = reader.one("serf_lan").unwrap_or(bind);
    let serf_wan_ip = reader.one("serf_wan").unwrap_or(bind);
    let network = NetworkConfig {
        bind,
        client,
        advertise,
        advertise_wan,
        by_family: advertised::by_family(&mut reader, host, (advertise, advertise_wan)),
        dns,
        recursors,
        http,
        https,
        grpc,
        grpc_tls,
        server: SocketAddr::new(bind, reader.server_port()),
        serf_lan: reader
            .port("ports.serf_lan")
            .map(|port| SocketAddr::new(serf_lan_ip, port)),
        serf_wan: reader
            .port("ports.serf_wan")
            .map(|port| SocketAddr::new(serf_wan_ip, port)),
        sidecar_ports: reader.range("ports.sidecar_min_port", "ports.sidecar_max_port"),
        expose_ports: reader.range("ports.expose_min_port", "ports.expose_max_port"),
        unix_sockets: reader.unix_sockets(),
    };
    if reader.is_start {
        let warnings = advertised::closed(&network, settings.get("server"), &reader.addresses);
        reader.findings.warnings.extend(warnings);
    }
    // Without some of the addresses, others could seem to collide.
    if !reader.lacks_address {
        refuse_shared(&network, settings.get("server"), findings);
    }
    match host.running {
        Some(running) => NetworkConfig {
            recursors: network.recursors,
            ..running.clone()
        },
        None => network,
    }
}

/// Replaces the templates in the lists of agents to join by the addresses that they find.
pub fn expand_joins(settings: &mut Settings, host: Host, findings: &mut Findings) {
    for key in ["retry_join", "retry_join_wan"] {
        let texts: Vec<String> = settings.get(key);
        if texts.iter().any(|text| templates::is_template(text)) {
            let found = Reader::new(settings, host, findings).list(key);
            settings.replace(key, found.into());
        }
    }
}

struct Reader<'a> {
    settings: &'a Settings,
    addresses: Vec<InterfaceAddress>,
    findings: &'a mut Findings,
    /// True if the agent starts now, and needs all its addresses.
    is_start: bool,
    /// True if a template found no address, and that is not an error.
    lacks_address: bool,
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
            lacks_address: false,
        }
    }

    /// Reports a template that finds no address. The interface may have one at the next start, or
    /// on the machine that the configuration is for.
    fn missing(&mut self, reason: String) {
        if self.is_start {
            return self.findings.rule(reason);
        }
        self.lacks_address = true;
        self.findings.warn(reason);
    }

    /// The addresses of a key, with its templates expanded. Unix sockets are not changed.
    fn words(&mut self, key: &str) -> Vec<String> {
        let text: String = self.settings.get(key);
        self.expand(key, &text)
    }

    /// The addresses of a string, with its templates expanded. A template that finds none is a
    /// mistake, or its interface is missing: another address in its place would be a surprise.
    fn expand(&mut self, key: &str, text: &str) -> Vec<String> {
        let words = self.found(key, text);
        if words.as_ref().is_some_and(Vec::is_empty) && templates::is_template(text) {
            self.missing(self.finds_nothing(key, text));
        }
        words.unwrap_or_default()
    }

    /// None if the template is not valid.
    fn found(&mut self, key: &str, text: &str) -> Option<Vec<String>> {
        let Expanded {
            text: expanded,
            lacks_word,
        } = match templates::expand(text, &self.addresses) {
            Ok(expanded) => expanded,
            Err(reason) => {
                let reason = format!("{key}: cannot use the template {text:?}: {reason}");
                self.findings.value(reason);
                return None;
            }
        };
        let words: Vec<String> = expanded.split_whitespace().map(str::to_owned).collect();
        if lacks_word && !words.is_empty() {
            let what = format!("{key}: a part of");
            self.findings
                .warn(templates::finds_nothing(&what, text, &self.addresses));
        }
        Some(words)
    }

    fn finds_nothing(&self, key: &str, text: &str) -> String {
        templates::finds_nothing(&format!("{key}: the template"), text, &self.addresses)
    }

    /// The addresses of a list, each of whose texts may find none or several.
    fn list(&mut self, key: &str) -> Vec<String> {
        let texts: Vec<String> = self.settings.get(key);
        let mut words = Vec::new();
        let mut empty = Vec::new();
        for text in &texts {
            if !templates::is_template(text) {
                words.push(text.trim().to_owned());
                continue;
            }
            if text.contains("provider=") {
                // The usual messages would quote its secrets.
                match templates::expand(text, &self.addresses) {
                    Ok(expanded) => words.push(expanded.text),
                    Err(_) => self
                        .findings
                        .value(format!("{key}: a provider's entry has an invalid template")),
                }
                continue;
            }
            let Some(found) = self.found(key, text) else {
                return Vec::new();
            };
            if found.is_empty() {
                empty.push(self.finds_nothing(key, text));
            }
            words.extend(found);
        }
        if words.is_empty() {
            empty.into_iter().for_each(|reason| self.missing(reason))
        } else {
            self.findings.warnings.extend(empty)
        }
        words
    }

    /// An empty address is not the same as none: the default is every address.
    fn bind(&mut self) -> Option<IpAddr> {
        let text: String = self.settings.get("bind_addr");
        if text.trim().is_empty() {
            let advice = "set an address of this machine, or 0.0.0.0 for all of them";
            self.findings
                .rule(format!("bind_addr cannot be empty: {advice}"));
        }
        self.one("bind_addr")
    }

    fn ip(&mut self, key: &str, word: &str) -> Option<IpAddr> {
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

    fn one(&mut self, key: &str) -> Option<IpAddr> {
        let words = self.words(key);
        match words.as_slice() {
            [] => None,
            [word] => self.ip(key, word),
            several => {
                let several = several.join(" ");
                self.findings
                    .value(format!("{key}: multiple addresses found: {several}"));
                None
            }
        }
    }

    /// The address under a key, or under its variant for the family of another address.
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

    /// The addresses of a protocol: its own, or else those for clients.
    fn listeners(&mut self, protocol: &str, client: &[IpAddr]) -> Vec<ListenAddress> {
        let port = self.port(&format!("ports.{protocol}"));
        let key = format!("addresses.{protocol}");
        let words = self.words(&key);
        if words.is_empty() {
            let tcp = |port| client.iter().map(move |ip| SocketAddr::new(*ip, port));
            return port
                .into_iter()
                .flat_map(tcp)
                .map(ListenAddress::Tcp)
                .collect();
        }
        let mut listeners = Vec::new();
        for word in &words {
            if let Some(path) = word.strip_prefix("unix://") {
                // A unix socket has no port, so no port can disable it.
                listeners.push(ListenAddress::Unix(PathBuf::from(path)));
            } else if let (Some(ip), Some(port)) = (self.ip(&key, word), port) {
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

    /// DNS servers: addresses with a port, or without one for 53.
    fn recursors(&mut self, listeners: &[SocketAddr]) -> Vec<SocketAddr> {
        let found = self.list("recursors");
        let parsed = found.iter().filter_map(|word| {
            let with_port = word.parse().ok();
            with_port.or_else(|| Some(SocketAddr::new(self.ip("recursors", word)?, DNS_PORT)))
        });
        let recursors: Vec<SocketAddr> = parsed.collect();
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
        let ip = address.ip();
        let is_own = ip.is_loopback() || self.addresses.iter().any(|local| local.address == ip);
        address.port() == listener.port()
            && (listener.ip() == ip || listener.ip().is_unspecified() && is_own)
    }

    /// None if the port is disabled.
    fn port(&mut self, key: &str) -> Option<u16> {
        let is_default = !self.settings.is_set(key);
        let number: i64 = match key {
            "ports.grpc_tls" if is_default && self.settings.get("server") => 8503,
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

    /// This port cannot be disabled.
    fn server_port(&mut self) -> u16 {
        if matches!(self.settings.get("ports.server"), -1_i64 | 0) {
            self.findings
                .rule("ports.server must be a valid port from 1 to 65535");
        }
        self.port("ports.server").unwrap_or_default()
    }

    fn range(&mut self, min_key: &str, max_key: &str) -> RangeInclusive<u16> {
        let (Some(min), Some(max)) = (self.port(min_key), self.port(max_key)) else {
            return 0..=0;
        };
        if max < min {
            self.findings.rule(format!(
                "{min_key} must be less than {max_key}. To disable, set both to zero."
            ));
            return 0..=0;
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
        let text = |key| Some(self.settings.get(key)).filter(|text: &String| !text.is_empty());
        let [user, group] = ["unix_sockets.user", "unix_sockets.group"].map(text);
        UnixSockets {
            user,
            group,
            mode: bits,
        }
    }
}

/// The address of an agent that is bound to all addresses: a private IPv4 address of the machine,
/// or a public IPv6 one. If there is none, any other address; if there is no other, the loopback.
fn detected(bind: IpAddr, addresses: &[InterfaceAddress]) -> (IpAddr, Option<String>) {
    let (kind, loopback): (_, IpAddr) = match bind {
        IpAddr::V4(_) => ("private IPv4", Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(_) => ("public IPv6", Ipv6Addr::LOCALHOST.into()),
    };
    // The interface of the default route comes first, and what is down last.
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
    let (wanted, others): (Vec<IpAddr>, Vec<IpAddr>) =
        reachable.partition(|address| is_private(*address) == bind.is_ipv4());
    let chosen = wanted
        .iter()
        .chain(&others)
        .next()
        .copied()
        .unwrap_or(loopback);
    let reason = match wanted.as_slice() {
        [_] => return (chosen, None),
        [] => format!("no {kind} address found"),
        several => {
            let several: Vec<String> = several.iter().map(ToString::to_string).collect();
            format!("several {kind} addresses found: {}", several.join(", "))
        }
    };
    let other = "set advertise_addr to change it";
    (
        chosen,
        Some(format!("{reason}; the agent advertises {chosen}, {other}")),
    )
}

/// True for an address that is not routed on the internet: RFC 1918, carrier-grade NAT, unique
/// local.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [a, b, ..] = v4.octets();
            v4.is_private() || (a == 100 && (64..128).contains(&b))
        }
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

/// The port of DNS servers.
const DNS_PORT: u16 = 53;

/// Refuses two listeners with one address. Otherwise one of them, at random, would fail at the
/// start.
fn refuse_shared(network: &NetworkConfig, server: bool, findings: &mut Findings) {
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
    if server {
        claims.push(("RPC", tcp(&network.server)));
        claims.extend(
            network
                .serf_wan
                .iter()
                .map(|address| ("Serf WAN", tcp(address))),
        );
    }
    claims.extend(
        network
            .serf_lan
            .iter()
            .map(|address| ("Serf LAN", tcp(address))),
    );
    for (at, (name, address)) in claims.iter().enumerate() {
        let earlier = claims
            .iter()
            .take(at)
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
