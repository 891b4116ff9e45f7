//! The functions that find, select, order and change addresses.
//! Source: go-sockaddr 1.0 documentation, package template; the results match Consul 1.8.7's
//! on the same interfaces.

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

/// Calls an address function by name. Returns `None` if there is no such address function, or if
/// the arguments have the wrong types.
pub fn call(
    name: &str,
    arguments: &[Value],
    machine: Machine<'_>,
) -> Option<Result<Value, EvaluationError>> {
    use Value::{Address, Addresses, Integer, Text};
    let result = match (name, arguments) {
        (_, []) => source(name, machine)?,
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
            after(*offset, addresses).map(Addresses)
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
fn source(name: &str, machine: Machine<'_>) -> Option<Result<Value, AddressError>> {
    let is_public = |address: &InterfaceAddress| !is_private(address);
    Some(match name {
        "GetAllInterfaces" => Ok(Value::Addresses(machine.to_vec())),
        "GetDefaultInterfaces" => Ok(Value::Addresses(default_interfaces(machine))),
        "GetPrivateInterfaces" => active_addresses(machine, is_private).map(Value::Addresses),
        "GetPublicInterfaces" => active_addresses(machine, is_public).map(Value::Addresses),
        "GetPrivateIP" => {
            active_addresses(machine, is_private).map(|found| Value::Text(first(&found)))
        }
        "GetPublicIP" => {
            active_addresses(machine, is_public).map(|found| Value::Text(first(&found)))
        }
        "GetPrivateIPs" => {
            forwardable_addresses(machine, is_private).map(|found| Value::Text(all(&found)))
        }
        "GetPublicIPs" => {
            forwardable_addresses(machine, is_public).map(|found| Value::Text(all(&found)))
        }
        _ => return None,
    })
}

/// Returns the addresses that satisfy `is_wanted`, on interfaces that are up. It skips addresses
/// that routers do not forward, such as loopback and link-local ones. Addresses on the interface
/// with the default route come first.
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

/// Returns the addresses that satisfy `is_wanted`, even on interfaces that are down. It skips
/// addresses that routers do not forward, such as loopback and link-local ones.
fn forwardable_addresses(
    machine: Machine<'_>,
    is_wanted: fn(&InterfaceAddress) -> bool,
) -> Result<Addresses, AddressError> {
    let found = machine
        .iter()
        .filter(|address| is_wanted(address) && is_forwardable(address));
    sorted(found.cloned().collect(), "type,size")
}

/// Returns one address of the interfaces whose names match `pattern`. It skips addresses that
/// routers do not forward, such as loopback and link-local ones.
fn interface_ip(pattern: &str, machine: Machine<'_>) -> Result<String, AddressError> {
    let mut found = select("name", pattern, machine, true)?;
    found.retain(is_forwardable);
    Ok(first(&sorted(found, "type,size")?))
}

/// Returns all addresses of the interfaces whose names match `pattern`, separated by spaces.
fn interface_ips(pattern: &str, machine: Machine<'_>) -> Result<String, AddressError> {
    let found = select("name", pattern, machine, true)?;
    Ok(all(&sorted(found, "type,size")?))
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
    let has_gateway = machine
        .iter()
        .any(|address| address.interface.has_default_route);
    let is_default = |InterfaceAddress { interface, .. }: &&InterfaceAddress| {
        if has_gateway {
            interface.has_default_route
        } else {
            interface.has_other_default_route
        }
    };
    machine.iter().filter(is_default).cloned().collect()
}

fn first(found: &[InterfaceAddress]) -> String {
    found
        .first()
        .map(|entry| entry.address.to_string())
        .unwrap_or_default()
}

fn all(found: &[InterfaceAddress]) -> String {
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
fn after(offset: i64, addresses: &[InterfaceAddress]) -> Result<Addresses, AddressError> {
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

/// Computes a new address from `entry`. `address` adds an offset to it; `network` counts from the
/// start (`+`) or the end (`-`) of its network; `mask` keeps only its leading bits.
fn math(
    property: &str,
    value: &str,
    entry: &InterfaceAddress,
) -> Result<InterfaceAddress, AddressError> {
    let lower = property.to_lowercase();
    let mut result = entry.clone();
    if lower == "mask" {
        let bits = value
            .parse::<u8>()
            .ok()
            .filter(|bits| *bits <= entry.prefix_bits_max());
        let bits = bits.ok_or_else(|| AddressError::InvalidPrefixLength(value.to_owned()))?;
        result.address = entry.with_bits(to_bits(entry.address) & !entry.host_mask(bits));
        result.prefix_bits = entry.prefix_bits.min(bits);
        return Ok(result);
    }
    if !matches!(lower.as_str(), "address" | "network") {
        return Err(AddressError::UnknownMathProperty(property.to_owned()));
    }

    let invalid_operand = || AddressError::InvalidMathOperand(value.to_owned());
    if !value.starts_with(['+', '-']) {
        return Err(invalid_operand());
    }
    let number: i64 = value.parse().map_err(|_| invalid_operand())?;
    if entry.address.is_ipv4() && !(-(1 << 32)..1 << 32).contains(&number) {
        return Err(invalid_operand());
    }

    // The result wraps around on overflow.
    let added = i128::from(number).cast_unsigned();
    let bits = to_bits(entry.address);
    let hosts = entry.host_mask(entry.prefix_bits);
    let within = (bits & !hosts) | (added & hosts);
    let sum = if lower == "network" {
        within
    } else {
        bits.wrapping_add(added)
    };
    Ok(InterfaceAddress {
        address: entry.with_bits(sum),
        ..result
    })
}
