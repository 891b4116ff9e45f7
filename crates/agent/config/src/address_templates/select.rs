//! The functions `include` and `exclude` of address templates, as in
//! `{{ GetAllInterfaces | include "name" "eth0" }}`. They filter the addresses of the machine's
//! network interfaces by a property, such as the interface's name or flags.

use std::net::{IpAddr, Ipv6Addr};

use regex::RegexBuilder;
use tribune_balancer_core::limits::parse_network;

use super::blocks;
use super::error::AddressError;
use crate::environment::{InterfaceAddress, InterfaceFlags};

/// Returns whether an address matches one value of a property.
type Test = Box<dyn Fn(&InterfaceAddress) -> bool>;

/// Returns the addresses whose property matches `values` if `includes` is true, and the addresses
/// whose property does not match if it is false.
///
/// `values` may list several values, as in `a|b`. How they combine depends on the property:
/// - `flags`: an address matches if it has all of the flags.
/// - `type`: `include` keeps an address that has any of the types, and `exclude` drops one that has
///   all of them.
/// - `network` and `rfc` (the ranges that an RFC such as 1918 reserves): each value filters the
///   whole list, and the results are concatenated. An address may then appear twice.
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
        "name" => vec![regex_test(values, |entry| entry.interface.name.clone())?],
        "address" => vec![regex_test(values, InterfaceAddress::with_prefix)?],
        // The address of an interface has no port, so the pattern is matched against "0".
        "port" => vec![regex_test(values, |_| "0".to_owned())?],
        "flag" | "flags" => vec![flags_test(values)?],
        "type" => vec![types_test(values, includes)?],
        "size" => vec![prefix_length_test(values, addresses)?],
        "network" => values
            .split('|')
            .map(network_test)
            .collect::<Result<_, _>>()?,
        "rfc" => values.split('|').map(rfc_test).collect::<Result<_, _>>()?,
        _ => return Err(AddressError::UnknownSelector(property.to_owned())),
    };
    // For the properties `network` and `rfc`, an argument such as `a|b` yields two entries in
    // `tests`, while other properties yield a single one. Each test filters the whole list of
    // addresses, and the results are concatenated. So `include` returns the matches of `a` before
    // the matches of `b`, and `exclude` drops an address only if it matches both.
    let selected = tests
        .iter()
        .flat_map(|test| addresses.iter().filter(|entry| test(entry) == includes));
    Ok(selected.cloned().collect())
}

/// The memory limit for a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Builds a test that matches a regular expression against the text that `text_of` returns.
fn regex_test(
    expression: &str,
    text_of: fn(&InterfaceAddress) -> String,
) -> Result<Test, AddressError> {
    let regex = RegexBuilder::new(expression)
        .size_limit(PATTERN_BYTES_MAX)
        .build()
        .map_err(|error| invalid_pattern(expression, &error))?;
    Ok(Box::new(move |entry| regex.is_match(&text_of(entry))))
}

fn invalid_pattern(expression: &str, error: &regex::Error) -> AddressError {
    // The last line of the regex crate's message says what is wrong; the others show where.
    let message = error.to_string();
    let last_line = message.lines().last().unwrap_or_default();
    AddressError::InvalidPattern {
        pattern: expression.to_owned(),
        reason: last_line.trim_start_matches("error: ").to_owned(),
    }
}

/// Builds a test that an address passes if it has all of the named flags.
fn flags_test(values: &str) -> Result<Test, AddressError> {
    let flags = values
        .split('|')
        .map(parse_flag)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Box::new(move |entry| {
        flags.iter().all(|has_flag| has_flag(entry))
    }))
}

/// Returns the function that tells whether an address has the flag `name`.
fn parse_flag(name: &str) -> Result<fn(&InterfaceAddress) -> bool, AddressError> {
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
            IpAddr::V6(v6) => multicast_scope(v6) == Some(SCOPE_LINK_LOCAL),
        },
        "interface-local multicast" => |entry| match entry.address {
            IpAddr::V4(_) => false,
            IpAddr::V6(v6) => multicast_scope(v6) == Some(SCOPE_INTERFACE_LOCAL),
        },
        "unspecified" => |entry| entry.address.is_unspecified(),
        _ => return Err(AddressError::UnknownFlag(name.to_owned())),
    })
}

const SCOPE_INTERFACE_LOCAL: u8 = 1;
const SCOPE_LINK_LOCAL: u8 = 2;

/// Returns the scope of an IPv6 multicast address, which is the low four bits of its second byte.
/// Returns `None` for any other address.
fn multicast_scope(address: Ipv6Addr) -> Option<u8> {
    match address.octets() {
        [0xff, flags_and_scope, ..] => Some(flags_and_scope & 0x0f),
        _ => None,
    }
}

/// Builds the test for the `type` selector. `include` keeps an address that has any of the types,
/// but `exclude` drops only an address that has all of them.
fn types_test(values: &str, includes: bool) -> Result<Test, AddressError> {
    let types = values
        .split('|')
        .map(parse_type)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Box::new(move |entry| {
        if includes {
            types.iter().any(|has_type| has_type(&entry.address))
        } else {
            types.iter().all(|has_type| has_type(&entry.address))
        }
    }))
}

/// Returns the function that tells whether an address has the type `name`.
fn parse_type(name: &str) -> Result<fn(&IpAddr) -> bool, AddressError> {
    Ok(match name.to_lowercase().as_str() {
        "ip" => |_| true,
        "ipv4" => IpAddr::is_ipv4,
        "ipv6" => IpAddr::is_ipv6,
        "unix" => |_| false,
        _ => return Err(AddressError::UnknownType(name.to_owned())),
    })
}

/// Builds the test for the `size` selector, which compares the length of the subnet prefix. Fails
/// if `value` is more bits than one of the `addresses` has.
fn prefix_length_test(value: &str, addresses: &[InterfaceAddress]) -> Result<Test, AddressError> {
    let bits = value.parse::<u8>();
    let bits = bits.map_err(|_| AddressError::InvalidPrefixLength(value.to_owned()))?;
    if let Some(too_short) = addresses
        .iter()
        .find(|entry| bits > entry.prefix_bits_max())
    {
        return Err(AddressError::PrefixTooLong {
            address: too_short.address,
            bits,
            bits_max: too_short.prefix_bits_max(),
        });
    }
    Ok(Box::new(move |entry| entry.prefix_bits == bits))
}

/// Builds a test that an address passes if its subnet lies within the network `value`.
fn network_test(value: &str) -> Result<Test, AddressError> {
    let network = parse_network(value)?;
    Ok(Box::new(move |entry| blocks::contains(network, entry)))
}

/// Builds a test that an address passes if its subnet lies within a range that the RFC with the
/// number `value` reserves.
fn rfc_test(value: &str) -> Result<Test, AddressError> {
    let ranges = blocks::of_rfc(value)?;
    let is_in_any_range = move |entry: &InterfaceAddress| blocks::contain(ranges, entry);
    Ok(Box::new(is_in_any_range))
}
