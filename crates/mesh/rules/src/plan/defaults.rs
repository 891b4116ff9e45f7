//! Merges `proxy-defaults` and `service-defaults` into the registration of a proxy. The more
//! specific setting wins.

use serde_json::Value;

use crate::fields::{object, or};
use crate::{EntryTables, Fields, kind};

/// The services whose entries a proxy needs: its own, and its upstreams.
pub fn related_services(proxy: &Value) -> Vec<String> {
    let upstreams = proxy
        .list("Upstreams")
        .iter()
        .filter(|it| !is_query(it))
        .map(|it| it.text("DestinationName"));
    upstreams
        .chain([proxy.text("DestinationServiceName")])
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect()
}

pub(super) fn is_query(upstream: &Value) -> bool {
    upstream.text("DestinationType") == "prepared_query"
}

/// The field `Proxy` of a service, with its defaults.
pub fn with_defaults(proxy: &Value, entries: &EntryTables) -> Value {
    let global = entries.fields(kind::PROXY_DEFAULTS, kind::GLOBAL);
    let own = entries.fields(kind::DEFAULTS, proxy.text("DestinationServiceName"));
    let mut merged = proxy.clone();
    for name in
        ["Mode", "MeshGateway", "Expose", "TransparentProxy", "AccessLogs", "EnvoyExtensions"]
    {
        if let Some(layer) = [proxy, &own, &global].into_iter().find(|layer| layer.has(name)) {
            merged.set(name, layer.at(name).clone());
        }
    }
    merged.set("Config", layered(&[global.at("Config"), &as_config(&own), proxy.at("Config")]));
    let upstreams = merged.get_mut("Upstreams").and_then(Value::as_array_mut);
    for upstream in upstreams.into_iter().flatten().filter(|it| !is_query(it)) {
        let name = upstream.text("DestinationName");
        let theirs = entries.fields(kind::DEFAULTS, name);
        let protocol = object(vec![(
            "protocol",
            or(theirs.text("Protocol"), global.text("Config.protocol")).into(),
        )]);
        let mut overrides = own.list("UpstreamConfig.Overrides").iter();
        let special = overrides
            .find(|it| it.text("Name") == name && !it.has("Peer"))
            .map(as_config)
            .unwrap_or_default();
        let general = as_config(own.at("UpstreamConfig.Defaults"));
        upstream.set("Config", layered(&[&protocol, &general, &special, upstream.at("Config")]));
    }
    merged
}

/// The fields of an entry with the names that they have in `Config`.
fn as_config(fields: &Value) -> Value {
    let names = [
        ("protocol", "Protocol"),
        ("max_inbound_connections", "MaxInboundConnections"),
        ("local_connect_timeout_ms", "LocalConnectTimeoutMs"),
        ("local_request_timeout_ms", "LocalRequestTimeoutMs"),
        ("connect_timeout_ms", "ConnectTimeoutMs"),
        ("limits", "Limits"),
        ("passive_health_check", "PassiveHealthCheck"),
    ];
    object(names.map(|(name, field)| (name, fields.at(field).clone())).into())
}

pub(super) fn layered(layers: &[&Value]) -> Value {
    let mut merged = Value::Null;
    layers
        .iter()
        .flat_map(|layer| layer.pairs(""))
        .for_each(|(name, it)| merged.set(name, it.clone()));
    merged
}
