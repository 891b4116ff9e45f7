//! Merges the rows of all datacenters into one answer, for names like `web.service.all.consul`.

use std::sync::Arc;

use tribune_client_agent::Federation;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{Cluster, ClusterError, Read};
use tribune_state::catalog::{CatalogBody, NodeRow, translate_body};
use tribune_state::{Body, Caller, Query};

use super::Source;
use super::wire::{Data, Name, Record};

/// The label that stands for all datacenters, unless a real datacenter is named `all`.
pub const LABEL: &str = "all";

/// Sends a query to all datacenters. Returns the merged rows, if any datacenter has answered, and
/// the names of the datacenters that have not. `home` is the data of the agent's own datacenter.
pub async fn ask(
    federation: &Arc<Federation>,
    home: &Source,
    query: &Query,
) -> (Option<Body>, Vec<String>) {
    let ask_datacenter = |cluster: Arc<dyn Cluster>, name: &str| {
        // For the agent's own datacenter, try the data that the agent holds in memory first. That
        // keeps the lookup working while the local servers are down.
        let from_memory = if name == federation.home() {
            home.memory.answer(query)
        } else {
            None
        };
        async move {
            if let Some(body) = from_memory {
                return Ok(body);
            }
            let ask_as = |caller| cluster.ask(query.clone(), Read::stale(&caller));
            let body_of = |shared: Arc<SharedAnswer>| shared.answer().body.clone();
            match ask_as(home.caller.clone()).await {
                // Another datacenter does not know a token that is local to ours, so retry
                // anonymously. An empty result then counts as a failure, because it may only mean a
                // lack of permission.
                Err(ClusterError::Denied(error)) if error.is_unknown_token() => {
                    let public_rows = body_of(ask_as(Caller::Anonymous).await?);
                    if has_rows(&public_rows) {
                        Ok(public_rows)
                    } else {
                        Err(ClusterError::Denied(error))
                    }
                }
                answer => answer.map(body_of),
            }
        }
    };
    let answers = federation.ask_all(ask_datacenter).await;

    let mut merged = None;
    let mut unanswered_by = Vec::new();
    for (name, body) in answers {
        let Ok(Body::Catalog(mut rows)) = body else {
            unanswered_by.push(name);
            continue;
        };
        if name != federation.home() && home.config.node.uses_wan_addresses {
            translate_body(&mut rows);
        }
        merge(&mut merged, rows, &name);
    }
    (merged.map(Body::Catalog), unanswered_by)
}

/// Returns false if the answer to a lookup of a service's instances or of a node has found nothing.
/// The answers to other queries are not inspected, and count as having rows.
fn has_rows(body: &Body) -> bool {
    match body {
        Body::Catalog(CatalogBody::InstanceStatuses(instances)) => !instances.is_empty(),
        Body::Catalog(CatalogBody::Node(node)) => node.is_some(),
        _ => true,
    }
}

/// Builds the TXT record that lists the datacenters that have not answered.
pub fn unanswered(owner: &Name, source: &Source) -> Record {
    let names = source
        .fetched
        .unanswered
        .iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(",");
    let ttl_s = 0;
    Record::new(owner, ttl_s, Data::Txt(format!("unanswered={names}")))
}

/// Merges the rows of one datacenter into `merged`. Instances are appended. For a node or an
/// address, the first datacenter that has one wins, which is the nearest.
fn merge(merged: &mut Option<CatalogBody>, mut rows: CatalogBody, datacenter: &str) {
    match &mut rows {
        CatalogBody::InstanceStatuses(instances) => {
            for instance in instances.iter_mut() {
                set_datacenter(&mut instance.node, datacenter);
            }
        }
        CatalogBody::Instances(instances) => {
            for instance in instances.iter_mut() {
                set_datacenter(&mut instance.node, datacenter);
            }
        }
        CatalogBody::Node(Some((node, _))) => set_datacenter(node, datacenter),
        _ => {}
    }
    match (merged.as_mut(), rows) {
        (Some(CatalogBody::InstanceStatuses(earlier)), CatalogBody::InstanceStatuses(more)) => {
            earlier.extend(more);
        }
        (Some(CatalogBody::Instances(earlier)), CatalogBody::Instances(more)) => {
            earlier.extend(more)
        }
        // No earlier datacenter has answered, or none has found the node or the address.
        (None | Some(CatalogBody::Node(None) | CatalogBody::Address(None)), rows) => {
            *merged = Some(rows);
        }
        _ => {}
    }
}

/// Stores in `node` the name of the datacenter that it was read from. The datacenter is needed
/// later to build DNS names that point to the node, such as the SRV target `n1.node.dc2.consul`.
fn set_datacenter(node: &mut Arc<NodeRow>, datacenter: &str) {
    if node.datacenter != datacenter {
        datacenter.clone_into(&mut Arc::make_mut(node).datacenter);
    }
}
