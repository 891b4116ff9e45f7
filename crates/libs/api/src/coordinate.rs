//! The JSON types of network coordinates.
//! Invariant: fields stand in the order Consul prints them.

use serde::{Deserialize, Serialize};

/// The network coordinate of a node.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Coordinate {
    pub vec: Vec<f64>,
    pub error: f64,
    pub adjustment: f64,
    pub height: f64,
}

/// A node's coordinate: an element of `coordinate/nodes`, and the body of `coordinate/update`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt, status/paths.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CoordinateEntry {
    pub node: String,
    pub segment: String,
    pub coord: Option<Coordinate>,
}

/// The servers of one datacenter: an element of `coordinate/datacenters`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterMap {
    pub datacenter: String,
    #[serde(rename = "AreaID")]
    pub area_id: String,
    pub coordinates: Vec<CoordinateEntry>,
}
