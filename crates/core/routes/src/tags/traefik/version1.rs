//! Recognizes the tags of Traefik 1, such as `traefik.frontend.rule=Host:example.org`, which are
//! not supported. Their route answers 503, since any of the other tags may be meant to protect it.
//!
//! Source: Traefik 1.7, "Basics" and "Consul Catalog Provider".

use super::options::Options;
use crate::model::{
    Action, Condition, DeclaredRoute, Effect, Origin, Priority, Target, TlsNeeds, Transport,
};
use crate::tags::reader::{Reader, invalid, is_host_name};

/// Handles an instance with tags for Traefik 1, which are not supported. Returns a route that
/// answers 503 for the hosts and paths in its tag `frontend.rule`, since serving them could bypass
/// access restrictions in its other tags.
///
/// If the tag names no host or path, this only warns, because a route for all requests would block
/// other routes.
pub(super) fn closed_route(
    reader: &Reader<'_>,
    router: &str,
    options: &mut Options<'_>,
) -> Option<DeclaredRoute> {
    let reason = "it is for Traefik 1, so rewrite the tags as a router of Traefik 3";
    let problem = invalid(&options.name("frontend"), reason);
    let rule = options
        .text("frontend.rule")
        .ok()
        .flatten()
        .unwrap_or_default();
    let condition = Condition::all(rule.split(';').filter_map(parse_matcher));
    if condition == Condition::ALWAYS {
        reader.warn(router, problem, Effect::Dropped);
        return None;
    }
    let service = reader.service.to_owned();
    let router = router.to_owned();
    Some(DeclaredRoute {
        origin: Origin::Traefik { service, router },
        // As in Traefik, a longer rule has a higher priority.
        priority: Priority::traefik(i64::try_from(rule.len()).unwrap_or(i64::MAX)),
        listeners: Vec::new(),
        transport: Transport::HttpOrHttps,
        condition,
        tls: TlsNeeds::default(),
        parts: Vec::new(),
        target: Target::Action(Action::Closed(problem)),
    })
}

/// Parses one part of a rule, such as `Host:a.org,b.org`. Returns `None` unless it lists valid
/// hosts or paths.
fn parse_matcher(text: &str) -> Option<Condition> {
    let (name, values) = text.split_once(':')?;
    let mut alternatives = Vec::new();
    for value in values.split(',').map(str::trim) {
        let is_path = value.starts_with('/');
        let condition = match name.trim() {
            "Host" if is_host_name(value) => Condition::host(value),
            "Path" | "PathStrip" if is_path => Condition::path_exact(value),
            "PathPrefix" | "PathPrefixStrip" if is_path => Condition::path_prefix(value),
            _ => return None,
        };
        alternatives.push(condition);
    }
    Some(Condition::any(alternatives))
}
