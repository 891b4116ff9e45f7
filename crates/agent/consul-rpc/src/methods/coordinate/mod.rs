//! Consul's RPC methods `Coordinate.*`, which store and read network coordinates. Coordinates are
//! used to estimate the round-trip time between nodes.

use serde::Deserialize;
use tribune_api::coordinate::CoordinateEntry;
use tribune_consul_wire::reply::list_field;
use tribune_consul_wire::{Reply, RpcError};
use tribune_operations::coordinate::{datacenter_maps, enabled, entry, store};
use tribune_state::coordinate::CoordinateQuery;
use tribune_state::query;

use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Write, "Coordinate.Update", update),
    method!(Read, "Coordinate.ListDatacenters", datacenters),
    method!(LongRead, "Coordinate.ListNodes", nodes),
    method!(Read, "Coordinate.Node", node),
];

/// Selects the coordinates of every network segment.
const ALL_SEGMENTS: Option<String> = None;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NodeRequest {
    node: String,
}

async fn update(context: Context, coordinate: CoordinateEntry) -> Result<Reply, RpcError> {
    enabled(&context.api)?;
    store(&context.api, coordinate, context.caller).await?;
    Ok(Reply::empty())
}

async fn datacenters(context: Context, (): ()) -> Result<Reply, RpcError> {
    Reply::of(&datacenter_maps(&context.home).await?)
}

async fn nodes(context: Context, (): ()) -> Result<Reply, RpcError> {
    read(&context, CoordinateQuery::Nodes(ALL_SEGMENTS)).await
}

async fn node(context: Context, request: NodeRequest) -> Result<Reply, RpcError> {
    read(
        &context,
        CoordinateQuery::Node(request.node.into(), ALL_SEGMENTS),
    )
    .await
}

/// Reads the coordinates of all network segments. The agent filters them by segment itself.
async fn read(context: &Context, selection: CoordinateQuery) -> Result<Reply, RpcError> {
    let rows = context.read(query::coordinates(selection)).await?;
    context
        .shared_reply(&rows, |rows| {
            list_field("Coordinates", rows.iter().map(|row| entry(row)))
        })
        .await
}
