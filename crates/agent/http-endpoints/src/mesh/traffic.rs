//! `/v1/connect/traffic`: who calls whom, and which intention decides. Consul has no such route.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tribune_cluster::{Signal, SignalOutcome};
use tribune_http_api::{Api, Call, HttpError, access, convert, lookup, mesh};
use tribune_http_server::Reply;
use tribune_mesh::intention::Intention;
use tribune_mesh::{EntryTables, WILDCARD, kind};
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryQuery;
use tribune_state::connect::Calls;
use tribune_state::query;

use super::{Entries, reply};

/// The pairs that proxies have seen, and those that upstreams and ingress gateways declare.
pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    mesh::require_enabled(&api)?;
    let gateways = Entries::read(&api, &call, EntryQuery::List(kind::INGRESS.to_owned())).await?;
    // By destination and source, with whether it is declared.
    let mut pairs = BTreeMap::<[String; 2], (Calls, bool)>::new();
    for instance in lookup::ask(&api, &call.caller, query::all_instances()).await?.iter() {
        let proxy = convert::proxy(&instance.service);
        for upstream in proxy
            .upstreams
            .into_iter()
            .flatten()
            .filter(|it| it.destination_type != "prepared_query")
        {
            pairs
                .entry([upstream.destination_name, proxy.destination_service_name.clone()])
                .or_default()
                .1 = true;
        }
    }
    for row in &gateways.rows {
        for service in row.links.iter().filter(|name| *name != WILDCARD) {
            pairs.entry([service.clone(), row.name.clone()]).or_default().1 = true;
        }
    }
    if let SignalOutcome::Traffic(seen) =
        api.cluster.signal(Signal::Traffic, call.caller.clone()).await?
    {
        seen.into_iter()
            .for_each(|(to, from, calls)| pairs.entry([to, from]).or_default().0 = calls);
    }
    let rights = access::rights(&api, &call.caller).await?;
    pairs.retain(|[destination, _], _| rights.allows(Resource::Intention.read(destination)));
    let mut services = Vec::from_iter(pairs.keys().map(|[destination, _]| destination.clone()));
    services.dedup();
    let found =
        Entries::read(&api, &call, EntryQuery::Intentions { services, by_source: false }).await?;
    let action = |allows| if allows { "allow" } else { "deny" };
    let (default, entries) =
        (action(mesh::allows_by_default(&api).await?), EntryTables::of(&found.rows));
    let (mut shown, mut last, mut intentions) = (Vec::new(), None, Vec::new());
    for ([destination, source], (calls, is_declared)) in &pairs {
        if last.replace(destination) != Some(destination) {
            intentions = Intention::to(&entries, destination);
        }
        let intention = intentions.iter().find(|it| it.is_from(source));
        let action = intention
            .map_or(default, |it| if it.has_permissions() { "http" } else { action(it.allows()) });
        shown.push(json!({
            "Source": source,
            "Destination": destination,
            "Declared": is_declared,
            "Observed": calls.was_allowed,
            "Requests": calls.requests,
            "Errors": calls.errors,
            "Denied": calls.denied,
            "Action": action,
            "Intention": intention.map(Intention::name).unwrap_or_default(),
        }));
    }
    Ok(reply(&api, &call, &json!({ "DefaultAction": default, "Pairs": shown })))
}
