//! Reads of network coordinates, and sorting by distance. Every answer has the whole table's index.
//!
//! A coordinate places a node so that its distance from another estimates their round-trip time. A
//! node has one for each network segment that it belongs to.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::rows::{CoordinateRow, CoordinateTables};
use crate::ids::{Index, NodeName};

/// One read of coordinates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum CoordinateQuery {
    /// The coordinates of all nodes, limited to one network segment if a segment is given.
    Nodes(Option<String>),
    /// The coordinates of one node, limited to one network segment if a segment is given.
    Node(NodeName, Option<String>),
}

pub(crate) fn answer(
    tables: &CoordinateTables,
    query: &CoordinateQuery,
) -> (Index, Vec<Arc<CoordinateRow>>) {
    let (candidates, segment): (Vec<&Arc<CoordinateRow>>, _) = match query {
        CoordinateQuery::Nodes(segment) => (tables.iter().collect(), segment),
        CoordinateQuery::Node(node, segment) => (tables.of(node).collect(), segment),
    };
    let rows = candidates
        .into_iter()
        .filter(|row| segment.as_ref().is_none_or(|name| *name == row.segment))
        .cloned()
        .collect();
    (tables.index, rows)
}

/// Sorts rows by their estimated round-trip time from the node `from`. Nodes without a coordinate
/// come last, and ties keep their order. If `from` has no coordinate, the order is unchanged.
///
/// Source: Consul 2.1 documentation, "Catalog HTTP API"; Consul 2.1 documentation of `near`.
pub fn sort_near<T>(
    tables: &CoordinateTables,
    from: &NodeName,
    rows: &mut [T],
    node_of: fn(&T) -> &NodeName,
) {
    let origins: Vec<&Arc<CoordinateRow>> = tables.of(from).collect();
    if origins.is_empty() {
        return;
    }
    rows.order_by_cached_key(|row| Distance(distance_s(tables, &origins, node_of(row))));
}

/// A round-trip time in seconds. Unlike `f64`, it implements `Ord`, so it can be a sort key.
struct Distance(f64);

impl Ord for Distance {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.partial_cmp(&other.0).unwrap_or(Ordering::Equal)
    }
}

impl PartialOrd for Distance {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Distance {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Distance {}

/// Returns the distance between two nodes in the first segment in which both have a coordinate, or
/// infinity if they share no segment.
fn distance_s(tables: &CoordinateTables, from: &[&Arc<CoordinateRow>], to: &NodeName) -> f64 {
    for origin in from {
        if let Some(target) = tables.get(to, &origin.segment) {
            return origin.coordinate.distance_s(&target.coordinate);
        }
    }
    f64::INFINITY
}
