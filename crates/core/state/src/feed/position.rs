//! The feed is the ordered stream of changes to rows, which client agents subscribe to. A
//! `Position` says how far a subscriber has followed it, and with which cluster and permissions it
//! has read.
//!
//! Servers that start from older disk images use their indexes again, so an index alone does not
//! identify a state. A position therefore also records the epoch of its index, which is the stretch
//! of the log between two elections, restores or recoveries (ADR 34).

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use super::Change;
use crate::ids::Index;

/// The point up to which a subscriber has received row changes, and from which it continues.
///
/// The derived order does not measure progress, because `place: None` sorts first. Use `includes`
/// to compare a position with a change.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(from = "EncodedPosition", into = "EncodedPosition")]
pub struct Position {
    pub index: Index,
    /// A write may change several rows at one index. This is the sequence number of the last of
    /// those changes that the subscriber has received, or `None` if it has received them all.
    pub place: Option<u32>,
    /// The cluster from which the subscriber got its data, and the ACL permissions that the
    /// subscriber had at that time. This field is `None` if the subscriber knows only an index,
    /// such as the `X-Consul-Index` of an earlier HTTP response.
    pub scope: Option<Scope>,
    /// A hash that changes with each election, restore or recovery of the cluster. A client that
    /// subscribes to changes sends back the value from its last reply. From that value, the server
    /// can tell whether the cluster has lost writes that the client has already received.
    ///
    /// The value is meaningless if the field `scope` is `None`. It is kept outside of `Scope`,
    /// because an election alone does not change which rows a client gets.
    pub epoch: u16,
}

impl Position {
    /// An index that no server ever reaches. A subscriber that asks to continue from here is sent
    /// all current rows.
    pub const UNKNOWN: Position = Position::at(Index(u64::MAX));

    /// Creates a position from an index alone, such as that of an ordinary query. It does not
    /// record the cluster or the ACL permissions with which the data was read.
    pub const fn at(index: Index) -> Position {
        Position {
            index,
            place: None,
            scope: None,
            epoch: 0,
        }
    }

    /// True if a reader at this position has already received `change`.
    pub fn includes(&self, change: &Change) -> bool {
        let last_received_place = self.place.unwrap_or(u32::MAX);
        (change.index, change.place) <= (self.index, last_received_place)
    }

    /// Returns the last index for which the reader has received all changes.
    pub fn whole_index(&self) -> Index {
        let is_partly_received = self.place.is_some();
        if is_partly_received {
            Index(self.index.0.saturating_sub(1))
        } else {
            self.index
        }
    }
}

/// Identifies the cluster from which a client receives row changes, and the client's ACL
/// permissions. Two clients with the same `Scope` get the same rows for the same request, even if
/// they use different tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scope {
    /// The first 16 bits of the cluster's id.
    pub cluster: u16,
    /// A fingerprint of the reader's ACL rules, or 0 if access control is disabled.
    pub permissions: u64,
}

/// The form in which a `Position` is sent, saved and shown.
///
/// Older versions of Tribune must be able to read this form, and they do not know the field
/// `Position::epoch`. So that field is stored in 16 bits of the number that they take for the
/// cluster id. When the epoch changes, as it does in an election, an older version therefore
/// believes that it has reached a different cluster.
#[derive(Serialize, DeserializePositional)]
pub struct EncodedPosition {
    pub index: Index,
    pub place: Option<u32>,
    pub scope: Option<EncodedScope>,
}

#[derive(Default, Serialize, DeserializePositional)]
pub struct EncodedScope {
    /// Packs two 16-bit values: [`Scope::cluster`] in the high half, and [`Position::epoch`] in the
    /// low half.
    pub origin: u32,
    pub permissions: u64,
}

impl From<Position> for EncodedPosition {
    fn from(position: Position) -> EncodedPosition {
        let scope = position.scope.map(|scope| EncodedScope {
            origin: from_halves(scope.cluster, position.epoch),
            permissions: scope.permissions,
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
        if let Some(EncodedScope {
            origin,
            permissions,
        }) = encoded.scope
        {
            let [cluster, epoch] = halves(origin);
            position.scope = Some(Scope {
                cluster,
                permissions,
            });
            position.epoch = epoch;
        }
        position
    }
}

fn from_halves(high: u16, low: u16) -> u32 {
    (u32::from(high) << 16) | u32::from(low)
}

/// The high and the low half of a number.
pub(super) fn halves(number: u32) -> [u16; 2] {
    let [first, second, third, fourth] = number.to_be_bytes();
    [
        u16::from_be_bytes([first, second]),
        u16::from_be_bytes([third, fourth]),
    ]
}
