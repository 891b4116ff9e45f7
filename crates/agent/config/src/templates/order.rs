//! Puts addresses in order: `sort`.

use std::cmp::Ordering;

use super::blocks::is_private;
use super::error::AddressError;
use crate::environment::InterfaceAddress;

/// The addresses in the order of some keys with commas between; `-` before a key turns it round.
///
/// Addresses that cannot be compared, such as addresses from two families, stay where they are.
/// Sorting functions of the standard library do not allow that; the lists are short.
///
/// # Errors
/// A key is not known.
pub fn sorted(
    mut addresses: Vec<InterfaceAddress>,
    keys: &str,
) -> Result<Vec<InterfaceAddress>, AddressError> {
    let keys = keys.split(',').map(|key| {
        let key = key.trim().to_lowercase();
        let (key, is_reversed) = match key.strip_prefix('-') {
            Some(key) => (key, true),
            None => (key.strip_prefix('+').unwrap_or(&key), false),
        };
        Ok((order(key)?, is_reversed))
    });
    let keys = keys.collect::<Result<Vec<(Order, bool)>, AddressError>>()?;
    let compare = |a: &InterfaceAddress, b: &InterfaceAddress| {
        let orders = keys.iter().map(|(order, is_reversed)| {
            let order = order(a, b);
            if *is_reversed { order.reverse() } else { order }
        });
        orders.fold(Ordering::Equal, Ordering::then)
    };
    for from in 1..addresses.len() {
        for at in (1..=from).rev() {
            match addresses.get(at - 1..=at) {
                Some([before, moving]) if compare(moving, before).is_lt() => {
                    addresses.swap(at - 1, at)
                }
                _ => break,
            }
        }
    }
    Ok(addresses)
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
        // Larger networks first.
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
        // An interface's address has none.
        "port" => |_, _| Ordering::Equal,
        _ => return Err(AddressError::UnknownSortKey(key.to_owned())),
    })
}

fn is_same_type(a: &InterfaceAddress, b: &InterfaceAddress) -> bool {
    a.address.is_ipv4() == b.address.is_ipv4()
}
