//! How far a reader has followed the feed, and whose rows it has.
//!
//! Servers that start from older disk images use their indexes again, so an index alone does not
//! identify a state. A position therefore also names the epoch of its index (ADR 34).

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use super::Change;
use crate::ids::Index;

/// A place in the feed.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(from = "EncodedPosition", into = "EncodedPosition")]
pub struct Position {
    pub index: Index,
    /// The last change of that index that the reader has; none if it has all.
    pub place: Option<u32>,
    /// None if the reader has the index from another read.
    pub scope: Option<Scope>,
    /// A hash of the epoch in which the server answered. It means nothing without a scope.
    pub epoch: u16,
}

impl Position {
    /// Every server answers this position with a snapshot, because it is unknown.
    pub const UNKNOWN: Position = Position::at(Index(u64::MAX));

    /// The position of a reader that knows only an index.
    pub const fn at(index: Index) -> Position {
        Position {
            index,
            place: None,
            scope: None,
            epoch: 0,
        }
    }

    /// True if a reader at this position has a change.
    pub fn includes(&self, change: &Change) -> bool {
        (change.index, change.place) <= (self.index, self.place.unwrap_or(u32::MAX))
    }

    /// The last index of which the reader has all changes.
    pub fn whole_index(&self) -> Index {
        Index(self.index.0.saturating_sub(self.place.is_some().into()))
    }
}

/// Whose rows a reader has. Readers with the same scope get the same rows, whatever their tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scope {
    /// From the id of the cluster.
    pub cluster: u16,
    /// From the hash of the rules; 0 without access control.
    pub rights: u64,
}

/// A position as it is sent, saved and shown. Earlier versions have the same form, and take a
/// position in another epoch for a position in another cluster.
#[derive(Serialize, DeserializePositional)]
pub struct EncodedPosition {
    pub index: Index,
    pub place: Option<u32>,
    pub scope: Option<EncodedScope>,
}

#[derive(Default, Serialize, DeserializePositional)]
pub struct EncodedScope {
    /// The high half is [`Scope::cluster`], and the low half is [`Position::epoch`].
    pub origin: u32,
    pub rights: u64,
}

impl From<Position> for EncodedPosition {
    fn from(position: Position) -> EncodedPosition {
        let scope = position.scope.map(|scope| EncodedScope {
            origin: (u32::from(scope.cluster) << 16) | u32::from(position.epoch),
            rights: scope.rights,
        });
        EncodedPosition {
            index: position.index,
            place: position.place,
            scope,
        }
    }
}

impl From<EncodedPosition> for Position {
    fn from(encoded: EncodedPosition) -> Position {
        let mut position = Position {
            place: encoded.place,
            ..Position::at(encoded.index)
        };
        if let Some(EncodedScope { origin, rights }) = encoded.scope {
            let [cluster, epoch] = halves(origin);
            position.scope = Some(Scope { cluster, rights });
            position.epoch = epoch;
        }
        position
    }
}

/// The high and the low half of a number.
pub(super) fn halves(number: u32) -> [u16; 2] {
    let [first, second, third, fourth] = number.to_be_bytes();
    [
        u16::from_be_bytes([first, second]),
        u16::from_be_bytes([third, fourth]),
    ]
}
