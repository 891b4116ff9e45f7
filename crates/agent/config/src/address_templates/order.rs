//! The template function `sort`, which orders addresses.

use std::cmp::Ordering;

use super::blocks::is_private;
use super::error::AddressError;
use crate::environment::InterfaceAddress;

/// Sorts addresses by a comma-separated list of keys. A `-` in front of a key reverses its order.
///
/// The keys `address` and `size` treat addresses of different IP families as equal, and `private`
/// compares them asymmetrically. That is not a total order, which the standard library's sorts
/// require, so this is an insertion sort. The lists are short.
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
    for first_unsorted in 1..addresses.len() {
        // Move this address towards the front, for as long as it sorts before its predecessor.
        for position in (1..=first_unsorted).rev() {
            let Some([previous, moving]) = addresses.get(position - 1..=position) else {
                break;
            };
            if compare(&keys, moving, previous).is_ge() {
                break;
            }
            addresses.swap(position - 1, position);
        }
    }
    Ok(addresses)
}

struct SortKey {
    compare: Comparator,
    is_reversed: bool,
}

impl SortKey {
    fn parse(key: &str) -> Result<SortKey, AddressError> {
        let key = key.trim().to_lowercase();
        let name = key.strip_prefix(['-', '+']).unwrap_or(&key);
        Ok(SortKey {
            compare: comparator(name)?,
            is_reversed: key.starts_with('-'),
        })
    }
}

/// Compares two addresses by the first key on which they differ.
fn compare(keys: &[SortKey], a: &InterfaceAddress, b: &InterfaceAddress) -> Ordering {
    for key in keys {
        let ordering = (key.compare)(a, b);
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

type Comparator = fn(&InterfaceAddress, &InterfaceAddress) -> Ordering;

/// Returns the function that compares two addresses by the sort key with this name.
fn comparator(key: &str) -> Result<Comparator, AddressError> {
    Ok(match key {
        "address" => |a, b| {
            if is_same_family(a, b) {
                a.address.cmp(&b.address)
            } else {
                Ordering::Equal
            }
        },
        // Sorting by size puts larger networks, which have shorter prefixes, first.
        "size" => |a, b| {
            if is_same_family(a, b) {
                a.prefix_bits.cmp(&b.prefix_bits)
            } else {
                Ordering::Equal
            }
        },
        "type" => |a, b| a.address.is_ipv6().cmp(&b.address.is_ipv6()),
        "name" => |a, b| a.interface.name.cmp(&b.interface.name),
        // Interfaces with the default route come first.
        "default" => |a, b| {
            b.interface
                .has_default_route
                .cmp(&a.interface.has_default_route)
        },
        // Within one IP family, private addresses come first. Across families, only `a` is
        // examined: it comes first if it is private, and otherwise the two count as equal. This
        // asymmetry matches go-sockaddr, the Go library whose templates this module implements.
        "private" => |a, b| {
            let is_b_private = is_private(b) && is_same_family(a, b);
            is_b_private.cmp(&is_private(a))
        },
        // The address of an interface has no port, so all addresses are equal by this key.
        "port" => |_, _| Ordering::Equal,
        _ => return Err(AddressError::UnknownSortKey(key.to_owned())),
    })
}

fn is_same_family(a: &InterfaceAddress, b: &InterfaceAddress) -> bool {
    a.address.is_ipv4() == b.address.is_ipv4()
}
