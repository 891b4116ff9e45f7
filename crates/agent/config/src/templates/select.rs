//! Selects addresses by a property: `include` and `exclude`.

use std::net::IpAddr;

use regex::RegexBuilder;
use tribune_balancer_core::limits::parse_network;

use super::blocks;
use super::error::AddressError;
use crate::environment::{InterfaceAddress, InterfaceFlags};

type Test = Box<dyn Fn(&InterfaceAddress) -> bool>;

/// Returns the addresses whose property matches `values` (`include`) or does not match (`exclude`).
///
/// Several values are separated by `|`. For flags, all of them must be set. For networks and RFCs,
/// each value adds its own matches, so an address may appear twice in the result.
///
/// # Errors
/// If the property or one of the values is unknown.
pub fn select(
    property: &str,
    values: &str,
    addresses: &[InterfaceAddress],
    includes: bool,
) -> Result<Vec<InterfaceAddress>, AddressError> {
    let tests: Vec<Test> = match property.to_lowercase().as_str() {
        "name" => vec![pattern(values, |entry| entry.interface.name.clone())?],
        "address" => vec![pattern(values, InterfaceAddress::with_prefix)?],
        // The address of an interface has no port, so the pattern is matched against "0".
        "port" => vec![pattern(values, |_| "0".to_owned())?],
        "flag" | "flags" => vec![flags(values)?],
        "type" => vec![types(values, includes)?],
        "size" => vec![size(values, addresses)?],
        "network" => values.split('|').map(network).collect::<Result<_, _>>()?,
        "rfc" => values.split('|').map(rfc).collect::<Result<_, _>>()?,
        _ => return Err(AddressError::UnknownSelector(property.to_owned())),
    };
    let selected = tests
        .iter()
        .flat_map(|test| addresses.iter().filter(|entry| test(entry) == includes));
    Ok(selected.cloned().collect())
}

/// The memory limit for a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 1 << 20;

fn pattern(values: &str, shown: fn(&InterfaceAddress) -> String) -> Result<Test, AddressError> {
    let pattern = RegexBuilder::new(values)
        .size_limit(PATTERN_BYTES_MAX)
        .build();
    let pattern = pattern.map_err(|error| {
        // The last line of the regex crate's message says what is wrong; the others show where.
        let message = error.to_string();
        let reason = message
            .lines()
            .last()
            .unwrap_or_default()
            .trim_start_matches("error: ");
        AddressError::InvalidPattern {
            pattern: values.to_owned(),
            reason: reason.to_owned(),
        }
    })?;
    Ok(Box::new(move |entry| pattern.is_match(&shown(entry))))
}

fn flags(values: &str) -> Result<Test, AddressError> {
    let flags = values.split('|').map(flag).collect::<Result<Vec<_>, _>>()?;
    Ok(Box::new(move |entry| flags.iter().all(|has| has(entry))))
}

fn flag(name: &str) -> Result<fn(&InterfaceAddress) -> bool, AddressError> {
    Ok(match name.to_lowercase().as_str() {
        "up" => |entry| entry.interface.has(InterfaceFlags::IFF_UP),
        "broadcast" => |entry| entry.interface.has(InterfaceFlags::IFF_BROADCAST),
        "loopback" => |entry| entry.interface.has(InterfaceFlags::IFF_LOOPBACK),
        "point-to-point" => |entry| entry.interface.has(InterfaceFlags::IFF_POINTOPOINT),
        "multicast" => |entry| entry.interface.has(InterfaceFlags::IFF_MULTICAST),
        // Consul treats `down` as true for every address, whatever the state of its interface.
        "down" => |_| true,
        "forwardable" => blocks::is_forwardable,
        "global unicast" => |entry| blocks::is_global(entry.address),
        "link-local unicast" => |entry| match entry.address {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        },
        "link-local multicast" => |entry| match entry.address {
            IpAddr::V4(v4) => matches!(v4.octets(), [224, 0, 0, _]),
            IpAddr::V6(v6) => matches!(v6.octets(), [0xff, scope, ..] if scope & 15 == 2),
        },
        "interface-local multicast" => |entry| match entry.address {
            IpAddr::V4(_) => false,
            IpAddr::V6(v6) => matches!(v6.octets(), [0xff, scope, ..] if scope & 15 == 1),
        },
        "unspecified" => |entry| entry.address.is_unspecified(),
        _ => return Err(AddressError::UnknownFlag(name.to_owned())),
    })
}

/// Builds the test for the `type` selector. `include` keeps an address that has any of the types,
/// but `exclude` drops only an address that has all of them.
fn types(values: &str, includes: bool) -> Result<Test, AddressError> {
    let types = values
        .split('|')
        .map(address_type)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Box::new(move |entry| {
        if includes {
            types.iter().any(|has| has(&entry.address))
        } else {
            types.iter().all(|has| has(&entry.address))
        }
    }))
}

fn address_type(name: &str) -> Result<fn(&IpAddr) -> bool, AddressError> {
    Ok(match name.to_lowercase().as_str() {
        "ip" => |_| true,
        "ipv4" => IpAddr::is_ipv4,
        "ipv6" => IpAddr::is_ipv6,
        "unix" => |_| false,
        _ => return Err(AddressError::UnknownType(name.to_owned())),
    })
}

fn size(value: &str, addresses: &[InterfaceAddress]) -> Result<Test, AddressError> {
    let bits = value.parse::<u8>();
    let bits = bits.map_err(|_| AddressError::InvalidPrefixLength(value.to_owned()))?;
    if let Some(other) = addresses
        .iter()
        .find(|entry| bits > entry.prefix_bits_max())
    {
        return Err(AddressError::PrefixTooLong {
            address: other.address,
            bits,
            bits_max: other.prefix_bits_max(),
        });
    }
    Ok(Box::new(move |entry| entry.prefix_bits == bits))
}

fn network(value: &str) -> Result<Test, AddressError> {
    let network = parse_network(value)?;
    Ok(Box::new(move |entry| blocks::contains(network, entry)))
}

fn rfc(value: &str) -> Result<Test, AddressError> {
    let blocks = blocks::of_rfc(value)?;
    Ok(Box::new(move |entry| blocks::contain(blocks, entry)))
}
