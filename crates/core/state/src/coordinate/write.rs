//! Writes the network coordinates of nodes, from which round-trip times are estimated. The leader
//! collects the updates and writes them in batches.

use std::sync::Arc;

use super::rows::CoordinateRow;
use crate::event::Event;
use crate::ids::NodeName;
use crate::outcome::Outcome;
use crate::store::Writer;

/// Writes several coordinates, skipping nodes that are not registered. The outcome says whether
/// any coordinate has changed.
pub(crate) fn apply(writer: &mut Writer<'_>, updates: &[CoordinateRow]) -> Outcome {
    let mut is_changed = false;
    for update in updates {
        let Some(node) = writer.tables.catalog.node(&update.node) else {
            continue;
        };
        // Node names are compared without regard to case, so store the catalog's spelling.
        let row = CoordinateRow {
            node: node.node.clone(),
            ..update.clone()
        };
        let coordinates = &mut writer.tables.coordinates;
        let stored = coordinates.get(&row.node, &row.segment);
        if stored.is_none_or(|stored| **stored != row) {
            coordinates.load(Arc::new(row));
            is_changed = true;
        }
    }
    if is_changed {
        record_change(writer);
    }
    Outcome::Flag(is_changed)
}

/// Removes the coordinates of a removed node.
pub(crate) fn remove_of_node(writer: &mut Writer<'_>, node: &NodeName) {
    let had_coordinates = writer.tables.coordinates.remove(node);
    if had_coordinates {
        record_change(writer);
    }
}

/// Raises the index of the coordinates, and wakes the queries that block on them.
fn record_change(writer: &mut Writer<'_>) {
    writer.tables.coordinates.index = writer.index;
    writer.events.push(Event::Coordinates);
}
