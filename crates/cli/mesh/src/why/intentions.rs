//! What the proxies at the other end decide on the call.

use std::collections::BTreeMap;

use tribune_mesh_model::codec::{Lenient, Opaque};
use tribune_mesh_model::entry::{Entry, ServiceIntentions};
use tribune_mesh_model::intention::{ApiIntention, Verdict};
use tribune_mesh_model::plan::{Role, Site};
use tribune_mesh_model::{EntryTables, Registration, WILDCARD, kind};
use tribune_mesh_rules::intention::{Call, Intention, Policy};
use tribune_mesh_rules::plan::{self, PlanInputs};

use super::catalog::{Catalog, unknown};
use super::destination::Callee;
use super::{Passed, Stop};
use crate::intention::Checked;

pub(super) fn decide(
    catalog: &Catalog,
    source: &str,
    callees: &[Callee<'_>],
) -> Result<Passed<()>, Stop> {
    let notes = callees
        .iter()
        .map(|callee| decide_one(catalog, source, callee));
    let mut notes = notes.collect::<Result<Vec<_>, _>>()?;
    notes.dedup();
    Ok(Passed {
        result: (),
        detail: notes.join(", "),
    })
}

fn decide_one(catalog: &Catalog, source: &str, callee: &Callee<'_>) -> Result<String, Stop> {
    let service = &*callee.target.source.name;
    let place = ("datacenter", &*callee.target.source.datacenter);
    let entries = with_intentions(catalog, service, place)?;
    // Without an intention, this is the default policy.
    let Checked { allowed } = catalog.get(
        "/v1/connect/intentions/check",
        "",
        &[place, ("source", source), ("destination", service)],
    )?;
    let found = Intention::find(
        &entries,
        Call {
            source,
            destination: service,
        },
    );
    let note = match &found {
        Some(intention) => intention.shown().label(),
        None => {
            let default = if allowed { "allows" } else { "denies" };
            format!("none matches {source} => {service}, and the default policy {default}")
        }
    };
    if found.as_ref().is_some_and(|intention| intention.needs_jwt) {
        return Err(Stop::Broken(format!(
            "{note} needs a JWT, which Tribune cannot verify"
        )));
    }
    let verdict = found.map_or(Verdict::of(allowed), |intention| intention.verdict());
    if verdict == Verdict::Deny {
        return Err(Stop::Broken(format!(
            "{note}; to allow it: tribune intention create -replace {source} {service}"
        )));
    }
    let wildcard = [service.to_owned()];
    let inputs = PlanInputs {
        entries: &entries,
        allows_by_default: allowed,
        ..catalog.inputs(&wildcard)
    };
    for instance in &callee.healthy {
        // A native service decides by itself.
        let Ok(proxy) = Registration::try_from(instance.service.clone()) else {
            continue;
        };
        if let Some(why) = refusal(
            &proxy,
            inputs,
            Call {
                source,
                destination: service,
            },
        ) {
            return Err(Stop::Broken(format!(
                "{note}, but {} on {} {why}",
                proxy.id, instance.node.node
            )));
        }
    }
    Ok(match verdict {
        Verdict::ByRequest => format!(
            "{note} decides on each request; see `tribune config read \
             -kind=service-intentions -name={service}`"
        ),
        _ => note,
    })
}

/// Why the plan of a proxy lets nothing of a caller through, whom the intentions allow.
fn refusal(proxy: &Registration, inputs: PlanInputs<'_>, call: Call<'_>) -> Option<String> {
    let plan = plan::build(proxy, inputs);
    let inbound = plan
        .listeners
        .iter()
        .filter(|listener| listener.role == Role::Inbound);
    let mut sites = inbound.flat_map(|listener| &listener.sites);
    let Some(Site {
        intentions,
        protocol,
        ..
    }) = sites.find(|site| site.service.eq_ignore_ascii_case(call.destination))
    else {
        // Your token may be unable to read the entry of a gateway.
        return (proxy.service == call.destination)
            .then(|| format!("takes no calls: {}", plan.warnings.join("; ")));
    };
    let decision = Policy::new(intentions).of(call.source);
    if decision.allows_connection(protocol.is_http()) {
        None
    } else if decision.reads_requests() {
        Some(format!(
            "has the protocol {protocol}, so it sees no request and denies all"
        ))
    } else {
        Some(format!("denies all: {}", decision.name))
    }
}

/// The entries of the catalog, and the intentions of a service in its datacenter.
fn with_intentions(
    catalog: &Catalog,
    service: &str,
    place: (&'static str, &str),
) -> Result<EntryTables, Stop> {
    const ROUTE: &str = "/v1/config/service-intentions/";
    let params = [place, ("by", "destination"), ("name", service)];
    let matches: BTreeMap<String, Vec<Lenient<ApiIntention>>> =
        catalog.get("/v1/connect/intentions/match", "", &params)?;
    let mut entries = catalog.entries.clone();
    for name in [service, WILDCARD] {
        let entry = match catalog.agent.find::<Opaque>(ROUTE, name, &[place]) {
            Ok(Some(Opaque(json))) => {
                Entry::decode_as(kind::INTENTIONS, &json)
                    .map_err(unknown(ROUTE, name))?
                    .0
            }
            Ok(None) => continue,
            // A token for one service sees the intentions for all only as matches.
            Err(error) if error.status() == Some(403) => {
                let all = matches
                    .values()
                    .flatten()
                    .filter(|Lenient(own)| own.destination_name == name);
                let sources = all.map(|Lenient(own)| own.clone().into_source()).collect();
                Entry::from(ServiceIntentions::new(name, sources)).with_defaults()
            }
            Err(error) => return Err(unknown(ROUTE, name)(error)),
        };
        entries.put(entry.to_row());
    }
    Ok(entries)
}
