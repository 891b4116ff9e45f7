//! The tags of Traefik 1, such as `traefik.frontend.rule=Host:example.org`. Their route stays
//! closed, since any of the other tags may protect it.
//!
//! Source: Traefik 1.7, "Basics" and "Consul Catalog Provider".

use super::options::Options;
use crate::model::{
    Action, Condition, DeclaredRoute, Effect, Origin, Priority, Target, TlsNeeds, Transport,
};
use crate::tags::reader::{Reader, invalid, is_host_name};

/// None unless the rule names hosts or a path, so that the route hides nothing else.
pub(super) fn closed_route(
    reader: &Reader<'_>,
    router: &str,
    all: &mut Options<'_>,
) -> Option<DeclaredRoute> {
    let reason = "it is for Traefik 1, so rewrite the tags as a router of Traefik 3";
    let problem = invalid(&all.name("frontend"), reason);
    let rule = all.text("frontend.rule").ok().flatten().unwrap_or_default();
    let condition = Condition::all(rule.split(';').filter_map(matcher));
    if condition == Condition::ALWAYS {
        reader.warn(router, problem, Effect::Dropped);
        return None;
    }
    let service = reader.service.to_owned();
    let router = router.to_owned();
    Some(DeclaredRoute {
        origin: Origin::Traefik { service, router },
        priority: Priority::traefik(i64::try_from(rule.len()).unwrap_or(i64::MAX)),
        listeners: Vec::new(),
        transport: Transport::HttpOrHttps,
        condition,
        tls: TlsNeeds::default(),
        parts: Vec::new(),
        target: Target::Action(Action::Closed(problem)),
    })
}

fn matcher(text: &str) -> Option<Condition> {
    let (name, values) = text.split_once(':')?;
    let each = |value: &str| match name.trim() {
        "Host" if is_host_name(value) => Some(Condition::host(value)),
        _ if !value.starts_with('/') => None,
        "Path" | "PathStrip" => Some(Condition::path_exact(value)),
        "PathPrefix" | "PathPrefixStrip" => Some(Condition::path_prefix(value)),
        _ => None,
    };
    values
        .split(',')
        .map(str::trim)
        .map(each)
        .collect::<Option<Vec<_>>>()
        .map(Condition::any)
}
