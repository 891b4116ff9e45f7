//! Traefik's tags, such as `traefik.http.routers.web.rule=Host(...)`, in the syntax of its versions
//! 2 and 3. A bad tag closes only its own route; the table decides what becomes of its instance.
//!
//! Source: Traefik 2.11 and 3.7, "Consul Catalog"; the recordings in `testdata/tags`.

mod headers;
mod matchers;
mod middlewares;
mod names;
mod options;
mod protection;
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

/// The tags below `http` or `tcp`, by the names that they define.
struct Section<'a> {
    protocol: Protocol,
    routers: SortedMap<String, Options<'a>>,
    middlewares: SortedMap<String, Options<'a>>,
    services: SortedMap<String, Options<'a>>,
    /// The names in misspelled tags such as `http.router.NAME.rule`, with their problems.
    strays: Vec<(String, Problem)>,
}

/// What holds for all the routers and services of an instance.
struct Instance {
    /// The name of the router and the service that no tag names.
    default_name: String,
    is_mesh: bool,
}

pub(super) fn read(reader: &Reader<'_>, tags: &[String], declared: &mut Declarations) {
    let mut all = Options::of_tags(reader, tags);
    let instance = match Instance::read(reader, &mut all) {
        Ok(Some(instance)) => instance,
        Ok(None) => return,
        Err(problem) => return reader.warn("", problem, Effect::Dropped),
    };
    let mut http = Section::read(Protocol::Http, all.take_below("http"));
    let mut tcp = Section::read(Protocol::Tcp, all.take_below("tcp"));
    typos::check_prefixes(reader, tags);
    typos::check_routers(reader, &http.routers);
    let udp = all.take_below("udp");
    if !udp.is_empty() {
        reader.warn("", Problem::Unsupported(udp.name("")), Effect::Dropped);
    }
    let is_only_other = http.is_empty() && !(tcp.is_empty() && udp.is_empty());
    let is_version1 = http.routers.is_empty() && (all.has("frontend") || all.has("frontends"));
    if is_version1 {
        declared.routes.extend(version1::closed_route(
            reader,
            &instance.default_name,
            &mut all,
        ));
    } else if !is_only_other && http.routers.is_empty() {
        let name = &instance.default_name;
        let router = Options::of_tags(reader, &[]).take_below(&format!("http.routers.{name}"));
        http.routers.insert(name.clone(), router);
    }
    if !is_version1 {
        // In a misspelled section, such as `https`, these were meant to protect a router.
        let strays = all.take_unknown("middlewares");
        if !tcp.is_empty() {
            tcp.strays.extend(strays.iter().cloned());
        }
        http.strays.extend(strays);
        for (name, problem) in all.take_unknown("rule") {
            // A misspelled section loses its router. A rule for Traefik 1 next to a newer router
            // is harmless.
            let is_leftover = name.eq_ignore_ascii_case("frontend");
            let effect = if is_leftover {
                Effect::Served
            } else {
                Effect::Dropped
            };
            reader.warn(&name, problem, effect);
        }
        all.problems()
            .for_each(|problem| reader.warn("", problem, Effect::Served));
    }
    if !is_only_other {
        http.declare(reader, &instance, declared);
    }
    if !tcp.is_empty() {
        tcp.declare(reader, &instance, declared);
    }
}

impl Instance {
    /// None if the instance does not ask for routes.
    fn read(reader: &Reader<'_>, all: &mut Options<'_>) -> Result<Option<Instance>, Problem> {
        match all.optional_flag("enable")? {
            Some(true) => {}
            Some(false) => return Ok(None),
            None if all.is_empty() => return Ok(None),
            None if reader.settings.traefik_enable_by_default => {}
            None => {
                let reason = "it is missing; add this tag with the value true, or set the \
                              balancer's traefik_enable_by_default";
                return Err(all.invalid("enable", reason));
            }
        }
        let is_mesh = all.flag("consulcatalog.connect")?;
        let is_canary = all.flag("consulcatalog.canary")?;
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

    /// The instances that define a Traefik service of this name.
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
        for (_, other) in options.into_named() {
            for (name, stray) in other.into_named() {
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
        let mut own_services = Vec::new();
        if services.is_empty() {
            let name = protocol.qualified(&instance.default_name);
            let backend = instance.backend(reader.service, &name);
            declared
                .services
                .insert(name.clone(), Action::Forward(Forward::to(backend)));
            own_services.push(name);
        }
        for (name, options) in services {
            let qualified = protocol.qualified(&name);
            let backend = instance.backend(reader.service, &qualified);
            let action = services::read(reader, protocol, &name, options, backend);
            declared
                .services
                .insert(qualified.clone(), action.unwrap_or_else(Action::Closed));
            own_services.push(qualified);
        }
        let names: Vec<_> = routers.keys().cloned().collect();
        let mut read = Vec::new();
        for (name, options) in routers {
            // A stray tag that names no router may be meant for any of them.
            let concerns = |stray: &str| {
                stray.eq_ignore_ascii_case(&name)
                    || !names.iter().any(|other| other.eq_ignore_ascii_case(stray))
            };
            let closing = strays.iter().find(|(stray, _)| concerns(stray));
            let router = routers::read(reader, protocol, &name, options, &own_services);
            read.extend(router.map(|mut router| {
                let closed = closing.map(|(_, problem)| Part::Closed(problem.clone()));
                router.route.parts.splice(..0, closed);
                router
            }));
        }
        declared.routes.extend(routers::routes(reader, read));
        for (name, problem) in strays.into_iter().filter(|_| names.is_empty()) {
            reader.warn(&name, problem, Effect::Dropped);
        }
    }
}
