//! Compiles a discovery chain by following a service's configuration entries to all its targets.
//!
//! A call passes through three stages. The service's router picks a route. Splitters divide the
//! route's traffic into *splits*. For each split, resolvers follow redirects to a *target* (a
//! service, a subset and a datacenter) and add its failover targets.
//!
//! Entries can refer to each other in cycles, and nested splitters multiply, so `Compiler` limits
//! the depth, the number of steps and the memory of a chain.

use std::collections::BTreeMap;
use std::sync::Arc;

use tribune_api::duration::GoDuration;
use tribune_mesh_model::codec::{Field as _, Keyword};
use tribune_mesh_model::entry::{
    Failover, HttpMatch, Redirect, RouteDestination, RouteMatch, ServiceDefaults, ServiceResolver,
    ServiceRoute, ServiceRouter, ServiceSplitter, StoredEntries as _, Subset,
};
use tribune_mesh_model::{EntryTables, Protocol, WILDCARD, size};
use tribune_sorted::SortedMap;

use super::{Chain, ChainError, ChainRequest, ChainRoute, ChainSplit, ChainTarget, chain_protocol};
use crate::or as or_if_empty;

const CONNECT_TIMEOUT: GoDuration = GoDuration::from_secs(5);
/// The maximum number of resolvers or splitters that a chain may pass through in a row.
pub(super) const DEPTH_MAX: usize = 32;
/// The maximum number of routes, splits and redirects in one chain. Nested splitters multiply them.
pub(super) const STEPS_MAX: usize = 4096;
/// The memory limit for one whole discovery chain. It covers the decoded configuration entries, and
/// the parts of them that are copied into the chain's routes, splits and redirects.
pub(super) const CHAIN_BYTES_MAX: usize = 16 << 20;
/// The memory estimate of a discovery chain counts each target's id this many times. The chain
/// holds several copies of the service, subset and datacenter names that make up the id.
const TARGET_ID_COPIES: usize = 4;

/// Compiles the discovery chain of a service.
///
/// # Errors
/// Fails if the entries contradict each other, or if the chain exceeds a limit.
pub fn compile(entries: &EntryTables, request: &ChainRequest<'_>) -> Result<Chain, ChainError> {
    compile_within(entries, request, CHAIN_BYTES_MAX)
}

/// Compiles a discovery chain with the memory limit `bytes_max`. Agents pass their own limit when
/// they configure a proxy, because configuration entries that are already stored may exceed
/// `CHAIN_BYTES_MAX`, the limit for new writes.
pub(crate) fn compile_within(
    entries: &EntryTables,
    request: &ChainRequest<'_>,
    bytes_max: usize,
) -> Result<Chain, ChainError> {
    let ChainRequest {
        service,
        subset,
        datacenter,
        ..
    } = *request;
    let mut compiler = Compiler {
        bytes_max,
        ..Compiler::new(entries, request)
    };
    let start = ChainTarget {
        service: service.to_owned(),
        subset: subset.to_owned(),
        datacenter: datacenter.to_owned(),
        ..ChainTarget::default()
    };

    let uses_router = subset.is_empty() && compiler.caller_speaks_http();
    let router = if uses_router {
        entries.find::<ServiceRouter>(service)
    } else {
        None
    };
    if router.is_some() {
        // The first service that is visited sets the protocol of the discovery chain. A router may
        // send its first route to a different service, so visit `service` before following any
        // route.
        compiler.visit_service(service)?;
        compiler.count_bytes(router.heap_bytes())?;
    }

    let mut routes = Vec::new();
    let definitions = router
        .iter()
        .flat_map(|router| router.routes.iter().cloned());
    for definition in definitions.chain([default_route(service)]) {
        routes.push(compiler.route(&start, definition)?);
    }

    let services_protocol = compiler.protocol.unwrap_or_default();
    let needs_http = router.is_some() || routes.iter().any(|route| route.splitter.is_some());
    if needs_http && !services_protocol.is_http() {
        return Err(ChainError::NeedsHttp {
            chain: service.to_owned(),
            protocol: services_protocol,
        });
    }
    // The caller speaks the protocol of the chain's services, unless the request overrides it. An
    // unknown override counts as TCP.
    let caller_protocol = request.overrides.protocol.or(services_protocol.into());
    Ok(Chain {
        protocol: caller_protocol.known().unwrap_or_default(),
        has_router: router.is_some(),
        routes,
        targets: compiler.targets,
    })
}

/// Returns the last route of every chain, which sends all remaining requests to `service` itself.
fn default_route(service: &str) -> ServiceRoute {
    let http = HttpMatch {
        path_prefix: "/".to_owned(),
        ..HttpMatch::default()
    };
    let destination = RouteDestination {
        service: service.to_owned(),
        namespace: "default".to_owned(),
        partition: "default".to_owned(),
        ..RouteDestination::default()
    };
    ServiceRoute {
        matcher: Some(RouteMatch { http: Some(http) }),
        destination: Some(destination),
    }
}

struct Compiler<'a> {
    entries: &'a EntryTables,
    request: &'a ChainRequest<'a>,
    /// The protocol from the `proxy-defaults` entry.
    global_protocol: Keyword<Protocol>,
    /// A cache of the decoded entries by service name, so that each entry is decoded only once.
    decoded: SortedMap<String, Arc<ServiceEntries>>,
    /// The protocol of the services visited so far. All services in a chain must have the same one.
    protocol: Option<Protocol>,
    /// The targets that have been reached so far, by id.
    targets: BTreeMap<String, ChainTarget>,
    /// How many times the compiler has visited a service, counting repeats. Compilation fails once
    /// this exceeds `STEPS_MAX`.
    steps: usize,
    /// The estimated memory that the chain takes so far.
    bytes: usize,
    bytes_max: usize,
}

struct ServiceEntries {
    defaults: Option<ServiceDefaults>,
    splitter: Option<Arc<ServiceSplitter>>,
    resolver: Arc<ServiceResolver>,
}

impl<'a> Compiler<'a> {
    fn new(entries: &'a EntryTables, request: &'a ChainRequest<'a>) -> Compiler<'a> {
        Compiler {
            entries,
            request,
            global_protocol: entries.proxy_defaults().protocol().to_lowercase(),
            decoded: SortedMap::new(),
            protocol: None,
            targets: BTreeMap::new(),
            steps: 0,
            bytes: 0,
            bytes_max: CHAIN_BYTES_MAX,
        }
    }

    /// Adds `bytes` to the estimated memory that the compiled discovery chain needs, and fails if
    /// the total exceeds the limit.
    ///
    /// Call this whenever the compiler clones data of unlimited size, such as header rules or the
    /// service name of a splitter or redirect. With nested splitters, the same data can be cloned a
    /// great many times.
    fn count_bytes(&mut self, bytes: usize) -> Result<(), ChainError> {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            return Err(ChainError::TooLarge(self.request.service.to_owned()));
        }
        Ok(())
    }

    /// Returns the configuration entries of a service, and decodes them on first use. Their size is
    /// added to `self.bytes`, the memory used to compile this discovery chain. The next call of
    /// `count_bytes` checks that total against the memory limit.
    fn entries_of(&mut self, service: &str) -> Arc<ServiceEntries> {
        let decoded = self.decoded.entry(service.to_owned()).or_insert_with(|| {
            let defaults: Option<ServiceDefaults> = self.entries.find(service);
            let splitter: Option<ServiceSplitter> = self.entries.find(service);
            let resolver: ServiceResolver = self.entries.find_or_empty(service);
            self.bytes +=
                size::of_field(&defaults) + splitter.heap_bytes() + size::of_field(&resolver);
            Arc::new(ServiceEntries {
                defaults,
                splitter: splitter.map(Arc::new),
                resolver: resolver.into(),
            })
        });
        decoded.clone()
    }

    /// Returns false if the request overrides the protocol with one that is not HTTP. Such a caller
    /// bypasses routers and splitters.
    fn caller_speaks_http(&self) -> bool {
        let given = &self.request.overrides.protocol;
        !given.is_set() || given.known().is_some_and(Protocol::is_http)
    }

    /// Records a visit of `service`. The first visit sets the protocol of the discovery chain, and
    /// later ones must match it. Each visit counts towards `STEPS_MAX`.
    fn visit_service(&mut self, service: &str) -> Result<(), ChainError> {
        let entries = self.entries_of(service);
        let found = chain_protocol(entries.defaults.as_ref(), &self.global_protocol);
        let chain = self.request.service;
        let wanted = *self.protocol.get_or_insert(found);
        if found != wanted {
            let chain = chain.to_owned();
            let service = service.to_owned();
            return Err(ChainError::MixedProtocols {
                chain,
                service,
                found,
                wanted,
            });
        }
        self.steps += 1;
        if self.steps > STEPS_MAX {
            Err(ChainError::TooLong(chain.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Compiles one route of the service `start`, down to its splits and their targets.
    fn route(
        &mut self,
        start: &ChainTarget,
        definition: ServiceRoute,
    ) -> Result<ChainRoute, ChainError> {
        let target = match &definition.destination {
            Some(destination) => next_target(start, &destination.service, &destination.subset),
            None => start.clone(),
        };
        let outer_splitters: &[&str] = &[];
        let splitter = self
            .splitter_of(&target, outer_splitters)
            .map(|_| target.service.clone());
        let splits = self.splits(target, outer_splitters)?;
        // A proxy's configuration stores the route's header changes in each of its splits, so count
        // them against the memory limit once per split.
        let header_bytes = definition.destination.as_ref().map_or(0, |to| {
            to.request_headers.heap_bytes() + to.response_headers.heap_bytes()
        });
        self.count_bytes(size::of_field(&definition) + splits.len() * header_bytes)?;
        Ok(ChainRoute {
            definition,
            splitter,
            splits,
        })
    }

    /// Returns the `service-splitter` entry that applies to `target`, if any.
    ///
    /// Splitters can be nested, and `outer` lists the services whose splitters the traffic has
    /// already passed. If a splitter sends traffic to its own service, that traffic is not split
    /// again.
    fn splitter_of(
        &mut self,
        target: &ChainTarget,
        outer: &[&str],
    ) -> Option<Arc<ServiceSplitter>> {
        let is_split_to_itself = outer.last().copied() == Some(target.service.as_str());
        let applies = self.caller_speaks_http() && target.subset.is_empty() && !is_split_to_itself;
        let entries = self.entries_of(&target.service);
        if applies {
            entries.splitter.clone()
        } else {
            None
        }
    }

    /// Follows the splitters from `target`, and flattens them into a single list of splits. `outer`
    /// lists the services of the splitters that lead here.
    fn splits(
        &mut self,
        target: ChainTarget,
        outer: &[&str],
    ) -> Result<Vec<ChainSplit>, ChainError> {
        let Some(splitter) = self.splitter_of(&target, outer) else {
            let targets = self.resolve_with_failover(target)?;
            return Ok(vec![ChainSplit {
                definitions: Vec::new(),
                percent: 100.0,
                targets,
            }]);
        };
        let path = [outer, &[&target.service]].concat();
        if outer.contains(&target.service.as_str()) {
            return Err(ChainError::SplitterCycle(
                path.into_iter().map(str::to_owned).collect(),
            ));
        } else if path.len() > DEPTH_MAX {
            return Err(ChainError::TooDeep(self.request.service.to_owned()));
        }
        self.count_bytes(target.service.len())?;
        let mut splits = Vec::new();
        for definition in splitter.splits.iter() {
            let next = next_target(&target, &definition.service, &definition.subset);
            for mut split in self.splits(next, &path)? {
                split.percent *= definition.weight.as_f64() / 100.0;
                self.count_bytes(size::of_field(definition))?;
                split.definitions.insert(0, definition.clone());
                splits.push(split);
            }
        }
        Ok(splits)
    }

    /// Resolves a target, and returns its id followed by the ids of its failover targets.
    fn resolve_with_failover(&mut self, target: ChainTarget) -> Result<Vec<String>, ChainError> {
        let target = self.resolve(target)?;
        let mut ids = vec![target.id()];
        let failovers = &target.resolver.failover;
        if let Some(failover) = failovers.get(&target.subset).or(failovers.get(WILDCARD)) {
            for other in failover_targets(&target, failover) {
                let id = self.resolve(other)?.id();
                if !ids.contains(&id) {
                    ids.push(id);
                }
            }
        }
        Ok(ids)
    }

    /// Follows redirects and default subsets, and adds the resulting target to the chain.
    fn resolve(&mut self, target: ChainTarget) -> Result<ChainTarget, ChainError> {
        let mut target = self.follow_redirects(target)?;
        let entries = self.entries_of(&target.service);
        check_target(&target, entries.defaults.as_ref())?;

        target.connect_timeout = self.connect_timeout(&target.resolver);

        let resolver = &target.resolver;
        let id_bytes = target.id().len();
        let filter_bytes = resolver
            .subsets
            .get(&target.subset)
            .map_or(0, Subset::heap_bytes);
        let balancer_bytes = resolver.load_balancer.heap_bytes();
        self.count_bytes(TARGET_ID_COPIES * id_bytes + filter_bytes + balancer_bytes)?;
        self.targets.insert(target.id(), target.clone());
        Ok(target)
    }

    /// Returns a target's connect timeout: the request's, or else the resolver's, or the default.
    fn connect_timeout(&self, resolver: &ServiceResolver) -> GoDuration {
        let requested_timeout = self.request.overrides.connect_timeout;
        if requested_timeout.0 > 0 {
            requested_timeout
        } else if resolver.connect_timeout.0 > 0 {
            resolver.connect_timeout
        } else {
            CONNECT_TIMEOUT
        }
    }

    /// Follows the redirects in `service-resolver` entries, starting at `target`, and returns the
    /// final target. The result carries the resolver entry of its service. If it has no subset, it
    /// gets that resolver's default subset.
    ///
    /// If a redirect leads to a peer cluster, the target there is returned with an empty resolver,
    /// because local entries do not apply to a peer's services.
    fn follow_redirects(&mut self, mut target: ChainTarget) -> Result<ChainTarget, ChainError> {
        let mut path = Vec::new();
        while target.peer.is_empty() {
            self.visit_service(&target.service)?;
            let is_cycle = path.contains(&target.id());
            path.push(target.id());
            if is_cycle {
                return Err(ChainError::RedirectCycle(path));
            } else if path.len() > DEPTH_MAX {
                return Err(ChainError::TooDeep(self.request.service.to_owned()));
            }
            self.count_bytes(target.service.len())?;
            let resolver = self.entries_of(&target.service).resolver.clone();
            let next = resolver.redirect.as_ref().map(|to| redirected(&target, to));
            match next.filter(|next| next.id() != target.id()) {
                Some(next) => target = next,
                None => {
                    let subset = or_if_empty(&target.subset, &resolver.default_subset).to_owned();
                    return Ok(ChainTarget {
                        subset,
                        resolver,
                        ..target
                    });
                }
            }
        }
        Ok(target)
    }
}

/// Fails if the target's subset is not defined, or if an external service (one with `ExternalSNI`)
/// has redirects, subsets or failover.
fn check_target(
    target: &ChainTarget,
    defaults: Option<&ServiceDefaults>,
) -> Result<(), ChainError> {
    let ChainTarget {
        service,
        subset,
        resolver,
        ..
    } = target;
    if !subset.is_empty() && !resolver.subsets.contains_key(subset) {
        return Err(ChainError::UnknownSubset {
            service: service.clone(),
            subset: subset.clone(),
        });
    }
    if defaults.is_none_or(|defaults| defaults.external_sni.is_empty()) {
        return Ok(());
    }
    let what = if resolver.redirect.is_some() {
        "redirects"
    } else if !resolver.subsets.is_empty() {
        "subsets"
    } else if !resolver.failover.is_empty() {
        "failover"
    } else {
        return Ok(());
    };
    Err(ChainError::External {
        service: service.clone(),
        what,
    })
}

/// Returns the failover targets of `target`: first those in `failover.targets`, and then one for
/// each of `failover.datacenters`. If both lists are empty, returns a single target made from
/// `failover.service` and `failover.subset`.
fn failover_targets(
    target: &ChainTarget,
    failover: &Failover,
) -> impl Iterator<Item = ChainTarget> {
    let named = || next_target(target, &failover.service, &failover.subset);
    let listed = failover.targets.iter().map(|to| redirected(target, to));
    let in_datacenters = failover.datacenters.iter().map(move |name| ChainTarget {
        datacenter: name.clone(),
        ..named()
    });
    let has_no_list = failover.targets.is_empty() && failover.datacenters.is_empty();
    let fallback = if has_no_list { Some(named()) } else { None };
    listed.chain(in_datacenters).chain(fallback)
}

/// Returns the target to which a route or a split sends the traffic for `from`. An empty `service`
/// keeps the current service. An empty `subset` keeps the current subset if the service stays.
fn next_target(from: &ChainTarget, service: &str, subset: &str) -> ChainTarget {
    let service = or_if_empty(service, &from.service);
    let inherited_subset = if service == from.service {
        &*from.subset
    } else {
        ""
    };
    ChainTarget {
        service: service.to_owned(),
        subset: or_if_empty(subset, inherited_subset).to_owned(),
        datacenter: from.datacenter.clone(),
        ..ChainTarget::default()
    }
}

fn redirected(from: &ChainTarget, to: &Redirect) -> ChainTarget {
    ChainTarget {
        datacenter: or_if_empty(&to.datacenter, &from.datacenter).to_owned(),
        peer: to.peer.clone(),
        ..next_target(from, &to.service, &to.subset)
    }
}
