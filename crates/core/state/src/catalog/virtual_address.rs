//! The virtual addresses of services in the mesh: one for each service that has endpoints there.
//! Transparent proxies send its traffic to those endpoints.
//!
//! Invariants: no two services share an address. Its endpoints and configuration entries store it,
//! so that a snapshot restores it. Source: transcripts/agent/registration.txt;
//! Consul 2.1 documentation, "Terminating gateways".

use std::net::Ipv4Addr;

use super::rows::{Address, ServiceRow};
use super::tables::CatalogTables;
use crate::ids::ServiceName;
use crate::table::{HotTable, Table};

/// The tag of a virtual address among an instance's others.
pub const VIRTUAL_TAG: &str = "consul-virtual";

/// The network of virtual addresses; the first is one above.
const NETWORK: u32 = 0xf000_0000;
/// The highest number: the next one is the broadcast address.
const NUMBER_MAX: u32 = 0x0fff_fffe;

/// The address of each service, as its number within the network.
#[derive(Clone, Debug, Default)]
pub(crate) struct VirtualAddresses {
    of: HotTable<ServiceName, u32>,
    /// The numbers in use as runs, from the first to the last of each.
    runs: Table<u32, u32>,
    /// The services that keep their number without an endpoint, and how often entries name each.
    pinned: HotTable<ServiceName, u32>,
}

impl VirtualAddresses {
    pub fn address(&self, service: &ServiceName) -> Option<Ipv4Addr> {
        self.of
            .get(&service.folded())
            .map(|number| Ipv4Addr::from(NETWORK + number))
    }

    /// The number of a service, or the lowest free one.
    fn number_for(&self, service: &ServiceName) -> Option<u32> {
        if let Some(number) = self.of.get(service) {
            return Some(*number);
        }
        let lowest = match self.runs.get(&1) {
            Some(last) => last + 1,
            None => 1,
        };
        (lowest <= NUMBER_MAX).then_some(lowest)
    }

    /// Reserves the address in the row of an endpoint; call it for every such row.
    pub fn add_endpoint(&mut self, row: &ServiceRow, service: &ServiceName) {
        if let Some(number) = number_on(row) {
            self.take(service, number);
        }
    }

    /// Returns the number of a service with a configuration entry: `wanted`, if that is possible.
    pub fn pin(&mut self, service: &ServiceName, wanted: u32) -> u32 {
        if (1..=NUMBER_MAX).contains(&wanted) {
            self.take(service, wanted);
        }
        let Some(number) = self.number_for(service) else {
            return 0;
        };
        self.take(service, number);
        let count = self.pinned.entry(service.clone()).or_default();
        *count = count.saturating_add(1);
        number
    }

    /// Undoes one call of [`VirtualAddresses::pin`].
    pub fn unpin(&mut self, service: &ServiceName) {
        match self.pinned.get_mut(service) {
            Some(count @ 2..) => *count -= 1,
            _ => self.clear_pins(service),
        }
    }

    pub fn clear_pins(&mut self, service: &ServiceName) {
        self.pinned.remove(service);
    }

    /// Reserves a number for a service, unless another service has it.
    fn take(&mut self, service: &ServiceName, number: u32) {
        if self.of.contains_key(service) || self.is_used(number) {
            return;
        }
        self.of.insert(service.clone(), number);
        let mut first = number;
        let mut last = number;
        if let Some((before, _)) = self.run_up_to(number).filter(|(_, end)| end + 1 == number) {
            self.runs.remove(&before);
            first = before;
        }
        if let Some(after) = self.runs.remove(&(number + 1)) {
            last = after;
        }
        self.runs.insert(first, last);
    }

    /// Frees the address of a service that has no endpoints left.
    pub fn release(&mut self, service: &ServiceName) {
        if self.pinned.contains_key(service) {
            return;
        }
        let Some(number) = self.of.remove(service) else {
            return;
        };
        let Some((first, last)) = self.run_up_to(number) else {
            return;
        };
        self.runs.remove(&first);
        if first < number {
            self.runs.insert(first, number - 1);
        }
        if number < last {
            self.runs.insert(number + 1, last);
        }
    }

    fn is_used(&self, number: u32) -> bool {
        self.run_up_to(number)
            .is_some_and(|(_, last)| number <= last)
    }

    /// The last run that begins at or before a number.
    fn run_up_to(&self, number: u32) -> Option<(u32, u32)> {
        self.runs
            .last_before(&(number + 1))
            .map(|(first, last)| (*first, *last))
    }
}

/// Adds the virtual address of its service to the row of a mesh endpoint, with the endpoint's own
/// port.
pub(super) fn put_on(tables: &CatalogTables, row: &mut ServiceRow) {
    let Some(destination) = row.connect_destination() else {
        return;
    };
    let Some(number) = tables.virtuals.number_for(&destination) else {
        return;
    };
    let address = Ipv4Addr::from(NETWORK + number).to_string().into();
    let all = row.tagged_addresses.get_or_insert_default();
    all.insert(
        VIRTUAL_TAG,
        Address {
            address,
            port: row.port,
        },
    );
}

fn number_on(row: &ServiceRow) -> Option<u32> {
    let tagged = row.tagged_addresses.as_ref()?.get(VIRTUAL_TAG)?;
    let address: Ipv4Addr = tagged.address.parse().ok()?;
    let number = u32::from(address).checked_sub(NETWORK)?;
    (1..=NUMBER_MAX).contains(&number).then_some(number)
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
            for (service, comes, foreign) in steps {
                let service = name(service);
                let free = (1..).find(|number| !plain.values().any(|used| used == number)).unwrap();
                let number = plain.get(&service).copied().unwrap_or(free);
                prop_assert_eq!(found.number_for(&service), Some(number));
                if comes {
                    // Rows of a snapshot come in any order, with numbers beyond the next.
                    let number = if foreign == 8 { number } else { foreign };
                    found.take(&service, number);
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
