//! Answers a Consul agent that asks for the defaults that configuration entries set for one service
//! and its upstreams (the services that it calls). The agent merges them into the registration of
//! the service's proxy.
//!
//! Source: the calls of Consul 1.8.7. Later versions send their upstreams in a form for which there
//! is no recording, so they receive only the defaults of the service itself.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::proxy::{ConnectProxy, Expose, MeshGateway, Upstream};
use tribune_consul_wire::{Reply, RpcError, msgpack};
use tribune_mesh_model::settings::RawConfig;
use tribune_mesh_model::{EntryRow, EntryTables};
use tribune_mesh_rules::proxy_plan::with_defaults;
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use crate::Context;
use crate::methods::catalog::rows::numbers_as_floats;

/// The maximum number of upstreams in one call. A proxy listens on a local port for each upstream,
/// and no machine has that many ports to spare.
const UPSTREAMS_MAX: usize = 10_000;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ResolveArguments {
    name: String,
    #[serde(rename = "UpstreamIDs")]
    upstreams: Vec<ServiceId>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ServiceId {
    #[serde(rename = "ID")]
    name: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceConfig {
    proxy_config: Option<RawConfig>,
    #[serde(rename = "UpstreamIDConfigs")]
    upstreams: Vec<UpstreamConfig>,
    mesh_gateway: MeshGateway,
    expose: Expose,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct UpstreamConfig {
    upstream: ServiceId,
    config: RawConfig,
}

pub(super) async fn resolve(
    context: Context,
    arguments: ResolveArguments,
) -> Result<Reply, RpcError> {
    let ResolveArguments { name, upstreams } = arguments;
    if upstreams.len() > UPSTREAMS_MAX {
        return Err(RpcError::failed(format!(
            "{name:?} has more than {UPSTREAMS_MAX} upstreams"
        )));
    }

    // An upstream that the caller may not read gets no defaults. Returning an error instead would
    // fail the whole registration.
    let permissions = context.permissions().await?;
    let mut upstreams: Vec<_> = upstreams
        .into_iter()
        .map(|upstream| upstream.name)
        .collect();
    upstreams.retain(|upstream| permissions.allows(Resource::Service.read(upstream)));

    let service_names = upstreams.iter().chain([&name]).cloned().collect();
    let entry_query = EntryQuery::Related {
        chains: service_names,
        destinations: Vec::new(),
    };
    let rows = context.read(query::entries(entry_query)).await?;

    // The encoded reply is cached and reused for other calls that read the same `rows`. `variant`
    // is the cache key, so it must contain everything else that the reply depends on.
    let variant = format!("{name:?} {upstreams:?}");
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        Ok(msgpack::encode(&service_config(name, upstreams, rows))?)
    };
    let reply = context.variant_reply(&rows, &variant, encode).await?;
    // Consul's agents expect this reply to be wrapped in a MessagePack string. Some methods put a
    // prefix, such as a count, into that string. This method has none, so the argument is empty.
    reply.packed(&[])
}

/// Computes the defaults of a service and its upstreams, by applying the configuration entries to a
/// proxy that has no settings of its own.
fn service_config(name: String, upstreams: Vec<String>, rows: &[Arc<EntryRow>]) -> ServiceConfig {
    let bare_upstream = |destination_name| Upstream {
        destination_name,
        ..Upstream::default()
    };
    let bare_proxy = ConnectProxy {
        destination_service_name: name,
        upstreams: Some(upstreams.into_iter().map(bare_upstream).collect()),
        ..ConnectProxy::default()
    };
    let merged = with_defaults(&bare_proxy, &EntryTables::of(rows));

    let mut upstream_configs = Vec::new();
    for upstream in merged.upstreams.unwrap_or_default() {
        let Some(config) = upstream.config else {
            continue;
        };
        upstream_configs.push(UpstreamConfig {
            upstream: ServiceId {
                name: upstream.destination_name,
            },
            config: with_float_numbers(config),
        });
    }
    ServiceConfig {
        proxy_config: merged.config.map(with_float_numbers),
        upstreams: upstream_configs,
        mesh_gateway: merged.mesh_gateway,
        expose: merged.expose,
    }
}

/// Turns all numbers in a proxy's configuration into floats, as in the catalog's replies.
///
/// A Consul agent merges this configuration into the proxy's registration, and compares the result
/// with the catalog. It treats `1` and `1.0` as different, so it would otherwise register the proxy
/// again at every sync.
fn with_float_numbers(mut config: RawConfig) -> RawConfig {
    numbers_as_floats(&mut config);
    config
}
