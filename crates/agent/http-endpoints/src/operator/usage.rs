//! `/v1/operator/usage`: counts the nodes, services and instances in the catalog.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_api::operator as wire;
use tribune_api::txn::QueryMeta;
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, lookup, options};
use tribune_http_server::Reply;
use tribune_ordering::CollectOrdered as _;
use tribune_state::catalog::{SERVER_SERVICE, ServiceRow};

use crate::last_contact;

/// The category for instances that use the mesh without a proxy. It is not a real service kind, so
/// these instances also count as ordinary ones.
const CONNECT_NATIVE: &str = "connect-native";

/// The kinds of instances that are counted separately.
const KINDS: [&str; 7] = [
    "api-gateway",
    CONNECT_NATIVE,
    "connect-proxy",
    "inference-gateway",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
];

/// Responds with the counts for this datacenter.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
pub async fn usage(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let options = Options::parse(&call, &api.config)?;
    let nodes = api.read(lookup::census(&api), &options).await?;
    let services = nodes.iter().flat_map(|node| &node.services);
    let usage = wire::CatalogUsage {
        nodes: nodes.len(),
        ..count(services.map(|row| &**row))
    };
    let meta = Meta {
        effective: Some(options.read.consistency),
        ..api.meta(nodes.shared(), &options)
    };
    let answer = wire::Usage {
        usage: [(api.config.node.datacenter.clone(), usage)]
            .into_iter()
            .collect_map(),
        meta: QueryMeta {
            index: meta.index,
            last_contact: last_contact::for_body(meta.last_contact_ms),
            known_leader: meta.known_leader,
            consistency_level: meta.mode().unwrap_or_default().to_owned(),
            ..QueryMeta::default()
        },
    };
    Ok(meta.put(Reply::json(&answer, api.layout(&call.params))))
}

/// Counts services and their instances. The `nodes` field of the result is left at 0.
pub fn count<'a>(services: impl IntoIterator<Item = &'a ServiceRow>) -> wire::CatalogUsage {
    let mut usage = wire::CatalogUsage::default();
    let mut names = BTreeSet::new();
    let mut instances_by_kind = KINDS.map(|kind| (kind, 0_usize));
    for row in services {
        usage.service_instances += 1;
        names.insert(row.service.folded());
        for (kind, number) in &mut instances_by_kind {
            let is_native = *kind == CONNECT_NATIVE && row.connect_native;
            if *kind == row.kind || is_native {
                *number += 1;
            }
        }
        // Proxies, gateways and the servers' own service are not billable.
        let is_billable = row.kind.is_empty() && row.service.as_str() != SERVER_SERVICE;
        if is_billable {
            usage.billable_service_instances += 1;
        }
    }
    usage.services = names.len();
    usage.connect_service_instances = instances_by_kind
        .into_iter()
        .map(|(kind, number)| (kind.to_owned(), number))
        .collect_map();
    usage
}
