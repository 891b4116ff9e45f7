//! Reads Traefik's tags, such as `traefik.http.routers.web.rule=Host(...)`, in the syntax of
//! Traefik 2 and 3. A bad tag affects only its own route. That route is *closed* (it answers 503),
//! is left out (`Effect::Dropped`), or works with a warning (`Effect::Served`). The routing table
//! decides later whether the whole instance is left out.
//!
//! Reading an option removes it from its `Options`, so whatever remains at the end is unknown. A
//! *stray* is an unknown tag that may have been meant to protect a router, so each router that it
//! may refer to answers 503. `Section::strays` says which tags count.
//!
//! Source: Traefik 2.11 and 3.7, "Consul Catalog"; the recordings in `testdata/tags`.

mod headers;
mod matchers;
mod middlewares;
mod names;
mod options;
mod protection;
mod response_steps;
mod routers;
mod rule;
mod services;
mod typos;
mod version1;

use tribune_sorted::SortedMap;

use self::names::{Protocol, normalized};
use self::options::Options;
pub(super) use self::options::without_prefix;
use super::reader::Reader;
use crate::model::{Action, BackendKey, Declarations, Effect, Forward, Part, Problem, Subset};

/// The subject of a warning that is not about a particular router, middleware or service.
const NO_SUBJECT: &str = "";

/// Tags for Traefik 1 that jobs often keep next to their routers. Traefik ignores them too, and
/// none of them restricts access.
const VERSION1_LEFTOVERS: [&str; 7] = [
    "backend",
    "frontend.entrypoints",
    "frontend.passhostheader",
    "frontend.rule",
    "port",
    "tags",
    "weight",
];

/// The tags below `traefik.http` or `traefik.tcp`, grouped by the router, middleware or service
/// that they define.
struct Section<'a> {
    protocol: Protocol,
    routers: SortedMap<String, Options<'a>>,
    middlewares: SortedMap<String, Options<'a>>,
    services: SortedMap<String, Options<'a>>,
    /// The misspelled tags, each as the router name in the tag and the problem to report. There are
    /// two kinds:
    ///
    /// - Any tag with an unknown word after the protocol, such as `http.router.NAME.rule`.
    /// - A `middlewares` tag outside both protocols, such as `https.routers.NAME.middlewares`.
    strays: Vec<(String, Problem)>,
}

/// The options that apply to all Traefik routers and services of one instance.
struct Instance {
    /// The name of the implicit router and Traefik service, which are used if the tags define none.
    default_name: String,
    is_mesh: bool,
}

/// Adds the routes, middlewares and services that the tags of one instance define to `declared`.
pub(super) fn read(reader: &Reader<'_>, tags: &[String], declared: &mut Declarations) {
    let mut options = Options::of_tags(reader, tags);
    match Instance::read_if_enabled(reader, &mut options) {
        Ok(Some(instance)) => read_enabled(reader, tags, &instance, options, declared),
        Ok(None) => {}
        Err(problem) => reader.warn(NO_SUBJECT, problem, Effect::Dropped),
    }
}

/// Reads the tags of an instance that asks for routes. `options` holds the Traefik tags that are
/// left after the instance-wide options have been read.
///
/// The instance is served over HTTP unless it has only TCP or UDP tags. For HTTP, it normally gets
/// an implicit router and an implicit service, each unless its tags define one.
fn read_enabled(
    reader: &Reader<'_>,
    tags: &[String],
    instance: &Instance,
    mut options: Options<'_>,
    declared: &mut Declarations,
) {
    let mut http = Section::read(Protocol::Http, options.take_below("http"));
    let mut tcp = Section::read(Protocol::Tcp, options.take_below("tcp"));
    typos::check_prefixes(reader, tags);
    typos::check_routers(reader, &http.routers);
    // These tags are for Traefik's other providers, which jobs often set next to Consul's.
    options.ignore(&["docker", "swarm"]);
    if !http.routers.is_empty() {
        options.ignore(&VERSION1_LEFTOVERS);
    }
    let udp = options.take_below("udp");
    warn_if_udp(reader, &udp);

    // Decide now whether the instance serves HTTP. `handle_unknown_tags` below may record unknown
    // tags in `http`, which would then look as if the instance had HTTP tags.
    let has_tcp_or_udp = !tcp.is_empty() || !udp.is_empty();
    let serves_http = !http.is_empty() || !has_tcp_or_udp;

    // Tags for Traefik 1 define frontends instead of routers, and are not supported. They may
    // restrict access, so the instance gets no implicit router. The hosts or paths in its frontend
    // rule answer 503 instead.
    let has_frontend = options.has("frontend") || options.has("frontends");
    let is_version1 = http.routers.is_empty() && has_frontend;
    if is_version1 {
        // Traefik 1's tags are not supported. `closed_route` builds a route that answers 503 in
        // their place, and reports them as a single problem. So they are not reported again as
        // unknown tags.
        if let Some(route) = version1::closed_route(reader, &instance.default_name, &mut options) {
            declared.routes.push(route);
        }
    } else {
        if serves_http && http.routers.is_empty() {
            http.add_implicit_router(reader, &instance.default_name);
        }
        handle_unknown_tags(reader, &mut options, &mut http, &mut tcp);
    }

    // Even without an HTTP router, the tags may define Traefik middlewares and services, which the
    // routers of other instances can refer to.
    if serves_http {
        http.declare(reader, instance, declared);
    }
    if !tcp.is_empty() {
        tcp.declare(reader, instance, declared);
    }
}

/// Warns that the tags below `traefik.udp` are not supported, if there are any.
fn warn_if_udp(reader: &Reader<'_>, udp: &Options<'_>) {
    if !udp.is_empty() {
        let problem = Problem::Unsupported(udp.name(""));
        reader.warn(NO_SUBJECT, problem, Effect::Dropped);
    }
}

/// Reports the tags that are left in `options` after all known tags have been read. An unknown tag
/// that ends in `middlewares` may have been meant to add authentication, so it also makes the
/// routers that it may refer to answer 503.
fn handle_unknown_tags(
    reader: &Reader<'_>,
    options: &mut Options<'_>,
    http: &mut Section<'_>,
    tcp: &mut Section<'_>,
) {
    // A `middlewares` tag of a misspelled protocol, such as `traefik.https`, may have been meant to
    // add authentication. Record it in `strays`, so that the routers that it may refer to answer
    // 503.
    let strays = options.take_unknown("middlewares");
    // `tcp` holds the instance's `traefik.tcp` tags. If there are none, do not add the misspelled
    // tags (`strays`) to it. The caller would take a non-empty `tcp` as a reason to declare a
    // default TCP service.
    if !tcp.is_empty() {
        tcp.strays.extend(strays.iter().cloned());
    }
    http.strays.extend(strays);
    // Find misspelled tags that end in `rule`, such as `https.routers.web.rule`. The word before
    // `rule`, here `web`, is probably the name of the router that the tag was meant for.
    for (router_name, problem) in options.take_unknown("rule") {
        // A `rule` tag of a misspelled protocol creates no route, so warn that it is missing.
        reader.warn(&router_name, problem, Effect::Dropped);
    }
    for problem in options.problems() {
        reader.warn(NO_SUBJECT, problem, Effect::Served);
    }
}

impl Instance {
    /// Reads the instance-wide options. Returns `None` if the instance does not ask for routes.
    fn read_if_enabled(
        reader: &Reader<'_>,
        options: &mut Options<'_>,
    ) -> Result<Option<Instance>, Problem> {
        match options.optional_flag("enable")? {
            Some(true) => {}
            Some(false) => return Ok(None),
            None if options.is_empty() => return Ok(None),
            None if reader.settings.traefik_enable_by_default => {}
            None => {
                let reason = "it is missing; add this tag with the value true, or set the \
                              balancer's traefik_enable_by_default";
                return Err(options.invalid("enable", reason));
            }
        }
        let is_mesh = options.optional_flag("consulcatalog.connect")?;
        let is_mesh = is_mesh.unwrap_or(reader.settings.traefik_connect_by_default);
        let is_canary = options.flag("consulcatalog.canary")?;
        let name = normalized(reader.service);
        let default_name = if is_canary {
            format!("{name}-canary")
        } else {
            name
        };
        Ok(Some(Instance {
            default_name,
            is_mesh,
        }))
    }

    /// Returns the backend for the Traefik service `name`. It consists of those instances of the
    /// Consul service `service` whose tags define `name`.
    fn backend(&self, service: &str, name: &str) -> BackendKey {
        let subset = Subset::Declared(name.to_owned());
        BackendKey {
            subset,
            is_mesh: self.is_mesh,
            ..BackendKey::of(service)
        }
    }
}

impl<'a> Section<'a> {
    fn read(protocol: Protocol, mut options: Options<'a>) -> Section<'a> {
        let routers = options.take_below("routers").into_named();
        let middlewares = options.take_below("middlewares").into_named();
        let services = options.take_below("services").into_named();
        let mut strays = Vec::new();
        // Any key that is left has the form `KIND.NAME.OPTION`, where `KIND` is probably a
        // misspelling of `routers`, `middlewares` or `services`.
        for (_, misspelled_kind) in options.into_named() {
            for (name, stray) in misspelled_kind.into_named() {
                if let Some(problem) = stray.problems().next() {
                    strays.push((name, problem));
                }
            }
        }
        Section {
            protocol,
            routers,
            middlewares,
            services,
            strays,
        }
    }

    fn is_empty(&self) -> bool {
        self.routers.is_empty()
            && self.middlewares.is_empty()
            && self.services.is_empty()
            && self.strays.is_empty()
    }

    /// Adds an HTTP router without options, for an instance whose tags define no HTTP router.
    fn add_implicit_router(&mut self, reader: &Reader<'_>, name: &str) {
        let mut no_tags = Options::of_tags(reader, &[]);
        // The instance's tags define no HTTP router, so it gets one with default options. Calling
        // `take_below` on the empty `no_tags` only gives that router the tag prefix
        // `http.routers.<name>`, which warnings about it quote.
        let router = no_tags.take_below(&format!("http.routers.{name}"));
        self.routers.insert(name.to_owned(), router);
    }

    /// Adds the middlewares, services and routers of this section to `declared`.
    fn declare(self, reader: &Reader<'_>, instance: &Instance, declared: &mut Declarations) {
        let Section {
            protocol,
            routers,
            middlewares,
            services,
            strays,
        } = self;
        for (name, options) in middlewares {
            let middleware = middlewares::read(reader, protocol, &name, options);
            declared
                .middlewares
                .insert(protocol.qualified(&name), middleware);
        }

        let instance_services = declare_services(reader, protocol, instance, services, declared);

        let router_names: Vec<_> = routers.keys().cloned().collect();
        let mut parsed_routers = Vec::new();
        for (name, options) in routers {
            let Some(mut router) =
                routers::read(reader, protocol, &name, options, &instance_services)
            else {
                // The requests that this router is for are unknown, for example because its rule is
                // invalid. It gets no route, and `routers::read` has already issued a warning.
                continue;
            };
            let stray = strays
                .iter()
                .find(|(stray_name, _)| may_concern(stray_name, &name, &router_names));
            if let Some((_, problem)) = stray {
                router.route.parts.insert(0, Part::Closed(problem.clone()));
            }
            parsed_routers.push(router);
        }
        declared
            .routes
            .extend(routers::routes(reader, parsed_routers));

        // A stray (misspelled) tag is normally reported as an error of the routers that it may
        // refer to. Without a router it would go unnoticed, so warn about it here.
        if router_names.is_empty() {
            for (name, problem) in strays {
                reader.warn(&name, problem, Effect::Dropped);
            }
        }
    }
}

/// Adds the Traefik services of one instance and protocol to `declared`, and returns their
/// qualified names.
fn declare_services(
    reader: &Reader<'_>,
    protocol: Protocol,
    instance: &Instance,
    services: SortedMap<String, Options<'_>>,
    declared: &mut Declarations,
) -> Vec<String> {
    let mut names = Vec::new();
    if services.is_empty() {
        // The tags define no Traefik service, so the instance gets an implicit one.
        let name = protocol.qualified(&instance.default_name);
        let backend = instance.backend(reader.service, &name);
        declared
            .services
            .insert(name.clone(), Action::Forward(Forward::to(backend)));
        names.push(name);
    }
    for (name, options) in services {
        let qualified = protocol.qualified(&name);
        let backend = instance.backend(reader.service, &qualified);
        let action = services::read(reader, protocol, &name, options, backend);
        declared
            .services
            .insert(qualified.clone(), action.unwrap_or_else(Action::Closed));
        names.push(qualified);
    }
    names
}

/// Decides whether a misspelled tag may have been meant to protect `router`, which
/// must then answer 503 rather than run unprotected.
///
/// `stray_name` is the router name in the misspelled tag, such as `web` in
/// `traefik.http.ruoters.web.middlewares`. If no router has that name, the tag may have been meant
/// for any of them.
fn may_concern(stray_name: &str, router: &str, all_routers: &[String]) -> bool {
    stray_name.eq_ignore_ascii_case(router)
        || !all_routers
            .iter()
            .any(|other| other.eq_ignore_ascii_case(stray_name))
}
