//! `translate_wan_addrs`: callers in another datacenter get the tagged address `wan`.
//!
//! Source: Consul 2.1 documentation, "General parameters", `translate_wan_addrs`.

use std::sync::Arc;

use super::query::{CatalogBody, Instance};
use super::rows::{NodeRow, ServiceRow};
use crate::feed::Row;

const WAN: &str = "wan";

/// Replaces the addresses of nodes and services that have one for other datacenters.
pub fn translate_body(body: &mut CatalogBody) {
    match body {
        CatalogBody::Nodes(nodes) => nodes.iter_mut().for_each(|node| translate(node, [])),
        CatalogBody::Node(Some((node, services))) => translate(node, services),
        CatalogBody::Instances(all) => all.iter_mut().for_each(translate_instance),
        CatalogBody::InstanceStatuses(all) => {
            all.iter_mut()
                .for_each(|it| translate(&mut it.node, [&mut it.service]));
        }
        CatalogBody::NodeInfos(all) => {
            all.iter_mut()
                .for_each(|it| translate(&mut it.node, &mut it.services));
        }
        CatalogBody::Node(None)
        | CatalogBody::Services(_)
        | CatalogBody::Checks(_)
        | CatalogBody::TooCostly
        | CatalogBody::Address(_) => {}
    }
}

/// Replaces the addresses of an instance and its node, if they have one for other datacenters.
pub fn translate_instance(instance: &mut Instance) {
    translate(&mut instance.node, [&mut instance.service]);
}

/// The same for a row of the feed.
pub fn translate_row(row: &mut Row) {
    match row {
        Row::Instance(instance) => translate_instance(Arc::make_mut(instance)),
        Row::Node(node) => translate(node, []),
        Row::Key(_) | Row::Entry(_) | Row::CaRoot(_) | Row::Check(_) => {}
    }
}

/// The address of a node for other datacenters, if it has one.
pub fn wan_address(node: &NodeRow) -> Option<&str> {
    node.tagged_addresses
        .as_ref()?
        .get(WAN)
        .filter(|address| !address.is_empty())
}

fn translate<'a>(
    node: &mut Arc<NodeRow>,
    services: impl IntoIterator<Item = &'a mut Arc<ServiceRow>>,
) {
    if let Some(address) = wan_address(node).map(str::to_owned) {
        Arc::make_mut(node).address = address;
    }
    for service in services {
        let Some(wan) = service
            .tagged_addresses
            .as_ref()
            .and_then(|all| all.get(WAN))
            .cloned()
        else {
            continue;
        };
        let service = Arc::make_mut(service);
        if !wan.address.is_empty() {
            service.address = wan.address;
        }
        if wan.port != 0 {
            service.port = wan.port;
        }
    }
}
