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

/// None if the function is not one of these, or its arguments have the wrong types.
pub fn call(
    name: &str,
    arguments: &[Value],
    machine: Machine<'_>,
) -> Option<Result<Value, EvaluationError>> {
    use Value::{Address, Addresses, Integer, Text};
    let returned =
        |result: Result<Value, AddressError>| Some(result.map_err(EvaluationError::from));
    let list =
        |result: Result<Vec<InterfaceAddress>, AddressError>| returned(result.map(Addresses));
    let text = |result: Result<String, AddressError>| returned(result.map(Text));
    match (name, arguments) {
        (_, []) => source(name, machine).and_then(returned),
        ("GetInterfaceIP", [Text(pattern)]) => {
            let found = select("name", pattern, machine, true).and_then(|mut found| {
                found.retain(is_forwardable);
                sorted(found, "type,size")
            });
            text(found.map(|found| first(&found)))
        }
        ("GetInterfaceIPs", [Text(pattern)]) => {
            let found = select("name", pattern, machine, true);
            text(
                found
                    .and_then(|found| sorted(found, "type,size"))
                    .map(|found| all(&found)),
            )
        }
        ("include" | "exclude", [Text(property), Text(value), Addresses(addresses)]) => {
            list(select(property, value, addresses, name == "include"))
        }
        ("sort", [Text(keys), Addresses(addresses)]) => list(sorted(addresses.clone(), keys)),
        ("unique", [Text(property), Addresses(addresses)]) => list(unique(property, addresses)),
        ("limit", [Integer(most), Addresses(addresses)]) => {
            let most = usize::try_from(*most).map_err(|_| AddressError::InvalidLimit(*most));
            list(most.map(|most| addresses.iter().take(most).cloned().collect()))
        }
        ("offset", [Integer(offset), Addresses(addresses)]) => list(after(*offset, addresses)),
        ("math", [Text(property), Text(value), Addresses(addresses)]) => list(
            addresses
                .iter()
                .map(|address| math(property, value, address))
                .collect(),
        ),
        ("attr", [Text(name), Addresses(addresses)]) => text(
            addresses
                .first()
                .map_or(Ok(String::new()), |address| property(address, name)),
        ),
        ("attr", [Text(name), Address(address)]) => text(property(address, name)),
        ("join", [Text(_), Text(separator), Addresses(addresses)])
            if separator.len().saturating_mul(addresses.len()) > VALUE_BYTES_MAX =>
        {
            Some(Err(EvaluationError::ValuesTooLarge {
                bytes_max: VALUE_BYTES_MAX,
            }))
        }
        ("join", [Text(name), Text(separator), Addresses(addresses)]) => {
            let texts = addresses.iter().map(|address| property(address, name));
            text(
                texts
                    .collect::<Result<Vec<String>, AddressError>>()
                    .map(|texts| texts.join(separator)),
            )
        }
        _ => None,
    }
}

/// The functions without arguments.
fn source(name: &str, machine: Machine<'_>) -> Option<Result<Value, AddressError>> {
    // One address is that of a network in use, if possible of the one with the default route. A
    // list has every address.
    let of = |wants_private: bool, for_one: bool| {
        let found = machine.iter().filter(|address| {
            let is_up = address.interface.has(InterfaceFlags::IFF_UP);
            is_private(address) == wants_private && is_forwardable(address) && (is_up || !for_one)
        });
        let keys = if for_one {
            "default,type,size"
        } else {
            "type,size"
        };
        sorted(found.cloned().collect(), keys)
    };
    Some(match name {
        "GetAllInterfaces" => Ok(Value::Addresses(machine.to_vec())),
        "GetDefaultInterfaces" => Ok(Value::Addresses(default_interfaces(machine))),
        "GetPrivateInterfaces" => of(true, true).map(Value::Addresses),
        "GetPublicInterfaces" => of(false, true).map(Value::Addresses),
        "GetPrivateIP" => of(true, true).map(|found| Value::Text(first(&found))),
        "GetPublicIP" => of(false, true).map(|found| Value::Text(first(&found))),
        "GetPrivateIPs" => of(true, false).map(|found| Value::Text(all(&found))),
        "GetPublicIPs" => of(false, false).map(|found| Value::Text(all(&found))),
        _ => return None,
    })
}

/// The addresses on the interface of the default route: that to a gateway for IPv4 if there is one.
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

/// Without addresses whose property equals that of the one before.
fn unique(property: &str, addresses: &[InterfaceAddress]) -> Result<Addresses, AddressError> {
    let mut addresses = addresses.to_vec();
    match property.to_lowercase().as_str() {
        "address" => addresses.dedup_by(|a, b| a.with_prefix() == b.with_prefix()),
        "name" => addresses.dedup_by(|a, b| a.interface.name == b.interface.name),
        _ => return Err(AddressError::UnknownUniqueKey(property.to_owned())),
    }
    Ok(addresses)
}

/// Without the first addresses; a negative offset counts from the end.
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

/// An address with another one computed from it: `address` adds to it; `network` counts within its
/// network, from the beginning (`+`) or the end (`-`); `mask` keeps the first bits.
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
    let number = value
        .parse::<i64>()
        .ok()
        .filter(|_| value.starts_with(['+', '-']));
    let number =
        number.filter(|number| entry.address.is_ipv6() || (-(1 << 32)..1 << 32).contains(number));
    let number = number.ok_or_else(|| AddressError::InvalidMathOperand(value.to_owned()))?;
    // What overflows wraps round.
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
