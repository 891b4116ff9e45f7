//! Implements `translate_wan_addrs`: callers in another datacenter get the address tagged `wan`.
//!
//! Source: Consul 2.1 documentation, "General parameters", `translate_wan_addrs`.

use std::sync::Arc;

use super::query::{CatalogBody, Instance};
use super::rows::{NodeRow, ServiceRow};
use crate::feed::Row;

const WAN: &str = "wan";

/// Replaces the address of each node and instance in an answer with its WAN address, if it has one.
pub fn translate_body(body: &mut CatalogBody) {
    match body {
        CatalogBody::Nodes(nodes) => {
            for node in nodes {
                translate_node(node);
            }
        }
        CatalogBody::Node(Some((node, services))) => {
            translate_node(node);
            services.iter_mut().for_each(translate_service);
        }
        CatalogBody::Instances(instances) => instances.iter_mut().for_each(translate_instance),
        CatalogBody::InstanceStatuses(instances) => {
            for instance in instances {
                translate_node(&mut instance.node);
                translate_service(&mut instance.service);
            }
        }
        CatalogBody::NodeInfos(infos) => {
            for info in infos {
                translate_node(&mut info.node);
                info.services.iter_mut().for_each(translate_service);
            }
        }
        CatalogBody::Node(None)
        | CatalogBody::Services(_)
        | CatalogBody::Checks(_)
        | CatalogBody::TooCostly
        | CatalogBody::Address(_) => {}
    }
}

/// Replaces the addresses of an instance and its node with their WAN addresses, if they have any.
pub fn translate_instance(instance: &mut Instance) {
    translate_node(&mut instance.node);
    translate_service(&mut instance.service);
}

/// Replaces the addresses of a node or instance with their WAN addresses, where those are set.
/// `row` comes from the stream of changes that servers send to agents; other kinds of row are left
/// unchanged.
pub fn translate_row(row: &mut Row) {
    match row {
        Row::Instance(instance) => translate_instance(Arc::make_mut(instance)),
        Row::Node(node) => translate_node(node),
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

fn translate_node(node: &mut Arc<NodeRow>) {
    if let Some(address) = wan_address(node).map(str::to_owned) {
        Arc::make_mut(node).address = address;
    }
}

fn translate_service(service: &mut Arc<ServiceRow>) {
    let tagged_addresses = service.tagged_addresses.as_ref();
    let Some(wan) = tagged_addresses.and_then(|by_tag| by_tag.get(WAN)).cloned() else {
        return;
    };
    let service = Arc::make_mut(service);
    if !wan.address.is_empty() {
        service.address = wan.address;
    }
    if wan.port != 0 {
        service.port = wan.port;
    }
}
