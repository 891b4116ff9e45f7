//! Serves `/v1/coordinate/`, which reads and updates the network coordinates of nodes. The distance
//! between two coordinates estimates the round-trip time between their nodes.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::coordinate as wire;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, json_body, options};
use tribune_http_server::Reply;
use tribune_operations::coordinate::{datacenter_maps, enabled, entry, store};
use tribune_state::coordinate::CoordinateQuery;
use tribune_state::{NodeName, query};

/// The size limit of a coordinate update, which holds only a node name and about a dozen numbers.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The coordinates of each datacenter's servers, as one server of this datacenter knows them.
pub async fn datacenters(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::json(
        &datacenter_maps(&api).await?,
        api.layout(&call.params),
    ))
}

/// Lists the coordinates of all nodes in the datacenter.
pub async fn nodes(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let query = CoordinateQuery::Nodes(segment(&call));
    let missing_is_404 = false;
    read(&api, &call, query, missing_is_404).await
}

/// Lists the coordinates of the node that the rest of the path names.
pub async fn node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let node = NodeName::from(call.rest_text());
    let query = CoordinateQuery::Node(node, segment(&call));
    let missing_is_404 = true;
    read(&api, &call, query, missing_is_404).await
}

/// Returns the network segment that the request asks for, if it names one.
fn segment(call: &Call) -> Option<String> {
    call.params
        .find("segment")
        .filter(|text| !text.is_empty())
        .map(str::to_owned)
}

async fn read(
    api: &Api,
    call: &Call,
    query: CoordinateQuery,
    missing_is_404: bool,
) -> Result<Reply, HttpError> {
    enabled(api)?;
    let options = Options::parse(call, &api.config)?;
    let rows = api.read(query::coordinates(query), &options).await?;
    if missing_is_404 && rows.is_empty() {
        return Ok(Reply::status(StatusCode::NOT_FOUND));
    }
    let entries: Vec<wire::CoordinateEntry> = rows.iter().map(|row| entry(row)).collect();
    let reply = Reply::json(&entries, api.layout(&call.params));
    Ok(api.meta(rows.shared(), &options).put(reply))
}

/// Stores the coordinate of one node.
pub async fn update(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    enabled(&api)?;
    options::refuse_tenancy(&call)?;
    options::own_datacenter(&call.params, &api.config)?;
    let sent_entry: wire::CoordinateEntry = json_body(call.body, BODY_BYTES_MAX).await?;
    store(&api, sent_entry, call.caller).await?;
    Ok(Reply::done())
}
