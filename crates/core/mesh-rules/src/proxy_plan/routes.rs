//! Turns discovery chains into the routes and the targets of a plan.
//!
//! A discovery chain says where the requests for one service go. A plan is the whole configuration
//! of one mesh proxy. In a plan, each route divides its requests among weighted splits. A split
//! lists its targets (groups of instances) in failover order, by their positions in one list that
//! all routes share. The memory of a plan is counted as it grows, and is limited.

use std::ops::RangeInclusive;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{RetryCondition, RouteDestination, UpstreamLimits};
use tribune_mesh_model::plan::{
    HeaderRules, RETRY_ON_RESET, Route, Site, Source, SourceKind, Split, Target,
};
use tribune_mesh_model::settings::UpstreamConfig;
use tribune_mesh_model::{EntryTables, Protocol, size};
use tribune_sorted::SortedMap;

use crate::discovery_chain::{
    self, Chain, ChainError, ChainRequest, ChainRoute, ChainSplit, ChainTarget, PLAN_BYTES_MAX,
    hundredths,
};

/// One proxy's configuration may use the agent's memory divided by this number, or `PLAN_BYTES_MAX`
/// if that is larger.
const AGENT_MEMORY_DIVISOR: usize = 32;

/// Collects the targets (the groups of instances that routes send traffic to) while a proxy's
/// configuration is built. It also tracks how much memory the configuration uses.
pub(super) struct Routing<'a> {
    entries: &'a EntryTables,
    /// True if connections to other proxies must use TLS 1.3.
    needs_tls13: bool,
    pub targets: Vec<Target>,
    /// The positions in `targets`, by the name of the service or query that they call.
    positions_by_name: SortedMap<String, Vec<usize>>,
    /// The estimated memory of the proxy's plan so far, which never decreases. `add` and `route_to`
    /// increase it without checking `bytes_max`, and leave that to the next call of `reserve`.
    bytes: usize,
    pub bytes_max: usize,
}

impl<'a> Routing<'a> {
    pub fn new(
        entries: &'a EntryTables,
        agent_memory_bytes: usize,
        needs_tls13: bool,
    ) -> Routing<'a> {
        let bytes_max = PLAN_BYTES_MAX.max(agent_memory_bytes / AGENT_MEMORY_DIVISOR);
        Routing {
            entries,
            needs_tls13,
            targets: Vec::new(),
            positions_by_name: SortedMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// Compiles a discovery chain. Fails if the chain needs more than half of the memory that is
    /// allowed for the proxy's whole configuration.
    pub fn compile(&self, request: &ChainRequest<'_>) -> Result<Chain, ChainError> {
        discovery_chain::compile_within(self.entries, request, self.bytes_max / 2)
    }

    /// Counts `bytes` against the memory limit of the proxy's configuration, and fails if the limit
    /// is exceeded. After one failure, all later calls fail too.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), ChainError> {
        self.count_unchecked(bytes);
        if self.is_full() {
            Err(ChainError::PlanTooLarge(self.bytes_max))
        } else {
            Ok(())
        }
    }

    pub fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Adds `bytes` to the memory estimate of the proxy's configuration, without checking the
    /// limit. If the limit is exceeded, the next call of `reserve` fails.
    fn count_unchecked(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Adds a target unless an equal one exists, and returns its position in `targets`.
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
        self.count_unchecked(size::of_target(&target));
        self.targets.push(target);
        position
    }

    /// Removes all targets after the first `count`. The memory estimate is deliberately not
    /// reduced: `is_full` must stay true for a plan that has exceeded its limit, so that the user
    /// is warned that something was left out.
    fn keep_first_targets(&mut self, count: usize) {
        for target in self.targets.drain(count..) {
            if let Some(positions) = self.positions_by_name.get_mut(&target.source.name) {
                positions.pop();
            }
        }
    }

    /// Adds `target`, and returns a route that sends all requests to it.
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
        let route_bytes = size::of_route(&route, &self.targets);
        self.count_unchecked(route_bytes);
        route
    }

    /// Builds a proxy's routes to one service or prepared query, and adds their targets to
    /// `self.targets`. On failure, `self.targets` is left as it was.
    pub fn site(
        &mut self,
        request: &ChainRequest<'_>,
        kind: SourceKind,
        config: &UpstreamConfig,
    ) -> Result<Site, ChainError> {
        let chain = match kind {
            // Configuration entries do not apply to prepared queries.
            SourceKind::PreparedQuery => {
                discovery_chain::compile(&EntryTables::default(), request)?
            }
            _ => self.compile(request)?,
        };
        let template = Target {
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

        let earlier_target_count = self.targets.len();
        let mut routes = Vec::new();
        for route in &chain.routes {
            match self.route(request, &chain, route, &template) {
                Ok(route) => routes.push(route),
                Err(error) => {
                    self.keep_first_targets(earlier_target_count);
                    return Err(error);
                }
            }
        }
        Ok(Site {
            service: request.service.to_owned(),
            protocol: chain.protocol,
            datacenter: request.datacenter.to_owned(),
            routes,
            ..Site::default()
        })
    }

    /// Converts one route of a discovery chain into a route for the proxy. `template` holds the
    /// settings, such as connection limits, that are the same for all targets of the chain.
    fn route(
        &mut self,
        request: &ChainRequest<'_>,
        chain: &Chain,
        route: &ChainRoute,
        template: &Target,
    ) -> Result<Route, ChainError> {
        let destination = route.definition.destination.clone().unwrap_or_default();
        let route_headers =
            HeaderRules::new(&destination.request_headers, &destination.response_headers);
        let mut splits = Vec::with_capacity(route.splits.len());
        for split in &route.splits {
            let targets = self.add_split_targets(chain, split, &destination, template);
            // Header rules apply from the inside out: the innermost splitter's first, and the
            // route's last.
            let splitter_headers =
                split.definitions.iter().rev().filter_map(|step| {
                    HeaderRules::new(&step.request_headers, &step.response_headers)
                });
            let headers = splitter_headers.chain(route_headers.clone()).collect();
            let split = Split {
                weight: hundredths(split.percent).into(),
                targets,
                headers,
            };
            self.reserve(size::of_split(&split, &self.targets))?;
            splits.push(split);
        }

        // `splits` has already been counted against the memory limit above. To avoid counting it
        // twice, count the route first and attach `splits` afterwards.
        let without_splits = Route {
            service: request.service.to_owned(),
            condition: route.definition.http_match(),
            prefix_rewrite: destination.prefix_rewrite.clone(),
            retries: destination.num_retries.into(),
            retry_statuses: retry_statuses(&destination),
            destination,
            ..Route::default()
        };
        self.reserve(size::of_route(&without_splits, &[]))?;
        Ok(Route {
            splits,
            ..without_splits
        })
    }

    /// Adds the targets of one split, and returns their positions in failover order. The request
    /// timeout of the route's `destination` overrides that of each target's resolver.
    fn add_split_targets(
        &mut self,
        chain: &Chain,
        split: &ChainSplit,
        destination: &RouteDestination,
        template: &Target,
    ) -> Vec<usize> {
        let mut positions = Vec::new();
        for chain_target in chain.targets_of(split) {
            let mut plan_target = target(chain_target, chain.protocol, template.clone());
            if destination.request_timeout.is_set() {
                plan_target.response_timeout = destination.request_timeout;
            }
            positions.push(self.add(plan_target));
        }
        positions
    }
}

/// Converts a target of a discovery chain into a `Target`, which tells a proxy which instances to
/// call and how. The fields that the chain does not determine are taken from `template`.
pub(super) fn target(chain_target: &ChainTarget, protocol: Protocol, template: Target) -> Target {
    let subset = chain_target.subset_definition();
    let mut balancing = chain_target
        .resolver
        .load_balancer
        .clone()
        .unwrap_or_default();
    if !protocol.is_http() {
        // A TCP connection has no headers, cookies or query parameters that could be hashed.
        balancing
            .hash_policies
            .retain(|policy| !policy.field.is_set());
    }
    let source = Source {
        kind: template.source.kind,
        name: chain_target.service.clone(),
        datacenter: chain_target.datacenter.clone(),
        filter: subset.filter,
        only_passing: subset.only_passing,
    };
    Target {
        source,
        server_name: chain_target.server_name(),
        subset: chain_target.subset.clone(),
        is_http2: protocol.is_http2(),
        connect_timeout: chain_target.connect_timeout,
        response_timeout: chain_target.resolver.request_timeout,
        balancing,
        ..template
    }
}

/// Returns a `Target` for connecting directly to a service's instances, rather than to their
/// sidecars. All other fields have default values, for the caller to fill in.
pub(super) fn in_catalog() -> Target {
    Target {
        source: Source {
            kind: SourceKind::Catalog,
            ..Source::default()
        },
        ..Target::default()
    }
}

/// Returns the limit on concurrent requests to an instance, or 0 for no limit. Without HTTP/2, each
/// request needs its own connection, so the limit on connections applies too.
fn requests_max(limits: &UpstreamLimits, protocol: Protocol) -> u64 {
    let requests = if protocol.is_http() {
        limits.max_concurrent_requests
    } else {
        None
    };
    let connections = if protocol.is_http2() {
        None
    } else {
        limits.max_connections
    };
    let given = requests
        .into_iter()
        .chain(connections)
        .filter(|limit| *limit > 0);
    given.min().unwrap_or_default().unsigned_abs()
}

/// Returns the status codes on which a route retries. Three kinds share the list, because their
/// ranges do not overlap:
///
/// - gRPC status codes, which are below 100.
/// - HTTP status codes.
/// - `RETRY_ON_RESET`, a pseudo code above them, for a request that ends without a response.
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

/// Returns the HTTP or gRPC status codes that a retry condition stands for.
fn statuses_of(condition: RetryCondition) -> Option<RangeInclusive<u64>> {
    Some(match condition {
        RetryCondition::ServerError => 500..=599,
        RetryCondition::GatewayError => 502..=504,
        RetryCondition::Reset => RETRY_ON_RESET..=RETRY_ON_RESET,
        RetryCondition::Retriable4xx => 409..=409,
        // The next five are gRPC status codes.
        RetryCondition::Cancelled => 1..=1,
        RetryCondition::DeadlineExceeded => 4..=4,
        RetryCondition::ResourceExhausted => 8..=8,
        RetryCondition::Internal => 13..=13,
        RetryCondition::Unavailable => 14..=14,
        // These failures produce no response, so no status code stands for them. The proxy retries
        // them anyway when that is safe.
        RetryCondition::ConnectFailure | RetryCondition::RefusedStream => return None,
        // No proxy in the mesh limits request rates, so this condition never occurs.
        RetryCondition::EnvoyRateLimited => return None,
    })
}
