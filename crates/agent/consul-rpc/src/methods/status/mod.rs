//! Consul's RPC methods `Status.*`, which report the state of Raft. None of them needs a token.

use std::time::Duration;

use serde::Serialize;
use tribune_api::duration::GoDuration;
use tribune_cluster::Status;
use tribune_consul_wire::{Reply, RpcError};

use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "Status.Ping", ping),
    method!(Read, "Status.Leader", leader),
    method!(Read, "Status.Peers", peers),
    method!(Read, "Status.RaftStats", raft_stats),
];

/// An agent pings a server to check it before switching to that server.
async fn ping(_: Context, (): ()) -> Result<Reply, RpcError> {
    Ok(Reply::empty())
}

async fn leader(context: Context, (): ()) -> Result<Reply, RpcError> {
    Reply::of(&fresh_status(&context).await?.leader.unwrap_or_default())
}

async fn peers(context: Context, (): ()) -> Result<Reply, RpcError> {
    Reply::of(&fresh_status(&context).await?.peers)
}

async fn fresh_status(context: &Context) -> Result<Status, RpcError> {
    context.api.cluster.refresh_status().await?;
    Ok(context.api.cluster.status())
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RaftStats {
    /// The time since this server last heard from the leader. It is `0` on the leader, and `never`
    /// if there is no leader.
    last_contact: String,
    last_index: u64,
    last_term: u64,
}

async fn raft_stats(context: Context, (): ()) -> Result<Reply, RpcError> {
    // `home` is this server's own datacenter, whichever one the call is addressed to.
    let status = context.home.cluster.status();
    let last_contact = match status.leader {
        None => "never".to_owned(),
        Some(_) if status.is_leader => "0".to_owned(),
        Some(_) => GoDuration::from(Duration::from_millis(status.last_contact_ms)).to_string(),
    };
    Reply::of(&RaftStats {
        last_contact,
        last_index: status.last,
        last_term: status.term,
    })
}
