//! `/v1/connect/traffic`: which services call which others, how those calls fare, and which
//! intention applies to them. Consul has no such route.
//!
//! A *pair* is a calling service (the source) and a called one (the destination). Pairs are
//! *declared* by upstreams and routes in the configuration, or *reported* to the leader by the
//! proxies that have seen their calls.
//!
//! `list` merges both kinds, and removes those that the API client may not see. It then describes
//! each service (`describe_services`) and each pair (`with_verdicts`).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tribune_api::listing::HealthCounts;
use tribune_api::time::GoTime;
use tribune_cluster::{ClusterError, Read, Signal, SignalOutcome};
use tribune_http_api::meta::mark_filtered;
use tribune_http_api::options::Options;
use tribune_http_api::silent_proxies::Announcements;
use tribune_http_api::{Api, Call, HttpError, access};
use tribune_http_server::Reply;
use tribune_mesh_model::intention::Verdict;
use tribune_mesh_model::traffic::{
    CallPoint, HistorySpan, PairFailure, PairHistory, RemoteTarget, Reporting, RoutedCaller,
    Traffic, TrafficPair, TrafficService, cause_over_tcp,
};
use tribune_mesh_model::{EntryTables, WILDCARD};
use tribune_mesh_rules::discovery_chain::speaks_tcp;
use tribune_mesh_rules::intention::{self, Intention, IntentionIndex};
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::catalog::{Instance, ServiceRow};
use tribune_state::config_entry::EntryQuery;
use tribune_state::mesh_traffic::{
    CallHistory, CallSummary, Calls, PairCalls, PairList, PairSelection,
};
use tribune_state::paged_lists::is_sidecar;
use tribune_state::{Caller, ServiceName};

use super::Entries;
use super::declared::{Declarations, PAIR_BYTES, Pair, needed_for};
use super::neighbourhood::CatalogPart;
use crate::folded_health::FoldedHealth;

/// The estimated memory that one data point of a traffic history takes while a response is built.
/// It covers all clones of the point, but not its JSON.
const POINT_BYTES: usize = 128;

/// What is known about one pair of a calling and a called service.
#[derive(Default)]
struct Evidence {
    calls: PairCalls,
    is_declared: bool,
    /// True if the called service speaks plain TCP. This is needed only to explain why calls fail,
    /// so it is left false unless the calls between the two services are failing.
    is_tcp: bool,
}

/// Lists the pairs of services between which proxies have seen calls, and the pairs that are
/// configured as upstreams or routes.
pub async fn list(api: Arc<Api>, request: Call) -> Result<Reply, HttpError> {
    api.mesh().require_enabled()?;
    let service = request
        .params
        .find("service")
        .filter(|name| !name.is_empty());
    let permissions = access::permissions(&api, &request.caller).await?;
    if let Some(name) = service {
        permissions.require(Resource::Service.read(name))?;
    }

    // Start with the calls that the configuration declares.
    let mut all_entries = Entries::read(&api, &request, EntryQuery::List(String::new())).await?;
    let entries = &EntryTables::of(&all_entries.rows);
    let datacenter = &api.config.node.datacenter;
    let stale_read = Options {
        read: Read::stale(&request.caller),
        ..Options::default()
    };
    let needed_catalog_part = service.and_then(|service| needed_for(entries, service));
    let declaring_catalog = CatalogPart::read(&api, needed_catalog_part, &stale_read).await?;
    let declarations = Declarations {
        entries,
        catalog: &declaring_catalog.instances,
        datacenter,
    };
    let mut pairs = SortedMap::<Pair, Evidence>::new();
    // `all_entries.memory` tracks the memory of the configuration entries that were read above. Use
    // it to track everything else that the response needs, too.
    let response_memory = &mut all_entries.memory;
    let declared = declarations.pairs(service, response_memory)?;
    for pair in declared.pairs {
        pairs.entry(pair).or_default().is_declared = true;
    }

    // Add the calls that proxies have reported to the leader.
    let Reported { list, span } = read_reported(&api, &request.caller, service).await?;
    for calls in list.pairs {
        response_memory.add(estimated_bytes(&calls))?;
        let pair = Pair {
            destination: calls.destination.clone(),
            source: calls.source.clone(),
            datacenter: calls.datacenter.clone(),
        };
        pairs.entry(pair).or_default().calls = calls;
    }

    let filter = RowFilter::new(&permissions);
    remove_hidden(&mut pairs, &filter);
    let redirected_callers = routed_callers(declared.via, &filter);

    // So far, the catalog was read only for the calls that the configuration declares. Proxies may
    // have reported calls between other services too. So read the instances and sidecars of all
    // services in `pairs`, and use only that result from here on.
    let paired_services = pairs
        .keys()
        .flat_map(|pair| [&*pair.source, &*pair.destination])
        .collect();
    let paired_catalog = declaring_catalog
        .with_services(&api, paired_services, &stale_read)
        .await?;
    let acls_hide_instances = declaring_catalog.is_filtered() || paired_catalog.is_filtered();
    let catalog = paired_catalog.instances;
    // ACLs can remove data from the response in three places: in this handler, in the leader's
    // traffic statistics, and in the catalog read.
    let is_filtered = filter.is_filtered() || list.is_filtered || acls_hide_instances;

    // Traffic statistics cover a limited number of pairs of a calling and a called service. All
    // further calls are counted under the name `*`. That is not a real service, so remove those
    // entries.
    let incomplete = remove_overflow(&mut pairs);

    let intention_entries = Entries::read(&api, &request, intentions_query(&pairs)).await?;
    let default_action = Verdict::of(api.mesh().allows_by_default().await?);
    let services = describe_services(
        &pairs,
        &catalog,
        &Announcements::read(&api),
        acls_hide_instances,
    );
    let shows_histories = service.is_some() && span.is_some();
    if shows_histories {
        add_empty_histories(&mut pairs);
    }
    mark_tcp(&mut pairs, entries, &catalog);
    let pairs = with_verdicts(
        pairs,
        &EntryTables::of(&intention_entries.rows),
        default_action,
    );
    let reply = all_entries.memory.json(&Traffic {
        default_action,
        pairs,
        incomplete,
        services,
        via: redirected_callers,
        span,
    })?;
    Ok(mark_filtered(reply, is_filtered))
}

/// Estimates the memory that the statistics of calls from one service to another take in the
/// response, including their history of the last hour.
fn estimated_bytes(calls: &PairCalls) -> usize {
    let points = calls.hour.as_ref().map_or(0, |hour| hour.points.len());
    PAIR_BYTES + points * POINT_BYTES
}

/// Removes each pair of a calling and a called service if the API client may not read the called
/// service's intentions. The destination `*` is kept, because it is not a service. It stands for
/// the calls that did not fit into the statistics, and `remove_overflow` handles it.
fn remove_hidden(pairs: &mut SortedMap<Pair, Evidence>, filter: &RowFilter<'_>) {
    pairs.retain(|Pair { destination, .. }, _| {
        destination == WILDCARD || filter.shows(Resource::Intention, destination)
    });
}

/// Returns true if the called service of `pair` is in this agent's datacenter.
fn has_local_destination(pair: &Pair) -> bool {
    pair.datacenter.is_empty()
}

/// Removes the overflow entries from `pairs`. Proxies and the leader keep statistics for a limited
/// number of pairs of services, and count all further calls under the name `*`.
///
/// Returns the destinations of the removed entries, which have more callers than the response
/// lists. If a destination is `*` too, the client must assume this of every service.
fn remove_overflow(pairs: &mut SortedMap<Pair, Evidence>) -> Vec<String> {
    let overflow =
        pairs.remove_if(|pair, _| pair.source == WILDCARD || pair.destination == WILDCARD);
    overflow.map(|(pair, _)| pair.destination).collect()
}

/// Builds the query for the intentions of all called services in `pairs`.
fn intentions_query(pairs: &SortedMap<Pair, Evidence>) -> EntryQuery {
    let mut destinations: Vec<_> = pairs.keys().map(|pair| pair.destination.clone()).collect();
    // Pairs are sorted by destination first, so equal destinations are adjacent.
    destinations.dedup();
    EntryQuery::Intentions {
        services: destinations,
        by_source: false,
    }
}

/// Adds an empty history where one service is configured to call another, but has made no calls.
fn add_empty_histories(pairs: &mut SortedMap<Pair, Evidence>) {
    for evidence in pairs.values_mut() {
        evidence.calls.hour.get_or_insert_default();
    }
}

/// Builds the part of the response that lists redirected calls. These calls are addressed to the
/// service that the API client asked about, but the mesh sends them to other services.
///
/// `via` maps each calling service to the services that actually receive its calls. Services that
/// the client's ACL token may not read are left out.
fn routed_callers(
    via: SortedMap<String, SortedSet<Pair>>,
    filter: &RowFilter<'_>,
) -> Vec<RoutedCaller> {
    let mut callers = Vec::new();
    for (source, pairs) in via {
        if !filter.shows(Resource::Service, &source) {
            continue;
        }
        let mut targets = Vec::new();
        let mut remote_targets = Vec::new();
        for pair in pairs {
            if !filter.shows(Resource::Service, &pair.destination) {
                continue;
            }
            if has_local_destination(&pair) {
                targets.push(pair.destination);
            } else {
                remote_targets.push(RemoteTarget {
                    service: pair.destination,
                    datacenter: pair.datacenter,
                });
            }
        }
        callers.push(RoutedCaller {
            source,
            targets,
            remote_targets,
        });
    }
    callers
}

/// The call statistics that proxies have reported to the leader.
struct Reported {
    list: PairList,
    /// The period that the call statistics in `list` cover. `None` if the server runs an older
    /// version of Tribune, which keeps no history of calls.
    span: Option<HistorySpan>,
}

/// Asks the leader for the calls from and to `service`, or for all calls if it is `None`.
async fn read_reported(
    api: &Api,
    caller: &Caller,
    service: Option<&str>,
) -> Result<Reported, ClusterError> {
    let selection = service.map_or(PairSelection::All, |name| {
        PairSelection::Service(name.into())
    });
    match api
        .cluster
        .signal(Signal::Calls(selection), caller.clone())
        .await
    {
        Ok(SignalOutcome::Calls(list)) => {
            let PairList {
                now_s,
                since_s,
                step_s,
                ..
            } = *list;
            let span = Some(HistorySpan {
                now_s,
                since_s,
                step_s,
            });
            return Ok(Reported { list: *list, span });
        }
        // A server is too old to provide detailed statistics, such as latencies and history. Fall
        // back to asking only for the numbers of calls.
        Ok(_) | Err(ClusterError::UnknownRequest) => {}
        Err(error) => return Err(error),
    }
    let mut list = PairList::default();
    if let SignalOutcome::Traffic(counts) =
        api.cluster.signal(Signal::Traffic, caller.clone()).await?
    {
        let is_wanted =
            |name: &str| service.is_none_or(|selected| selected.eq_ignore_ascii_case(name));
        let wanted = counts
            .into_iter()
            .filter(|(destination, source, _)| is_wanted(destination) || is_wanted(source));
        list.pairs.extend(wanted.map(of_counts));
    }
    Ok(Reported { list, span: None })
}

/// Converts the traffic statistics of an older server to a `PairCalls`. An older server only counts
/// the requests, errors and denials from `source` to `destination`, so the other statistics stay
/// empty.
fn of_counts((destination, source, calls): (String, String, Calls)) -> PairCalls {
    let Calls {
        requests,
        errors,
        denied,
        was_allowed,
    } = calls;
    let minute = CallSummary {
        requests,
        errors,
        denied,
        ..CallSummary::default()
    };
    PairCalls {
        destination,
        source,
        // This function converts call counts from older versions of Tribune. Those versions count a
        // call only at the called service's proxy, so that proxy has seen every counted call.
        is_received: true,
        was_allowed,
        minute,
        ..PairCalls::default()
    }
}

/// What the catalog has for one service.
#[derive(Default)]
struct Registered<'a> {
    instances: Vec<&'a Instance>,
    /// The service's sidecars or, if the service is a gateway, its own instances.
    proxies: Vec<&'a Instance>,
}

/// Describes each registered service that is a caller or a destination in `pairs`. The map's keys
/// are the service names as `pairs` spells them, which may differ in case from the catalog.
fn describe_services(
    pairs: &SortedMap<Pair, Evidence>,
    catalog: &[Instance],
    announcements: &Announcements,
    acls_hide_instances: bool,
) -> BTreeMap<String, TrafficService> {
    let mut names = HashSet::<&str>::new();
    for pair in pairs.keys() {
        names.insert(&pair.source);
        if has_local_destination(pair) {
            names.insert(&pair.destination);
        }
    }
    let registered = group_by_service(&names, catalog);

    let health = FoldedHealth::new(catalog);
    let seen_reporting = destinations_seen_reporting(pairs);

    let mut services = Vec::new();
    for name in names {
        let Some(Registered { instances, proxies }) = registered.get(&name.to_lowercase()) else {
            continue;
        };
        let Some(first) = instances.first() else {
            continue;
        };
        let mut counts = HealthCounts::default();
        for instance in instances {
            counts.add(health.of(instance));
        }
        // Find out from gossip whether all, some or none of this service's proxies report traffic
        // statistics. If ACLs hide instances, the answer is at best "some", because a hidden proxy
        // might not report.
        let reporting = announcements.reporting(proxies, acls_hide_instances);
        // `is_counted` tells the API client that the service's proxies are known to report calls.
        let is_counted = match reporting {
            Some(Reporting::Complete) => true,
            Some(Reporting::Silent) => false,
            // Only some proxies are known to report their calls, or gossip says nothing about them
            // (`None`). So go by whether the leader has actually received a report from one of
            // them.
            Some(Reporting::Partial) | None => seen_reporting.contains(name),
        };
        let service = TrafficService {
            status: counts.overall(),
            kind: first.service.kind.to_string(),
            is_counted,
            reporting,
        };
        services.push((name.to_owned(), service));
    }
    services.into_iter().collect_map()
}

/// Returns the called services whose own proxies have reported calls to the leader.
fn destinations_seen_reporting(pairs: &SortedMap<Pair, Evidence>) -> HashSet<&str> {
    pairs
        .iter()
        .filter(|(_, evidence)| evidence.calls.is_received)
        .map(|(pair, _)| pair.destination.as_str())
        .collect()
}

/// Finds the instances and proxies of each service in `names`. The map's keys are in lower case.
fn group_by_service<'a>(
    names: &HashSet<&str>,
    catalog: &'a [Instance],
) -> HashMap<String, Registered<'a>> {
    let mut registered: HashMap<String, Registered<'a>> = names
        .iter()
        .map(|name| (name.to_lowercase(), Registered::default()))
        .collect();
    for instance in catalog {
        let row = &instance.service;
        if let Some(service) = registered.get_mut(row.service.folded().as_str()) {
            service.instances.push(instance);
        }
        let proxied_service = if is_sidecar(row) {
            &row.proxy_destination
        } else {
            &row.service
        };
        let is_proxy = !row.kind.is_empty();
        if is_proxy && let Some(service) = registered.get_mut(proxied_service.folded().as_str()) {
            service.proxies.push(instance);
        }
    }
    registered
}

/// Sets `is_tcp` for failing calls whose called service is in this datacenter and speaks plain TCP.
/// The flag is needed only to explain a failure, so other calls are skipped.
fn mark_tcp(pairs: &mut SortedMap<Pair, Evidence>, entries: &EntryTables, catalog: &[Instance]) {
    let mut by_destination = HashMap::<ServiceName, Vec<&mut Evidence>>::new();
    for (pair, evidence) in pairs {
        // Collect the failing calls that may be plain TCP instead of HTTP. The loop below looks up
        // the protocol of each called service, which helps to explain the failure.
        if evidence.calls.failing.is_some() && evidence.calls.may_be_tcp() {
            let destination = ServiceName::from(pair.destination.as_str()).folded();
            by_destination
                .entry(destination)
                .or_default()
                .push(evidence);
        }
    }
    if by_destination.is_empty() {
        return;
    }
    let sidecars = sidecars_by_service(catalog);
    for (destination, failing_pairs) in by_destination {
        let proxies = sidecars.get(&destination).into_iter().flatten().copied();
        let is_tcp = speaks_tcp(entries, destination.as_str(), proxies);
        for evidence in failing_pairs {
            evidence.is_tcp = is_tcp;
        }
    }
}

/// Groups the sidecars in the catalog by the case-folded name of the service that they serve.
fn sidecars_by_service(catalog: &[Instance]) -> HashMap<ServiceName, Vec<&ServiceRow>> {
    let mut sidecars = HashMap::<ServiceName, Vec<&ServiceRow>>::new();
    for row in catalog
        .iter()
        .map(|instance| &*instance.service)
        .filter(|row| is_sidecar(row))
    {
        sidecars
            .entry(row.proxy_destination.folded())
            .or_default()
            .push(row);
    }
    sidecars
}

/// Builds one row of the response for each pair of a calling and a called service. Each row
/// includes the intention that applies to those calls.
fn with_verdicts(
    pairs: SortedMap<Pair, Evidence>,
    entries: &EntryTables,
    default_action: Verdict,
) -> Vec<TrafficPair> {
    let mut intentions = IntentionIndex::new(entries);
    let mut rows = Vec::new();
    for (pair, evidence) in pairs {
        let Pair {
            destination,
            source,
            datacenter,
        } = pair;
        let Evidence {
            calls,
            is_declared,
            is_tcp,
        } = evidence;
        let call = intention::Call {
            source: &source,
            destination: &destination,
        };
        let intention = intentions.find(call);
        let action = intention.map_or(default_action, Intention::verdict);
        let failure = calls.failing.and_then(|failing| {
            let cause = if is_tcp {
                // `cause_over_tcp` returns `None` if the connections were closed only because an
                // intention denies them. That is intended, so no failure is shown for this pair of
                // services.
                cause_over_tcp(failing.cause, action)?
            } else {
                failing.cause
            };
            let failing_since = GoTime::from_unix_ms(failing.since_ms).to_string();
            Some(PairFailure {
                failing_since,
                cause: cause.text().to_owned(),
                cause_code: Some(cause.into()),
            })
        });
        rows.push(TrafficPair {
            source,
            destination,
            datacenter,
            is_declared,
            // A pair is observed if the called service's proxy has ever allowed one of its calls.
            is_observed: calls.was_allowed,
            minute: calls.minute.into(),
            action,
            intention: intention.map(Intention::name).unwrap_or_default(),
            failure,
            history: calls.hour.map(|hour| history(*hour)),
        });
    }
    rows
}

fn history(CallHistory { total, points }: CallHistory) -> PairHistory {
    let points = points.into_iter().map(|(time_s, calls)| CallPoint {
        time_s,
        figures: calls.into(),
    });
    PairHistory {
        hour: total.into(),
        points: points.collect(),
    }
}
