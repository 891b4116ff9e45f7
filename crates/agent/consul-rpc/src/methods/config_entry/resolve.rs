//! The central defaults of one service. Its agent merges them into the registration of its proxy.
//!
//! Source: the calls of Consul 1.8.7. Later versions name their upstreams in a form that is not
//! recorded, so they get only the defaults of the service itself.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::proxy::{ConnectProxy, Expose, MeshGateway, Upstream};
use tribune_consul_wire::{Reply, RpcError, msgpack};
use tribune_mesh_model::settings::RawConfig;
use tribune_mesh_model::{EntryRow, EntryTables};
use tribune_mesh_rules::plan::with_defaults;
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use crate::Context;
use crate::methods::catalog::rows::numbers_as_floats;

/// More upstreams than a machine has ports to spare for.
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
    // An error would fail the whole registration, so an unreadable upstream only gets no defaults.
    let rights = context.rights().await?;
    let mut upstreams: Vec<_> = upstreams
        .into_iter()
        .map(|upstream| upstream.name)
        .collect();
    upstreams.retain(|upstream| rights.allows(Resource::Service.read(upstream)));
    let chains = upstreams.iter().chain([&name]).cloned().collect();
    let which = EntryQuery::Related {
        chains,
        destinations: Vec::new(),
    };
    let rows = context.read(query::entries(which)).await?;
    let variant = format!("{name:?} {upstreams:?}");
    let encode =
        move |rows: &Vec<Arc<EntryRow>>| Ok(msgpack::encode(&merge(name, upstreams, rows))?);
    context
        .variant_reply(&rows, &variant, encode)
        .await?
        .packed(&[])
}

fn merge(name: String, upstreams: Vec<String>, rows: &[Arc<EntryRow>]) -> ServiceConfig {
    let upstream = |destination_name| Upstream {
        destination_name,
        ..Upstream::default()
    };
    let bare = ConnectProxy {
        destination_service_name: name,
        upstreams: Some(upstreams.into_iter().map(upstream).collect()),
        ..ConnectProxy::default()
    };
    let merged = with_defaults(&bare, &EntryTables::of(rows));
    let upstreams = merged
        .upstreams
        .unwrap_or_default()
        .into_iter()
        .filter_map(|upstream| {
            let config = as_agents_have_it(upstream.config?);
            Some(UpstreamConfig {
                upstream: ServiceId {
                    name: upstream.destination_name,
                },
                config,
            })
        });
    ServiceConfig {
        proxy_config: merged.config.map(as_agents_have_it),
        upstreams: upstreams.collect(),
        mesh_gateway: merged.mesh_gateway,
        expose: merged.expose,
    }
}

/// The agent compares its merged registration with the catalog's, type by type.
fn as_agents_have_it(mut config: RawConfig) -> RawConfig {
    numbers_as_floats(&mut config);
    config
}
