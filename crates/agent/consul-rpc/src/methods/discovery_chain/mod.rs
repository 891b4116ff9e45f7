//! The method `DiscoveryChain.Get`: where an agent's proxies send the traffic for a service.
//!
//! The answer, a discovery chain, is compiled from the service's configuration entries. The request
//! may override the chain's protocol, connect timeout and mesh gateway mode.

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
use tribune_mesh_rules::discovery_chain::ChainRequest;
use tribune_operations::mesh::chain::ChainFacts;
use tribune_state::config_entry::EntryQuery;
use tribune_state::ids::is_same_datacenter;
use tribune_state::query;

use self::rows::ChainRow;
use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[method!(LongRead, "DiscoveryChain.Get", get)];

/// A filter expression that matches no service instance.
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

    let entry_query = EntryQuery::Related {
        chains: vec![service.clone()],
        destinations: Vec::new(),
    };
    let rows = context.read(query::entries(entry_query)).await?;
    let facts = ChainFacts::read(api, &context.caller, service).await?;
    if arguments.evaluate_in_datacenter.is_empty() {
        arguments
            .evaluate_in_datacenter
            .clone_from(&api.config.node.datacenter);
    }

    // The encoded reply is cached and reused for other calls that read the same `rows`. `variant`
    // is the cache key, so it must contain everything else that the reply depends on.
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

/// Compiles a discovery chain. Like Consul 1.8.7, this ignores each override in the request (such
/// as the protocol) that would not change the result.
///
/// Agents send even their default settings as overrides, and the names of Envoy's clusters contain
/// a hash of the applied overrides. Applying all of them would therefore rename those clusters
/// during a migration from Consul.
fn compile(
    arguments: &ChainArguments,
    facts: &ChainFacts,
    rows: &[Arc<EntryRow>],
    agents_datacenter: &str,
) -> Result<ApiChain, HttpError> {
    let compiler = ChainCompiler {
        arguments,
        facts,
        rows,
        agents_datacenter,
    };
    let without_overrides = compiler.compile(ChainOverrides::default())?;
    let mut effective = ChainOverrides::default();

    let protocol = Keyword::parse(&arguments.override_protocol.to_lowercase());
    let only_protocol = ChainOverrides {
        protocol: protocol.clone(),
        ..ChainOverrides::default()
    };
    if compiler.has_effect(only_protocol, &without_overrides)? {
        effective.protocol = protocol;
    }

    let connect_timeout = arguments.override_connect_timeout;
    let only_connect_timeout = ChainOverrides {
        connect_timeout,
        ..ChainOverrides::default()
    };
    if compiler.has_effect(only_connect_timeout, &without_overrides)? {
        effective.connect_timeout = connect_timeout;
    }

    let mesh_gateway = MeshGateway {
        mode: Keyword::parse(&arguments.override_mesh_gateway.mode),
    };
    let only_mesh_gateway = ChainOverrides {
        mesh_gateway: mesh_gateway.clone(),
        ..ChainOverrides::default()
    };
    if compiler.has_effect(only_mesh_gateway, &without_overrides)? {
        effective.mesh_gateway = mesh_gateway;
    }

    if effective.is_set() {
        compiler.compile(effective)
    } else {
        Ok(without_overrides)
    }
}

/// Holds the inputs for compiling one service's discovery chain. A request may override settings of
/// the chain, such as its protocol. The chain is compiled with and without each override, to find
/// out which overrides make a difference.
struct ChainCompiler<'a> {
    arguments: &'a ChainArguments,
    facts: &'a ChainFacts,
    rows: &'a [Arc<EntryRow>],
    agents_datacenter: &'a str,
}

impl ChainCompiler<'_> {
    fn compile(&self, overrides: ChainOverrides) -> Result<ApiChain, HttpError> {
        let request = ChainRequest {
            service: &self.arguments.name,
            subset: "",
            datacenter: &self.arguments.evaluate_in_datacenter,
            overrides,
        };
        let mut chain = self.facts.compile(self.rows, &request)?;
        adapt_targets(&mut chain, self.agents_datacenter);
        Ok(chain)
    }

    /// Returns true if applying `overrides` changes the discovery chain. `plain` is the chain that
    /// was compiled without any overrides. The comparison ignores `customization_hash`, which is a
    /// hash of the overrides themselves and so always differs.
    fn has_effect(&self, overrides: ChainOverrides, plain: &ApiChain) -> Result<bool, HttpError> {
        if !overrides.is_set() {
            return Ok(false);
        }
        let mut chain = self.compile(overrides)?;
        chain.customization_hash = String::new();
        Ok(chain != *plain)
    }
}

/// Adapts the targets of a discovery chain for agents of Consul 1.8, in two ways:
///
/// - These agents use a mesh gateway whenever a target specifies one. So the gateway setting is
///   cleared for targets in the agent's own datacenter.
/// - They do not support cluster peering, and would mistake a peer's service for the local one of
///   the same name. So a target in a peer cluster gets a filter that matches no instance.
fn adapt_targets(chain: &mut ApiChain, agents_datacenter: &str) {
    for target in chain.targets.values_mut() {
        if !target.peer.is_empty() {
            target.subset.filter = NO_INSTANCE.to_owned();
        } else if is_same_datacenter(&target.datacenter, agents_datacenter) {
            target.mesh_gateway = MeshGateway::default();
        }
    }
}
