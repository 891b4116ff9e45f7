//! The properties of an address: what `attr` and `join` print.

use std::net::IpAddr;

use super::error::AddressError;
use crate::environment::{InterfaceAddress, to_bits};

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
        // The address of an interface has no port.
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
        (range, _) => of_network(range, entry).ok_or_else(|| unknown(name))?,
    })
}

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
fn of_network(name: &str, entry: &InterfaceAddress) -> Option<String> {
    let hosts = entry.host_mask(entry.prefix_bits);
    let is_ipv4 = entry.address.is_ipv4();
    let first = to_bits(entry.address) & !hosts;
    let last = to_bits(entry.address) | hosts;
    let reserved = u128::from(is_ipv4 && entry.prefix_bits < 31);
    let bits = match name {
        // The size of `::/0` is 2^128, which does not fit in a `u128`.
        "size" if hosts == u128::MAX => {
            return Some("340282366920938463463374607431768211456".into());
        }
        "size" => return Some((hosts + 1).to_string()),
        "netmask" => !hosts,
        "network" => first,
        "broadcast" if is_ipv4 => last,
        "first_usable" => first + reserved,
        "last_usable" => last - reserved,
        _ => return None,
    };
    Some(entry.with_bits(bits).to_string())
}
