//! Reads and stores the network coordinates of nodes.
//! Invariant: a coordinate that reaches the cluster has eight dimensions and finite numbers.

use hyper::StatusCode;
use tribune_api::{coordinate as wire, messages};
use tribune_cluster::Signal;
use tribune_http_api::{Api, HttpError};
use tribune_state::coordinate::{Coordinate, CoordinateRow, DIMENSIONS};
use tribune_state::{Caller, NodeName};

/// Consul's area id for the WAN pool, which contains the servers of all datacenters.
const AREA_WAN: &str = "wan";

/// Returns the WAN coordinates of the servers in each datacenter. Without a WAN pool, the result
/// contains only this agent, at the origin.
///
/// # Errors
/// 401 if coordinates are disabled.
pub async fn datacenter_maps(api: &Api) -> Result<Vec<wire::DatacenterMap>, HttpError> {
    enabled(api)?;
    let mut maps = Vec::new();
    for datacenter in api.membership.datacenters().await.iter() {
        let mut entries = Vec::new();
        for server in &datacenter.servers {
            if let Some(coordinate) = &server.coordinate {
                entries.push(wan_entry(&server.node, coordinate.clone()));
            }
        }
        maps.push(wan_map(&datacenter.name, entries));
    }
    if maps.is_empty() {
        let node = &api.config.node;
        let entries = vec![wan_entry(&node.name, Coordinate::default())];
        maps.push(wan_map(&node.datacenter, entries));
    }
    Ok(maps)
}

fn wan_map(datacenter: &str, coordinates: Vec<wire::CoordinateEntry>) -> wire::DatacenterMap {
    wire::DatacenterMap {
        datacenter: datacenter.to_owned(),
        area_id: AREA_WAN.to_owned(),
        coordinates,
    }
}

/// Builds the entry for one server. Its name has no datacenter suffix, so that clients can match it
/// with the catalog's nodes. The command `rtt -wan` adds the suffix itself.
fn wan_entry(node: &str, coordinate: Coordinate) -> wire::CoordinateEntry {
    entry(&CoordinateRow {
        node: node.into(),
        segment: String::new(),
        coordinate,
    })
}

/// Converts a stored coordinate to its form in the HTTP API.
pub fn entry(row: &CoordinateRow) -> wire::CoordinateEntry {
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

/// Sends a node's new coordinate to the leader.
///
/// # Errors
/// If the coordinate is invalid, or the cluster refuses it.
pub async fn store(
    api: &Api,
    entry: wire::CoordinateEntry,
    caller: Caller,
) -> Result<(), HttpError> {
    let coordinate = validate(entry.coord)?;
    let node = NodeName::from(entry.node);
    let update = CoordinateRow {
        node,
        segment: entry.segment,
        coordinate,
    };
    api.cluster
        .signal(Signal::Coordinate(Box::new(update)), caller)
        .await?;
    Ok(())
}

/// Validates a coordinate that a client has sent.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
fn validate(sent: Option<wire::Coordinate>) -> Result<Coordinate, HttpError> {
    let sent = sent.ok_or(HttpError::hang_up(messages::MISSING_COORDINATE))?;
    let vec: [f64; DIMENSIONS] = sent
        .vec
        .try_into()
        .map_err(|_| HttpError::rejected(messages::INCOMPATIBLE_COORDINATE))?;
    let coordinate = Coordinate {
        vec,
        error: sent.error,
        adjustment: sent.adjustment,
        height: sent.height,
    };
    if !coordinate.is_finite() {
        return Err(HttpError::rejected(messages::INVALID_COORDINATE));
    }
    Ok(coordinate)
}

/// Checks that this agent has network coordinates enabled.
///
/// # Errors
/// 401 if coordinates are disabled.
pub fn enabled(api: &Api) -> Result<(), HttpError> {
    if api.config.role.disable_coordinates {
        return Err(HttpError::new(
            StatusCode::UNAUTHORIZED,
            messages::COORDINATES_DISABLED,
        ));
    }
    Ok(())
}
