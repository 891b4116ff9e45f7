//! Network coordinates of nodes: they estimate the round-trip times between nodes.
//!
//! Source: Consul 2.1 documentation of coordinates; transcripts status/basic, status/paths.

mod read;
mod rows;
mod write;

pub(crate) use self::read::answer;
pub use self::read::{CoordinateQuery, sort_near};
pub use self::rows::{Coordinate, CoordinateRow, CoordinateTables, DIMENSIONS};
pub(crate) use self::write::{apply, remove_of_node};
