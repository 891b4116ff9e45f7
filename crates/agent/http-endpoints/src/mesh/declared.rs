//! The pairs of services that the plans of proxies lead to, whether or not anybody has called.

use std::collections::BTreeSet;

use tribune_api::service::NodeService;
use tribune_http_api::HttpError;
use tribune_http_api::api::answer_memory::AnswerMemory;
use tribune_mesh_model::{EntryTables, ProxyKind, Registration, WILDCARD, kind};
use tribune_mesh_rules::chain::with_dependants;
use tribune_mesh_rules::gateway::wildcard_services;
use tribune_mesh_rules::plan::{self, PlanInputs};
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::ServiceName;
use tribune_state::catalog::{Instance, Neighbourhood, ServiceRow};
use tribune_state::listing::is_sidecar;

/// The memory of a pair in all its forms, without its names.
pub(super) const PAIR_BYTES: usize = 512;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub destination: String,
    pub source: String,
    /// That of the destination; empty for the own one.
    pub datacenter: String,
}

impl Pair {
    /// A destination in another datacenter is another service.
    pub fn leads_to(&self, service: &str) -> bool {
        self.datacenter.is_empty() && self.destination.eq_ignore_ascii_case(service)
    }

    pub fn is_from(&self, service: &str) -> bool {
        self.source.eq_ignore_ascii_case(service)
    }
}

#[derive(Default)]
pub(super) struct Declared {
    pub pairs: SortedSet<Pair>,
    /// By source: the pairs with other destinations that its calls for the selected service make.
    pub via: SortedMap<String, SortedSet<Pair>>,
}

/// What the plans of a datacenter are made of.
pub(super) struct Declarations<'a> {
    pub entries: &'a EntryTables,
    pub catalog: &'a [Instance],
    pub datacenter: &'a str,
}

impl Declarations<'_> {
    /// All pairs, or those with one service at either end.
    pub fn pairs(
        &self,
        service: Option<&str>,
        memory: &mut AnswerMemory,
    ) -> Result<Declared, HttpError> {
        let inputs = PlanInputs {
            entries: self.entries,
            datacenter: self.datacenter,
            domain: "",
            allows_by_default: false,
            wildcard: &self.wildcard(),
            forbidden: &[],
            agent_memory_bytes: 0,
        };
        let mut declared = Declared::default();
        let mut last_upstreams = SortedMap::new();
        let selection = service.map(|service| Selection::new(self.entries, service));
        for proxy in self
            .sidecars(selection.as_ref())
            .chain(self.gateways(selection.as_ref()))
        {
            // Most sidecars of a service have the same upstreams, and each plan takes time.
            let upstreams = proxy.proxy.upstreams.clone();
            let earlier = last_upstreams.insert((proxy.kind, proxy.service.clone()), upstreams);
            if earlier.as_ref() == Some(&proxy.proxy.upstreams) {
                continue;
            }
            let proxy = Registration { port: 0, ..proxy };
            for callee in plan::callees(&plan::build(&proxy, inputs)) {
                let is_local = callee.datacenter.eq_ignore_ascii_case(self.datacenter);
                let pair = Pair {
                    destination: callee.service.to_owned(),
                    source: proxy.service.clone(),
                    datacenter: if is_local {
                        String::new()
                    } else {
                        callee.datacenter.to_lowercase()
                    },
                };
                let is_routed = |own: &str| {
                    // An upstream that names another datacenter asks for another service.
                    let asks_here = is_local || asks_locally(&proxy, own, self.datacenter);
                    asks_here && callee.asked_for.eq_ignore_ascii_case(own) && !pair.leads_to(own)
                };
                let bytes = PAIR_BYTES + 2 * (callee.service.len() + proxy.service.len());
                if service.is_some_and(is_routed) {
                    memory.add(bytes)?;
                    let targets = declared.via.entry(pair.source.clone()).or_default();
                    targets.insert(pair.clone());
                }
                let is_wanted = service.is_none_or(|own| pair.is_from(own) || pair.leads_to(own));
                if is_wanted && declared.pairs.insert(pair) {
                    memory.add(bytes)?;
                }
            }
        }
        Ok(declared)
    }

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

    /// The sidecars that can make a call of, or to, the service.
    fn sidecars(&self, selection: Option<&Selection<'_>>) -> impl Iterator<Item = Registration> {
        let is_involved = move |proxy: &Registration| {
            let related = plan::related_services(&proxy.proxy);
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

    /// The ingress gateways that are the service, or can call it. A gateway counts as soon as it
    /// has an entry.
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

/// The part of the catalog from which the pairs of a service follow. None for the whole catalog,
/// which a gateway with a wildcard needs.
pub(super) fn needed_for(entries: &EntryTables, service: &str) -> Option<Neighbourhood> {
    let mut gateways = entries.list(kind::INGRESS).into_iter();
    if gateways.any(|row| row.name.eq_ignore_ascii_case(service) && row.links_to(WILDCARD)) {
        return None;
    }
    let ways = Selection::new(entries, service).ways;
    let services = ways.into_iter().map(ServiceName::from).collect_set();
    Some(Neighbourhood {
        services,
        has_callers: true,
    })
}

/// One service, and the services through which a call can reach it.
struct Selection<'a> {
    service: &'a str,
    /// The service and all whose chains may lead to it, in lower case.
    ways: BTreeSet<String>,
}

impl<'a> Selection<'a> {
    fn new(entries: &EntryTables, service: &'a str) -> Selection<'a> {
        let names = with_dependants(entries, service);
        Selection {
            service,
            ways: names.iter().map(|name| name.to_ascii_lowercase()).collect(),
        }
    }

    fn is_reached_through(&self, name: &str) -> bool {
        self.ways.contains(&name.to_ascii_lowercase())
    }
}

/// True unless all upstreams of a proxy for this service name another datacenter.
fn asks_locally(proxy: &Registration, service: &str, datacenter: &str) -> bool {
    let mut upstreams = proxy.proxy.upstreams.iter().flatten();
    proxy.kind != ProxyKind::Sidecar
        || upstreams.any(|upstream| {
            let named = &upstream.datacenter;
            upstream.destination_name.eq_ignore_ascii_case(service)
                && (named.is_empty() || named.eq_ignore_ascii_case(datacenter))
        })
}

/// Decoding the settings of every sidecar would take most of the time in a large catalog.
fn may_have_upstreams(row: &ServiceRow) -> bool {
    row.other.0.contains("\"DestinationName\"")
}
