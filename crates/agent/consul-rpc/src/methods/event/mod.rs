//! The method `Internal.EventFire`. The agent encodes the event, and the server gossips it.

use bytes::Bytes;
use serde::Deserialize;
use tribune_api::catalog::TextMap;
use tribune_cluster::server_call::ServerCall;
use tribune_cluster::{ClusterError, Consistency};
use tribune_consul_wire::{Reply, RpcError};
use tribune_gossip::{CONSUL_EVENT_PREFIX, EVENT_BYTES_MAX};
use tribune_http_api::meta::Meta;
use tribune_state::acl::Resource;

use crate::Context;
use crate::audit::Audit;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[method!(Write, "Internal.EventFire", fire)];

/// Firing an event reads no stored data, so the reply has the lowest valid index.
const REPLY_INDEX: u64 = 1;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct FireRequest {
    name: String,
    payload: Bytes,
}

async fn fire(context: Context, request: FireRequest) -> Result<Reply, RpcError> {
    let audit = Audit::begin(&context).await?;
    audit.notes.name("event", &request.name);
    audit.run(send(context, request)).await
}

async fn send(context: Context, request: FireRequest) -> Result<Reply, RpcError> {
    context
        .require(Resource::Event.write(&request.name))
        .await?;
    let name = format!("{CONSUL_EVENT_PREFIX}{}", request.name);
    let payload = Vec::from(request.payload);
    let event_bytes = name.len() + payload.len();
    if event_bytes > EVENT_BYTES_MAX {
        return Err(RpcError::failed(format!(
            "the event has {event_bytes} bytes with its name and filters, but the limit is \
             {EVENT_BYTES_MAX}"
        )));
    }
    let api = &context.api;
    if api.membership.is_remote {
        // The event is for another datacenter, so one of its servers must gossip it.
        api.cluster
            .call(ServerCall::SendEvent { name, payload }, context.caller)
            .await?;
    } else if let Some(pool) = api.membership.lan.handle() {
        pool.send_event(name, payload)
            .await
            .ok_or(ClusterError::Stopping)?;
    }
    let meta = Meta::new(REPLY_INDEX, api.cluster.contact(), Consistency::Default);
    Reply::with_meta(meta.into(), &TextMap::new())
}
