//! The method `DiscoveryChain.Get`: where an agent's proxies send the traffic for a service.

mod rows;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::duration::GoDuration;
use tribune_api::proxy;
use tribune_http_api::HttpError;
use tribune_http_endpoints::mesh::chain::ChainFacts;
use tribune_mesh_model::EntryRow;
use tribune_mesh_model::chain::{ApiChain, ChainOverrides};
use tribune_mesh_model::codec::{Field as _, Keyword};
use tribune_mesh_model::entry::MeshGateway;
use tribune_mesh_rules::chain::ChainRequest;
use tribune_state::config_entry::EntryQuery;
use tribune_state::ids::is_same_datacenter;
use tribune_state::query;

use self::rows::ChainRow;
use crate::error::MUST_PROVIDE_SERVICE;
use crate::table::{Method, method};
use crate::{Context, Reply, RpcError, msgpack};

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
    let (api, service) = (&context.api, &arguments.name);
    if service.is_empty() {
        return Err(RpcError::failed(MUST_PROVIDE_SERVICE));
    }
    api.mesh().require_enabled().map_err(HttpError::from)?;
    let which = EntryQuery::Related { chains: vec![service.clone()], destinations: Vec::new() };
    let rows = context.read(query::entries(which)).await?;
    let facts = ChainFacts::read(api, &context.caller, service).await?;
    if arguments.evaluate_in_datacenter.is_empty() {
        arguments.evaluate_in_datacenter.clone_from(&api.config.node.datacenter);
    }
    let (variant, home) = (format!("{arguments:?} {facts:?}"), context.home.clone());
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        let mut chain = compile(&arguments, &facts, rows)?;
        adapt_targets(&mut chain, &home.config.node.datacenter);
        Ok(msgpack::encode(&ChainReply { chain: chain.into() })?)
    };
    context.variant_reply(&rows, &variant, encode).await
}

fn compile(
    arguments: &ChainArguments,
    facts: &ChainFacts,
    rows: &[Arc<EntryRow>],
) -> Result<ApiChain, HttpError> {
    let overrides = ChainOverrides {
        protocol: Keyword::Unset,
        connect_timeout: arguments.override_connect_timeout,
        mesh_gateway: MeshGateway { mode: Keyword::parse(&arguments.override_mesh_gateway.mode) },
    };
    let (service, datacenter) = (&arguments.name, &arguments.evaluate_in_datacenter);
    let mut request = ChainRequest { service, subset: "", datacenter, overrides };
    let chain = facts.compile(rows, &request)?;
    // Agents send the protocol of the defaults as an override. Consul does not count that as one,
    // and Envoy's clusters would get other names if Tribune did.
    let protocol = Keyword::parse(&arguments.override_protocol.to_lowercase());
    if !protocol.is_set() || protocol == chain.protocol {
        return Ok(chain);
    }
    request.overrides.protocol = protocol;
    facts.compile(rows, &request)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::TestServer;

    #[tokio::test]
    async fn only_other_datacenters_are_behind_a_gateway() {
        let server = TestServer::start("").await;
        let targets = json!([{ "Datacenter": "dc2" }, { "Peer": "east" }]);
        for entry in [
            json!({ "Kind": "service-defaults", "Name": "db", "Protocol": "http" }),
            json!({ "Kind": "service-resolver", "Name": "db", "ConnectTimeout": "3s",
                    "Failover": { "*": { "Targets": targets } } }),
        ] {
            server.http("PUT /v1/config", &entry.to_string()).await;
        }
        let arguments = json!({
            "Name": "db", "OverrideProtocol": "http", "OverrideMeshGateway": { "Mode": "remote" },
        });
        let chain = server.call("DiscoveryChain.Get", &arguments).await.unwrap()["Chain"].take();
        // Consul 1.8.7 returns this hash for the same call.
        assert_eq!(chain["CustomizationHash"], "dd412229");
        let start = &chain["Nodes"][chain["StartNode"].as_str().unwrap()];
        assert_eq!(start["Resolver"]["ConnectTimeout"], 3_000_000_000_u64);
        let target = |place: &str| &chain["Targets"][format!("db.default.default.{place}")];
        assert_ne!(target("dc1")["MeshGateway"]["Mode"], "remote");
        assert_eq!(target("dc2")["MeshGateway"]["Mode"], "remote");
        assert_eq!(target("external.east")["Subset"]["Filter"], super::NO_INSTANCE);
    }
}
