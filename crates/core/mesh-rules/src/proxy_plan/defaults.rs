//! Merges `proxy-defaults` and `service-defaults` into the registration of a proxy. The more
//! specific setting wins: the registration overrides `service-defaults`, which overrides
//! `proxy-defaults`.

use tribune_api::proxy::{ConnectProxy, Upstream};
use tribune_api::schema::is_same_field;
use tribune_mesh_model::codec::{self, Field, Keyword};
use tribune_mesh_model::entry::{ServiceDefaults, StoredEntries as _, UpstreamOverride};
use tribune_mesh_model::settings::RawConfig;
use tribune_mesh_model::{EntryTables, Protocol};

/// Returns the names of a sidecar's upstream services and of its own service. The sidecar needs the
/// configuration entries of these services.
pub fn related_services(proxy: &ConnectProxy) -> Vec<String> {
    let upstreams = proxy
        .upstreams
        .iter()
        .flatten()
        .filter(|upstream| !is_query(upstream));
    let names = upstreams.map(|upstream| &upstream.destination_name);
    let names = names.chain([&proxy.destination_service_name]);
    names.filter(|name| !name.is_empty()).cloned().collect()
}

/// True if the upstream names a prepared query instead of a service.
pub(super) fn is_query(upstream: &Upstream) -> bool {
    upstream.destination_type == "prepared_query"
}

/// Returns the `Proxy` field of a service, merged with `service-defaults` and `proxy-defaults`.
pub fn with_defaults(proxy: &ConnectProxy, entries: &EntryTables) -> ConnectProxy {
    let global = entries.proxy_defaults();
    let service = entries.find_or_empty::<ServiceDefaults>(&proxy.destination_service_name);
    let mut merged = proxy.clone();
    // An empty list counts as not set, so that the defaults apply.
    merged.expose.paths.take_if(|paths| paths.is_empty());
    merged
        .envoy_extensions
        .take_if(|extensions| extensions.is_empty());

    inherit(
        &mut merged.mode,
        &[&service.mode, &global.mode],
        ToString::to_string,
    );
    inherit(
        &mut merged.mesh_gateway,
        &[&service.mesh_gateway, &global.mesh_gateway],
        Into::into,
    );
    inherit(
        &mut merged.expose,
        &[&service.expose, &global.expose],
        Into::into,
    );
    let transparent = [&service.transparent_proxy, &global.transparent_proxy];
    inherit(&mut merged.transparent_proxy, &transparent, Into::into);
    inherit(&mut merged.access_logs, &[&global.access_logs], Into::into);
    let extensions = [&service.envoy_extensions, &global.envoy_extensions];
    inherit(&mut merged.envoy_extensions, &extensions, |list| {
        Some(list.iter().map(Into::into).collect())
    });

    merged.config = merge_layers([
        global.raw_config(),
        config_of_service(&service),
        merged.config.unwrap_or_default(),
    ]);

    let upstreams = merged.upstreams.iter_mut().flatten();
    for upstream in upstreams.filter(|upstream| !is_query(upstream)) {
        let destination = entries.find_or_empty::<ServiceDefaults>(&upstream.destination_name);
        let protocol = destination.protocol.or(global.protocol());
        upstream.config = upstream_config(upstream, &service, &protocol);
    }
    merged
}

/// If `field` of a proxy's registration is empty, fills it with a default from a configuration
/// entry.
///
/// `layers` lists the possible defaults with the highest priority first, and the first one that is
/// set is used. `convert` turns that default into the Rust type that the registration uses.
fn inherit<'a, T, L>(field: &mut T, layers: &[&'a L], convert: impl Fn(&'a L) -> T)
where
    T: Default + PartialEq,
    L: Field,
{
    if *field == T::default()
        && let Some(layer) = layers.iter().find(|layer| layer.is_set())
    {
        *field = convert(layer);
    }
}

/// Merges the `Config` of an upstream. From lowest to highest priority, the layers are the upstream
/// service's protocol, the caller's defaults for all upstreams, the caller's override for this
/// upstream, and the registration.
fn upstream_config(
    upstream: &Upstream,
    caller: &ServiceDefaults,
    protocol: &Keyword<Protocol>,
) -> Option<RawConfig> {
    let configured = caller.upstream_config.as_ref();
    let for_all_upstreams = configured.and_then(|config| config.defaults.as_ref());
    let for_this_upstream = configured
        .into_iter()
        .flat_map(|config| &config.overrides)
        .find(|settings| settings.name == upstream.destination_name && settings.peer.is_empty());
    merge_layers([
        config_of(&[("protocol", protocol)]),
        for_all_upstreams
            .map(config_of_override)
            .unwrap_or_default(),
        for_this_upstream
            .map(config_of_override)
            .unwrap_or_default(),
        upstream.config.clone().unwrap_or_default(),
    ])
}

/// Returns the fields of `service-defaults` that a proxy reads from its `Config` map.
fn config_of_service(service: &ServiceDefaults) -> RawConfig {
    config_of(&[
        ("protocol", &service.protocol),
        ("max_inbound_connections", &service.max_inbound_connections),
        (
            "local_connect_timeout_ms",
            &service.local_connect_timeout_ms,
        ),
        (
            "local_request_timeout_ms",
            &service.local_request_timeout_ms,
        ),
    ])
}

/// Converts the settings that a `service-defaults` entry has for an upstream into a `Config` map.
/// They can then be merged with the `Config` map that the proxy's registration has for that
/// upstream.
fn config_of_override(settings: &UpstreamOverride) -> RawConfig {
    config_of(&[
        ("protocol", &settings.protocol),
        ("connect_timeout_ms", &settings.connect_timeout_ms),
        ("limits", &settings.limits),
        ("passive_health_check", &settings.passive_health_check),
    ])
}

/// Builds the `Config` map of a proxy or an upstream. Each item of `fields` gives a key, and the
/// field of a configuration entry that supplies its value.
///
/// Only the fields that would appear in the entry's JSON (`is_shown`) are included. That leaves out
/// the fields that the user did not specify, but keeps an optional field that was explicitly set to
/// zero.
fn config_of(fields: &[(&str, &dyn Field)]) -> RawConfig {
    let given = fields.iter().filter(|(_, field)| field.is_shown());
    given
        .map(|(key, field)| ((*key).to_owned(), codec::encode(*field)))
        .collect()
}

/// Merges several `Config` maps, given with the lowest priority first. If two maps have the same
/// key, the later map wins. Keys that differ only in case or underscores, such as `SocketPath` and
/// `socket_path`, count as the same key. Returns `None` if the result is empty.
fn merge_layers(layers: impl IntoIterator<Item = RawConfig>) -> Option<RawConfig> {
    let mut merged = RawConfig::new();
    for layer in layers {
        merged.retain(|key, _| {
            let is_respelled =
                !layer.contains_key(key) && layer.keys().any(|new| is_same_field(key, new));
            !is_respelled
        });
        merged.extend(layer);
    }
    if merged.is_empty() {
        None
    } else {
        Some(merged)
    }
}
