//! The services of an ingress or terminating gateway. Source: recordings config_entry/kinds,
//! internal/ui.

use std::sync::Arc;

use serde_json::{Value, json};
use tribune_api::messages;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, lookup, mesh};
use tribune_http_server::Reply;
use tribune_mesh::intention::Intention;
use tribune_mesh::{EntryTables, Fields, WILDCARD, chain, gateway, kind};
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use super::Entries;
use crate::internal_ui::summaries;

/// The filter is ignored, as in Consul.
pub async fn services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (mut found, links) = links(&api, &call).await?;
    found.meta.effective = Some(Options::parse(&call, &api.config)?.read.consistency);
    Ok(found.reply(&api, &call, &links.into()))
}

pub async fn summary(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let ((found, links), datacenter) =
        (links_for_ui(&api, &call).await?, &api.config.node.datacenter);
    let (all, mut shown) =
        (lookup::ask(&api, &call.caller, query::all_instances()).await?, Vec::new());
    for summary in summaries(&all, datacenter) {
        let own = Vec::from_iter(links.iter().filter(|it| it.text("Service.Name") == summary.name));
        let host = format!(
            "{}.ingress.{datacenter}.{}",
            summary.name,
            api.config.dns.domain.trim_matches('.')
        );
        let addresses: Value = own
            .iter()
            .filter_map(|it| it.get("Port"))
            .map(|port| format!("{host}:{port}"))
            .collect();
        let mut summary = json!(summary);
        summary.set("GatewayConfig", json!({ "Addresses": addresses }));
        summary
            .as_object_mut()
            .into_iter()
            .for_each(|it| it.retain(|name, _| !name.starts_with("ConnectedWith")));
        shown.extend(own.first().map(|_| summary));
    }
    Ok(found.reply(&api, &call, &shown.into()))
}

pub async fn intentions(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (found, links) = links_for_ui(&api, &call).await?;
    let is_linked = |it: &&Intention| links.iter().any(|link| it.is_to(link.text("Service.Name")));
    let shown =
        Intention::all(&found.rows).iter().filter(is_linked).map(Intention::shown).collect();
    Ok(found.reply(&api, &call, &shown))
}

/// An empty list has the index 1, as in the recording internal/ui. A client that goes on to wait
/// gets the real one, or it would never block.
async fn links_for_ui(api: &Api, call: &Call) -> Result<(Entries, Vec<Value>), HttpError> {
    let (mut found, links) = links(api, call).await?;
    if links.is_empty() && call.params.find("index").is_none() {
        found.meta.index = 1;
    }
    Ok((found, links))
}

/// All entries, and the links of the gateway in the path.
async fn links(api: &Api, call: &Call) -> Result<(Entries, Vec<Value>), HttpError> {
    let name = call.rest_or(messages::MISSING_GATEWAY_NAME)?;
    let found = Entries::read(api, call, EntryQuery::List(String::new())).await?;
    let (entries, rights) =
        (EntryTables::of(&found.rows), access::rights(api, &call.caller).await?);
    let Some(row) = entries.get(kind::INGRESS, &name).or(entries.get(kind::TERMINATING, &name))
    else {
        return Ok((found, Vec::new()));
    };
    let mut wildcard = Vec::new();
    if row.links_to(WILDCARD) {
        wildcard = mesh::wildcard(
            &row.kind,
            &lookup::ask(api, &call.caller, query::all_instances()).await?,
        );
    }
    let fields = row.fields();
    let mut links = gateway::links(&fields, &wildcard);
    links.retain(|link| {
        let fits = ["", &chain::protocol_of(&entries, link.service)]
            .contains(&link.listener.text("Protocol"));
        (fits || row.links_to(link.service)) && rights.allows(Resource::Service.read(link.service))
    });
    links.sort_by_key(|link| link.service);
    Ok((found, links.iter().map(|link| link.shown(row)).collect()))
}
