//! `Internal.KeyringOperation`: lists and changes the gossip encryption keys, through the HTTP
//! route `/v1/operator/keyring`.
//!
//! Source: the replies of a Consul 1.8.7 server. Client agents of that version do not call it.

use hyper::Method;
use serde::{Deserialize, Serialize};
use tribune_api::acl::Credential;
use tribune_api::operator::keys::{KeyringChange, PoolKeyring};
use tribune_consul_wire::{Reply, RpcError};

use crate::Context;
use crate::route::RouteRequest;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct KeyringCall {
    operation: Operation,
    /// The gossip key to install, use or remove.
    key: Credential,
    /// Through how many other members each agent also sends its response.
    relay_factor: u8,
    /// True to ask only the agents of this datacenter.
    local_only: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    #[default]
    List,
    Install,
    Use,
    Remove,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct KeyringReply {
    responses: Vec<PoolKeyring>,
}

/// Runs a keyring operation. If the operation fails in one gossip pool, the whole call fails, with
/// an error that says which pool.
pub(super) async fn run(context: Context, call: KeyringCall) -> Result<Reply, RpcError> {
    let method = match call.operation {
        Operation::List => Method::GET,
        Operation::Install => Method::POST,
        Operation::Use => Method::PUT,
        Operation::Remove => Method::DELETE,
    };
    let request = RouteRequest::new(&context, method, "/v1/operator/keyring")
        .param("relay-factor", call.relay_factor)
        .param("local-only", call.local_only);
    let responses = if call.operation == Operation::List {
        request.send().await.json()?
    } else {
        let request = request.json(&KeyringChange { key: call.key })?;
        request.send().await.check()?;
        Vec::new()
    };
    Reply::of(&KeyringReply { responses })
}
