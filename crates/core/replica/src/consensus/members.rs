//! The members of the cluster: its voters and learners, by Raft id.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::codec::DataFormat;

/// The members of the cluster. While the set of voters changes, a decision needs both a majority of
/// the old voters and a majority of the new voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Members {
    pub voters: Vec<u64>,
    /// Servers that get every entry, but have no vote.
    pub learners: Vec<u64>,
    /// While the voters change (joint consensus), the voters from before the change.
    pub old_voters: Vec<u64>,
    /// While the voters change, the old voters that will become learners.
    pub next_learners: Vec<u64>,
    /// True if the leader leaves joint consensus automatically (`auto_leave` in the `raft` crate).
    pub ends_by_itself: bool,
}

/// The older format of snapshot metadata, which lists only the voters, as big-endian integers.
const FORMAT_VOTERS: u8 = DataFormat::One as u8;
/// The format of the snapshot metadata that this version writes.
const FORMAT: u8 = DataFormat::Two as u8;

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberChange {
    /// Add a server that gets all entries, but has no vote.
    AddLearner,
    /// Give a learner its vote.
    Promote,
    Remove,
}

fn single_change(node_id: u64, change: MemberChange) -> ConfChangeSingle {
    let change_type = match change {
        MemberChange::AddLearner => ConfChangeType::AddLearnerNode,
        MemberChange::Promote => ConfChangeType::AddNode,
        MemberChange::Remove => ConfChangeType::RemoveNode,
    };
    ConfChangeSingle {
        node_id,
        change_type,
        ..ConfChangeSingle::default()
    }
}

/// Builds the content of a log entry that makes these membership changes together.
pub(super) fn change_entry(changes: &[(u64, MemberChange)]) -> ConfChangeV2 {
    let changes: Vec<_> = changes
        .iter()
        .map(|&(id, change)| single_change(id, change))
        .collect();
    ConfChangeV2 {
        changes: changes.into(),
        ..ConfChangeV2::default()
    }
}

impl Members {
    /// A cluster with these voters.
    pub fn of_voters(voters: &[u64]) -> Members {
        Members {
            voters: voters.to_vec(),
            ..Members::default()
        }
    }

    /// True for a server that belongs to no cluster yet.
    pub fn is_empty(&self) -> bool {
        // The first condition is cheaper, and decides nearly every call.
        self.voters.is_empty() && *self == Members::default()
    }

    /// True if the server with this Raft id is a voter or a learner.
    pub fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id) || self.old_voters.contains(&id)
    }

    /// True while the voters change: the cluster still needs a majority of the old ones.
    pub fn is_changing(&self) -> bool {
        !self.old_voters.is_empty()
    }

    /// True if the server with this Raft id is a voter. While the voters change, it must be a voter
    /// both before and after the change.
    pub fn is_voter(&self, id: u64) -> bool {
        self.voters.contains(&id) && (!self.is_changing() || self.old_voters.contains(&id))
    }

    /// The Raft id of the only member, if the cluster has exactly one.
    pub fn only(&self) -> Option<u64> {
        match (
            self.voters.as_slice(),
            self.learners.as_slice(),
            self.old_voters.as_slice(),
        ) {
            ([only], [], []) => Some(*only),
            _ => None,
        }
    }

    /// Encodes the members as the metadata of a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        tribune_state::codec::append(self, vec![FORMAT])
    }

    /// Decodes the metadata of a snapshot into the format of its records and its members. Returns
    /// `None` if the format is unknown or the metadata is invalid.
    pub fn decode(bytes: &[u8]) -> Option<(DataFormat, Members)> {
        match bytes.split_first()? {
            (&FORMAT, body) => Some((DataFormat::Two, postcard::from_bytes(body).ok()?)),
            (&FORMAT_VOTERS, body) => {
                let (encoded_ids, remainder) = body.as_chunks();
                if !remainder.is_empty() {
                    return None;
                }
                let voters = encoded_ids
                    .iter()
                    .copied()
                    .map(u64::from_be_bytes)
                    .collect();
                let members = Members {
                    voters,
                    ..Members::default()
                };
                Some((DataFormat::One, members))
            }
            _ => None,
        }
    }
}

impl From<&ConfState> for Members {
    fn from(state: &ConfState) -> Members {
        Members {
            voters: state.voters.clone(),
            learners: state.learners.clone(),
            old_voters: state.voters_outgoing.clone(),
            next_learners: state.learners_next.clone(),
            ends_by_itself: state.auto_leave,
        }
    }
}

impl From<&Members> for ConfState {
    fn from(members: &Members) -> ConfState {
        ConfState {
            voters: members.voters.clone(),
            learners: members.learners.clone(),
            voters_outgoing: members.old_voters.clone(),
            learners_next: members.next_learners.clone(),
            auto_leave: members.ends_by_itself,
            ..ConfState::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_voters_of_an_older_snapshot_are_read() {
        let bytes = [
            &[FORMAT_VOTERS][..],
            &7_u64.to_be_bytes(),
            &9_u64.to_be_bytes(),
        ]
        .concat();
        let expected = (DataFormat::One, Members::of_voters(&[7, 9]));
        assert_eq!(Members::decode(&bytes), Some(expected));
        assert_eq!(Members::decode(&bytes[..10]), None);
    }

    proptest! {
        #[test]
        fn members_are_read_as_they_are_written(
            voters: Vec<u64>, learners: Vec<u64>, old_voters: Vec<u64>, bytes: Vec<u8>,
        ) {
            let members = Members { voters, learners, old_voters, ..Members::default() };
            prop_assert_eq!(Members::decode(&members.encode()), Some((DataFormat::Two, members)));
            let _ = Members::decode(&bytes);
        }
    }
}
