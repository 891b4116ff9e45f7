//! Answers questions about a proxy's plan: which services the proxy can call, and by which route.
//!
//! A plan is the configuration that an agent computes for a mesh proxy. Each of its listeners has
//! sites (one for each service behind the listener), and each site has routes. A route divides its
//! traffic among splits, and each split lists its targets in failover order.

use std::collections::BTreeSet;

use tribune_mesh_model::Protocol;
use tribune_mesh_model::condition::{RequestCondition, TextTest};
use tribune_mesh_model::plan::{Listener, Plan, Role, Route, Site, SourceKind, Target};
use tribune_ordering::Order as _;

/// How a proxy's calls reach a service through one of its listeners.
#[derive(Clone, Debug, PartialEq)]
pub struct CallPath {
    pub port: u16,
    pub protocol: Protocol,
    /// The upstream that the application calls, if that differs from the destination. For example,
    /// this is `api` if calls to `api` are routed to the destination `api-v2`.
    pub through: Option<String>,
    /// One list for each traffic split. Each list holds the split's targets in failover order.
    ///
    /// If the proxy reaches the destination only through another upstream's routes (`through`), the
    /// failover order was configured for that upstream and does not apply. This then holds only the
    /// destination's targets, each in a list of its own.
    pub choices: Vec<Vec<Target>>,
}

/// A route that a request can reach, because no earlier route for its host matches everything.
pub struct LiveRoute<'a> {
    pub listener: &'a Listener,
    pub site: &'a Site,
    route: &'a Route,
}

impl CallPath {
    /// Returns the first of the paths that [`CallPath::all`] finds.
    pub fn find(plan: &Plan, service: &str) -> Option<CallPath> {
        CallPath::all(plan, service).into_iter().next()
    }

    /// Returns a path for each listener through which a proxy calls `service`. These are the
    /// listeners with a route for `service` itself. If there is none, they are those with a route
    /// for another service that sends its traffic to `service`.
    pub fn all(plan: &Plan, service: &str) -> Vec<CallPath> {
        let routes = live_routes(plan);
        let mut leading_there: Vec<&LiveRoute<'_>> =
            routes.iter().filter(|live| live.is_for(service)).collect();
        if leading_there.is_empty() {
            leading_there.extend(routes.iter().filter(|live| live.ends_at(plan, service)));
        }
        leading_there.dedup_by_key(|live| &live.listener.address);
        leading_there
            .into_iter()
            .filter_map(|chosen| CallPath::along(plan, &routes, chosen, service))
            .collect()
    }

    /// Builds the path to `service` that starts with `chosen`, which is one of the plan's `routes`.
    fn along(
        plan: &Plan,
        routes: &[LiveRoute<'_>],
        chosen: &LiveRoute<'_>,
        service: &str,
    ) -> Option<CallPath> {
        let is_wanted_service = |target: &&Target| target.source.name.eq_ignore_ascii_case(service);
        let through = (!chosen.is_for(service)).then(|| chosen.route.service.clone());

        // The listener of the chosen route may have more routes for the same upstream, for example
        // for other HTTP paths. Include their targets too.
        let sibling_routes = routes.iter().filter(|live| {
            live.listener.address == chosen.listener.address
                && live.route.service == chosen.route.service
        });
        let splits = sibling_routes.flat_map(|live| live.targets_by_split(plan));
        let mut choices: Vec<Vec<Target>> = if through.is_none() {
            splits
                .map(|failover| failover.into_iter().cloned().collect())
                .collect()
        } else {
            // The proxy reaches `service` only through the routes of a different service. Keep just
            // the targets that belong to `service`. Put each into a list of its own, because the
            // routes' failover order was configured for the other service.
            splits
                .flatten()
                .filter(is_wanted_service)
                .map(|target| vec![target.clone()])
                .collect()
        };
        // Several routes may lead to the same targets. Sorting lets `dedup_by_key` find the
        // repeats.
        choices.order_by_cached_key(|failover| server_names(failover));
        choices.dedup_by_key(|failover| server_names(failover));

        let port_text = chosen.listener.address.rsplit(':').next()?;
        Some(CallPath {
            port: port_text.parse().ok()?,
            protocol: chosen.site.protocol,
            through,
            choices,
        })
    }
}

fn server_names(targets: &[Target]) -> Vec<String> {
    targets
        .iter()
        .map(|target| target.server_name.clone())
        .collect()
}

/// Returns the mesh services to which a proxy's routes lead, whether or not intentions allow the
/// calls. A service behind a traffic split with weight zero is included, because a rollout may
/// raise that weight at any time.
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

/// A mesh service that a proxy may call.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Callee<'a> {
    pub service: &'a str,
    pub datacenter: &'a str,
    /// The service that the client asks for. It differs from `service` if the discovery chain
    /// routes the calls to another service.
    pub asked_for: &'a str,
}

impl<'a> LiveRoute<'a> {
    /// True if the route's clients ask for `service`, wherever their calls are then sent.
    fn is_for(&self, service: &str) -> bool {
        self.route.service.eq_ignore_ascii_case(service)
    }

    /// True if one of the route's targets consists of instances of `service`.
    fn ends_at(&self, plan: &'a Plan, service: &str) -> bool {
        let mut targets = self.targets_by_split(plan).flatten();
        targets.any(|target| target.source.name.eq_ignore_ascii_case(service))
    }

    /// Returns the targets of each split that gets traffic, in failover order.
    pub fn targets_by_split(
        &self,
        plan: &'a Plan,
    ) -> impl Iterator<Item = Vec<&'a Target>> + use<'a> {
        let splits = self.route.splits.iter().filter(|split| split.weight > 0);
        splits.map(|split| plan.targets_of(split).collect())
    }
}

/// Returns the routes of the upstream and ingress listeners that a request can reach. A route is
/// unreachable if an earlier route for the same host matches every request.
pub fn live_routes(plan: &Plan) -> Vec<LiveRoute<'_>> {
    let mut live = Vec::new();
    let is_outbound =
        |listener: &&Listener| listener.role == Role::Upstream || listener.role.is_ingress();
    for listener in plan.listeners.iter().filter(is_outbound) {
        for site in &listener.sites {
            let mut hosts_with_catch_all = BTreeSet::<&str>::new();
            for route in &site.routes {
                if !hosts_with_catch_all.contains(route.host.as_str()) {
                    live.push(LiveRoute {
                        listener,
                        site,
                        route,
                    });
                }
                if matches_every_request(&route.condition.condition()) {
                    hosts_with_catch_all.insert(route.host.as_str());
                }
            }
        }
    }
    live
}

fn matches_every_request(condition: &RequestCondition) -> bool {
    let RequestCondition {
        path,
        methods,
        headers,
        parameters,
    } = condition;
    let is_any_path =
        path.test == TextTest::Present || path.test == TextTest::Prefix("/".to_owned());
    is_any_path && methods.is_empty() && headers.is_empty() && parameters.is_empty()
}
