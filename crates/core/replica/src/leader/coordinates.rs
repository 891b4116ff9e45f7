//! Collects the network coordinates of nodes and writes them in batches. Single updates of a large
//! pool would fill the log. A lost update does no harm, because nodes send new ones regularly.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::coordinate::CoordinateRow;

/// How often the collected coordinate updates are written to the log. Consul waits five seconds,
/// but one log entry per second costs little.
const PERIOD: Duration = Duration::from_secs(1);

/// The maximum number of nodes whose new network coordinates can wait in memory to be written to
/// the log. At this limit, the leader drops coordinates from any further node.
const PENDING_MAX: usize = 4096;

/// The maximum number of updates in one log entry. An update takes at most 620 bytes including its
/// names, so this many stay below the size limit of an entry.
const BATCH_MAX: usize = 1024;

/// The maximum combined length of a node's name and its segment's name. Updates with longer names
/// are dropped. This does not affect real nodes, whose names are DNS names and so are shorter.
const NAMES_BYTES_MAX: usize = 512;

/// The latest coordinate update of each node since the last batch was written.
#[derive(Debug, Default)]
pub(crate) struct Coordinates {
    /// The updates by the node's name in lower case, and its network segment.
    pending: SortedMap<(NodeName, String), CoordinateRow>,
    written_at: Duration,
}

impl Coordinates {
    /// Adds an update to the next batch, replacing an earlier update of the same node and segment.
    pub fn put(&mut self, update: &CoordinateRow) {
        if update.node.as_str().len() + update.segment.len() > NAMES_BYTES_MAX {
            return;
        }
        let key = (update.node.folded(), update.segment.clone());
        if self.pending.len() < PENDING_MAX || self.pending.contains_key(&key) {
            self.pending.insert(key, update.clone());
        }
    }

    /// Returns the collected coordinate updates if it is time to write them. Each inner list
    /// becomes one log entry.
    pub fn tick(&mut self, now: Duration) -> Vec<Vec<CoordinateRow>> {
        if self.pending.is_empty() || now < self.written_at + PERIOD {
            return Vec::new();
        }
        self.written_at = now;
        let mut updates = std::mem::take(&mut self.pending).into_values().peekable();
        let mut entries = Vec::new();
        while updates.peek().is_some() {
            entries.push(updates.by_ref().take(BATCH_MAX).collect());
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::codec::encode_entry;
    use tribune_state::coordinate::Coordinate;
    use tribune_state::{Command, Stamp};

    use super::*;
    use crate::leader::proposals::ENTRY_BYTES_MAX;

    fn update(node: &str, error: f64) -> CoordinateRow {
        let coordinate = Coordinate {
            error,
            ..Coordinate::default()
        };
        CoordinateRow {
            node: node.into(),
            segment: String::new(),
            coordinate,
        }
    }

    fn sizes(entries: &[Vec<CoordinateRow>]) -> Vec<usize> {
        entries.iter().map(Vec::len).collect()
    }

    #[test]
    fn the_latest_update_of_each_node_is_written_once_per_period() {
        let mut coordinates = Coordinates::default();
        coordinates.put(&update("a", 1.0));
        coordinates.put(&update("A", 0.5));
        coordinates.put(&update("b", 1.0));
        let now = PERIOD;
        assert!(coordinates.tick(now / 2).is_empty());
        let written = coordinates.tick(now);
        let expected = vec![update("A", 0.5), update("b", 1.0)];
        assert_eq!(written, [expected]);
        coordinates.put(&update("a", 2.0));
        assert!(
            coordinates.tick(now + PERIOD / 2).is_empty(),
            "within the same second"
        );
        assert_eq!(sizes(&coordinates.tick(now + PERIOD)), [1]);
        assert!(coordinates.tick(now + PERIOD * 2).is_empty());
    }

    #[test]
    fn a_flood_of_nodes_is_bounded_and_split() {
        let mut coordinates = Coordinates::default();
        for n in 0..PENDING_MAX + 100 {
            coordinates.put(&update(&format!("n{n}"), 1.0));
        }
        let written = coordinates.tick(PERIOD);
        assert_eq!(sizes(&written), [BATCH_MAX; PENDING_MAX / BATCH_MAX]);
    }

    #[test]
    fn a_batch_fits_into_an_entry_however_long_its_names_are() {
        let mut coordinates = Coordinates::default();
        for n in 0..BATCH_MAX {
            coordinates.put(&update(&format!("{n:0NAMES_BYTES_MAX$}"), 1.0));
            coordinates.put(&update(&format!("{n}{}", "x".repeat(60_000)), 1.0));
        }
        let written = coordinates.tick(PERIOD);
        assert_eq!(sizes(&written), [BATCH_MAX]);
        let command = Command::Coordinate(written.into_iter().next().unwrap());
        let bytes = encode_entry(&Stamp::default(), &command).len();
        assert!(bytes <= ENTRY_BYTES_MAX, "{bytes}");
    }
}
