//! Parses the name in a question: the forms of names in the agent's domain, and reverse names.
//!
//! A name in the agent's domain has the form `SUBJECT.KIND[.DATACENTER[.dc]].DOMAIN`, as in
//! `db.service.west.consul`. The *kind* is a label such as `service` or `node`. A service may also
//! be named without a kind, as `_SERVICE._TAG[.DATACENTER].DOMAIN` (RFC 2782).
//!
//! Source: Consul 2.1 documentation, "Query services with Consul DNS"; transcripts dns/basic,
//! dns/service.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tribune_config::RuntimeConfig;
use tribune_state::ids::is_same_datacenter;
use tribune_state::{NodeName, ServiceName};

use super::wire::Name;

/// The labels that mark services, nodes, addresses and prepared queries.
const KINDS: [&str; 7] = [
    "service", "ingress", "connect", "virtual", "node", "addr", "query",
];

/// What a name stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The instances of a service, or its endpoints in the service mesh if `connect` is true.
    Service {
        service: ServiceName,
        tag: Option<String>,
        connect: bool,
    },
    Node(NodeName),
    /// The result of the prepared query with this name or id.
    Prepared(String),
    /// The IP address that an `addr` name encodes in hexadecimal.
    Address(IpAddr),
    /// The virtual address of a service.
    Virtual(ServiceName),
    /// The ingress gateways of a service.
    Ingress(ServiceName),
    /// The node or service that has this address.
    Reverse(IpAddr),
    /// A lookup in another datacenter. Whether a datacenter with this name exists is not known yet.
    Elsewhere(String, Box<Lookup>),
    /// A name in the agent's domain that matches no known form, and so does not exist.
    Unknown,
}

/// A name that the agent is authoritative for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalName {
    pub lookup: Lookup,
    /// The agent's domain as the question spells it, without a trailing dot.
    pub domain: String,
    /// True for names under `in-addr.arpa` and `ip6.arpa`, which have no SOA or NS records.
    pub is_reverse: bool,
}

/// Parses a name that the agent is authoritative for. Returns `None` for any other name.
pub fn local_name(name: &Name, config: &RuntimeConfig) -> Option<LocalName> {
    let lowercase: Vec<String> = name
        .labels()
        .map(|label| String::from_utf8_lossy(label).to_lowercase())
        .collect();
    let labels: Vec<&str> = lowercase.iter().map(String::as_str).collect();
    if let Some(lookup) = parse_reverse(&labels) {
        let domain = config.dns.domain.trim_end_matches('.').to_owned();
        return Some(LocalName {
            lookup,
            domain,
            is_reverse: true,
        });
    }
    let alt_domain = Some(&config.dns.alt_domain).filter(|domain| !domain.is_empty());
    let domains = std::iter::once(&config.dns.domain).chain(alt_domain);
    // If the name is in both domains, the longer domain wins: it has fewer labels before it.
    let prefix_len = domains
        .filter_map(|domain| labels_before(&labels, domain))
        .min()?;
    let domain_labels: Vec<_> = name
        .labels()
        .skip(prefix_len)
        .map(String::from_utf8_lossy)
        .collect();
    let domain = domain_labels.join(".");
    let prefix = labels.get(..prefix_len).unwrap_or_default();
    // A label that contains a dot would be mistaken for two labels, so such a name is unknown.
    let is_plain = prefix.iter().all(|label| !label.contains('.'));
    let lookup = if is_plain {
        parse_forward(prefix, config)
    } else {
        None
    };
    Some(LocalName {
        lookup: lookup.unwrap_or(Lookup::Unknown),
        domain,
        is_reverse: false,
    })
}

/// Translates a name that is registered in another datacenter, so that it means the same here. For
/// example, `db.service.consul` from `west` becomes `db.service.west.consul`. Returns `None` if the
/// result would be too long.
pub fn in_datacenter(name: Name, datacenter: &str, config: &RuntimeConfig) -> Option<Name> {
    let Some(LocalName { lookup, domain, .. }) = local_name(&name, config) else {
        return Some(name);
    };
    if let Lookup::Address(_) | Lookup::Reverse(_) | Lookup::Elsewhere(..) | Lookup::Unknown =
        lookup
    {
        return Some(name);
    }
    let labels: Vec<_> = name.labels().map(String::from_utf8_lossy).collect();
    let prefix_len = labels.len().checked_sub(domain.split('.').count())?;
    let prefix = labels.get(..prefix_len)?.join(".");
    let lowercase = prefix.to_lowercase();
    if has_datacenter(&lowercase.split('.').collect::<Vec<_>>()) {
        return Some(name);
    }
    let wanted = Lookup::Elsewhere(datacenter.to_lowercase(), lookup.into());
    // There are three ways to add the datacenter to the name. Use the first that parses to the
    // intended lookup. The bare datacenter label can be misread, for example if the datacenter is
    // named `node`.
    let forms = [
        datacenter.to_owned(),
        format!("{datacenter}.dc"),
        // A name like `_web._tcp` has no keyword such as `service`, but `DATACENTER.dc` is valid
        // only after a keyword. So also try inserting `service` before the datacenter.
        format!("service.{datacenter}.dc"),
    ];
    let mut names = forms
        .iter()
        .filter_map(|form| Name::parse(&format!("{prefix}.{form}.{domain}")));
    names.find(|name| local_name(name, config).is_some_and(|local| local.lookup == wanted))
}

/// Returns true if a DNS name specifies a datacenter, as `db.service.west.consul` does and
/// `db.service.consul` does not.
///
/// `labels` are the name's labels without the domain. The caller must already have checked that
/// they are valid, by parsing them with the function `parse_forward`.
fn has_datacenter(labels: &[&str]) -> bool {
    // The datacenter, if any, comes last. So there is none if the last label is a keyword such as
    // `service` or `node`. The only other valid name without a datacenter is the short form of RFC
    // 2782, such as `_web._tcp`.
    let is_service_and_tag = labels.len() == 2;
    !is_service_and_tag && !ends_with_kind(labels)
}

fn ends_with_kind(labels: &[&str]) -> bool {
    labels.last().is_some_and(|last| KINDS.contains(last))
}

/// Returns how many labels come before `domain`, or `None` if the name is not in that domain.
fn labels_before(labels: &[&str], domain: &str) -> Option<usize> {
    let mut rest = labels;
    for wanted in domain.rsplit('.').filter(|label| !label.is_empty()) {
        let (last, before) = rest.split_last()?;
        if !wanted.chars().flat_map(char::to_lowercase).eq(last.chars()) {
            return None;
        }
        rest = before;
    }
    Some(rest.len())
}

/// Parses a name that is not a reverse name. `labels` are in lower case, without the domain.
fn parse_forward(labels: &[&str], config: &RuntimeConfig) -> Option<Lookup> {
    let is_local = |name: &str| is_same_datacenter(name, &config.node.datacenter);
    let elsewhere =
        |datacenter: &str, lookup: Lookup| Lookup::Elsewhere(datacenter.to_owned(), lookup.into());
    match labels {
        _ if ends_with_kind(labels) => parse_by_kind(labels),
        // A name with the agent's own datacenter, such as `db.service.east` or
        // `db.service.east.dc`.
        [rest @ .., datacenter, "dc"] | [rest @ .., datacenter]
            if ends_with_kind(rest) && is_local(datacenter) =>
        {
            parse_by_kind(rest)
        }
        // A name with another datacenter, such as `db.service.west` or `db.service.west.dc`.
        [rest @ .., datacenter, "dc"] | [rest @ .., datacenter] if ends_with_kind(rest) => {
            Some(elsewhere(datacenter, parse_by_kind(rest)?))
        }
        // The short forms of RFC 2782, such as `_web._tcp` and `_web._tcp.west`. They come last,
        // because these patterns would also match the names above.
        [service, tag] => parse_rfc2782(service, tag),
        [service, tag, datacenter] if is_local(datacenter) => parse_rfc2782(service, tag),
        [service, tag, datacenter] => Some(elsewhere(datacenter, parse_rfc2782(service, tag)?)),
        _ => None,
    }
}

/// Parses labels that end with the kind of lookup, such as `service` or `node`.
fn parse_by_kind(labels: &[&str]) -> Option<Lookup> {
    let (kind, rest) = labels.split_last()?;
    match (*kind, rest) {
        ("service", [service, tag]) if service.starts_with('_') && tag.starts_with('_') => {
            parse_rfc2782(service, tag)
        }
        ("service", [tag @ .., service]) => Some(Lookup::Service {
            service: (*service).into(),
            tag: (!tag.is_empty()).then(|| tag.join(".")),
            connect: false,
        }),
        ("connect", [.., service]) => Some(Lookup::Service {
            service: (*service).into(),
            tag: None,
            connect: true,
        }),
        ("ingress", [.., service]) => Some(Lookup::Ingress((*service).into())),
        ("virtual", [.., service]) => Some(Lookup::Virtual((*service).into())),
        ("node", [_, ..]) => Some(Lookup::Node(rest.join(".").into())),
        ("query", [name, tag]) if name.starts_with('_') && tag.starts_with('_') => name
            .strip_prefix('_')
            .map(|name| Lookup::Prepared(name.to_owned())),
        ("query", [_, ..]) => Some(Lookup::Prepared(rest.join("."))),
        ("addr", [hex]) => parse_hex_address(hex).map(Lookup::Address),
        _ => None,
    }
}

/// Parses the RFC 2782 form `_service._tag`, in which the tag `tcp` means no tag.
fn parse_rfc2782(service: &str, tag: &str) -> Option<Lookup> {
    let service = service.strip_prefix('_')?;
    let tag = tag.strip_prefix('_')?;
    if service.is_empty() {
        return None;
    }
    let tag = (tag != "tcp").then(|| tag.to_owned());
    Some(Lookup::Service {
        service: service.into(),
        tag,
        connect: false,
    })
}

/// Parses an IPv4 address from 8 hexadecimal digits, or an IPv6 address from 32.
fn parse_hex_address(hex: &str) -> Option<IpAddr> {
    if !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    match hex.len() {
        8 => Some(Ipv4Addr::from(u32::from_str_radix(hex, 16).ok()?).into()),
        32 => Some(Ipv6Addr::from(u128::from_str_radix(hex, 16).ok()?).into()),
        _ => None,
    }
}

/// Formats an address as the hexadecimal label of an `addr` name.
pub fn address_label(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", u32::from(address)),
        IpAddr::V6(address) => format!("{:032x}", u128::from(address)),
    }
}

/// Parses a name under `in-addr.arpa` or `ip6.arpa`. Returns `None` for any other name.
fn parse_reverse(labels: &[&str]) -> Option<Lookup> {
    let found = match labels {
        [rest @ .., "in-addr", "arpa"] => reverse_v4(rest).map(IpAddr::V4),
        [rest @ .., "ip6", "arpa"] => reverse_v6(rest).map(IpAddr::V6),
        _ => return None,
    };
    Some(found.map_or(Lookup::Unknown, Lookup::Reverse))
}

fn reverse_v4(labels: &[&str]) -> Option<Ipv4Addr> {
    let [d, c, b, a] = labels else { return None };
    format!("{a}.{b}.{c}.{d}").parse().ok()
}

fn reverse_v6(labels: &[&str]) -> Option<Ipv6Addr> {
    let digits: String = labels.iter().rev().copied().collect();
    let is_exact = labels.len() == 32 && labels.iter().all(|label| label.len() == 1);
    match parse_hex_address(&digits) {
        Some(IpAddr::V6(address)) if is_exact => Some(address),
        _ => None,
    }
}
