//! Reads and stores the network coordinates of nodes.
//! Invariant: a coordinate that reaches the cluster has eight dimensions and finite numbers.

use hyper::StatusCode;
use tribune_api::{coordinate as wire, messages};
use tribune_cluster::Signal;
use tribune_http_api::{Api, HttpError};
use tribune_state::coordinate::{Coordinate, CoordinateRow, DIMENSIONS};
use tribune_state::{Caller, NodeName};

/// The pool of servers across datacenters, as Consul names it.
const AREA_WAN: &str = "wan";

/// # Errors
/// If coordinates are off.
pub async fn datacenter_maps(api: &Api) -> Result<Vec<wire::DatacenterMap>, HttpError> {
    enabled(api)?;
    // Names lack the datacenter, so that clients find them among the nodes. `rtt -wan` adds it.
    let of_node = |node: &str, coordinate| {
        entry(&CoordinateRow {
            node: node.into(),
            segment: String::new(),
            coordinate,
        })
    };
    let map = |datacenter: &str, coordinates| wire::DatacenterMap {
        datacenter: datacenter.to_owned(),
        area_id: AREA_WAN.to_owned(),
        coordinates,
    };
    let mut maps = Vec::new();
    for datacenter in api.membership.datacenters().await.iter() {
        let servers = datacenter.servers.iter();
        let measured = servers.filter_map(|it| Some(of_node(&it.node, it.coordinate.clone()?)));
        maps.push(map(&datacenter.name, measured.collect()));
    }
    if maps.is_empty() {
        let own = &api.config.node;
        maps.push(map(
            &own.datacenter,
            vec![of_node(&own.name, Coordinate::default())],
        ));
    }
    Ok(maps)
}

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

/// Gives the leader a new coordinate of a node.
///
/// # Errors
/// If it is invalid, or the cluster refuses it.
pub async fn store(
    api: &Api,
    entry: wire::CoordinateEntry,
    caller: Caller,
) -> Result<(), HttpError> {
    let coordinate = coordinate(entry.coord)?;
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

/// Source: transcripts/status/paths.txt.
fn coordinate(sent: Option<wire::Coordinate>) -> Result<Coordinate, HttpError> {
    let sent = sent.ok_or(HttpError::hang_up(messages::MISSING_COORDINATE))?;
    let vec: [f64; DIMENSIONS] = sent
        .vec
        .try_into()
        .map_err(|_| HttpError::internal(messages::INCOMPATIBLE_COORDINATE))?;
    let wire::Coordinate {
        error,
        adjustment,
        height,
        ..
    } = sent;
    let found = Coordinate {
        vec,
        error,
        adjustment,
        height,
    };
    if found.is_finite() {
        return Ok(found);
    }
    Err(HttpError::internal(messages::INVALID_COORDINATE))
}

/// # Errors
/// 401 if coordinates are off.
pub fn enabled(api: &Api) -> Result<(), HttpError> {
    if api.config.role.disable_coordinates {
        return Err(HttpError::new(
            StatusCode::UNAUTHORIZED,
            messages::COORDINATES_DISABLED,
        ));
    }
    Ok(())
}
