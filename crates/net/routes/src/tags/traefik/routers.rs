//! Traefik's routers for HTTP and TCP. Each is one route.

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
use crate::tags::reader::{Reader, invalid, shortened};

pub(super) struct Router {
    pub route: DeclaredRoute,
    /// Set if it may be for any request, because a matcher cannot be tested.
    untested: Option<Problem>,
}

/// `own_services` are the Traefik services of the same instance and protocol. There is no router if
/// it is unclear which requests it is for, unless it may protect them.
pub(super) fn read(
    reader: &Reader<'_>,
    protocol: Protocol,
    name: &str,
    mut options: Options<'_>,
    own_services: &[String],
) -> Option<Router> {
    let router = matching(reader, protocol, name, &mut options);
    let mut router = router
        .map_err(|problem| reader.warn(name, problem, Effect::Dropped))
        .ok()?;
    options.skip(reader, name, &["observability"]);
    if let Err(problem) = complete(&mut router.route, protocol, options, own_services) {
        router.route.target = Target::Action(Action::Closed(problem));
    }
    Some(router)
}

/// The routes of an instance's routers. One that may be for any request would hide the routes of
/// every other service, so it closes only what the instance's other routers match. The highest
/// priority does that for all of a transport, since each copy of the conditions takes memory.
pub(super) fn routes(reader: &Reader<'_>, mut routers: Vec<Router>) -> Vec<DeclaredRoute> {
    let mut untested = Vec::from_iter(routers.extract_if(.., |router| router.untested.is_some()));
    untested.order_by_key(|router| router.route.priority);
    let mut routes: Vec<_> = routers.into_iter().map(|router| router.route).collect();
    let mut closing = SortedMap::<Transport, DeclaredRoute>::new();
    for Router {
        mut route,
        untested,
    } in untested
    {
        match closing.get_mut(&route.transport) {
            Some(first) if first.listeners != route.listeners => first.listeners.clear(),
            None if !routes.is_empty() => {
                route.condition = Condition::any(routes.iter().map(|own| own.condition.clone()));
                closing.insert(route.transport, route);
                continue;
            }
            _ => {}
        }
        if let (Origin::Traefik { router, .. }, Some(problem)) = (&route.origin, untested) {
            reader.warn(router, problem, Effect::Dropped);
        }
    }
    routes.extend(closing.into_values());
    routes
}

/// The rule of an HTTP router that has none.
pub(super) fn default_rule(reader: &Reader<'_>) -> Result<String, Problem> {
    let mut rule = String::new();
    let mut rest = reader.settings.traefik_default_rule.as_str();
    while let Some((before, after)) = rest.split_once("{{") {
        let (action, after) = after.split_once("}}").unwrap_or_default();
        rule += before;
        match action.split_whitespace().collect::<Vec<_>>().as_slice() {
            [".Name"] => rule += reader.service,
            ["normalize", ".Name"] | [".Name", "|", "normalize"] => {
                rule += &normalized(reader.service);
            }
            _ => {
                let reason = "use only {{ .Name }} and {{ normalize .Name }} in this setting";
                return Err(invalid("traefik_default_rule", reason));
            }
        }
        rest = after;
    }
    Ok(rule + rest)
}

/// A route that knows its requests, but not yet what to do with them.
fn matching(
    reader: &Reader<'_>,
    protocol: Protocol,
    name: &str,
    options: &mut Options<'_>,
) -> Result<Router, Problem> {
    let rule = match protocol {
        Protocol::Tcp => options.required("rule")?.to_owned(),
        Protocol::Http => match options.text("rule")? {
            Some(rule) => rule.to_owned(),
            None => default_rule(reader)?,
        },
    };
    let syntax = options.parsed("rulesyntax", "v2 or v3", |text| match text {
        "v2" => Some(Some(Syntax::V2)),
        "v3" => Some(Some(Syntax::V3)),
        other => (other == "default").then_some(None),
    });
    let mut parts = Vec::new();
    let mut or_close = |problem| parts.push(Part::Closed(problem));
    let syntax = syntax.map_err(&mut or_close).ok().flatten().flatten();
    let option = options.name("rule");
    let mut translator = Translator {
        reader,
        option,
        protocol,
        syntax,
        oddities: Vec::new(),
        untested: None,
    };
    let condition = translator.translate(&rule)?;
    let untested = translator
        .untested
        .clone()
        .filter(|_| condition == Condition::ALWAYS);
    match translator.untested {
        Some(problem) if untested.is_some() && !options.has("middlewares") => return Err(problem),
        Some(problem) => or_close(problem),
        None => {}
    }
    translator
        .oddities
        .into_iter()
        .for_each(|problem| reader.warn(name, problem, Effect::Served));
    let priority = match options.number("priority").map_err(&mut or_close) {
        Ok(Some(priority)) if priority != 0 => priority,
        _ if protocol == Protocol::Tcp && condition == Condition::ALWAYS && untested.is_none() => {
            -1
        }
        _ => i64::try_from(rule.len()).unwrap_or(i64::MAX),
    };
    let listeners = options
        .list("entrypoints")?
        .into_iter()
        .map(shortened)
        .collect();
    let has_tls = options.has("tls");
    let has_tls = options.optional_flag("tls").map_err(&mut or_close) != Ok(Some(false)) && has_tls;
    let transport = match protocol {
        Protocol::Http if has_tls => Transport::Https,
        Protocol::Http => Transport::HttpOrHttps,
        Protocol::Tcp => match options.flag("tls.passthrough").map_err(&mut or_close) {
            _ if !has_tls => Transport::Tcp,
            Ok(true) => Transport::TlsPassthrough,
            _ => Transport::TlsTerminated,
        },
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
        target: Target::Service(String::new()),
    };
    Ok(Router { route, untested })
}

fn complete(
    route: &mut DeclaredRoute,
    protocol: Protocol,
    mut options: Options<'_>,
    own_services: &[String],
) -> Result<(), Problem> {
    // The balancer has one CA, which stands in for all resolvers.
    options.text("tls.certresolver")?;
    if options
        .text("tls.options")?
        .is_some_and(|name| name_and_provider(name).0 != "default")
    {
        return Err(Problem::Unsupported(options.name("tls.options")));
    }
    for (key, mut domain) in options.take_below("tls").into_named() {
        if key.to_ascii_lowercase().starts_with("domains[") {
            let names = domain.list("main")?.into_iter().chain(domain.list("sans")?);
            route.tls.domains.extend(names.map(str::to_ascii_lowercase));
        }
        domain.finish()?;
    }
    let names = options.list("middlewares")?;
    route.parts.extend(
        names
            .into_iter()
            .map(|name| middlewares::reference(protocol, name)),
    );
    route.target = match (
        options.text("service")?.map(name_and_provider),
        own_services,
    ) {
        (Some((name, None)), _) => Target::Service(protocol.qualified(&shortened(name))),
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

fn tests_host(condition: &Condition) -> bool {
    match condition {
        Condition::Host(_) | Condition::HostRegex(_) => true,
        Condition::All(parts) | Condition::Any(parts) => parts.iter().any(tests_host),
        Condition::Not(inner) => tests_host(inner),
        _ => false,
    }
}
