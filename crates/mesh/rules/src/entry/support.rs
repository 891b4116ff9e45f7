//! What an entry asks for that Tribune does not do. Invariant: none of it is ignored silently.

use std::collections::BTreeSet;

use serde_json::Value;

use super::schema::Reader;
use crate::plan::{Plan, limits};
use crate::request::template::{self, Part};
use crate::{EntryRow, Fields, kind};

/// The settings in a proxy's `Config` that have an effect.
const PROXY_SETTINGS: [&str; 10] = [
    "connect_timeout_ms",
    "protocol",
    "bind_address",
    "bind_port",
    "local_connect_timeout_ms",
    "local_request_timeout_ms",
    "max_inbound_connections",
    "envoy_prometheus_bind_addr",
    "envoy_gateway_bind_addresses",
    "envoy_gateway_no_default_bind",
];
/// The settings there, or in an upstream's, that only Envoy obeys.
const ENVOY_SETTINGS: [&str; 12] = [
    "local_idle_timeout_ms",
    "passive_health_check",
    "envoy_stats_tags",
    "envoy_stats_bind_addr",
    "envoy_stats_flush_interval",
    "envoy_stats_config_json",
    "envoy_statsd_url",
    "envoy_dogstatsd_url",
    "envoy_tracing_json",
    "envoy_extra_stats_sinks_json",
    "envoy_extra_static_clusters_json",
    "envoy_extra_static_listeners_json",
];
/// The start of a warning that does not concern Envoy.
pub const ONLY_ENVOY: &str = "Envoy obeys these settings, but Tribune's own proxy does not";

/// What the writer of an entry should know.
pub fn warnings(row: &EntryRow) -> Vec<String> {
    let missing = match &*row.kind {
        kind::EXPORTS | kind::EXPORT_RESOURCE => "cluster peering",
        "jwt-provider" => "JWT authorization in the mesh",
        "inference-gateway" => "inference gateway",
        "api-gateway"
        | "http-route"
        | "tcp-route"
        | "inline-certificate"
        | "file-system-certificate" => "API gateway",
        _ => "",
    };
    if !missing.is_empty() {
        return vec![format!("this entry is stored, but has no effect: Tribune has no {missing}")];
    }
    let (mut reader, fields) = (Reader::default(), row.fields());
    reader.read(&row.kind, &fields, "");
    reader.idle.append(&mut idle_settings(&fields));
    let mut unknown = BTreeSet::new();
    for part in header_values(&fields).into_iter().flat_map(template::parse) {
        match part {
            Part::OfEnvoy(variable) => reader.for_envoy.push(variable),
            Part::Unknown(variable) => drop(unknown.insert(variable)),
            Part::Text(_) | Part::Variable(..) => {}
        }
    }
    let mut warnings = without_effect(&reader.idle, reader.for_envoy);
    let mut plan = Plan::default();
    limits::read(fields.at("Config"), &mut plan);
    warnings.append(&mut plan.warnings);
    warnings.extend(unknown.iter().map(|variable| {
        format!("{variable} is not a known variable, so the header gets this text as it is")
    }));
    if reader.idle.iter().any(|path| path.ends_with("SDS")) {
        warnings.push("a listener that needs a certificate from SDS stays closed".to_owned());
    }
    let mut permissions = fields.list("Sources").iter().flat_map(|it| it.list("Permissions"));
    if permissions.any(|it| {
        it.text("HTTP.PathExact").contains('?') || it.text("HTTP.PathPrefix").contains('?')
    }) {
        warnings.push("a path with `?` matches no request: paths have no query".to_owned());
    }
    if fields.list("Sources").iter().any(|source| crate::intention::needs_jwt(&fields, source)) {
        warnings.push(
            "Tribune cannot verify a JWT here, so intentions that need one deny all traffic"
                .to_owned(),
        );
    }
    warnings
}

/// The values that an entry gives to headers.
fn header_values(entry: &Value) -> Vec<&str> {
    let of_routes = entry.list("Routes").iter().map(|route| route.at("Destination"));
    let of_gateway = entry.list("Listeners").iter().flat_map(|listener| listener.list("Services"));
    let owners = of_routes.chain(entry.list("Splits")).chain(of_gateway);
    let changes =
        owners.flat_map(|owner| [owner.at("RequestHeaders"), owner.at("ResponseHeaders")]);
    let pairs = changes.flat_map(|changes| [changes.pairs("Set"), changes.pairs("Add")]).flatten();
    pairs.map(|(_, value)| value.text("")).collect()
}

/// The settings of a proxy, or of its defaults, whose values have no effect.
pub(crate) fn idle_settings(proxy: &Value) -> Vec<String> {
    let has_effect = |name| PROXY_SETTINGS.contains(&name) || limits::is_setting(name);
    let modes = ["Mode", "MeshGateway.Mode", "MutualTLSMode"].into_iter();
    let modes = modes.filter(|path| !["", "direct", "none", "strict"].contains(&proxy.text(path)));
    let settings = proxy.pairs("Config").into_iter().filter(|(name, _)| !has_effect(name));
    modes.map(str::to_owned).chain(settings.map(|(name, _)| format!("Config.{name}"))).collect()
}

/// What the operator of a proxy should know of its registration.
pub(crate) fn of_registration(proxy: &Value) -> Vec<String> {
    let mut idle = idle_settings(proxy);
    idle.extend(proxy.has("EnvoyExtensions").then(|| "EnvoyExtensions".to_owned()));
    for upstream in proxy.list("Upstreams") {
        let is_used = |it: &String| ["Config.limits", "Config.mesh_gateway"].contains(&&**it);
        let names = idle_settings(upstream).into_iter().filter(|it| !is_used(it));
        idle.extend(names.map(|name| format!("Upstreams.{name}")));
    }
    // Nomad sets this for every job.
    idle.retain(|path| path != "Config.envoy_stats_tags");
    idle.sort();
    idle.dedup();
    without_effect(&idle, Vec::new())
}

fn without_effect(paths: &[String], mut for_envoy: Vec<String>) -> Vec<String> {
    let needs_envoy = |path: &mut String| {
        path.split_once("Config.").is_some_and(|it| ENVOY_SETTINGS.contains(&it.1))
    };
    let mut idle = paths.to_vec();
    for_envoy.extend(idle.extract_if(.., needs_envoy));
    let all = [("these settings have no effect in this release", idle), (ONLY_ENVOY, for_envoy)];
    all.iter()
        .filter(|(_, paths)| !paths.is_empty())
        .map(|(start, paths)| format!("{start}: {}", paths.join(", ")))
        .collect()
}

/// A setting of a proxy, or of its defaults, that may restrict access and cannot be enforced.
pub(crate) fn unenforceable(proxy: &Value) -> Option<String> {
    let restricts = |it: &&Value| it.has("Required") || it.text("Name") == "builtin/ext-authz";
    let extension = proxy.list("EnvoyExtensions").iter().find(restricts);
    let setting =
        ["RateLimits", "Config.envoy_public_listener_json"].into_iter().find(|it| proxy.has(it));
    let what = extension.map(|it| format!("the Envoy extension {:?}", it.text("Name")));
    what.or(setting.map(str::to_owned))
        .map(|what| format!("{what} may restrict access, and Tribune cannot enforce it"))
}
