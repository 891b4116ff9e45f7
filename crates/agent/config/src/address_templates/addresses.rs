//! The template functions that find, select, order and change addresses, such as `GetPrivateIP`.
//! `machine` is always the list of all addresses of this machine's interfaces. An address is
//! *forwardable* if routers forward it, unlike a loopback or link-local one.
//!
//! Source: go-sockaddr 1.0 documentation, package template; the results match Consul 1.8.7's on the
//! same interfaces.

use std::ops::Range;

use super::blocks::{is_forwardable, is_private};
use super::error::{AddressError, EvaluationError};
use super::evaluate::VALUE_BYTES_MAX;
use super::functions::Machine;
use super::order::sorted;
use super::properties::property;
use super::select::select;
use super::value::Value;
use crate::environment::{InterfaceAddress, InterfaceFlags, to_bits};

type Addresses = Vec<InterfaceAddress>;

/// The offsets that `math` accepts for an IPv4 address.
const IPV4_OFFSETS: Range<i64> = -(1 << 32)..1 << 32;

/// Calls an address function by name. Returns `None` if there is no such address function, or if
/// the arguments have the wrong types.
pub fn call(
    name: &str,
    arguments: &[Value],
    machine: Machine<'_>,
) -> Option<Result<Value, EvaluationError>> {
    use Value::{Address, Addresses, Integer, Text};
    let result = match (name, arguments) {
        (_, []) => call_without_arguments(name, machine)?,
        ("GetInterfaceIP", [Text(pattern)]) => interface_ip(pattern, machine).map(Text),
        ("GetInterfaceIPs", [Text(pattern)]) => interface_ips(pattern, machine).map(Text),
        ("include" | "exclude", [Text(property), Text(value), Addresses(addresses)]) => {
            select(property, value, addresses, name == "include").map(Addresses)
        }
        ("sort", [Text(keys), Addresses(addresses)]) => {
            sorted(addresses.clone(), keys).map(Addresses)
        }
        ("unique", [Text(property), Addresses(addresses)]) => {
            unique(property, addresses).map(Addresses)
        }
        ("limit", [Integer(count), Addresses(addresses)]) => {
            limit(*count, addresses).map(Addresses)
        }
        ("offset", [Integer(offset), Addresses(addresses)]) => {
            skip_offset(*offset, addresses).map(Addresses)
        }
        ("math", [Text(property), Text(value), Addresses(addresses)]) => addresses
            .iter()
            .map(|address| math(property, value, address))
            .collect::<Result<_, _>>()
            .map(Addresses),
        ("attr", [Text(name), Addresses(addresses)]) => match addresses.first() {
            Some(address) => property(address, name).map(Text),
            None => Ok(Text(String::new())),
        },
        ("attr", [Text(name), Address(address)]) => property(address, name).map(Text),
        ("join", [Text(name), Text(separator), Addresses(addresses)]) => {
            if separator.len().saturating_mul(addresses.len()) > VALUE_BYTES_MAX {
                return Some(Err(EvaluationError::ValuesTooLarge {
                    bytes_max: VALUE_BYTES_MAX,
                }));
            }
            join(name, separator, addresses).map(Text)
        }
        _ => return None,
    };
    Some(result.map_err(EvaluationError::from))
}

/// Calls one of the functions without arguments, which list the machine's addresses.
fn call_without_arguments(name: &str, machine: Machine<'_>) -> Option<Result<Value, AddressError>> {
    let is_public = |address: &InterfaceAddress| !is_private(address);
    Some(match name {
        "GetAllInterfaces" => Ok(Value::Addresses(machine.to_vec())),
        "GetDefaultInterfaces" => Ok(Value::Addresses(default_interfaces(machine))),
        "GetPrivateInterfaces" => active_addresses(machine, is_private).map(Value::Addresses),
        "GetPublicInterfaces" => active_addresses(machine, is_public).map(Value::Addresses),
        "GetPrivateIP" => {
            active_addresses(machine, is_private).map(|found| Value::Text(first_ip(&found)))
        }
        "GetPublicIP" => {
            active_addresses(machine, is_public).map(|found| Value::Text(first_ip(&found)))
        }
        "GetPrivateIPs" => {
            forwardable_addresses(machine, is_private).map(|found| Value::Text(joined_ips(&found)))
        }
        "GetPublicIPs" => {
            forwardable_addresses(machine, is_public).map(|found| Value::Text(joined_ips(&found)))
        }
        _ => return None,
    })
}

/// Returns the forwardable addresses that satisfy `is_wanted`, on interfaces that are up. Addresses
/// on the interface with the default route come first.
fn active_addresses(
    machine: Machine<'_>,
    is_wanted: fn(&InterfaceAddress) -> bool,
) -> Result<Addresses, AddressError> {
    let found = machine.iter().filter(|address| {
        is_wanted(address)
            && is_forwardable(address)
            && address.interface.has(InterfaceFlags::IFF_UP)
    });
    sorted(found.cloned().collect(), "default,type,size")
}

/// Returns the forwardable addresses that satisfy `is_wanted`, even on interfaces that are down.
fn forwardable_addresses(
    machine: Machine<'_>,
    is_wanted: fn(&InterfaceAddress) -> bool,
) -> Result<Addresses, AddressError> {
    let found = machine
        .iter()
        .filter(|address| is_wanted(address) && is_forwardable(address));
    sorted(found.cloned().collect(), "type,size")
}

/// Returns one forwardable address of the interfaces whose names match `pattern`.
fn interface_ip(pattern: &str, machine: Machine<'_>) -> Result<String, AddressError> {
    let mut found = with_interface_name(pattern, machine)?;
    found.retain(is_forwardable);
    Ok(first_ip(&sorted(found, "type,size")?))
}

/// Returns all addresses of the interfaces whose names match `pattern`, separated by spaces.
fn interface_ips(pattern: &str, machine: Machine<'_>) -> Result<String, AddressError> {
    let found = with_interface_name(pattern, machine)?;
    Ok(joined_ips(&sorted(found, "type,size")?))
}

/// Returns the addresses of the interfaces whose names match `pattern`.
fn with_interface_name(pattern: &str, machine: Machine<'_>) -> Result<Addresses, AddressError> {
    let keep_matches = true;
    select("name", pattern, machine, keep_matches)
}

fn limit(count: i64, addresses: &[InterfaceAddress]) -> Result<Addresses, AddressError> {
    let count = usize::try_from(count).map_err(|_| AddressError::InvalidLimit(count))?;
    Ok(addresses.iter().take(count).cloned().collect())
}

/// Joins the property `name` of every address into one string.
fn join(
    name: &str,
    separator: &str,
    addresses: &[InterfaceAddress],
) -> Result<String, AddressError> {
    let values: Vec<String> = addresses
        .iter()
        .map(|address| property(address, name))
        .collect::<Result<_, _>>()?;
    Ok(values.join(separator))
}

/// Returns the addresses of the interface with the default route. An IPv4 default route through a
/// gateway takes precedence over any other default route.
fn default_interfaces(machine: Machine<'_>) -> Addresses {
    // `has_default_route` is true only for an IPv4 default route through a gateway.
    let has_gateway = machine
        .iter()
        .any(|address| address.interface.has_default_route);
    let is_default = |address: &&InterfaceAddress| {
        if has_gateway {
            address.interface.has_default_route
        } else {
            address.interface.has_other_default_route
        }
    };
    machine.iter().filter(is_default).cloned().collect()
}

/// Returns the first IP address as text, or an empty string if there is none.
fn first_ip(found: &[InterfaceAddress]) -> String {
    found
        .first()
        .map(|entry| entry.address.to_string())
        .unwrap_or_default()
}

/// Returns all IP addresses, separated by spaces.
fn joined_ips(found: &[InterfaceAddress]) -> String {
    let texts: Vec<String> = found
        .iter()
        .map(|entry| entry.address.to_string())
        .collect();
    texts.join(" ")
}

/// Removes each address whose property equals that of the address before it.
fn unique(property: &str, addresses: &[InterfaceAddress]) -> Result<Addresses, AddressError> {
    let mut addresses = addresses.to_vec();
    match property.to_lowercase().as_str() {
        "address" => addresses.dedup_by(|a, b| a.with_prefix() == b.with_prefix()),
        "name" => addresses.dedup_by(|a, b| a.interface.name == b.interface.name),
        _ => return Err(AddressError::UnknownUniqueKey(property.to_owned())),
    }
    Ok(addresses)
}

/// Skips the first `offset` addresses. A negative offset keeps that many addresses from the end.
fn skip_offset(offset: i64, addresses: &[InterfaceAddress]) -> Result<Addresses, AddressError> {
    let count = usize::try_from(offset.unsigned_abs())
        .ok()
        .filter(|count| *count <= addresses.len());
    let count = count.ok_or(AddressError::OffsetOutOfRange {
        offset,
        length: addresses.len(),
    })?;
    let skipped = if offset < 0 {
        addresses.len() - count
    } else {
        count
    };
    Ok(addresses.iter().skip(skipped).cloned().collect())
}

/// Implements the template function `math`, which computes a new IP address from `entry`. The value
/// of `property` selects the operation:
///
/// - `"address"` adds the offset `value` to the address.
/// - `"network"` counts `value` addresses from the start (`+`) or the end (`-`) of the address's
///   network.
/// - `"mask"` keeps only the first `value` bits of the address.
fn math(
    property: &str,
    value: &str,
    entry: &InterfaceAddress,
) -> Result<InterfaceAddress, AddressError> {
    match property.to_lowercase().as_str() {
        "mask" => apply_mask(value, entry),
        "address" => {
            let offset = parse_offset(value, entry)?;
            Ok(with_address_bits(
                entry,
                to_bits(entry.address).wrapping_add(offset),
            ))
        }
        "network" => {
            let offset = parse_offset(value, entry)?;
            let host_mask = entry.host_mask(entry.prefix_bits);
            let network_part = to_bits(entry.address) & !host_mask;
            let host_part = offset & host_mask;
            Ok(with_address_bits(entry, network_part | host_part))
        }
        _ => Err(AddressError::UnknownMathProperty(property.to_owned())),
    }
}

/// Keeps only the leading bits of the address. `value` says how many.
fn apply_mask(value: &str, entry: &InterfaceAddress) -> Result<InterfaceAddress, AddressError> {
    let prefix_bits = value
        .parse::<u8>()
        .ok()
        .filter(|bits| *bits <= entry.prefix_bits_max())
        .ok_or_else(|| AddressError::InvalidPrefixLength(value.to_owned()))?;
    let network_part = to_bits(entry.address) & !entry.host_mask(prefix_bits);
    let mut masked = with_address_bits(entry, network_part);
    masked.prefix_bits = entry.prefix_bits.min(prefix_bits);
    Ok(masked)
}

/// Parses an offset such as `+2` or `-1`. A negative one is returned in two's complement, so that a
/// wrapping addition subtracts it.
fn parse_offset(value: &str, entry: &InterfaceAddress) -> Result<u128, AddressError> {
    let invalid_operand = || AddressError::InvalidMathOperand(value.to_owned());
    if !value.starts_with(['+', '-']) {
        return Err(invalid_operand());
    }
    let offset: i64 = value.parse().map_err(|_| invalid_operand())?;
    if entry.address.is_ipv4() && !IPV4_OFFSETS.contains(&offset) {
        return Err(invalid_operand());
    }
    Ok(i128::from(offset).cast_unsigned())
}

/// Returns a copy of `entry` whose IP address has these bits.
fn with_address_bits(entry: &InterfaceAddress, bits: u128) -> InterfaceAddress {
    InterfaceAddress {
        address: entry.with_bits(bits),
        ..entry.clone()
    }
}
