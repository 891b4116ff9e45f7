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
/// Do not use the derived order to compare progress. At the same index, it sorts a subscriber that
/// has received all changes (`place: None`) before one that has received only some. Use `includes`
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
    /// The cluster from which the client has received its rows so far, and the ACL permissions that
    /// it had then. If either has changed, the client's rows may be wrong, and the server sends all
    /// rows again.
    ///
    /// This is `None` if the client knows only an index, such as the `X-Consul-Index` of an earlier
    /// HTTP response.
    pub scope: Option<Scope>,
    /// A hash that identifies the epoch in which the client got its last reply. An epoch is the
    /// part of the log between two elections, restores or recoveries. If the server's log lacks
    /// this epoch, or ends it before `index`, the cluster has lost writes that the client has
    /// already received.
    ///
    /// The value is meaningless if the field `scope` is `None`.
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

    /// Returns the highest index whose row changes a subscriber at this position has received
    /// completely. One write can change many rows at the same index, and those changes may arrive
    /// in several replies. If some are still missing, the result is the previous index.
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

/// The form in which a `Position`, a subscriber's place in the stream of row changes, is sent,
/// saved and shown.
///
/// A position includes an epoch, which changes with each election, restore or recovery, and lets a
/// server detect lost writes. Older versions of Tribune must be able to read this form, so the
/// epoch cannot get a field of its own. It is stored in 16 of the bits that older versions use for
/// the cluster id. An older server may therefore take a position for one from another cluster. That
/// is harmless, because the server then just sends all rows again.
#[derive(Serialize, DeserializePositional)]
pub struct EncodedPosition {
    pub index: Index,
    pub place: Option<u32>,
    pub scope: Option<EncodedScope>,
}

#[derive(Default, Serialize, DeserializePositional)]
pub struct EncodedScope {
    /// The high 16 bits identify the cluster ([`Scope::cluster`]). The low 16 bits
    /// ([`Position::epoch`]) change with each election, restore or recovery, so that a server can
    /// detect lost writes. The two values share a field because older versions of Tribune could not
    /// decode an additional one.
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
