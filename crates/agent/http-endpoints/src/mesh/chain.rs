//! `/v1/discovery-chain/`: where the traffic for a service goes. Source: recording
//! discovery_chain/basic.

use std::sync::Arc;

use hyper::Method;
use serde_json::{Value, json};
use tribune_api::schema::is_same_field;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, lookup, mesh};
use tribune_http_server::Reply;
use tribune_mesh::chain::{self, ChainRequest};
use tribune_mesh::{EntryTables, Fields, kind};
use tribune_mesh_ca::signing::trust_domain;
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use super::{Entries, body};

pub async fn read(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let consistency = Options::parse(&call, &api.config)?.read.consistency;
    let service = &call.rest_or("Missing chain name")?;
    let sent = if call.method == Method::POST {
        body(&mut call, "Request decoding failed").await?
    } else {
        Value::Null
    };
    let request = ChainRequest {
        subset: "",
        service,
        datacenter: call
            .params
            .find("compile-dc")
            .filter(|it| !it.is_empty())
            .unwrap_or(&api.config.node.datacenter),
        protocol: &field(&sent, "OverrideProtocol").text("").to_lowercase(),
        connect_timeout: field(&sent, "OverrideConnectTimeout").duration(""),
        gateway_mode: field(field(&sent, "OverrideMeshGateway"), "Mode").text(""),
    };
    if !["", "none", "local", "remote"].contains(&request.gateway_mode) {
        return Err(HttpError::bad("Invalid OverrideMeshGateway.Mode parameter"));
    }
    mesh::require_enabled(&api)?;
    let mut found = Entries::read(
        &api,
        &call,
        EntryQuery::Related { chains: vec![service.clone()], destinations: Vec::new() },
    )
    .await?;
    found.meta.effective = Some(consistency);
    let trust = lookup::ask(&api, &call.caller, query::trust()).await?;
    let address =
        *lookup::ask(&api, &call.caller, query::virtual_address(service.as_str().into())).await?;
    let (entries, domain) = (
        EntryTables::of(&found.rows),
        trust_domain(trust.active().map_or("", |root| &root.root_cert)),
    );
    let mut chain = chain::shown(&entries, &request, &domain)
        .map_err(|why| HttpError::internal(why.to_string()))?;
    let manual = entries.fields(kind::MANUAL_ADDRESSES, service);
    chain.set("AutoVirtualIPs", address.map(|address| vec![address.to_string()]).into());
    chain.set("ManualVirtualIPs", address.map(|_| manual.list("Addresses")).into());
    Ok(found.reply(&api, &call, &json!({ "Chain": chain })))
}

fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    object
        .pairs("")
        .into_iter()
        .find(|(key, _)| is_same_field(key, name))
        .map_or(&Value::Null, |(_, it)| it)
}
