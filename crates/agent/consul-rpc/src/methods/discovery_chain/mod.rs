//! The method `DiscoveryChain.Get`: where an agent's proxies send the traffic for a service.

mod rows;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::duration::GoDuration;
use tribune_api::proxy;
use tribune_consul_wire::error::MUST_PROVIDE_SERVICE;
use tribune_consul_wire::{Reply, RpcError, msgpack};
use tribune_http_api::HttpError;
use tribune_mesh_model::EntryRow;
use tribune_mesh_model::chain::{ApiChain, ChainOverrides};
use tribune_mesh_model::codec::{Field as _, Keyword};
use tribune_mesh_model::entry::MeshGateway;
use tribune_mesh_rules::chain::ChainRequest;
use tribune_operations::mesh::chain::ChainFacts;
use tribune_state::config_entry::EntryQuery;
use tribune_state::ids::is_same_datacenter;
use tribune_state::query;

use self::rows::ChainRow;
use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[method!(LongRead, "DiscoveryChain.Get", get)];

/// The filter that no instance passes.
const NO_INSTANCE: &str = r#"Service.ID == """#;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ChainArguments {
    name: String,
    evaluate_in_datacenter: String,
    override_protocol: String,
    override_connect_timeout: GoDuration,
    override_mesh_gateway: proxy::MeshGateway,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChainReply {
    chain: ChainRow,
}

async fn get(context: Context, mut arguments: ChainArguments) -> Result<Reply, RpcError> {
    let api = &context.api;
    let service = &arguments.name;
    if service.is_empty() {
        return Err(RpcError::failed(MUST_PROVIDE_SERVICE));
    }
    api.mesh().require_enabled().map_err(HttpError::from)?;
    let which = EntryQuery::Related {
        chains: vec![service.clone()],
        destinations: Vec::new(),
    };
    let rows = context.read(query::entries(which)).await?;
    let facts = ChainFacts::read(api, &context.caller, service).await?;
    if arguments.evaluate_in_datacenter.is_empty() {
        arguments
            .evaluate_in_datacenter
            .clone_from(&api.config.node.datacenter);
    }
    let variant = format!("{arguments:?} {facts:?}");
    let home = context.home.clone();
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        let chain = compile(&arguments, &facts, rows, &home.config.node.datacenter)?;
        Ok(msgpack::encode(&ChainReply {
            chain: chain.into(),
        })?)
    };
    context.variant_reply(&rows, &variant, encode).await
}

/// Agents send their defaults as overrides. Consul 1.8.7 counts only an override that changes the
/// chain. Their hash is in the names of Envoy's clusters, which a move must not change.
fn compile(
    arguments: &ChainArguments,
    facts: &ChainFacts,
    rows: &[Arc<EntryRow>],
    agents_datacenter: &str,
) -> Result<ApiChain, HttpError> {
    let service = &arguments.name;
    let datacenter = &arguments.evaluate_in_datacenter;
    let with = |overrides| -> Result<ApiChain, HttpError> {
        let request = ChainRequest {
            service,
            subset: "",
            datacenter,
            overrides,
        };
        let mut chain = facts.compile(rows, &request)?;
        adapt_targets(&mut chain, agents_datacenter);
        Ok(chain)
    };
    let none = ChainOverrides::default;
    let plain = with(none())?;
    let has_effect = |overrides: ChainOverrides| -> Result<bool, HttpError> {
        Ok(overrides.is_set()
            && ApiChain {
                customization_hash: String::new(),
                ..with(overrides)?
            } != plain)
    };
    let protocol = Keyword::parse(&arguments.override_protocol.to_lowercase());
    let connect_timeout = arguments.override_connect_timeout;
    let mesh_gateway = MeshGateway {
        mode: Keyword::parse(&arguments.override_mesh_gateway.mode),
    };
    let mut counted = none();
    if has_effect(ChainOverrides {
        protocol: protocol.clone(),
        ..none()
    })? {
        counted.protocol = protocol;
    }
    if has_effect(ChainOverrides {
        connect_timeout,
        ..none()
    })? {
        counted.connect_timeout = connect_timeout;
    }
    if has_effect(ChainOverrides {
        mesh_gateway: mesh_gateway.clone(),
        ..none()
    })? {
        counted.mesh_gateway = mesh_gateway;
    }
    if counted.is_set() {
        with(counted)
    } else {
        Ok(plain)
    }
}

/// Version 1.8 leaves it to the server which targets need a mesh gateway. It also knows no peers,
/// and would call the local service of the same name.
fn adapt_targets(chain: &mut ApiChain, agents_datacenter: &str) {
    for target in chain.targets.values_mut() {
        if !target.peer.is_empty() {
            target.subset.filter = NO_INSTANCE.to_owned();
        } else if is_same_datacenter(&target.datacenter, agents_datacenter) {
            target.mesh_gateway = MeshGateway::default();
        }
    }
}
