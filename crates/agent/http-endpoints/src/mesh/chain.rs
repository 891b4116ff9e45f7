//! `/v1/discovery-chain/`: where the traffic for a service goes. Source: recording
//! discovery_chain/basic.

use std::sync::Arc;

use hyper::Method;
use serde::Serialize;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_mesh_model::chain::{ApiChain, ChainOverrides};
use tribune_mesh_model::codec::{self, Decoder};
use tribune_mesh_model::entry::DecodeError;
use tribune_mesh_rules::chain::ChainRequest;
use tribune_operations::mesh::chain::ChainFacts;
use tribune_state::config_entry::EntryQuery;

use super::{Entries, body};

const UNDECODABLE: &str = "Request decoding failed";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    chain: ApiChain,
}

pub async fn read(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let consistency = Options::parse(&call, &api.config)?.read.consistency;
    let service = &call.rest_or("Missing chain name")?;
    let overrides = overrides(&mut call).await?;
    let given = call
        .params
        .find("compile-dc")
        .filter(|name| !name.is_empty());
    let datacenter = given.unwrap_or(&api.config.node.datacenter);
    let request = ChainRequest {
        service,
        subset: "",
        datacenter,
        overrides,
    };
    api.mesh().require_enabled()?;
    let which = EntryQuery::Related {
        chains: vec![service.clone()],
        destinations: Vec::new(),
    };
    let mut found = Entries::read(&api, &call, which).await?;
    found.meta.effective = Some(consistency);
    let chain = ChainFacts::read(&api, &call.caller, service)
        .await?
        .compile(&found.rows, &request)?;
    found.reply(&Response { chain })
}

/// Reads the overrides for the discovery chain from the body of a `POST`. As in Consul, unknown
/// fields are ignored.
async fn overrides(call: &mut Call) -> Result<ChainOverrides, HttpError> {
    if call.method != Method::POST {
        return Ok(ChainOverrides::default());
    }
    let mut decoder = Decoder::default();
    let sent: ChainOverrides = codec::decode(&body(call, UNDECODABLE).await?, &mut decoder);
    if !decoder.mistakes.is_empty() {
        return Err(HttpError::bad(format!(
            "{UNDECODABLE}: {}",
            DecodeError::Mistakes(decoder.mistakes)
        )));
    }
    if sent.mesh_gateway.mode.is_unknown() {
        return Err(HttpError::bad("Invalid OverrideMeshGateway.Mode parameter"));
    }
    Ok(ChainOverrides {
        protocol: sent.protocol.to_lowercase(),
        ..sent
    })
}
