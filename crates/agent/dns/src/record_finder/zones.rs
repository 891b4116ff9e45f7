//! `dns_config.prefer_zone`: keeps the instances that are nearest to the caller, which is the DNS
//! client. A locality is a region and an availability zone. The caller's locality is that of the
//! catalog node with the caller's address.
//!
//! Invariant: it never leaves an answer empty, and needs no server while there is no leader.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use serde::Deserialize;
use tribune_state::cache::Cache;
use tribune_state::catalog::{Consumer, InstanceStatus, Locality, NodeRow, ServiceRow};
use tribune_state::query;

use crate::Source;
use crate::request::{Edns, Request};
use crate::server_answers::{Need, Scope};

/// How long the availability zone of a DNS client is cached, in seconds. Finding the zone is
/// expensive, because it searches the whole catalog for a node with the client's address.
const AGE_S_MAX: u32 = 60;
/// The size of the cache that maps DNS clients to their availability zones. It is enough for 16,000
/// clients.
const CALLERS_BYTES_MAX: usize = 4 << 20;
/// The estimated memory for one DNS client's entry in `CallerZones`, the cache of availability
/// zones.
const CALLER_BYTES: usize = 256;

/// Maps the IP address of each recent DNS client to its region and availability zone, if known.
#[derive(Default)]
pub struct CallerZones(Mutex<Cache<IpAddr, CachedZone, CALLERS_BYTES_MAX>>);

#[derive(Clone)]
struct CachedZone {
    locality: Option<Locality>,
    /// When this DNS client's region and zone were read from the catalog, in seconds of Unix time.
    /// They are read again once they are `AGE_S_MAX` seconds old.
    read_at_s: u32,
}

impl CallerZones {
    /// Returns the region and availability zone of the node at `address`. If the catalog cannot be
    /// read, returns the last known ones.
    ///
    /// An `Err` names the catalog data to fetch from the servers before the next attempt.
    fn find(&self, address: IpAddr, source: &Source) -> Result<Option<Locality>, Need> {
        let cache = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cache().find(&address, |entry| Some(entry.clone()));
        let is_current = cached
            .as_ref()
            .is_some_and(|entry| source.unix_s.abs_diff(entry.read_at_s) < AGE_S_MAX);
        let cached_locality = cached.and_then(|entry| entry.locality);
        if is_current {
            return Ok(cached_locality);
        }

        let typed = query::node_at(address);
        let query = typed.query.into();
        // `body` is `None` if the catalog cannot be read.
        let body = match source.fetched.rows(&Scope::Home, &query) {
            Some(fetched) => fetched.clone(),
            // A server has the catalog in its own memory.
            None if source.config.role.server => source.memory.answer(&query),
            // The cluster has no known leader, so do not wait for the servers.
            None if source.is_stale => None,
            None => return Err(Need::Rows(Scope::Home, query.into())),
        };
        let zone = match body.as_ref().and_then(typed.rows) {
            Some(Some((node, _services))) => node.locality.as_deref().cloned(),
            // No node in the catalog has the DNS client's address, so the client's region and
            // availability zone are unknown.
            Some(None) => None,
            // The catalog could not be read.
            None => cached_locality,
        };
        let entry = CachedZone {
            locality: zone.clone(),
            read_at_s: source.unix_s,
        };
        cache().insert(address, entry, CALLER_BYTES);
        Ok(zone)
    }
}

/// Returns the DNS client's IP address if it is needed to find the client's availability zone.
///
/// Returns `None` if the setting `prefer_zone` is off, because zones then do not affect the answer.
/// Also returns `None` for a loopback address, because a client on this machine is in the agent's
/// own zone.
pub fn remote_caller(request: &Request, source: &Source) -> Option<IpAddr> {
    if !source.config.dns.prefers_zone {
        return None;
    }
    let address = request
        .edns
        .as_ref()
        .and_then(Edns::client)
        .or(source.client)?
        .to_canonical();
    (!address.is_loopback()).then_some(address)
}

/// Keeps only the instances that are in the DNS client's availability zone. If there are none,
/// keeps those in the client's region, or else all of them.
///
/// The client's zone is that of the catalog node with the client's IP address. If there is no such
/// node, the agent's zone is used. Both belong to the agent's own datacenter, so do not call this
/// for the instances of another one.
pub fn keep_nearest(
    live: &mut Vec<InstanceStatus>,
    request: &Request,
    source: &Source,
) -> Result<(), Need> {
    if !source.config.dns.prefers_zone {
        return Ok(());
    }
    // `live` holds the instances chosen for the answer, and normally they are all healthy. It
    // includes unhealthy ones only if so many instances are failing that the service has reached
    // its panic threshold, and health checks are ignored. In that case, do not narrow the answer to
    // the client's availability zone, because that whole zone may be down.
    let consumer = Consumer::Dns {
        only_passing: source.config.dns.only_passing,
    };
    if live
        .iter()
        .any(|instance| consumer.excludes(&instance.status))
    {
        return Ok(());
    }

    let caller_locality = match remote_caller(request, source) {
        Some(address) => source.zones.find(address, source)?,
        None => None,
    };
    let agent_node = &source.config.node;
    let origin = caller_locality.unwrap_or(Locality {
        region: agent_node.region.clone(),
        zone: agent_node.zone.clone(),
    });
    let distances: Vec<_> = live
        .iter()
        .map(|instance| distance(&instance.node, &instance.service, &origin))
        .collect();
    let nearest = distances.iter().min();
    // `retain` visits the instances in order, so each one is paired with its own distance.
    let mut distances_in_order = distances.iter();
    live.retain(|_| distances_in_order.next() == nearest);
    Ok(())
}

/// How far an instance is from a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Distance {
    SameZone,
    SameRegion,
    Elsewhere,
}

pub fn distance(node: &NodeRow, service: &ServiceRow, caller: &Locality) -> Distance {
    let Some(instance) = locality(node, service) else {
        return Distance::Elsewhere;
    };
    if instance.region.is_empty() || instance.region != caller.region {
        Distance::Elsewhere
    } else if instance.zone.is_empty() || instance.zone != caller.zone {
        Distance::SameRegion
    } else {
        Distance::SameZone
    }
}

/// Returns the locality of a service instance, or that of its node if the instance has none.
pub fn locality(node: &NodeRow, service: &ServiceRow) -> Option<Locality> {
    match service.other.read::<ServiceFields>().locality {
        Some(locality) => Some(Locality {
            region: locality.region,
            zone: locality.zone,
        }),
        None => node.locality.as_deref().cloned(),
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceFields {
    locality: Option<tribune_api::catalog::Locality>,
}
