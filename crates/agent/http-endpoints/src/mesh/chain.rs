//! Serves `/v1/discovery-chain/`, which compiles a service's configuration entries into a
//! description of where its traffic goes.
//!
//! Source: recording discovery_chain/basic.

use std::sync::Arc;

use hyper::Method;
use serde::Serialize;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_mesh_model::chain::{ApiChain, ChainOverrides};
use tribune_mesh_model::codec::{self, Decoder};
use tribune_mesh_model::entry::DecodeError;
use tribune_mesh_rules::discovery_chain::ChainRequest;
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
    let overrides = read_overrides(&mut call).await?;
    let compile_dc = call
        .params
        .find("compile-dc")
        .filter(|name| !name.is_empty());
    let datacenter = compile_dc.unwrap_or(&api.config.node.datacenter);
    let request = ChainRequest {
        service,
        subset: "",
        datacenter,
        overrides,
    };
    api.mesh().require_enabled()?;
    let query = EntryQuery::Related {
        chains: vec![service.clone()],
        destinations: Vec::new(),
    };
    let mut entries = Entries::read(&api, &call, query).await?;
    entries.meta.effective = Some(consistency);
    let chain = ChainFacts::read(&api, &call.caller, service)
        .await?
        .compile(&entries.rows, &request)?;
    entries.reply(&Response { chain })
}

/// Reads the overrides for the discovery chain from the body of a `POST`. As in Consul, unknown
/// fields are ignored.
async fn read_overrides(call: &mut Call) -> Result<ChainOverrides, HttpError> {
    if call.method != Method::POST {
        return Ok(ChainOverrides::default());
    }
    let mut decoder = Decoder::default();
    let overrides: ChainOverrides = codec::decode(&body(call, UNDECODABLE).await?, &mut decoder);
    if !decoder.mistakes.is_empty() {
        return Err(HttpError::bad(format!(
            "{UNDECODABLE}: {}",
            DecodeError::Mistakes(decoder.mistakes)
        )));
    }
    if overrides.mesh_gateway.mode.is_unknown() {
        return Err(HttpError::bad("Invalid OverrideMeshGateway.Mode parameter"));
    }
    Ok(ChainOverrides {
        protocol: overrides.protocol.to_lowercase(),
        ..overrides
    })
}
