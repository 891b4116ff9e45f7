//! Computes which services are configured to call which others, whether or not any call has been
//! made. The input is `Declarations` (configuration entries and the catalog), and the result is
//! `Declared`. `Declarations::pairs` builds the plan (listeners, routes and targets) of each
//! sidecar and ingress gateway, and collects the pairs of services from it.
//!
//! A request may *select* one service, and then gets only the calls from and to that service. Calls
//! can reach it under other names too. `Selection` collects those names, to narrow down the proxies
//! to examine and the part of the catalog to read (`needed_for`).

use std::collections::BTreeSet;

use tribune_api::service::NodeService;
use tribune_http_api::HttpError;
use tribune_http_api::api::answer_memory::AnswerMemory;
use tribune_mesh_model::{EntryTables, ProxyKind, Registration, WILDCARD, kind};
use tribune_mesh_rules::discovery_chain::with_dependants;
use tribune_mesh_rules::gateway::wildcard_services;
use tribune_mesh_rules::proxy_plan::{self, PlanInputs};
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::ServiceName;
use tribune_state::catalog::{Instance, Neighbourhood, ServiceRow};
use tribune_state::paged_lists::is_sidecar;

/// The estimated memory that one pair of a calling and a called service takes while a response is
/// built. It covers all clones of the pair, but not the two service names.
pub(super) const PAIR_BYTES: usize = 512;

/// The value of `PlanInputs::agent_memory_bytes` which says that the memory of a proxy's agent is
/// unknown. This module builds each proxy's configuration to see which services the proxy calls.
/// With this value, it leaves out the parts that do not fit into the default limit of 32 MiB. An
/// agent with much memory has a higher limit, so some of its proxies' calls may be missed here.
const AGENT_MEMORY_UNKNOWN: usize = 0;

/// A calling service and the service that it calls.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub destination: String,
    pub source: String,
    /// The datacenter of the destination, or an empty string for the local datacenter.
    pub datacenter: String,
}

impl Pair {
    /// Returns whether the destination is `service` in the local datacenter. A service with the
    /// same name in another datacenter does not count.
    pub fn leads_to(&self, service: &str) -> bool {
        self.datacenter.is_empty() && self.destination.eq_ignore_ascii_case(service)
    }

    pub fn is_from(&self, service: &str) -> bool {
        self.source.eq_ignore_ascii_case(service)
    }

    /// Estimates how much memory this pair of a calling and a called service takes while an HTTP
    /// response is built. The names count twice, because they are copied in the process.
    fn estimated_bytes(&self) -> usize {
        PAIR_BYTES + 2 * (self.destination.len() + self.source.len())
    }
}

/// Which services are configured to call which others, whether or not they have made any calls.
#[derive(Default)]
pub(super) struct Declared {
    pub pairs: SortedSet<Pair>,
    /// The calls that are addressed to the selected service but routed elsewhere, by calling
    /// service. For example, if `api` is selected and a router sends the calls of `web` to
    /// `api-v2`, then `web` maps to the pair (`web`, `api-v2`).
    pub via: SortedMap<String, SortedSet<Pair>>,
}

impl Declared {
    fn add_pair(&mut self, pair: Pair, memory: &mut AnswerMemory) -> Result<(), HttpError> {
        let bytes = pair.estimated_bytes();
        let is_new = self.pairs.insert(pair);
        if is_new {
            memory.add(bytes)?;
        }
        Ok(())
    }

    /// Records a call that is addressed to the service that the HTTP request asks about, but that a
    /// router, splitter or resolver sends elsewhere.
    fn add_via(&mut self, pair: &Pair, memory: &mut AnswerMemory) -> Result<(), HttpError> {
        memory.add(pair.estimated_bytes())?;
        let destinations = self.via.entry(pair.source.clone()).or_default();
        destinations.insert(pair.clone());
        Ok(())
    }
}

/// The data from which the listeners, routes and targets of a datacenter's mesh proxies are
/// computed.
pub(super) struct Declarations<'a> {
    pub entries: &'a EntryTables,
    pub catalog: &'a [Instance],
    pub datacenter: &'a str,
}

impl Declarations<'_> {
    /// Computes which services are configured to call which others. If `selected` is given, only
    /// the calls from or to that service are included.
    pub fn pairs(
        &self,
        selected: Option<&str>,
        memory: &mut AnswerMemory,
    ) -> Result<Declared, HttpError> {
        // Only the services that a proxy calls matter here, so most inputs of its plan are empty.
        let inputs = PlanInputs {
            entries: self.entries,
            datacenter: self.datacenter,
            domain: "",
            allows_by_default: false,
            wildcard: &self.wildcard(),
            forbidden: &[],
            agent_memory_bytes: AGENT_MEMORY_UNKNOWN,
        };
        let mut declared = Declared::default();
        let mut last_upstreams = SortedMap::new();
        let selection = selected.map(|service| Selection::new(self.entries, service));
        let sidecars = self.sidecars(selection.as_ref());
        let gateways = self.gateways(selection.as_ref());
        for proxy in sidecars.chain(gateways) {
            // Building a plan is slow, so skip a proxy that has the same upstreams as the previous
            // proxy of its service, and therefore calls the same services.
            let upstreams = proxy.proxy.upstreams.clone();
            let previous = last_upstreams.insert((proxy.kind, proxy.service.clone()), upstreams);
            let repeats_previous = previous.as_ref() == Some(&proxy.proxy.upstreams);
            if repeats_previous {
                continue;
            }
            // Only the proxy's outgoing calls matter here. Setting its port to 0 saves computing a
            // listener for incoming calls.
            let proxy = Registration { port: 0, ..proxy };
            self.add_calls_of(&proxy, inputs, selected, &mut declared, memory)?;
        }
        Ok(declared)
    }

    /// Adds the calls that one proxy is configured to make to `declared`. If `selected` names a
    /// service, adds only the calls that concern that service.
    fn add_calls_of(
        &self,
        proxy: &Registration,
        inputs: PlanInputs<'_>,
        selected: Option<&str>,
        declared: &mut Declared,
        memory: &mut AnswerMemory,
    ) -> Result<(), HttpError> {
        for callee in proxy_plan::callees(&proxy_plan::build(proxy, inputs)) {
            let pair = self.pair_of(proxy, callee.service, callee.datacenter);
            let Some(selected) = selected else {
                declared.add_pair(pair, memory)?;
                continue;
            };
            if self.is_routed_away(selected, proxy, callee.asked_for, &pair) {
                declared.add_via(&pair, memory)?;
            }
            if pair.is_from(selected) || pair.leads_to(selected) {
                declared.add_pair(pair, memory)?;
            }
        }
        Ok(())
    }

    /// Returns the caller and the callee, as a `Pair`, for calls from the service behind `proxy` to
    /// `destination` in `datacenter`.
    fn pair_of(&self, proxy: &Registration, destination: &str, datacenter: &str) -> Pair {
        let is_local = datacenter.eq_ignore_ascii_case(self.datacenter);
        Pair {
            destination: destination.to_owned(),
            source: proxy.service.clone(),
            datacenter: if is_local {
                String::new()
            } else {
                datacenter.to_lowercase()
            },
        }
    }

    /// Returns true if a call is addressed to the service `selected`, but a router, splitter or
    /// resolver sends it elsewhere. `addressed_to` is the name that the application behind `proxy`
    /// asks for, and `actual` says where the call ends.
    fn is_routed_away(
        &self,
        selected: &str,
        proxy: &Registration,
        addressed_to: &str,
        actual: &Pair,
    ) -> bool {
        if !addressed_to.eq_ignore_ascii_case(selected) || actual.leads_to(selected) {
            return false;
        }
        let ends_locally = actual.datacenter.is_empty();
        if ends_locally {
            return true;
        }
        // The call ends in another datacenter. If the proxy's upstream names that datacenter
        // itself, the call has not been rerouted. So return true only if the proxy asks for the
        // service in the local datacenter.
        has_local_upstream(proxy, selected, self.datacenter)
    }

    /// Returns the services that `*` stands for at an ingress gateway, or none if no gateway uses
    /// `*`.
    fn wildcard(&self) -> Vec<String> {
        let is_used = self
            .entries
            .list(kind::INGRESS)
            .iter()
            .any(|row| row.links_to(WILDCARD));
        wildcard_services(
            ProxyKind::IngressGateway,
            if is_used { self.catalog } else { &[] },
        )
    }

    /// Returns the sidecars that have upstreams. If `selection` names a service, returns only those
    /// that may carry calls to or from that service.
    fn sidecars(&self, selection: Option<&Selection<'_>>) -> impl Iterator<Item = Registration> {
        let is_involved = move |proxy: &Registration| {
            // `related` holds the names of the sidecar's upstream services, and the name of the
            // service that the sidecar belongs to.
            let related = proxy_plan::related_services(&proxy.proxy);
            selection.is_none_or(|selection| {
                related
                    .iter()
                    .any(|name| selection.is_reached_through(name))
            })
        };
        let rows = self.catalog.iter().map(|instance| &*instance.service);
        rows.filter(|row| is_sidecar(row) && may_have_upstreams(row))
            .filter_map(|row| Registration::try_from(NodeService::from(row)).ok())
            .filter(is_involved)
    }

    /// Returns the ingress gateways that have a configuration entry, even if no instance of them is
    /// running. If `selection` names a service, returns only the gateways that have that name or
    /// can call that service.
    fn gateways(&self, selection: Option<&Selection<'_>>) -> impl Iterator<Item = Registration> {
        let mut rows = self.entries.list(kind::INGRESS);
        if let Some(selection) = selection {
            rows.retain(|row| {
                row.name.eq_ignore_ascii_case(selection.service)
                    || row.links_to(WILDCARD)
                    || row
                        .links
                        .iter()
                        .any(|link| selection.is_reached_through(link))
            });
        }
        rows.into_iter().filter_map(|row| {
            let kind = row.kind.clone();
            let service = row.name.clone();
            Registration::try_from(NodeService {
                kind,
                service,
                ..NodeService::default()
            })
            .ok()
        })
    }
}

/// Returns the part of the catalog that is needed to find which services `service` calls, and which
/// ones call it. `None` means the whole catalog, which is needed for an ingress gateway with a
/// wildcard.
pub(super) fn needed_for(entries: &EntryTables, service: &str) -> Option<Neighbourhood> {
    let mut gateways = entries.list(kind::INGRESS).into_iter();
    if gateways.any(|row| row.name.eq_ignore_ascii_case(service) && row.links_to(WILDCARD)) {
        return None;
    }
    let names = Selection::new(entries, service).entry_points;
    let services = names.into_iter().map(ServiceName::from).collect_set();
    Some(Neighbourhood {
        services,
        // Also include the sidecars that have one of `services` as an upstream.
        has_callers: true,
    })
}

/// A service, together with the other service names that may resolve to it through mesh routers,
/// splitters or resolvers.
struct Selection<'a> {
    service: &'a str,
    /// The lowercase names under which a proxy can reach `self.service`. These are its own name,
    /// and the name of each service whose routing rules can send calls on to it.
    entry_points: BTreeSet<String>,
}

impl<'a> Selection<'a> {
    fn new(entries: &EntryTables, service: &'a str) -> Selection<'a> {
        let names = with_dependants(entries, service);
        Selection {
            service,
            entry_points: names.iter().map(|name| name.to_ascii_lowercase()).collect(),
        }
    }

    fn is_reached_through(&self, name: &str) -> bool {
        self.entry_points.contains(&name.to_ascii_lowercase())
    }
}

/// Returns whether a sidecar has an upstream for `service` in the local datacenter. Always returns
/// true for a gateway, whose services come from its configuration entry and not from upstreams.
fn has_local_upstream(proxy: &Registration, service: &str, datacenter: &str) -> bool {
    if proxy.kind != ProxyKind::Sidecar {
        return true;
    }
    proxy.proxy.upstreams.iter().flatten().any(|upstream| {
        let is_local =
            upstream.datacenter.is_empty() || upstream.datacenter.eq_ignore_ascii_case(datacenter);
        is_local && upstream.destination_name.eq_ignore_ascii_case(service)
    })
}

/// Checks cheaply whether a sidecar may have upstreams, by searching its raw JSON. Decoding the
/// settings of every sidecar would dominate the time of a request in a large catalog.
fn may_have_upstreams(row: &ServiceRow) -> bool {
    row.other.0.contains("\"DestinationName\"")
}
