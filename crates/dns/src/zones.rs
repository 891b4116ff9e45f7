//! `dns_config.prefer_zone`: keeps the instances that are nearest to the caller.
//!
//! Invariant: it never leaves an answer empty, and never waits for a server.

use std::net::IpAddr;

use serde::Deserialize;
use tribune_state::catalog::{InstanceStatus, Locality};
use tribune_state::query;

use super::request::{Edns, Request};
use super::{Scope, Source};

/// The caller's address, if zones count and it is on another machine.
pub fn remote_caller(request: &Request, source: &Source) -> Option<IpAddr> {
    source.config.dns.prefers_zone.then_some(())?;
    let address = request.edns.as_ref().and_then(Edns::client).or(source.client)?.to_canonical();
    (!address.is_loopback()).then_some(address)
}

/// Keeps the instances in the caller's zone, else those in its region, else all. A caller that the
/// catalog does not know is in the agent's zone.
pub fn keep_nearest(live: &mut Vec<InstanceStatus>, request: &Request, source: &Source) {
    if !source.config.dns.prefers_zone || source.scope == Scope::Remote {
        return;
    }
    let of_caller = remote_caller(request, source).and_then(|address| {
        let typed = query::node_at(address);
        let body = source.memory.answer(&typed.query.into())?;
        (typed.rows)(&body)?.as_ref()?.0.locality.as_deref().cloned()
    });
    let own = &source.config.node;
    let here = of_caller.unwrap_or(Locality { region: own.region.clone(), zone: own.zone.clone() });
    let distance = |instance: &InstanceStatus| match locality(instance) {
        Some(it) if it.region.is_empty() || it.region != here.region => 2,
        Some(it) => u8::from(it.zone.is_empty() || it.zone != here.zone),
        None => 2,
    };
    let distances = Vec::from_iter(live.iter().map(distance));
    let (nearest, mut distances) = (distances.iter().min(), distances.iter());
    live.retain(|_| distances.next() == nearest);
}

/// That of the service, else that of its node.
fn locality(instance: &InstanceStatus) -> Option<Locality> {
    let own = instance.service.other.read::<ServiceFields>().locality;
    let own = own.map(|it| Locality { region: it.region, zone: it.zone });
    own.or_else(|| instance.node.locality.as_deref().cloned())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceFields {
    locality: Option<tribune_api::catalog::Locality>,
}
