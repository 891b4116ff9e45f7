//! Converts between catalog rows and the types of the HTTP API. A row has typed fields only for
//! what the state machine uses. All other fields are stored as sent, under their names in
//! `tribune_api`, so a field that only clients use has to be added only in that crate.
//! A row keeps those fields in `other`.
//!
//! Invariant: a query returns every field as sent, except those that the API fills in or drops.

use std::collections::BTreeMap;
use std::mem::take;

use tribune_api::catalog::rules::{has_proxy, weights_complaint};
use tribune_api::catalog::{self as api, Node, NodeService, ServiceAddress, ServiceNode};
use tribune_api::health::HealthCheck;
use tribune_api::service::AgentService;
use tribune_ordering::CollectOrdered;

use super::rows::{Address, CheckRow, CheckStatus, Locality, NodeRow, ServiceRow, Weights};
use super::status_changes::StatusChanges;
use crate::ids::Index;
use crate::shared_strings::OtherFields;

impl From<Node> for NodeRow {
    fn from(sent: Node) -> NodeRow {
        let locality = |place: api::Locality| Locality {
            region: place.region,
            zone: place.zone,
        };
        NodeRow {
            id: sent.id,
            node: sent.node.into(),
            address: sent.address,
            datacenter: sent.datacenter,
            tagged_addresses: sent.tagged_addresses.map(Into::into),
            meta: sent.meta.map(Into::into),
            locality: sent.locality.map(|place| Box::new(locality(place))),
            create_index: Index(sent.create_index),
            modify_index: Index(sent.modify_index),
        }
    }
}

impl From<&NodeRow> for Node {
    fn from(row: &NodeRow) -> Node {
        let locality = |place: &Locality| api::Locality {
            region: place.region.clone(),
            zone: place.zone.clone(),
        };
        Node {
            id: row.id.clone(),
            node: row.node.to_string(),
            address: row.address.clone(),
            datacenter: row.datacenter.clone(),
            tagged_addresses: row.tagged_addresses.as_ref().map(Into::into),
            meta: row.meta.as_ref().map(Into::into),
            locality: row.locality.as_deref().map(locality),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
            ..Node::default()
        }
    }
}

impl From<ServiceAddress> for Address {
    fn from(sent: ServiceAddress) -> Address {
        Address {
            address: sent.address.into(),
            port: sent.port,
        }
    }
}

impl From<NodeService> for ServiceRow {
    fn from(mut sent: NodeService) -> ServiceRow {
        // Only agents use the definition of a sidecar, so the catalog does not store it.
        sent.connect.sidecar_service = None;
        sent.ports = sent.ports.filter(|ports| !ports.is_empty());
        // Invalid weights are treated as absent, because the official Go client sends zeros when
        // no weights are set. Source: Consul's behaviour, as recorded in
        // transcripts/random/catalog7, random/catalog10.
        let valid_weights =
            take(&mut sent.weights).filter(|weights| weights_complaint(*weights).is_none());
        let weights = valid_weights.unwrap_or(api::Weights::ONE);
        // Each field that has its own place in `ServiceRow` is moved out of `sent`. Whatever is
        // left in `sent` is then stored in the field `other`, so that these fields are not stored
        // twice.
        ServiceRow {
            kind: take(&mut sent.kind).into(),
            id: take(&mut sent.id).into(),
            service: take(&mut sent.service).into(),
            tags: take(&mut sent.tags).map(Into::into),
            address: take(&mut sent.address).into(),
            tagged_addresses: take(&mut sent.tagged_addresses).map(Into::into),
            meta: take(&mut sent.meta).map(Into::into),
            port: take(&mut sent.port),
            weights: Weights {
                passing: weights.passing,
                warning: weights.warning,
            },
            create_index: Index(take(&mut sent.create_index)),
            modify_index: Index(take(&mut sent.modify_index)),
            proxy_destination: sent.proxy.destination_service_name.as_str().into(),
            connect_native: sent.connect.native,
            other: OtherFields::of(&sent),
            ..ServiceRow::default()
        }
    }
}

impl From<&ServiceRow> for NodeService {
    fn from(row: &ServiceRow) -> NodeService {
        NodeService {
            kind: row.kind.as_str().to_owned(),
            id: row.id.to_string(),
            service: row.service.to_string(),
            tags: row.tags.as_deref().map(<[String]>::to_vec),
            address: row.address.as_str().to_owned(),
            tagged_addresses: tagged_addresses(row),
            meta: row.meta.as_ref().map(Into::into),
            port: row.port,
            weights: Some(weights(row)),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
            ..row.other.read()
        }
    }
}

/// Combines an instance and its node into the flat form that `/v1/catalog/service` returns.
pub fn service_node(node: &NodeRow, row: &ServiceRow) -> ServiceNode {
    ServiceNode {
        id: node.id.clone(),
        node: row.node.to_string(),
        address: node.address.clone(),
        datacenter: node.datacenter.clone(),
        tagged_addresses: node.tagged_addresses.as_ref().map(Into::into),
        node_meta: node.meta.as_ref().map(Into::into),
        service_kind: row.kind.as_str().to_owned(),
        service_id: row.id.to_string(),
        service_name: row.service.to_string(),
        service_tags: Some(row.tags.as_deref().unwrap_or_default().to_vec()),
        service_address: row.address.as_str().to_owned(),
        service_tagged_addresses: tagged_addresses(row),
        service_weights: weights(row),
        service_meta: Some(row.meta.as_ref().map(Into::into).unwrap_or_default()),
        service_port: row.port,
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
        // Fill in the other fields from `row.other`. The catalog API puts `Service` in front of
        // their names, so that `Proxy` becomes `ServiceProxy`.
        ..row.other.read_as("Service")
    }
}

/// Converts an instance to the form in which the agent API shows a service.
pub fn agent_service(row: &ServiceRow, datacenter: &str) -> AgentService {
    let mut service = AgentService {
        kind: row.kind.as_str().to_owned(),
        id: row.id.to_string(),
        service: row.service.to_string(),
        tags: row.tags.as_deref().unwrap_or_default().to_vec(),
        meta: row.meta.as_ref().map(Into::into).unwrap_or_default(),
        port: row.port,
        address: row.address.as_str().to_owned(),
        tagged_addresses: tagged_addresses(row),
        weights: weights(row),
        datacenter: datacenter.to_owned(),
        ..row.other.read()
    };
    service.proxy = if has_proxy(&row.kind) {
        Some(service.proxy.unwrap_or_default())
    } else {
        None
    };
    service
}

/// Converts an instance's tagged addresses. Returns `None` if it has none.
fn tagged_addresses(row: &ServiceRow) -> Option<BTreeMap<String, ServiceAddress>> {
    let by_tag = row.tagged_addresses.as_ref()?;
    if by_tag.is_empty() {
        return None;
    }
    let pairs = by_tag.iter().map(|(tag, tagged)| {
        let address = ServiceAddress {
            address: tagged.address.as_str().to_owned(),
            port: tagged.port,
        };
        (tag.to_owned(), address)
    });
    Some(pairs.collect_map())
}

fn weights(row: &ServiceRow) -> api::Weights {
    api::Weights {
        passing: row.weights.passing,
        warning: row.weights.warning,
    }
}

impl From<HealthCheck> for CheckRow {
    fn from(mut sent: HealthCheck) -> CheckRow {
        CheckRow {
            node: take(&mut sent.node).into(),
            id: take(&mut sent.check_id).into(),
            name: take(&mut sent.name).into(),
            status: CheckStatus::from(take(&mut sent.status).as_str()),
            notes: take(&mut sent.notes).into(),
            output: take(&mut sent.output),
            service_id: take(&mut sent.service_id).into(),
            service_name: take(&mut sent.service_name).into(),
            service_tags: take(&mut sent.service_tags).map(Into::into),
            changes: StatusChanges::default(),
            kind: take(&mut sent.kind).into(),
            interval: take(&mut sent.interval).into(),
            timeout: take(&mut sent.timeout).into(),
            create_index: Index(take(&mut sent.create_index)),
            modify_index: Index(take(&mut sent.modify_index)),
            other: OtherFields::of(&sent),
        }
    }
}

impl From<&CheckRow> for HealthCheck {
    fn from(row: &CheckRow) -> HealthCheck {
        HealthCheck {
            node: row.node.to_string(),
            check_id: row.id.to_string(),
            name: row.name.as_str().to_owned(),
            status: row.status.as_str().to_owned(),
            notes: row.notes.as_str().to_owned(),
            output: row.output.clone(),
            service_id: row.service_id.to_string(),
            service_name: row.service_name.to_string(),
            service_tags: row.service_tags.as_deref().map(<[String]>::to_vec),
            kind: row.kind.as_str().to_owned(),
            interval: row.interval.as_str().to_owned(),
            timeout: row.timeout.as_str().to_owned(),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
            ..row.other.read()
        }
    }
}
