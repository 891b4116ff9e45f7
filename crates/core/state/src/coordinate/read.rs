//! What reads coordinates; every answer carries the index of the whole table.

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
    /// The coordinates of every node, of one segment if one is named.
    Nodes(Option<String>),
    /// The coordinates of one node, of one segment if one is named.
    Node(NodeName, Option<String>),
}

pub(crate) fn answer(
    tables: &CoordinateTables,
    query: &CoordinateQuery,
) -> (Index, Vec<Arc<CoordinateRow>>) {
    let (rows, segment): (Vec<&Arc<CoordinateRow>>, _) = match query {
        CoordinateQuery::Nodes(segment) => (tables.iter().collect(), segment),
        CoordinateQuery::Node(node, segment) => (tables.of(node).collect(), segment),
    };
    let wanted = |row: &&&Arc<CoordinateRow>| segment.as_ref().is_none_or(|s| *s == row.segment);
    let rows = rows
        .iter()
        .filter(wanted)
        .map(|row| Arc::clone(row))
        .collect();
    (tables.index, rows)
}

/// Sorts rows by the estimated round trip from a node. Nodes without a coordinate come last, and
/// equal distances keep their order. Without a coordinate of the node itself, nothing moves.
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

/// A number of seconds, as a sort key.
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

/// The distance within a segment that both are in; infinite if there is none.
fn distance_s(tables: &CoordinateTables, from: &[&Arc<CoordinateRow>], to: &NodeName) -> f64 {
    let both = |origin: &&Arc<CoordinateRow>| {
        let other = tables.get(to, &origin.segment)?;
        Some(origin.coordinate.distance_s(&other.coordinate))
    };
    from.iter().find_map(both).unwrap_or(f64::INFINITY)
}
