//! `dns_config.prefer_zone`: keeps the instances that are nearest to the caller.
//!
//! Invariant: it never leaves an answer empty, and needs no server while there is no leader.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use serde::Deserialize;
use tribune_state::cache::Cache;
use tribune_state::catalog::{Consumer, InstanceStatus, Locality, NodeRow, ServiceRow};
use tribune_state::query;

use super::Source;
use super::request::{Edns, Request};
use crate::server_answers::{Need, Scope};

/// A caller's node is looked up again after this time. Each lookup searches the whole catalog.
const AGE_S_MAX: u32 = 60;
/// Enough for 16,000 callers.
const CALLERS_BYTES_MAX: usize = 4 << 20;
const CALLER_BYTES: usize = 256;

/// The zone of each recent caller, if it has one, and the time of that lookup.
#[derive(Default)]
pub struct CallerZones(Mutex<Cache<IpAddr, (Option<Locality>, u32), CALLERS_BYTES_MAX>>);

impl CallerZones {
    fn find(&self, address: IpAddr, source: &Source) -> Result<Option<Locality>, Need> {
        let cache = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = cache().find(&address, |known| Some(known.clone()));
        let is_current = known
            .as_ref()
            .is_some_and(|it| source.unix_s.abs_diff(it.1) < AGE_S_MAX);
        let known = known.and_then(|(zone, _)| zone);
        if is_current {
            return Ok(known);
        }
        let typed = query::node_at(address);
        let query = typed.query.into();
        let body = match source.fetched.rows(&Scope::Home, &query) {
            Some(body) => body.clone(),
            None if source.config.role.server => source.memory.answer(&query),
            None if source.is_stale => None,
            None => return Err(Need::Rows(Scope::Home, query.into())),
        };
        let found = body.as_ref().and_then(typed.rows);
        let zone = found.map_or(known, |it| it.as_ref()?.0.locality.as_deref().cloned());
        cache().insert(address, (zone.clone(), source.unix_s), CALLER_BYTES);
        Ok(zone)
    }
}

/// The caller's address, if zones count and it is on another machine.
pub fn remote_caller(request: &Request, source: &Source) -> Option<IpAddr> {
    source.config.dns.prefers_zone.then_some(())?;
    let address = request
        .edns
        .as_ref()
        .and_then(Edns::client)
        .or(source.client)?
        .to_canonical();
    (!address.is_loopback()).then_some(address)
}

/// Keeps the instances in the caller's zone, else those in its region, else all. A caller that the
/// catalog does not know is in the agent's zone. It is only for local instances.
pub fn keep_nearest(
    live: &mut Vec<InstanceStatus>,
    request: &Request,
    source: &Source,
) -> Result<(), Need> {
    if !source.config.dns.prefers_zone {
        return Ok(());
    }
    // Only a panic threshold keeps failing instances, and the caller's zone may really be down.
    let consumer = Consumer::Dns {
        only_passing: source.config.dns.only_passing,
    };
    if live
        .iter()
        .any(|instance| consumer.excludes(&instance.status))
    {
        return Ok(());
    }
    let address = remote_caller(request, source);
    let of_caller = address
        .map(|it| source.zones.find(it, source))
        .transpose()?
        .flatten();
    let own = &source.config.node;
    let here = of_caller.unwrap_or(Locality {
        region: own.region.clone(),
        zone: own.zone.clone(),
    });
    let distances = live
        .iter()
        .map(|instance| distance(&instance.node, &instance.service, &here));
    let distances = Vec::from_iter(distances);
    let nearest = distances.iter().min();
    let mut distances = distances.iter();
    live.retain(|_| distances.next() == nearest);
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
    let in_region = |own: &Locality| !own.region.is_empty() && own.region == caller.region;
    match locality(node, service).filter(in_region) {
        Some(own) if !own.zone.is_empty() && own.zone == caller.zone => Distance::SameZone,
        Some(_) => Distance::SameRegion,
        None => Distance::Elsewhere,
    }
}

/// That of the service, else that of its node.
pub fn locality(node: &NodeRow, service: &ServiceRow) -> Option<Locality> {
    let own = service.other.read::<ServiceFields>().locality;
    let own = own.map(|it| Locality {
        region: it.region,
        zone: it.zone,
    });
    own.or_else(|| node.locality.as_deref().cloned())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceFields {
    locality: Option<tribune_api::catalog::Locality>,
}
