//! The virtual addresses of services in the mesh. Each service with mesh endpoints (sidecars, or
//! instances that speak the mesh's TLS themselves) has one, and transparent proxies route traffic
//! for that address to those endpoints.
//!
//! An address is stored as its "number": its offset from 240.0.0.0. A configuration entry can "pin"
//! a service, which then keeps its address even without endpoints.
//!
//! Invariants: no two services share an address. A service's endpoints and configuration entries
//! store its address, so loading a snapshot restores it.
//! Source: transcripts/agent/registration.txt; Consul 2.1 documentation, "Terminating gateways".

use std::net::Ipv4Addr;

use super::rows::{Address, ServiceRow};
use super::tables::CatalogTables;
use crate::ids::ServiceName;
use crate::table::{HotTable, Table};

/// The tag under which an instance's tagged addresses contain its service's virtual address.
pub const VIRTUAL_TAG: &str = "consul-virtual";

/// The network 240.0.0.0/4, from which virtual addresses are assigned, starting with 240.0.0.1.
const NETWORK: u32 = 0xf000_0000;
/// The highest offset from `NETWORK` that can be assigned. The next one is the broadcast address.
const NUMBER_MAX: u32 = 0x0fff_fffe;
const NUMBER_MIN: u32 = 1;

/// Assigns virtual addresses to services. Each address is stored as its offset from `NETWORK`. All
/// methods except `address` expect the service name in lower case.
#[derive(Clone, Debug, Default)]
pub(crate) struct VirtualAddresses {
    numbers: HotTable<ServiceName, u32>,
    /// The assigned addresses, stored as ranges of consecutive offsets from `NETWORK`. Maps the
    /// first offset of each range to its last.
    used_ranges: Table<u32, u32>,
    /// How many times configuration entries refer to each service. A service in this table keeps
    /// its virtual IP address even if it has no instances in the mesh.
    pinned: HotTable<ServiceName, u32>,
}

impl VirtualAddresses {
    pub fn address(&self, service: &ServiceName) -> Option<Ipv4Addr> {
        self.numbers
            .get(&service.folded())
            .map(|number| Ipv4Addr::from(NETWORK + number))
    }

    /// Returns a service's virtual IP address, as an offset from 240.0.0.0. If the service has none
    /// yet, returns the lowest free offset, or `None` if all are taken.
    fn number_for(&self, service: &ServiceName) -> Option<u32> {
        if let Some(number) = self.numbers.get(service) {
            return Some(*number);
        }
        let lowest = match self.used_ranges.get(&NUMBER_MIN) {
            Some(end_of_first_range) => end_of_first_range + 1,
            None => NUMBER_MIN,
        };
        (lowest <= NUMBER_MAX).then_some(lowest)
    }

    /// Marks the virtual IP address in the row of a mesh endpoint, such as a sidecar, as taken by
    /// `service`. Call this whenever such a row is added to the catalog. Snapshots store the
    /// addresses only in rows, so this is also how the table of addresses is rebuilt from a
    /// snapshot.
    pub fn add_endpoint(&mut self, row: &ServiceRow, service: &ServiceName) {
        if let Some(number) = stored_number(row) {
            self.assign(service, number);
        }
    }

    /// Reserves a virtual IP address for a service that a configuration entry refers to. Returns
    /// the address as an offset from `NETWORK`, or 0 if no address is left. A service that has no
    /// address yet gets the offset `wanted` if that is free.
    pub fn pin(&mut self, service: &ServiceName, wanted: u32) -> u32 {
        if (NUMBER_MIN..=NUMBER_MAX).contains(&wanted) {
            self.assign(service, wanted);
        }
        // The service may still have no address, for example because another service holds the
        // address `wanted`. `number_for` returns the service's address if it has one, and otherwise
        // the lowest free one.
        let Some(number) = self.number_for(service) else {
            let no_address_left = 0;
            return no_address_left;
        };
        self.assign(service, number);
        let pin_count = self.pinned.entry(service.clone()).or_default();
        *pin_count = pin_count.saturating_add(1);
        number
    }

    /// Undoes one call of [`VirtualAddresses::pin`].
    pub fn unpin(&mut self, service: &ServiceName) {
        match self.pinned.get_mut(service) {
            Some(count) if *count > 1 => *count -= 1,
            _ => self.clear_pins(service),
        }
    }

    pub fn clear_pins(&mut self, service: &ServiceName) {
        self.pinned.remove(service);
    }

    /// Assigns the virtual IP address `NETWORK + number` to a service, unless the service already
    /// has an address or this one is in use.
    fn assign(&mut self, service: &ServiceName, number: u32) {
        if self.numbers.contains_key(service) || self.is_used(number) {
            return;
        }
        self.numbers.insert(service.clone(), number);

        // Add `number` to the ranges of assigned addresses, merging it with the ranges that end
        // just before it or start just after it.
        let mut first = number;
        let mut last = number;
        if let Some((previous_first, previous_last)) = self.range_at_or_before(number)
            && previous_last + 1 == number
        {
            self.used_ranges.remove(&previous_first);
            first = previous_first;
        }
        if let Some(next_last) = self.used_ranges.remove(&(number + 1)) {
            last = next_last;
        }
        self.used_ranges.insert(first, last);
    }

    /// Frees the virtual IP address of a service that has no instances left in the mesh, unless a
    /// configuration entry still reserves the address.
    pub fn release(&mut self, service: &ServiceName) {
        if self.pinned.contains_key(service) {
            return;
        }
        let Some(number) = self.numbers.remove(service) else {
            return;
        };

        // Remove the freed address from its range of assigned addresses, which may split that range
        // in two.
        let Some((first, last)) = self.range_at_or_before(number) else {
            return;
        };
        self.used_ranges.remove(&first);
        if first < number {
            self.used_ranges.insert(first, number - 1);
        }
        if number < last {
            self.used_ranges.insert(number + 1, last);
        }
    }

    fn is_used(&self, number: u32) -> bool {
        self.range_at_or_before(number)
            .is_some_and(|(_, last)| number <= last)
    }

    /// Finds the last range of assigned addresses that starts at or before `number`, and returns
    /// its first and last address. Addresses are given as offsets from `NETWORK`.
    fn range_at_or_before(&self, number: u32) -> Option<(u32, u32)> {
        self.used_ranges
            .last_before(&(number + 1))
            .map(|(first, last)| (*first, *last))
    }
}

/// If `row` is a sidecar proxy or a Connect-native instance, adds a virtual IP address to the row's
/// tagged addresses. This is the virtual address of the service for which the row accepts mesh
/// traffic, combined with `row.port`.
///
/// This function does not reserve the address. `add_endpoint` does that when the row is stored.
pub(super) fn put_on(tables: &CatalogTables, row: &mut ServiceRow) {
    let Some(destination) = row.connect_destination() else {
        return;
    };
    let Some(number) = tables.virtuals.number_for(&destination) else {
        return;
    };
    let address = Address {
        address: Ipv4Addr::from(NETWORK + number).to_string().into(),
        port: row.port,
    };
    let tagged_addresses = row.tagged_addresses.get_or_insert_default();
    tagged_addresses.insert(VIRTUAL_TAG, address);
}

/// Reads the virtual IP address from an instance's tagged addresses, and returns it as an offset
/// from `NETWORK`.
fn stored_number(row: &ServiceRow) -> Option<u32> {
    let tagged = row.tagged_addresses.as_ref()?.get(VIRTUAL_TAG)?;
    let address: Ipv4Addr = tagged.address.parse().ok()?;
    let number = u32::from(address).checked_sub(NETWORK)?;
    (NUMBER_MIN..=NUMBER_MAX)
        .contains(&number)
        .then_some(number)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn name(number: u8) -> ServiceName {
        ServiceName::from(format!("s{number}"))
    }

    proptest! {
        /// Agrees with a plain map in which the lowest free number is searched.
        #[test]
        fn numbers_are_the_lowest_free(
            steps in prop::collection::vec((0..12_u8, any::<bool>(), 1..9_u32), 1..60),
        ) {
            let mut found = VirtualAddresses::default();
            let mut plain: BTreeMap<ServiceName, u32> = BTreeMap::new();
            for (service, is_added, stored) in steps {
                let service = name(service);
                let free = (1..).find(|number| !plain.values().any(|used| used == number)).unwrap();
                let number = plain.get(&service).copied().unwrap_or(free);
                prop_assert_eq!(found.number_for(&service), Some(number));
                if is_added {
                    // A snapshot loads rows in any order, so a number need not be the lowest free.
                    let number = if stored == 8 { number } else { stored };
                    found.assign(&service, number);
                    let is_free = !plain.values().any(|used| *used == number);
                    if !plain.contains_key(&service) && is_free {
                        plain.insert(service.clone(), number);
                    }
                } else {
                    found.release(&service);
                    plain.remove(&service);
                }
                for number in 1..10 {
                    let used = plain.values().any(|assigned| *assigned == number);
                    prop_assert_eq!(found.is_used(number), used);
                }
                let address = plain.get(&service).map(|n| Ipv4Addr::from(NETWORK + n));
                prop_assert_eq!(found.address(&service), address);
            }
        }
    }
}
