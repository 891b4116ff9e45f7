//! The RPC methods `Operator.*`, which Consul's agents call. Each of them calls the corresponding
//! route of the HTTP API. A method without arguments takes `()`.
//!
//! Source: the recordings in `testdata/`, and recordings of Consul 1.8.7.

mod health;

use std::collections::BTreeMap;

use hyper::Method as Verb;
use serde::{Deserialize, Serialize};
use tribune_api::operator::{AutopilotConfiguration, CatalogUsage, RaftConfiguration};
use tribune_consul_wire::{Reply, RpcError};

use crate::Context;
use crate::route::RouteRequest;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "Operator.RaftGetConfiguration", raft_configuration),
    method!(Write, "Operator.RaftRemovePeerByID", remove_peer),
    method!(Write, "Operator.RaftRemovePeerByAddress", remove_peer),
    method!(
        Read,
        "Operator.AutopilotGetConfiguration",
        autopilot_configuration
    ),
    method!(
        Write,
        "Operator.AutopilotSetConfiguration",
        configure_autopilot
    ),
    method!(Read, "Operator.ServerHealth", health::of_servers),
    method!(Read, "Operator.AutopilotState", health::autopilot_state),
    method!(Read, "Operator.Usage", usage),
];

const AUTOPILOT_PATH: &str = "/v1/operator/autopilot/configuration";

async fn raft_configuration(context: Context, (): ()) -> Result<Reply, RpcError> {
    let response = RouteRequest::get(&context, "/v1/operator/raft/configuration")
        .send()
        .await;
    Reply::of(&response.json::<RaftConfiguration>()?)
}

/// Selects a Raft peer. The agent sets either the id or the address.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PeerName {
    #[serde(rename = "ID")]
    id: String,
    address: String,
}

async fn remove_peer(context: Context, peer: PeerName) -> Result<Reply, RpcError> {
    let request = RouteRequest::new(&context, Verb::DELETE, "/v1/operator/raft/peer");
    request
        .param("id", peer.id)
        .param("address", peer.address)
        .send()
        .await
        .check()?;
    Ok(Reply::empty())
}

async fn autopilot_configuration(context: Context, (): ()) -> Result<Reply, RpcError> {
    let response = RouteRequest::get(&context, AUTOPILOT_PATH).send().await;
    Reply::of(&response.json::<AutopilotConfiguration>()?)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AutopilotChange {
    config: AutopilotConfiguration,
    /// True if the write applies only when `ModifyIndex` in `config` equals the stored index.
    #[serde(rename = "CAS")]
    is_cas: bool,
}

async fn configure_autopilot(context: Context, change: AutopilotChange) -> Result<Reply, RpcError> {
    let mut request = RouteRequest::new(&context, Verb::PUT, AUTOPILOT_PATH);
    if change.is_cas {
        request = request.param("cas", change.config.modify_index);
    }
    let response = request.json(&change.config)?.send().await;
    let is_applied = response.json::<bool>()?;
    Reply::of(&is_applied)
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Usage {
    /// The catalog usage of each datacenter, by the datacenter's name.
    usage: BTreeMap<String, CatalogUsage>,
}

async fn usage(context: Context, (): ()) -> Result<Reply, RpcError> {
    let response = RouteRequest::get(&context, "/v1/operator/usage")
        .send()
        .await;
    Reply::with_meta(response.meta(), &response.json::<Usage>()?)
}
