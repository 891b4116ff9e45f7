//! The template function `sort`, which orders addresses.

use std::cmp::Ordering;

use super::blocks::is_private;
use super::error::AddressError;
use crate::environment::InterfaceAddress;

/// Sorts addresses by a comma-separated list of keys. A `-` in front of a key reverses its order.
///
/// Addresses that cannot be compared, such as those of different IP families, keep their positions.
/// That is not a total order, which the standard library's sorts require, so this is an insertion
/// sort. The lists are short.
///
/// # Errors
/// If a key is unknown.
pub fn sorted(
    mut addresses: Vec<InterfaceAddress>,
    keys: &str,
) -> Result<Vec<InterfaceAddress>, AddressError> {
    let keys: Vec<SortKey> = keys
        .split(',')
        .map(SortKey::parse)
        .collect::<Result<_, _>>()?;
    for from in 1..addresses.len() {
        for at in (1..=from).rev() {
            match addresses.get(at - 1..=at) {
                Some([before, moving]) if compare(&keys, moving, before).is_lt() => {
                    addresses.swap(at - 1, at)
                }
                _ => break,
            }
        }
    }
    Ok(addresses)
}

struct SortKey {
    order: Order,
    is_reversed: bool,
}

impl SortKey {
    fn parse(key: &str) -> Result<SortKey, AddressError> {
        let key = key.trim().to_lowercase();
        let name = key.strip_prefix(['-', '+']).unwrap_or(&key);
        Ok(SortKey {
            order: order(name)?,
            is_reversed: key.starts_with('-'),
        })
    }
}

/// Compares two addresses by the first key on which they differ.
fn compare(keys: &[SortKey], a: &InterfaceAddress, b: &InterfaceAddress) -> Ordering {
    for key in keys {
        let ordering = (key.order)(a, b);
        if ordering.is_ne() {
            return if key.is_reversed {
                ordering.reverse()
            } else {
                ordering
            };
        }
    }
    Ordering::Equal
}

type Order = fn(&InterfaceAddress, &InterfaceAddress) -> Ordering;

fn order(key: &str) -> Result<Order, AddressError> {
    Ok(match key {
        "address" => |a, b| {
            if is_same_type(a, b) {
                a.address.cmp(&b.address)
            } else {
                Ordering::Equal
            }
        },
        // Sorting by size puts larger networks, which have shorter prefixes, first.
        "size" => |a, b| {
            if is_same_type(a, b) {
                a.prefix_bits.cmp(&b.prefix_bits)
            } else {
                Ordering::Equal
            }
        },
        "type" => |a, b| a.address.is_ipv6().cmp(&b.address.is_ipv6()),
        "name" => |a, b| a.interface.name.cmp(&b.interface.name),
        "default" => |a, b| {
            b.interface
                .has_default_route
                .cmp(&a.interface.has_default_route)
        },
        "private" => |a, b| (is_private(b) && is_same_type(a, b)).cmp(&is_private(a)),
        // The address of an interface has no port, so all addresses are equal by this key.
        "port" => |_, _| Ordering::Equal,
        _ => return Err(AddressError::UnknownSortKey(key.to_owned())),
    })
}

fn is_same_type(a: &InterfaceAddress, b: &InterfaceAddress) -> bool {
    a.address.is_ipv4() == b.address.is_ipv4()
}
