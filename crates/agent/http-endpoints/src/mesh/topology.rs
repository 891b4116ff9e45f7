//! `/v1/internal/ui/service-topology/<name>`: the services in this datacenter that a service is
//! configured to call, and those that are configured to call it. These are called its
//! neighbours.
//!
//! Source: transcripts/internal/ui.txt, which records only a service without neighbours. Each
//! neighbour uses the format that was recorded for `ui/services`.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_api::internal::{ServiceSummary, ServiceTopology};
use tribune_api::messages;
use tribune_http_api::api::answer_memory::AnswerMemory;
use tribune_http_api::options::Options;
use tribune_http_api::read_both::{BothAnswers, read_both};
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_mesh_model::EntryTables;
use tribune_mesh_model::entry::{ServiceDefaults, StoredEntries as _};
use tribune_state::catalog::Instance;
use tribune_state::config_entry::EntryQuery;
use tribune_state::{NodeName, query};

use super::declared::{Declarations, needed_for};
use super::neighbourhood::CatalogPart;
use crate::internal_ui::summaries;

/// The kinds of services that have a topology. An ordinary service has an empty kind.
const KINDS: [&str; 3] = ["", "typical", "ingress-gateway"];

/// Reads the configuration entries and the catalog to find a service's neighbours, and responds
/// with a summary of each.
pub async fn service_topology(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = call.rest_or(messages::MISSING_SERVICE_NAME)?;
    check_kind(&call)?;
    let options = Options::parse(&call, &api.config)?;
    let any_entry_kind = String::new();
    let all_entries = query::entries(EntryQuery::List(any_entry_kind));
    // No node has an empty name, so the node query returns no rows. Its purpose is to get, and to
    // block on, the index of the whole catalog.
    let no_node = query::node_info(NodeName::default());
    let BothAnswers {
        first: catalog_index_answer,
        second: entry_rows,
        mut meta,
    } = read_both(&api, no_node, all_entries, &options).await?;
    let entries = &EntryTables::of(&entry_rows);
    let datacenter = &api.config.node.datacenter;

    // Find the pairs of a calling and a called service that involve this service. Sidecars declare
    // such calls as upstreams, so first read the part of the catalog that has those sidecars.
    let declaring_catalog = CatalogPart::read(&api, needed_for(entries, &name), &options).await?;
    let mut memory = AnswerMemory::new(&api, &call);
    let declarations = Declarations {
        entries,
        catalog: &declaring_catalog.instances,
        datacenter,
    };
    let pairs = declarations.pairs(Some(&name), &mut memory)?.pairs;

    // Read the instances of this service, of the services that it calls, and of those that call it.
    let mut names = vec![&*name];
    for pair in pairs.iter() {
        names.push(&pair.source);
        names.push(&pair.destination);
    }
    let neighbours = declaring_catalog
        .with_services(&api, names, &options)
        .await?;

    // `meta` holds the index and the age that the response will report. But `declaring_catalog` and
    // `neighbours` come from separate catalog reads, which a client agent may answer from an
    // outdated cache during an outage. Report the age and the index of such a read instead. With
    // the newer index, the client's next blocking query would wait, although the client lacks the
    // current data.
    //
    // A read is outdated if its index is below that of the whole catalog. Comparing with
    // `meta.index` would be wrong, because changes to configuration entries raise that index too.
    let catalog_index = catalog_index_answer.shared().answer().index.0;
    for part in [&declaring_catalog, &neighbours] {
        let part_meta = api.meta(part.instances.shared(), &options);
        meta.last_contact_ms = meta.last_contact_ms.max(part_meta.last_contact_ms);
        let is_outdated = part_meta.index < catalog_index;
        if is_outdated {
            meta.index = meta.index.min(part_meta.index);
        }
    }
    meta.is_filtered = declaring_catalog.is_filtered() || neighbours.is_filtered();

    // Leave out calls to other datacenters. For incoming calls, `leads_to` does that itself.
    let outgoing = pairs.iter().filter(|pair| {
        let is_local = pair.datacenter.is_empty();
        pair.is_from(&name) && is_local
    });
    let incoming = pairs.iter().filter(|pair| pair.leads_to(&name));
    let summarize = |names: Vec<&str>| summaries_of(&names, &neighbours.instances, datacenter);
    let own_protocol = entries.find_or_empty::<ServiceDefaults>(&name).protocol;
    // `known` is `None` if the protocol is unset, or is a word that this version does not know.
    let protocol = own_protocol.or(entries.proxy_defaults().protocol()).known();
    let topology = ServiceTopology {
        protocol: protocol.unwrap_or_default().to_string(),
        transparent_proxy: summarize(vec![&name])
            .iter()
            .any(|summary| summary.transparent_proxy),
        upstreams: summarize(outgoing.map(|pair| &*pair.destination).collect()),
        downstreams: summarize(incoming.map(|pair| &*pair.source).collect()),
        filtered_by_acls: meta.is_filtered,
    };
    Ok(meta.put(memory.json(&topology)?))
}

/// Requires the parameter `kind` to be one of `KINDS`. Tribune does not use the value, but rejects
/// a missing or unknown one because Consul does.
fn check_kind(call: &Call) -> Result<(), HttpError> {
    let kind = call.params.find("kind");
    let kind = kind.ok_or_else(|| HttpError::bad(messages::MISSING_SERVICE_KIND))?;
    if !KINDS.contains(&kind) {
        return Err(HttpError::bad(messages::unsupported_service_kind(kind)));
    }
    Ok(())
}

/// The summaries of these services, which include the checks of their sidecars.
fn summaries_of(names: &[&str], catalog: &[Instance], datacenter: &str) -> Vec<ServiceSummary> {
    let names: BTreeSet<_> = names.iter().map(|name| name.to_lowercase()).collect();
    let is_service_or_sidecar = |instance: &&Instance| {
        let row = &instance.service;
        [&row.service, &row.proxy_destination]
            .iter()
            .any(|name| names.contains(name.folded().as_str()))
    };
    let instances: Vec<_> = catalog
        .iter()
        .filter(is_service_or_sidecar)
        .cloned()
        .collect();
    let mut found = summaries(&instances, datacenter);
    // `found` has one summary for each service name in `instances`. The sidecar proxies in
    // `instances` have service names of their own, and so have summaries too. Keep only the
    // summaries of the services that the caller has asked for.
    found.retain(|summary| names.contains(&summary.name.to_lowercase()));
    found
}
