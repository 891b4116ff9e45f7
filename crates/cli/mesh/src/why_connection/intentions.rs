//! The step of `why connection` that checks whether the intentions allow a call. It finds the
//! intention that matches, and then computes the configuration of each of the destination's
//! proxies, because a proxy may reject a call that the intention allows.

use std::collections::BTreeMap;

use tribune_cli_base::output::shell_word;
use tribune_mesh_model::codec::{Lenient, Opaque};
use tribune_mesh_model::entry::{Entry, ServiceIntentions};
use tribune_mesh_model::intention::{ApiIntention, Verdict};
use tribune_mesh_model::plan::Role;
use tribune_mesh_model::{EntryTables, Registration, WILDCARD, kind};
use tribune_mesh_rules::intention::{Call, Intention, Policy};
use tribune_mesh_rules::proxy_plan::{self, PlanInputs};

use super::catalog::{Catalog, command_line, read_failure};
use super::destination::Callee;
use super::step::{PassedStep, StepError};
use crate::intention::CheckResponse;

/// Fails unless the service `source` may call each of `callees`, the services that its call is
/// routed to.
pub(super) fn decide(
    catalog: &Catalog,
    source: &str,
    callees: &[Callee<'_>],
) -> Result<PassedStep<()>, StepError> {
    let mut notes = Vec::new();
    for callee in callees {
        notes.push(decide_one(catalog, source, callee)?);
    }
    notes.dedup();
    Ok(PassedStep {
        result: (),
        detail: notes.join(", "),
    })
}

/// Returns a note that names the intention or default policy that allows the call to `callee`.
fn decide_one(catalog: &Catalog, source: &str, callee: &Callee<'_>) -> Result<String, StepError> {
    // This `source` field is not the caller. It names the called service and its datacenter.
    let called = &callee.target.source;
    let service = &*called.name;
    let datacenter_param = ("datacenter", &*called.datacenter);
    let entries = with_intentions(catalog, service, datacenter_param)?;
    // If no intention matches, this check returns the default policy.
    let CheckResponse { allowed } = catalog.get(
        "/v1/connect/intentions/check",
        "",
        &[
            datacenter_param,
            ("source", source),
            ("destination", service),
        ],
    )?;
    let call = Call {
        source,
        destination: service,
    };
    let matching = Intention::find(&entries, call);
    let note = match &matching {
        Some(intention) => intention.shown().label(),
        None => {
            let default = if allowed { "allows" } else { "denies" };
            format!("none matches {source} => {service}, and the default policy {default}")
        }
    };
    if matching
        .as_ref()
        .is_some_and(|intention| intention.needs_jwt)
    {
        return Err(StepError::Broken(format!(
            "{note} needs a JWT, which Tribune cannot verify"
        )));
    }
    let verdict = matching.map_or(Verdict::of(allowed), |intention| intention.verdict());
    if verdict == Verdict::Deny {
        // Intentions are the same in all datacenters.
        let any_datacenter = None;
        let words = ["-replace", source, service];
        let command = command_line("intention create", any_datacenter, &words);
        return Err(StepError::Broken(format!("{note}; to allow it: {command}")));
    }
    let wildcard_services = [service.to_owned()];
    // Computing the proxies' configuration needs the default intention policy, which we have not
    // read. Use `allowed`, the agent's verdict on this source and destination, instead. If no
    // intention matches, that verdict is the default policy. If one matches, it is in `entries`,
    // and the default policy does not affect this call.
    let inputs = PlanInputs {
        entries: &entries,
        allows_by_default: allowed,
        ..catalog.inputs(&wildcard_services)
    };
    require_proxies_accept(callee, inputs, call, &note)?;
    Ok(match verdict {
        Verdict::ByRequest => format!(
            "{note} decides on each request; see `tribune config read \
             -kind=service-intentions -name={}`",
            shell_word(service)
        ),
        _ => note,
    })
}

/// Fails if one of the proxies of `callee` rejects `call` although the intentions allow it, for
/// example because the proxy has no listener for the service. The error message begins with `note`,
/// which names the intention or default policy that allows the call.
fn require_proxies_accept(
    callee: &Callee<'_>,
    inputs: PlanInputs<'_>,
    call: Call<'_>,
    note: &str,
) -> Result<(), StepError> {
    for instance in &callee.healthy {
        // An instance that is not a proxy is a native service, which enforces intentions itself.
        let Ok(proxy) = Registration::try_from(instance.service.clone()) else {
            continue;
        };
        if let Some(why) = proxy_refusal(&proxy, inputs, call) {
            return Err(StepError::Broken(format!(
                "{note}, but {} on {} {why}",
                proxy.id, instance.node.node
            )));
        }
    }
    Ok(())
}

/// Returns why a proxy rejects every call from the source although the intentions allow it, or
/// `None` if some calls get through.
fn proxy_refusal(proxy: &Registration, inputs: PlanInputs<'_>, call: Call<'_>) -> Option<String> {
    let plan = proxy_plan::build(proxy, inputs);
    let inbound = plan
        .listeners
        .iter()
        .filter(|listener| listener.role == Role::Inbound);
    let mut sites = inbound.flat_map(|listener| &listener.sites);
    let Some(site) = sites.find(|site| site.service.eq_ignore_ascii_case(call.destination)) else {
        // The proxy's configuration, as we have computed it, has no inbound listener for the called
        // service. For a sidecar, that is a real fault. For a gateway, our computation may be
        // incomplete, because this command's token may not be allowed to read the configuration
        // entry that lists the gateway's services. So report it only for a sidecar.
        let is_sidecar = proxy.service == call.destination;
        return is_sidecar.then(|| format!("takes no calls: {}", plan.warnings.join("; ")));
    };
    let protocol = &site.protocol;
    let decision = Policy::new(&site.intentions).of(call.source);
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

/// Returns the configuration entries that were already read into `catalog.entries`, plus the
/// `service-intentions` entries that apply to `service` in its datacenter.
fn with_intentions(
    catalog: &Catalog,
    service: &str,
    datacenter_param: (&'static str, &str),
) -> Result<EntryTables, StepError> {
    const ROUTE: &str = "/v1/config/service-intentions/";
    let params = [datacenter_param, ("by", "destination"), ("name", service)];
    let matches: BTreeMap<String, Vec<Lenient<ApiIntention>>> =
        catalog.get("/v1/connect/intentions/match", "", &params)?;
    let mut entries = catalog.entries.clone();
    for name in [service, WILDCARD] {
        let entry = match catalog
            .agent
            .find::<Opaque>(ROUTE, name, &[datacenter_param])
        {
            Ok(Some(Opaque(json))) => {
                let (entry, _unknown_keys) =
                    Entry::decode_as(kind::INTENTIONS, &json).map_err(read_failure(ROUTE, name))?;
                entry
            }
            Ok(None) => continue,
            // A token that is limited to one service cannot read the `service-intentions` entry for
            // the destination `*`. The intention match endpoint still returns that entry's
            // intentions, so rebuild the entry from `matches`.
            Err(error) if error.status() == Some(403) => entry_from_matches(&matches, name),
            Err(error) => return Err(read_failure(ROUTE, name)(error)),
        };
        entries.put(entry.to_row());
    }
    Ok(entries)
}

/// Builds the `service-intentions` entry of `destination` from a response of the match endpoint.
fn entry_from_matches(
    matches: &BTreeMap<String, Vec<Lenient<ApiIntention>>>,
    destination: &str,
) -> Entry {
    let sources = matches
        .values()
        .flatten()
        .filter(|Lenient(intention)| intention.destination_name == destination)
        .map(|Lenient(intention)| intention.clone().into_source())
        .collect();
    Entry::from(ServiceIntentions::new(destination, sources)).with_defaults()
}
