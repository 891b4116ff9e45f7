//! Reads Traefik's routers for HTTP and TCP. `read` reads one router: first what it matches
//! (`read_matching`), then where it leads (`complete`). `routes` turns an instance's routers into
//! routes. Reading an option removes it, so that `complete` can refuse whatever is left.
//!
//! What becomes of a faulty router depends on what is known about its requests:
//! - They are unknown, as with an invalid rule: `read_matching` fails, and the router is dropped.
//! - They are known: the route is *closed* (by `Part::Closed` or `Action::Closed`) and answers 503,
//!   so that they do not fall through to a less protected route.
//! - They seem to be all requests (`Router::unbounded_rule`): `guard_routes` narrows the route.

use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use super::matchers::{Syntax, Translator};
use super::middlewares;
use super::names::{Protocol, name_and_provider, normalized};
use super::options::Options;
use crate::model::{
    Action, Condition, DeclaredRoute, Effect, Origin, Part, Priority, Problem, Target, TlsNeeds,
    Transport,
};
use crate::settings::TlsOptions;
use crate::tags::reader::{Reader, invalid, shortened};

/// A route whose list of listeners is empty applies to all of them.
const ALL_LISTENERS: Vec<String> = Vec::new();

/// A Traefik router that has been read, with the route that it declares.
pub(super) struct Router {
    pub route: DeclaredRoute,
    /// Set if the rule is *unbounded*: it seems to match every request, because Tribune cannot
    /// evaluate the matchers that narrow it down. The value is the problem with the first of them.
    ///
    /// Such a router is kept only if it has middlewares, which may restrict access. It answers 503,
    /// so that requests cannot bypass them through the instance's other routers.
    unbounded_rule: Option<Problem>,
}

/// Reads one Traefik router. `instance_services` are the Traefik services of the same instance and
/// protocol.
///
/// Warns and returns `None` if it is unclear which requests the router is for, for example because
/// its rule is invalid. For the one exception, see `Router::unbounded_rule`.
pub(super) fn read(
    reader: &Reader<'_>,
    protocol: Protocol,
    name: &str,
    mut options: Options<'_>,
    instance_services: &[String],
) -> Option<Router> {
    let mut router = match read_matching(reader, protocol, name, &mut options) {
        Ok(router) => router,
        Err(problem) => {
            reader.warn(name, problem, Effect::Dropped);
            return None;
        }
    };
    options.skip(reader, name, &["observability"]);
    if let Err(problem) = complete(
        reader,
        &mut router.route,
        protocol,
        options,
        instance_services,
    ) {
        router.route.target = Target::Action(Action::Closed(problem));
    }
    Some(router)
}

/// Converts the Traefik routers of one service instance to routes.
pub(super) fn routes(reader: &Reader<'_>, mut routers: Vec<Router>) -> Vec<DeclaredRoute> {
    let unbounded: Vec<_> = routers
        .extract_if(.., |router| router.unbounded_rule.is_some())
        .collect();
    let mut routes: Vec<_> = routers.into_iter().map(|router| router.route).collect();
    let guards = guard_routes(reader, unbounded, &routes);
    routes.extend(guards.into_values());
    routes
}

/// Handles the routers in `unbounded`, whose rules seem to match every request because Tribune
/// cannot evaluate them. Their middlewares may restrict access, and requests must not bypass those
/// through the instance's `other_routes`. So each router becomes a *guard*: a route that matches
/// the same requests as `other_routes`, and answers 503 where it has the higher priority.
///
/// Several guards for one transport (such as HTTPS or TCP) would match the same requests, so only
/// the one with the highest priority is kept. Without other routes there is nothing to guard. The
/// routers that yield no guard are dropped with a warning.
fn guard_routes(
    reader: &Reader<'_>,
    mut unbounded: Vec<Router>,
    other_routes: &[DeclaredRoute],
) -> SortedMap<Transport, DeclaredRoute> {
    // `Priority` is ordered so that a higher priority compares as smaller. An ascending sort
    // therefore puts the router with the highest priority first.
    unbounded.order_by_key(|router| router.route.priority);
    let mut guards = SortedMap::<Transport, DeclaredRoute>::new();
    for router in unbounded {
        let mut route = router.route;
        let is_first_of_transport = !guards.contains_key(&route.transport);
        if is_first_of_transport && !other_routes.is_empty() {
            let conditions = other_routes.iter().map(|other| other.condition.clone());
            route.condition = Condition::any(conditions);
            guards.insert(route.transport, route);
            continue;
        }

        // `route` cannot be served, but its middlewares may restrict access, so its requests must
        // not fall through to an unprotected route. `guards` holds at most one route per transport,
        // which answers such requests with 503. Drop `route` and let that guard stand in for it. If
        // the two have different listeners, extend the guard to all listeners.
        if let Some(guard) = guards.get_mut(&route.transport)
            && guard.listeners != route.listeners
        {
            guard.listeners = ALL_LISTENERS;
        }
        if let Origin::Traefik { router: name, .. } = &route.origin
            && let Some(problem) = router.unbounded_rule
        {
            reader.warn(name, problem, Effect::Dropped);
        }
    }
    guards
}

/// Returns the rule for an HTTP router whose tags give none, by filling the service's name into the
/// setting `traefik_default_rule`.
pub(super) fn default_rule(reader: &Reader<'_>) -> Result<String, Problem> {
    let mut rule = String::new();
    let mut rest = reader.settings.traefik_default_rule.as_str();
    while let Some((before, after)) = rest.split_once("{{") {
        let (action, after) = after.split_once("}}").unwrap_or_default();
        rule += before;
        match action.split_whitespace().collect::<Vec<_>>().as_slice() {
            [".Name"] => rule += reader.service,
            ["lower", ".Name"] | [".Name", "|", "lower"] => rule += &reader.service.to_lowercase(),
            ["normalize", ".Name"] | [".Name", "|", "normalize"] => {
                rule += &normalized(reader.service);
            }
            _ => {
                let reason =
                    "use only {{ .Name }}, {{ lower .Name }} and {{ normalize .Name }} here";
                return Err(invalid("traefik_default_rule", reason));
            }
        }
        rest = after;
    }
    Ok(rule + rest)
}

/// Reads the options that decide which requests a router matches: its rule, priority, entry points
/// and `tls`. The route's middlewares and target are filled in later, by `complete`.
///
/// An invalid option usually makes the route answer 503, so that its requests do not reach a less
/// protected route. If those requests are unknown, for example because the rule or the list of
/// entry points is invalid, this function fails instead.
fn read_matching(
    reader: &Reader<'_>,
    protocol: Protocol,
    name: &str,
    options: &mut Options<'_>,
) -> Result<Router, Problem> {
    let rule = read_rule(reader, protocol, options)?;
    let mut parts = Vec::new();
    let syntax = value_or_close(read_syntax(options), &mut parts);

    let option = options.name("rule");
    let mut translator = Translator {
        reader,
        option,
        protocol,
        syntax,
        warnings: Vec::new(),
        untested: None,
    };
    let condition = translator.translate(&rule)?;
    let unbounded_rule = match translator.untested {
        Some(problem) => close_for_unknown_matcher(problem, &condition, options, &mut parts)?,
        None => None,
    };
    for problem in translator.warnings {
        reader.warn(name, problem, Effect::Served);
    }

    let explicit_priority = value_or_close(options.number("priority"), &mut parts);
    let is_tcp_catch_all =
        protocol == Protocol::Tcp && condition == Condition::ALWAYS && unbounded_rule.is_none();
    let priority = match explicit_priority {
        // As in Traefik, a priority of 0 means that none is set.
        Some(0) | None => default_priority(&rule, is_tcp_catch_all),
        Some(priority) => priority,
    };

    let entry_points = options.list("entrypoints")?;
    let listeners = if entry_points.is_empty() {
        reader.settings.traefik_default_listeners.clone()
    } else {
        entry_points.into_iter().map(shortened).collect()
    };
    let transport = match read_transport(protocol, options, &mut parts) {
        Transport::HttpOrHttps if reader.settings.traefik_https_needs_tls => Transport::Http,
        transport => transport,
    };
    if transport == Transport::Tcp && tests_host(&condition) {
        let reason = "a server name needs TLS, so add the option tls, or use HostSNI(`*`)";
        return Err(invalid(&options.name("rule"), reason));
    }
    let route = DeclaredRoute {
        origin: Origin::Traefik {
            service: reader.service.to_owned(),
            router: shortened(name),
        },
        priority: Priority::traefik(priority),
        listeners,
        transport,
        condition,
        tls: TlsNeeds {
            wants_acme: transport.terminates_tls(),
            ..TlsNeeds::default()
        },
        parts,
        // A placeholder: `complete` sets the target.
        target: Target::Service(String::new()),
    };
    Ok(Router {
        route,
        unbounded_rule,
    })
}

/// Makes a route answer 503 because its rule has a matcher that Tribune cannot evaluate. Such a
/// matcher is assumed to match, so `condition` may match too many requests, and the route must not
/// forward any.
///
/// Returns `Some(problem)` if the route matches every request and must be narrowed later, so that
/// it does not block other services. Returns `None` if the route can be used as it is.
///
/// # Errors
/// Fails, which drops the router, if the route would match every request and has no middlewares. A
/// router with middlewares is kept, because dropping it could let requests bypass an access
/// restriction.
fn close_for_unknown_matcher(
    problem: Problem,
    condition: &Condition,
    options: &Options<'_>,
    parts: &mut Vec<Part>,
) -> Result<Option<Problem>, Problem> {
    let matches_everything = *condition == Condition::ALWAYS;
    // Tribune cannot evaluate this router's rule, so its route will answer 503. If the route
    // matches every request, it would block all services, so drop the router. But middlewares may
    // restrict access, and dropping a router that has some could expose the instance through its
    // other routes. Keep such a router: `guard_routes` later narrows it to the requests that those
    // routes match, so that it does not block everything.
    if matches_everything && !options.has("middlewares") {
        return Err(problem);
    }
    let unbounded_rule = matches_everything.then(|| problem.clone());
    parts.push(Part::Closed(problem));
    Ok(unbounded_rule)
}

/// Reads the text of a router's rule. A TCP router must have one, while an HTTP router has a
/// default.
fn read_rule(
    reader: &Reader<'_>,
    protocol: Protocol,
    options: &mut Options<'_>,
) -> Result<String, Problem> {
    match protocol {
        Protocol::Tcp => Ok(options.required("rule")?.to_owned()),
        Protocol::Http => match options.text("rule")? {
            Some(rule) => Ok(rule.to_owned()),
            None => default_rule(reader),
        },
    }
}

/// Returns the value of an option. If the option is invalid, returns `None` and records the problem
/// in `parts`, which makes the route answer 503.
fn value_or_close<T>(option: Result<Option<T>, Problem>, parts: &mut Vec<Part>) -> Option<T> {
    match option {
        Ok(value) => value,
        Err(problem) => {
            parts.push(Part::Closed(problem));
            None
        }
    }
}

/// Returns the priority of a router that sets none, which is the length of its rule. As in Traefik,
/// the higher number wins. A TCP router that matches every connection gets -1, so that more
/// specific routers are tried first.
fn default_priority(rule: &str, is_tcp_catch_all: bool) -> i64 {
    if is_tcp_catch_all {
        -1
    } else {
        i64::try_from(rule.len()).unwrap_or(i64::MAX)
    }
}

/// Reads the option `ruleSyntax`. Returns `None` if the router does not choose a version.
fn read_syntax(options: &mut Options<'_>) -> Result<Option<Syntax>, Problem> {
    match options.text("rulesyntax")? {
        None | Some("default") => Ok(None),
        Some("v2") => Ok(Some(Syntax::V2)),
        Some("v3") => Ok(Some(Syntax::V3)),
        Some(_) => Err(options.expected("rulesyntax", "v2 or v3")),
    }
}

/// Decides from a router's `tls` options which kind of traffic it accepts, such as HTTPS only or
/// TLS passthrough. An invalid option is recorded in `parts`, which makes the route answer 503.
fn read_transport(
    protocol: Protocol,
    options: &mut Options<'_>,
    parts: &mut Vec<Part>,
) -> Transport {
    // Any option below `tls` turns TLS on, unless the router also has `tls=false`.
    let mut has_tls = options.has("tls");
    match options.optional_flag("tls") {
        Ok(Some(false)) => has_tls = false,
        Ok(_) => {}
        Err(problem) => parts.push(Part::Closed(problem)),
    }
    if protocol == Protocol::Http {
        return if has_tls {
            Transport::Https
        } else {
            Transport::HttpOrHttps
        };
    }

    let is_passthrough = match options.flag("tls.passthrough") {
        Ok(is_passthrough) => is_passthrough,
        Err(problem) => {
            parts.push(Part::Closed(problem));
            false
        }
    };
    if !has_tls {
        Transport::Tcp
    } else if is_passthrough {
        Transport::TlsPassthrough
    } else {
        Transport::TlsTerminated
    }
}

/// Reads the remaining options of a router into its route: TLS domains, middlewares and service.
fn complete(
    reader: &Reader<'_>,
    route: &mut DeclaredRoute,
    protocol: Protocol,
    mut options: Options<'_>,
    instance_services: &[String],
) -> Result<(), Problem> {
    // The name of the certificate resolver is ignored, because the balancer has only one ACME CA.
    // It is read only so that it does not count as an unknown option.
    options.text("tls.certresolver")?;
    let tls_options = options.text("tls.options")?.map(name_and_provider);
    if route.transport.terminates_tls() {
        let name = tls_options.map_or("default", |(name, _provider)| name);
        let demands = match reader.settings.tls_options.get(name) {
            Some(demands) => *demands,
            None if name == "default" => TlsOptions::default(),
            None => {
                return Err(Problem::UnknownSettingEntry {
                    setting: "tls_options",
                    name: shortened(name),
                });
            }
        };
        route.tls.needs_tls13 = demands.needs_tls13;
        route.tls.needs_client_certificate = demands.needs_client_certificate;
    }
    for (key, mut domain) in options.take_below("tls").into_named() {
        if key.to_ascii_lowercase().starts_with("domains[") {
            let names = domain.list("main")?.into_iter().chain(domain.list("sans")?);
            route.tls.domains.extend(names.map(str::to_ascii_lowercase));
        }
        domain.finish()?;
    }

    for name in options.list("middlewares")? {
        route.parts.push(middlewares::reference(protocol, name));
    }

    let service = options.text("service")?.map(name_and_provider);
    route.target = match (service, instance_services) {
        (Some((name, None)), _) => Target::Service(protocol.qualified(&shortened(name))),
        // Traefik's built-in service `noop@internal` answers every request with 418.
        (Some(("noop", Some("internal"))), _) if protocol == Protocol::Http => {
            Target::Action(Action::Respond {
                status: 418,
                body: String::new(),
            })
        }
        (Some(_), _) => return Err(options.expected("service", "a service that tags define")),
        (None, [only]) => Target::Service(only.clone()),
        (None, _) => return Err(options.expected("service", "one of the instance's services")),
    };
    options.refuse(&["parentrefs"])?;
    options.finish()
}

/// Returns true if any part of the condition depends on the host name.
fn tests_host(condition: &Condition) -> bool {
    match condition {
        Condition::Host(_) | Condition::HostRegex(_) => true,
        Condition::All(parts) | Condition::Any(parts) => parts.iter().any(tests_host),
        Condition::Not(inner) => tests_host(inner),
        _ => false,
    }
}
