//! The table of network coordinates, which has one row for each node and network segment.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::{Index, NodeName};
use crate::table::Table;

/// How many dimensions a coordinate has.
pub const DIMENSIONS: usize = 8;

/// A network coordinate. The distance between two coordinates estimates their round-trip time, in
/// seconds.
///
/// Source: Consul 2.1 documentation of network coordinates.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct Coordinate {
    /// The node's position in Euclidean space.
    pub vec: [f64; DIMENSIONS],
    /// The estimated error of this coordinate. Smaller is better.
    pub error: f64,
    /// An offset that is added to distances, because real networks are not Euclidean.
    pub adjustment: f64,
    /// The part of the round-trip time that is the same from this node to every other node.
    pub height: f64,
}

impl Default for Coordinate {
    /// The coordinate of a node without measurements.
    fn default() -> Coordinate {
        Coordinate {
            vec: [0.0; DIMENSIONS],
            error: 1.5,
            adjustment: 0.0,
            height: 1e-5,
        }
    }
}

impl Coordinate {
    /// The estimated round trip to another coordinate, in seconds.
    pub fn distance_s(&self, other: &Coordinate) -> f64 {
        let distance = self.euclidean_distance(other) + self.height + other.height;
        let adjusted = distance + self.adjustment + other.adjustment;
        if adjusted > 0.0 { adjusted } else { distance }
    }

    /// The straight-line distance between two positions, without heights and adjustments.
    fn euclidean_distance(&self, other: &Coordinate) -> f64 {
        let pairs = self.vec.iter().zip(&other.vec);
        let squares = pairs.map(|(ours, theirs)| (ours - theirs).powi(2));
        squares.sum::<f64>().sqrt()
    }

    /// True if this coordinate differs enough from `stored` to be worth a write. Always false if
    /// this coordinate has no measurements yet, so that it cannot overwrite one that an API client
    /// has set.
    pub fn replaces(&self, stored: &Coordinate) -> bool {
        /// How far a coordinate must move to be worth a write. Distances between coordinates are
        /// round-trip times, so the unit is seconds. Less is just noise on a local network.
        const MOVE_S_MIN: f64 = 0.000_25;

        if *self == Coordinate::default() {
            return false;
        }
        if *stored == Coordinate::default() {
            return true;
        }
        let offset = (self.height + self.adjustment) - (stored.height + stored.adjustment);
        self.euclidean_distance(stored) + offset.abs() >= MOVE_S_MIN
    }

    /// True if every number is finite.
    pub fn is_finite(&self) -> bool {
        let scalars = [self.error, self.adjustment, self.height];
        self.vec
            .iter()
            .chain(&scalars)
            .all(|number| number.is_finite())
    }
}

/// The coordinate of a node.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct CoordinateRow {
    /// The node's name, spelled as it is in the catalog.
    pub node: NodeName,
    /// The network segment of the measurements, or empty for the whole gossip pool.
    pub segment: String,
    pub coordinate: Coordinate,
}

/// The coordinates by node and segment.
#[derive(Clone, Debug, Default)]
pub struct CoordinateTables {
    /// The key is a pair of node name and network segment. The node name is in lower case
    /// (`NodeName::folded`).
    rows: Table<(NodeName, String), Arc<CoordinateRow>>,
    /// The index of the last change to any coordinate.
    pub(crate) index: Index,
}

impl CoordinateTables {
    /// Every coordinate, sorted by node.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<CoordinateRow>> {
        self.rows.values()
    }

    /// The coordinates of a node, sorted by segment.
    pub fn of(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CoordinateRow>> + use<'_> {
        let start = (node.folded(), String::new());
        let rows = self.rows.starting_at(&start);
        let (folded_node, _) = start;
        rows.take_while(move |((name, _), _)| *name == folded_node)
            .map(|(_, row)| row)
    }

    /// Inserts a row, replacing any row for the same node and segment.
    pub(crate) fn load(&mut self, row: Arc<CoordinateRow>) {
        self.rows
            .insert((row.node.folded(), row.segment.clone()), row);
    }

    pub(crate) fn get(&self, node: &NodeName, segment: &str) -> Option<&Arc<CoordinateRow>> {
        self.rows.get(&(node.folded(), segment.to_owned()))
    }

    /// Removes the coordinates of a node. Returns true if there were any.
    pub(crate) fn remove(&mut self, node: &NodeName) -> bool {
        let segments: Vec<String> = self.of(node).map(|row| row.segment.clone()).collect();
        for segment in &segments {
            self.rows.remove(&(node.folded(), segment.clone()));
        }
        !segments.is_empty()
    }
}
