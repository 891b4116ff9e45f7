//! Estimates the memory that tags take once they are read, and once they are routes in the table
//! and in the proxy. The estimates are generous, and the same on every balancer.

use super::index;
use crate::model::{
    Action, BackendKey, Condition, Declarations, DeclaredRoute, HostHeader, Origin, Part,
    PathMatch, Reference, Route, Split, Step, Subset, Target, TlsNeeds, ValueMatch, Warning,
};

/// Leaves out the compiled regular expressions, which the instances of a service share.
pub(super) fn of_declarations(declarations: &Declarations) -> usize {
    let Declarations {
        routes,
        middlewares,
        services,
        ..
    } = declarations;
    let mut bytes = size_of::<Declarations>();
    bytes += routes.iter().map(of_declared_route).sum::<usize>();
    for (name, middleware) in middlewares {
        bytes += of_text(name) + of_parts(&middleware.parts);
        bytes += middleware.kind.as_deref().map_or(0, of_text);
    }
    for (name, action) in services {
        bytes += of_text(name) + of_action(action);
    }
    bytes += declarations.warnings.iter().map(of_warning).sum::<usize>();
    let backends = declarations.backends().into_iter();
    DECLARATION_COPIES * bytes + backends.map(of_backend).sum::<usize>()
}

/// Leaves out the steps, which are charged while the route is put together.
pub(super) fn of_route(route: &Route) -> usize {
    let condition_bytes = of_condition(&route.condition) + of_texts(&route.listeners);
    let copy_bytes =
        condition_bytes + of_origin(&route.origin) + of_tls(&route.tls) + of_action(&route.action);
    // The counter of each limit has a copy of the condition.
    let is_limit = |step: &&Step| matches!(step, Step::RateLimit(_) | Step::InFlightLimit(_));
    let counter_bytes = route.steps.iter().filter(is_limit).count() * condition_bytes;
    let host_count = route.condition.named_hosts().len() + route.tls.domains.len();
    let key_count = index::key_count(&route.condition) + host_count * (2 + route.listeners.len());
    ROUTE_BYTES + ROUTE_COPIES * copy_bytes + counter_bytes + key_count * MAP_ENTRY_BYTES
}

/// Estimates the bytes of one more copy of a route, including its steps.
pub(super) fn of_copy(route: &Route) -> usize {
    let steps_bytes: usize = route.steps.iter().map(of_step).sum();
    (of_route(route) + steps_bytes) / ROUTE_COPIES
}

/// Estimates the bytes that one use of a step in a route needs.
pub(super) fn of_step(step: &Step) -> usize {
    let server_bytes = if matches!(step, Step::ForwardAuth(_) | Step::ErrorPages(_)) {
        BACKEND_BYTES
    } else {
        0
    };
    ROUTE_COPIES * (size_of::<Step>() + step.heap_bytes()) + server_bytes
}

pub(super) fn of_warning(warning: &Warning) -> usize {
    WARNING_COPIES * (size_of::<Warning>() + warning.to_string().len())
}

fn of_declared_route(route: &DeclaredRoute) -> usize {
    let target_bytes = match &route.target {
        Target::Action(action) => of_action(action),
        Target::Service(name) => of_text(name),
    };
    size_of::<DeclaredRoute>()
        + of_origin(&route.origin)
        + of_texts(&route.listeners)
        + of_condition(&route.condition)
        + of_tls(&route.tls)
        + of_parts(&route.parts)
        + target_bytes
}

fn of_parts(parts: &[Part]) -> usize {
    let heap_bytes = |part: &Part| match part {
        Part::Step(step) => step.heap_bytes(),
        Part::Middleware(Reference::Catalog(name) | Reference::Operator(name)) => of_text(name),
        Part::ErrorPages(pages) => Step::ErrorPages(pages.clone()).heap_bytes(),
        Part::Closed(problem) => problem.to_string().len(),
    };
    size_of_val(parts) + parts.iter().map(heap_bytes).sum::<usize>()
}

fn of_condition(condition: &Condition) -> usize {
    let heap_bytes = match condition {
        Condition::HostRegex(_) | Condition::Path(PathMatch::Regex(_)) => 0,
        Condition::Host(text)
        | Condition::Method(text)
        | Condition::Path(
            PathMatch::Exact(text) | PathMatch::Prefix(text) | PathMatch::Below(text),
        ) => of_text(text),
        Condition::Header { name, value } | Condition::Query { name, value } => match value {
            ValueMatch::Exact(text) => of_text(name) + of_text(text),
            ValueMatch::Present | ValueMatch::Regex(_) => of_text(name),
        },
        Condition::AddedHeader { value, .. } => match value {
            ValueMatch::Exact(text) => of_text(text),
            ValueMatch::Present | ValueMatch::Regex(_) => 0,
        },
        Condition::Client(networks) | Condition::Peer(networks) => size_of_val(networks.as_slice()),
        Condition::All(parts) | Condition::Any(parts) => parts.iter().map(of_condition).sum(),
        Condition::Not(inner) => of_condition(inner),
    };
    size_of::<Condition>() + heap_bytes
}

fn of_action(action: &Action) -> usize {
    let Action::Forward(forward) = action else {
        return action.to_string().len();
    };
    let mut bytes = 0;
    for split in &forward.splits {
        bytes += size_of::<Split>() + of_key(&split.backend);
        bytes += split
            .rewrites
            .iter()
            .map(|rewrite| of_text(&rewrite.to_string()))
            .sum::<usize>();
    }
    if let Some(cookie) = &forward.sticky {
        bytes += of_text(&cookie.name);
        bytes += of_texts(cookie.path.as_slice()) + of_texts(cookie.domain.as_slice());
    }
    bytes
}

/// A backend with a fixed host may need its own settings and connections for TLS.
fn of_backend(key: &BackendKey) -> usize {
    let family_bytes = if matches!(key.host, HostHeader::Fixed(_)) {
        FAMILY_BYTES
    } else {
        0
    };
    BACKEND_BYTES + family_bytes + ROUTE_COPIES * of_key(key)
}

fn of_key(key: &BackendKey) -> usize {
    let mut bytes = of_text(&key.service);
    if let Subset::Declared(name) = &key.subset {
        bytes += of_text(name);
    }
    if let HostHeader::Fixed(host) = &key.host {
        bytes += of_text(host);
    }
    bytes
}

fn of_origin(origin: &Origin) -> usize {
    match origin {
        Origin::Fabio {
            service,
            prefix: name,
        }
        | Origin::Traefik {
            service,
            router: name,
        } => of_text(service) + of_text(name),
        Origin::Settings { .. } | Origin::Fallback => 0,
    }
}

fn of_tls(tls: &TlsNeeds) -> usize {
    of_texts(&tls.domains) + of_texts(&tls.implied_hosts)
}

fn of_texts(texts: &[String]) -> usize {
    size_of_val(texts) + texts.iter().map(|text| of_text(text)).sum::<usize>()
}

fn of_text(text: &str) -> usize {
    ALLOCATION_BYTES + text.len()
}

/// The service keeps one, and the shared names another.
const DECLARATION_COPIES: usize = 2;
/// The service keeps one, the table another, and the proxy a third.
const ROUTE_COPIES: usize = 3;
/// The service keeps one, the summary another, and the report of a change a third.
const WARNING_COPIES: usize = 3;
/// The fixed parts of all copies of a route.
const ROUTE_BYTES: usize = 2048;
const BACKEND_BYTES: usize = 1024;
const FAMILY_BYTES: usize = 4096;
const MAP_ENTRY_BYTES: usize = 256;
const ALLOCATION_BYTES: usize = 16;
