//! The properties of an interface's address, which the template functions `attr` and `join` print.

use std::net::IpAddr;

use super::error::AddressError;
use crate::environment::{InterfaceAddress, to_bits};

/// The names of all properties, as an error message lists them.
const NAMES: &str = "name, flags, address, host, port, type, string, network, netmask, \
    mask_bits, size, first_usable, last_usable, broadcast, octets, hex, binary, uint32, uint128";

/// Returns the property of an address with the given name, ignoring case.
///
/// # Errors
/// If the property is unknown, or exists only for addresses of the other IP family.
pub fn property(entry: &InterfaceAddress, name: &str) -> Result<String, AddressError> {
    let lower = name.to_lowercase();
    Ok(match (lower.as_str(), entry.address) {
        ("name", _) => entry.interface.name.clone(),
        ("flags", _) => entry.interface.flags(),
        ("address" | "host", address) => address.to_string(),
        // A network interface's address has no port, so the `port` property is always 0.
        ("port", _) => "0".to_owned(),
        ("type", address) => (if address.is_ipv4() { "IPv4" } else { "IPv6" }).to_owned(),
        ("string", _) => entry.with_prefix(),
        ("mask_bits", _) => entry.prefix_bits.to_string(),
        ("octets", IpAddr::V4(v4)) => octets(&v4.octets()),
        ("octets", IpAddr::V6(v6)) => octets(&v6.octets()),
        ("hex", IpAddr::V4(v4)) => format!("{:08x}", v4.to_bits()),
        ("hex", IpAddr::V6(v6)) => format!("{:032x}", v6.to_bits()),
        ("binary", IpAddr::V4(v4)) => format!("{:032b}", v4.to_bits()),
        ("binary", IpAddr::V6(v6)) => format!("{:0128b}", v6.to_bits()),
        ("uint32", IpAddr::V4(v4)) => v4.to_bits().to_string(),
        ("uint128", IpAddr::V6(v6)) => v6.to_bits().to_string(),
        (other, _) => network_property(other, entry).ok_or_else(|| unknown(name))?,
    })
}

/// Returns the error for a property that an address does not have.
fn unknown(name: &str) -> AddressError {
    if NAMES.split(", ").any(|known| known == name.to_lowercase()) {
        AddressError::PropertyOfOtherFamily(name.to_owned())
    } else {
        AddressError::UnknownProperty {
            name: name.to_owned(),
            known: NAMES,
        }
    }
}

fn octets(octets: &[u8]) -> String {
    let texts: Vec<String> = octets.iter().map(ToString::to_string).collect();
    texts.join(" ")
}

/// Returns a property of the address's network. In IPv4, hosts cannot use the first and last
/// address of a network, unless it has only one or two addresses.
fn network_property(name: &str, entry: &InterfaceAddress) -> Option<String> {
    let host_mask = entry.host_mask(entry.prefix_bits);
    let is_ipv4 = entry.address.is_ipv4();
    let first = to_bits(entry.address) & !host_mask;
    let last = to_bits(entry.address) | host_mask;
    let reserves_both_ends = is_ipv4 && entry.prefix_bits < 31;
    let bits = match name {
        // The size of `::/0` is 2^128, which does not fit in a `u128`.
        "size" if host_mask == u128::MAX => {
            return Some("340282366920938463463374607431768211456".into());
        }
        "size" => return Some((host_mask + 1).to_string()),
        "netmask" => !host_mask,
        "network" => first,
        "broadcast" if is_ipv4 => last,
        "first_usable" if reserves_both_ends => first + 1,
        "first_usable" => first,
        "last_usable" if reserves_both_ends => last - 1,
        "last_usable" => last,
        _ => return None,
    };
    Some(entry.with_bits(bits).to_string())
}
