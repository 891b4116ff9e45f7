//! Where the plan of a proxy takes the calls that it makes.

use std::collections::BTreeSet;

use tribune_mesh_model::Protocol;
use tribune_mesh_model::condition::{RequestCondition, TextTest};
use tribune_mesh_model::plan::{Listener, Plan, Role, Route, Site, SourceKind, Target};
use tribune_ordering::Order as _;

/// The way through one listener to a service.
#[derive(Debug, PartialEq)]
pub struct Way {
    pub port: u16,
    pub protocol: Protocol,
    /// The service that the client asks for, if that is another one whose chain leads here.
    pub through: Option<String>,
    /// Each gets a part of the traffic, and has its targets in the order of failover.
    pub choices: Vec<Vec<Target>>,
}

/// A route that some request can take.
struct LiveRoute<'a> {
    listener: &'a Listener,
    site: &'a Site,
    route: &'a Route,
}

impl Way {
    /// The way of the calls that ask for a service, or else of the ones that end there.
    pub fn find(plan: &Plan, service: &str) -> Option<Way> {
        let routes = live_routes(plan);
        let ends_there = |target: &&Target| target.source.name.eq_ignore_ascii_case(service);
        let asked = routes
            .iter()
            .find(|live| live.route.service.eq_ignore_ascii_case(service));
        let first = asked.or_else(|| {
            routes.iter().find(|live| {
                live.choices(plan)
                    .flatten()
                    .any(|target| ends_there(&target))
            })
        })?;
        let of_client = routes.iter().filter(|live| {
            live.listener.address == first.listener.address
                && live.route.service == first.route.service
        });
        let all = of_client.flat_map(|live| live.choices(plan));
        let mut choices: Vec<Vec<Target>> = match asked {
            Some(_) => all
                .map(|failover| failover.into_iter().cloned().collect())
                .collect(),
            None => all
                .flatten()
                .filter(ends_there)
                .map(|target| vec![target.clone()])
                .collect(),
        };
        let names = |failover: &Vec<Target>| {
            failover
                .iter()
                .map(|target| target.server_name.clone())
                .collect::<Vec<_>>()
        };
        choices.order_by_cached_key(names);
        choices.dedup_by_key(|failover| names(failover));
        Some(Way {
            port: first.listener.address.rsplit(':').next()?.parse().ok()?,
            protocol: first.site.protocol,
            through: asked.is_none().then(|| first.route.service.clone()),
            choices,
        })
    }
}

/// The services of the mesh that a proxy may call. Their intentions decide on its calls. A split
/// without a weight counts, since a rollout is about to give it one.
pub fn callees(plan: &Plan) -> BTreeSet<Callee<'_>> {
    let mut callees = BTreeSet::new();
    for LiveRoute { route, .. } in live_routes(plan) {
        let targets = route.splits.iter().flat_map(|split| plan.targets_of(split));
        let in_mesh = targets.filter(|target| target.source.kind == SourceKind::Mesh);
        callees.extend(in_mesh.map(|target| Callee {
            service: &target.source.name,
            datacenter: &target.source.datacenter,
            asked_for: &route.service,
        }));
    }
    callees
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Callee<'a> {
    pub service: &'a str,
    pub datacenter: &'a str,
    /// The service whose chain leads there, which may be the same.
    pub asked_for: &'a str,
}

impl<'a> LiveRoute<'a> {
    fn choices(&self, plan: &'a Plan) -> impl Iterator<Item = Vec<&'a Target>> + use<'a> {
        let splits = self.route.splits.iter().filter(|split| split.weight > 0);
        splits.map(|split| plan.targets_of(split).collect())
    }
}

/// No request gets past a route of its host that takes all.
fn live_routes(plan: &Plan) -> Vec<LiveRoute<'_>> {
    let mut live = Vec::new();
    let is_outbound = |own: &&Listener| own.role == Role::Upstream || own.role.is_ingress();
    for listener in plan.listeners.iter().filter(is_outbound) {
        for site in &listener.sites {
            let mut served_hosts = BTreeSet::<&str>::new();
            for route in &site.routes {
                if !served_hosts.contains(route.host.as_str()) {
                    live.push(LiveRoute {
                        listener,
                        site,
                        route,
                    });
                }
                if takes_all(&route.condition.condition()) {
                    served_hosts.insert(route.host.as_str());
                }
            }
        }
    }
    live
}

fn takes_all(
    RequestCondition {
        path,
        methods,
        headers,
        parameters,
    }: &RequestCondition,
) -> bool {
    let is_any_path =
        path.test == TextTest::Present || path.test == TextTest::Prefix("/".to_owned());
    is_any_path && methods.is_empty() && headers.is_empty() && parameters.is_empty()
}
