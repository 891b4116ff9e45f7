//! Merges `proxy-defaults` and `service-defaults` into the registration of a proxy. The more
//! specific setting wins.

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

pub(super) fn is_query(upstream: &Upstream) -> bool {
    upstream.destination_type == "prepared_query"
}

/// Returns the `Proxy` field of a service, merged with `service-defaults` and `proxy-defaults`.
pub fn with_defaults(proxy: &ConnectProxy, entries: &EntryTables) -> ConnectProxy {
    let global = entries.proxy_defaults();
    let service = entries.find_or_empty::<ServiceDefaults>(&proxy.destination_service_name);
    let mut merged = proxy.clone();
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
    merged.expose.paths.take_if(|paths| paths.is_empty());
    inherit(
        &mut merged.expose,
        &[&service.expose, &global.expose],
        Into::into,
    );
    let transparent = [&service.transparent_proxy, &global.transparent_proxy];
    inherit(&mut merged.transparent_proxy, &transparent, Into::into);
    inherit(&mut merged.access_logs, &[&global.access_logs], Into::into);
    merged
        .envoy_extensions
        .take_if(|extensions| extensions.is_empty());
    let extensions = [&service.envoy_extensions, &global.envoy_extensions];
    inherit(&mut merged.envoy_extensions, &extensions, |all| {
        Some(all.iter().map(Into::into).collect())
    });

    let of_service = config_of(&[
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
    ]);
    merged.config = layered([
        global.raw_config(),
        of_service,
        merged.config.unwrap_or_default(),
    ]);

    let upstreams = merged.upstreams.iter_mut().flatten();
    for upstream in upstreams.filter(|upstream| !is_query(upstream)) {
        let of_upstream = entries.find_or_empty::<ServiceDefaults>(&upstream.destination_name);
        upstream.config = upstream_config(
            upstream,
            &service,
            &of_upstream.protocol.or(global.protocol()),
        );
    }
    merged
}

/// If `field` is empty, fills it from the first of `layers` that is set.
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
    let given = caller.upstream_config.as_ref();
    let general = given.and_then(|given| given.defaults.as_ref());
    let mut overrides = given.into_iter().flat_map(|given| &given.overrides);
    let specific = overrides
        .find(|settings| settings.name == upstream.destination_name && settings.peer.is_empty());
    layered([
        config_of(&[("protocol", protocol)]),
        general.map(config_of_override).unwrap_or_default(),
        specific.map(config_of_override).unwrap_or_default(),
        upstream.config.clone().unwrap_or_default(),
    ])
}

fn config_of_override(settings: &UpstreamOverride) -> RawConfig {
    config_of(&[
        ("protocol", &settings.protocol),
        ("connect_timeout_ms", &settings.connect_timeout_ms),
        ("limits", &settings.limits),
        ("passive_health_check", &settings.passive_health_check),
    ])
}

/// Builds the `Config` map of a proxy or an upstream. Each item of `fields` gives a key, and the
/// field of a configuration entry that supplies its value. Fields that are not set are skipped.
fn config_of(fields: &[(&str, &dyn Field)]) -> RawConfig {
    let given = fields.iter().filter(|(_, field)| field.is_shown());
    given
        .map(|(key, field)| ((*key).to_owned(), codec::encode(*field)))
        .collect()
}

/// Merges several `Config` maps. A key in a later layer replaces the same key in an earlier layer,
/// even if the two are spelled differently. Returns `None` if the result is empty.
fn layered(layers: impl IntoIterator<Item = RawConfig>) -> Option<RawConfig> {
    let mut merged = RawConfig::new();
    for layer in layers {
        merged.retain(|key, _| {
            layer.contains_key(key) || layer.keys().all(|new| !is_same_field(key, new))
        });
        merged.extend(layer);
    }
    if merged.is_empty() {
        None
    } else {
        Some(merged)
    }
}
