//! `web.service.all.consul`: the rows of all datacenters as one answer.

use std::sync::Arc;

use tribune_client_agent::Federation;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{Cluster, ClusterError, Read};
use tribune_state::catalog::{CatalogBody, NodeRow, translate_body};
use tribune_state::{Body, Caller, Query};

use super::Source;
use super::wire::{Data, Name, Record};

/// The label that stands for all datacenters, unless one has this name.
pub const LABEL: &str = "all";

/// The merged rows, if any datacenter has answered, and the names of those that have not.
pub async fn ask(
    federation: &Arc<Federation>,
    home: &Source,
    query: &Query,
) -> (Option<Body>, Vec<String>) {
    let ask = |cluster: Arc<dyn Cluster>, name: &str| {
        // Like any other lookup here, this works while the agent's own servers are down.
        let known = (name == federation.home())
            .then(|| home.memory.answer(query))
            .flatten();
        async move {
            let ask = |caller| cluster.ask(query.clone(), Read::stale(&caller));
            if let Some(body) = known {
                return Ok(body);
            }
            let body = |shared: Arc<SharedAnswer>| shared.answer().body.clone();
            match ask(home.caller.clone()).await {
                // The token may be a local one. Without it, no rows may only mean no permission.
                Err(ClusterError::Denied(why)) if why.is_unknown_token() => {
                    let found = body(ask(Caller::Anonymous).await?);
                    Some(found)
                        .filter(has_rows)
                        .ok_or(ClusterError::Denied(why))
                }
                answer => answer.map(body),
            }
        }
    };
    let mut merged = None;
    let mut missing = Vec::new();
    for (name, body) in federation.ask_all(ask).await {
        let Ok(Body::Catalog(mut rows)) = body else {
            missing.push(name);
            continue;
        };
        if name != federation.home() && home.config.node.uses_wan_addresses {
            translate_body(&mut rows);
        }
        add(&mut merged, rows, &name);
    }
    (merged.map(Body::Catalog), missing)
}

fn has_rows(body: &Body) -> bool {
    match body {
        Body::Catalog(CatalogBody::InstanceStatuses(all)) => !all.is_empty(),
        Body::Catalog(CatalogBody::Node(node)) => node.is_some(),
        _ => true,
    }
}

/// The record that names the datacenters that have not answered.
pub fn unanswered(owner: &Name, source: &Source) -> Record {
    let names = source
        .fetched
        .unanswered
        .iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(",");
    Record::new(owner, 0, Data::Txt(format!("unanswered={names}")))
}

/// Of a node or an address, the nearest datacenter that has one wins.
fn add(merged: &mut Option<CatalogBody>, mut rows: CatalogBody, datacenter: &str) {
    // SRV records and aliases name the datacenter of each node.
    let place = |node: &mut Arc<NodeRow>| {
        if node.datacenter != datacenter {
            datacenter.clone_into(&mut Arc::make_mut(node).datacenter);
        }
    };
    match &mut rows {
        CatalogBody::InstanceStatuses(all) => all.iter_mut().for_each(|it| place(&mut it.node)),
        CatalogBody::Instances(all) => all.iter_mut().for_each(|it| place(&mut it.node)),
        CatalogBody::Node(Some((node, _))) => place(node),
        _ => {}
    }
    match (merged.as_mut(), rows) {
        (Some(CatalogBody::InstanceStatuses(all)), CatalogBody::InstanceStatuses(more)) => {
            all.extend(more);
        }
        (Some(CatalogBody::Instances(all)), CatalogBody::Instances(more)) => all.extend(more),
        (None | Some(CatalogBody::Node(None) | CatalogBody::Address(None)), rows) => {
            *merged = Some(rows);
        }
        _ => {}
    }
}
