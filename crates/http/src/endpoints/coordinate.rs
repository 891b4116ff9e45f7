//! `/v1/coordinate/`: the network coordinates of nodes.
//! Invariant: a coordinate that reaches the cluster has eight dimensions and finite numbers.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::{coordinate as wire, messages};
use tribune_runtime::cluster::Signal;
use tribune_state::coordinate::{Coordinate, CoordinateQuery, CoordinateRow, DIMENSIONS};
use tribune_state::{NodeName, query};

use crate::options::Options;
use crate::{Api, Call, HttpError, Reply, json_body, options};

/// An update is one node and a dozen numbers.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The pool of servers across datacenters, as Consul names it.
const AREA_WAN: &str = "wan";

/// The coordinates of each datacenter's servers: this server alone, at the origin.
pub async fn datacenters(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    enabled(&api)?;
    let own_row = CoordinateRow {
        // Without the datacenter, so that clients find it among the nodes. `rtt -wan` adds it.
        node: NodeName::from(api.config.node.name.as_str()),
        segment: String::new(),
        coordinate: Coordinate::default(),
    };
    let map = wire::DatacenterMap {
        datacenter: api.config.node.datacenter.clone(),
        area_id: AREA_WAN.to_owned(),
        coordinates: vec![entry(&own_row)],
    };
    Ok(Reply::json(&[map], api.layout(&call.params)))
}

pub async fn nodes(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let query = CoordinateQuery::Nodes(segment(&call));
    read(&api, &call, query, false).await
}

pub async fn node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let node = NodeName::from(call.rest_text());
    let query = CoordinateQuery::Node(node, segment(&call));
    read(&api, &call, query, true).await
}

fn segment(call: &Call) -> Option<String> {
    call.params.find("segment").filter(|text| !text.is_empty()).map(str::to_owned)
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
    let listed: Vec<wire::CoordinateEntry> = rows.iter().map(|row| entry(row)).collect();
    let reply = Reply::json(&listed, api.layout(&call.params));
    Ok(api.meta(rows.shared(), &options).put(reply))
}

fn entry(row: &CoordinateRow) -> wire::CoordinateEntry {
    let coordinate = &row.coordinate;
    wire::CoordinateEntry {
        node: row.node.to_string(),
        segment: row.segment.clone(),
        coord: Some(wire::Coordinate {
            vec: coordinate.vec.to_vec(),
            error: coordinate.error,
            adjustment: coordinate.adjustment,
            height: coordinate.height,
        }),
    }
}

pub async fn update(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    enabled(&api)?;
    options::refuse_tenancy(&call)?;
    let entry: wire::CoordinateEntry = json_body(call.body, BODY_BYTES_MAX).await?;
    let coordinate = coordinate(entry.coord)?;
    let node = NodeName::from(entry.node);
    let update = CoordinateRow { node, segment: entry.segment, coordinate };
    api.cluster.signal(Signal::Coordinate(Box::new(update)), call.caller).await?;
    Ok(Reply::done())
}

/// Source: transcripts/status/paths.txt.
fn coordinate(sent: Option<wire::Coordinate>) -> Result<Coordinate, HttpError> {
    let sent = sent.ok_or(HttpError::hang_up(messages::MISSING_COORDINATE))?;
    let vec: [f64; DIMENSIONS] =
        sent.vec.try_into().map_err(|_| HttpError::internal(messages::INCOMPATIBLE_COORDINATE))?;
    let wire::Coordinate { error, adjustment, height, .. } = sent;
    let found = Coordinate { vec, error, adjustment, height };
    if found.is_finite() {
        return Ok(found);
    }
    Err(HttpError::internal(messages::INVALID_COORDINATE))
}

fn enabled(api: &Api) -> Result<(), HttpError> {
    if api.config.role.disable_coordinates {
        return Err(HttpError::new(StatusCode::UNAUTHORIZED, messages::COORDINATES_DISABLED));
    }
    Ok(())
}
