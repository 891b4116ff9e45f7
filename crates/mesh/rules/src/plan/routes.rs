//! Turns discovery chains into the routes and the targets of a plan.

use std::ops::RangeInclusive;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{RetryCondition, RouteDestination, UpstreamLimits};
use tribune_mesh_model::plan::{
    HeaderRules, RETRY_ON_RESET, Route, Site, Source, SourceKind, Split, Target,
};
use tribune_mesh_model::settings::UpstreamConfig;
use tribune_mesh_model::{EntryTables, Protocol, size};
use tribune_sorted::SortedMap;

use crate::chain::{
    self, Chain, ChainError, ChainRequest, ChainRoute, ChainTarget, PLAN_BYTES_MAX, hundredths,
};

/// The targets of a plan so far, and the memory of all its parts.
pub(super) struct Routing<'a> {
    entries: &'a EntryTables,
    /// For the connections to other proxies.
    needs_tls13: bool,
    pub targets: Vec<Target>,
    /// The positions in `targets`, by the name of the service or query that they call.
    positions_by_name: SortedMap<String, Vec<usize>>,
    bytes: usize,
    pub bytes_max: usize,
}

impl<'a> Routing<'a> {
    pub fn new(
        entries: &'a EntryTables,
        agent_memory_bytes: usize,
        needs_tls13: bool,
    ) -> Routing<'a> {
        let bytes_max = PLAN_BYTES_MAX.max(agent_memory_bytes / 32);
        Routing {
            entries,
            needs_tls13,
            targets: Vec::new(),
            positions_by_name: SortedMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub fn compile(&self, request: &ChainRequest<'_>) -> Result<Chain, ChainError> {
        chain::compile_within(self.entries, request, self.bytes_max / 2)
    }

    /// Counts the memory of a further part. After an error, there is no room for any other.
    pub fn take(&mut self, bytes: usize) -> Result<(), ChainError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.is_full() {
            Err(ChainError::PlanTooLarge(self.bytes_max))
        } else {
            Ok(())
        }
    }

    pub fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Returns the position of the target.
    pub fn add(&mut self, target: Target) -> usize {
        let same_name = self
            .positions_by_name
            .entry(target.source.name.clone())
            .or_default();
        let is_equal = |position: &usize| self.targets.get(*position) == Some(&target);
        if let Some(position) = same_name.iter().copied().find(is_equal) {
            return position;
        }
        let position = self.targets.len();
        same_name.push(position);
        self.bytes = self.bytes.saturating_add(size::of_target(&target));
        self.targets.push(target);
        position
    }

    /// Removes the targets that were added after the first `count`.
    fn keep_first_targets(&mut self, count: usize) {
        for target in self.targets.drain(count..) {
            if let Some(positions) = self.positions_by_name.get_mut(&target.source.name) {
                positions.pop();
            }
        }
    }

    /// A route for all requests to one target.
    pub fn route_to(&mut self, target: Target) -> Route {
        let split = Split {
            weight: 1,
            targets: vec![self.add(target)],
            headers: Vec::new(),
        };
        let route = Route {
            splits: vec![split],
            ..Route::default()
        };
        self.bytes = self
            .bytes
            .saturating_add(size::of_route(&route, &self.targets));
        route
    }

    /// The way to the instances of a service, or to the results of a prepared query.
    pub fn site(
        &mut self,
        request: &ChainRequest<'_>,
        kind: SourceKind,
        config: &UpstreamConfig,
    ) -> Result<Site, ChainError> {
        let chain = match kind {
            SourceKind::PreparedQuery => chain::compile(&EntryTables::default(), request)?,
            _ => self.compile(request)?,
        };
        let shared = Target {
            source: Source {
                kind,
                ..Source::default()
            },
            needs_tls13: self.needs_tls13,
            requests_max: requests_max(&config.limits, chain.protocol),
            limits: config.limits.clone(),
            passive_check: config.passive_health_check.clone(),
            ..Target::default()
        };
        let known = self.targets.len();
        let routes = chain
            .routes
            .iter()
            .map(|route| self.route(request, &chain, route, &shared));
        let routes = routes.collect::<Result<_, _>>();
        Ok(Site {
            service: request.service.to_owned(),
            protocol: chain.protocol,
            datacenter: request.datacenter.to_owned(),
            routes: routes.inspect_err(|_| self.keep_first_targets(known))?,
            ..Site::default()
        })
    }

    /// `shared` has the fields that all targets of the site have in common.
    fn route(
        &mut self,
        request: &ChainRequest<'_>,
        chain: &Chain,
        route: &ChainRoute,
        shared: &Target,
    ) -> Result<Route, ChainError> {
        let destination = route.definition.destination.clone().unwrap_or_default();
        let of_route =
            HeaderRules::new(&destination.request_headers, &destination.response_headers);
        let mut splits = Vec::with_capacity(route.splits.len());
        for split in &route.splits {
            let mut targets = Vec::new();
            for found in chain.targets_of(split) {
                let mut target = target(found, chain.protocol, shared.clone());
                if destination.request_timeout.is_set() {
                    target.response_timeout = destination.request_timeout;
                }
                targets.push(self.add(target));
            }
            let of_splitters = (split.definitions.iter().rev())
                .filter_map(|step| HeaderRules::new(&step.request_headers, &step.response_headers));
            let headers = of_splitters.chain(of_route.clone()).collect();
            let split = Split {
                weight: hundredths(split.percent).into(),
                targets,
                headers,
            };
            self.take(size::of_split(&split, &self.targets))?;
            splits.push(split);
        }
        let bare = Route {
            service: request.service.to_owned(),
            condition: route.definition.http_match(),
            prefix_rewrite: destination.prefix_rewrite.clone(),
            retries: destination.num_retries.into(),
            retry_statuses: retry_statuses(&destination),
            destination,
            ..Route::default()
        };
        self.take(size::of_route(&bare, &[]))?;
        Ok(Route { splits, ..bare })
    }
}

/// Completes `rest` with what a chain says of a target.
pub(super) fn target(found: &ChainTarget, protocol: Protocol, rest: Target) -> Target {
    let subset = found.subset_definition();
    let mut balancing = found.resolver.load_balancer.clone().unwrap_or_default();
    if !protocol.is_http() {
        // A connection has no headers, cookies or parameters.
        balancing
            .hash_policies
            .retain(|policy| !policy.field.is_set());
    }
    let source = Source {
        kind: rest.source.kind,
        name: found.service.clone(),
        datacenter: found.datacenter.clone(),
        filter: subset.filter,
        only_passing: subset.only_passing,
    };
    Target {
        source,
        server_name: found.server_name(),
        subset: found.subset.clone(),
        is_http2: protocol.is_http2(),
        connect_timeout: found.connect_timeout,
        response_timeout: found.resolver.request_timeout,
        balancing,
        ..rest
    }
}

/// A target whose instances are the services themselves, and not their sidecars.
pub(super) fn in_catalog() -> Target {
    Target {
        source: Source {
            kind: SourceKind::Catalog,
            ..Source::default()
        },
        ..Target::default()
    }
}

/// Without HTTP/2, each request has a connection of its own. 0 for no limit.
fn requests_max(limits: &UpstreamLimits, protocol: Protocol) -> u64 {
    let requests = limits
        .max_concurrent_requests
        .filter(|_| protocol.is_http());
    let connections = limits.max_connections.filter(|_| !protocol.is_http2());
    let given = requests
        .into_iter()
        .chain(connections)
        .filter(|limit| *limit > 0);
    given.min().unwrap_or_default().unsigned_abs()
}

/// The codes of gRPC are below 100, so one list has both kinds.
fn retry_statuses(destination: &RouteDestination) -> Vec<u64> {
    let listed = destination
        .retry_on_status_codes
        .iter()
        .map(|status| u64::from(*status));
    let conditions = destination
        .retry_on
        .iter()
        .filter_map(|condition| condition.known());
    listed
        .chain(conditions.filter_map(statuses_of).flatten())
        .collect()
}

fn statuses_of(condition: RetryCondition) -> Option<RangeInclusive<u64>> {
    Some(match condition {
        RetryCondition::ServerError => 500..=599,
        RetryCondition::GatewayError => 502..=504,
        RetryCondition::Reset => RETRY_ON_RESET..=RETRY_ON_RESET,
        RetryCondition::Retriable4xx => 409..=409,
        RetryCondition::Cancelled => 1..=1,
        RetryCondition::DeadlineExceeded => 4..=4,
        RetryCondition::ResourceExhausted => 8..=8,
        RetryCondition::Internal => 13..=13,
        RetryCondition::Unavailable => 14..=14,
        // The proxy retries these whenever that is safe.
        RetryCondition::ConnectFailure | RetryCondition::RefusedStream => return None,
        // No proxy of the mesh limits rates.
        RetryCondition::EnvoyRateLimited => return None,
    })
}
