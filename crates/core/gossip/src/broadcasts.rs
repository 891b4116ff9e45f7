//! The queue of messages for all nodes. Nobody acknowledges them, so no node knows when everyone
//! has one. Instead, each node that learns something repeats it a limited number of times and then
//! drops it. Together they very likely reach the whole pool.
//!
//! The least sent ones go first, and of those the longest that fits. A newer message about the life
//! of a node replaces the older one.
//! Invariant: a packet has each of them at most once.

use std::cmp::Reverse;
use std::ops::Bound;

use tribune_sorted::SortedMap;

use crate::member::NodeName;
use crate::wire::packet::PART_BYTES;

#[derive(Debug, Default)]
pub(crate) struct Broadcasts {
    queue: SortedMap<Position, Broadcast>,
    /// The messages about the life of nodes, by the names of these.
    subjects: SortedMap<NodeName, Position>,
    last_id: u64,
}

#[derive(Debug)]
struct Broadcast {
    message: Vec<u8>,
    subject: Option<NodeName>,
}

/// What precedes what.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    topic: Topic,
    sent: u32,
    bytes: Reverse<usize>,
    id: Reverse<u64>,
}

/// What a message is about. The first topic here is sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// Whether a node lives. There is at most one for each node.
    Liveness,
    /// Joining and leaving.
    Intent,
    /// Events, and queries of other agents.
    PassedOn,
    /// That a node lives, from the whole state of another one. Most nodes know it already, so it is
    /// sent less often. There is at most one for each node, here or in [`Topic::Liveness`].
    OldLiveness,
}

impl Topic {
    pub const LAST: Topic = Topic::OldLiveness;
}

/// Identifies a broadcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BroadcastId(u64);

impl Broadcasts {
    /// Queues a message about the life of a node in place of the older one.
    pub fn push_liveness(
        &mut self,
        topic: Topic,
        subject: NodeName,
        message: Vec<u8>,
    ) -> BroadcastId {
        self.forget(&subject);
        self.push(topic, message, Some(subject))
    }

    /// Drops the message about the life of a node.
    pub fn forget(&mut self, subject: &str) {
        if let Some(position) = self.subjects.get(subject).copied() {
            self.remove(&position);
        }
    }

    /// Queues another message. If there are too many, drops one that was sent most.
    pub fn push_other(&mut self, topic: Topic, message: Vec<u8>) -> BroadcastId {
        if self.queue.len() - self.subjects.len() >= OTHERS_MAX {
            let last = self
                .queue
                .last_where(|position| position.topic < Topic::OldLiveness);
            if let Some((&position, _)) = last {
                self.remove(&position);
            }
        }
        self.push(topic, message, None)
    }

    fn push(&mut self, topic: Topic, message: Vec<u8>, subject: Option<NodeName>) -> BroadcastId {
        self.last_id += 1;
        let bytes = Reverse(message.len());
        let id = Reverse(self.last_id);
        self.insert(
            Position {
                topic,
                sent: 0,
                bytes,
                id,
            },
            Broadcast { message, subject },
        );
        BroadcastId(self.last_id)
    }

    /// Takes the next messages for `free` bytes, each with its length. A message is forgotten when
    /// it was sent as often as `sends_max` says for its topic. Topics after `last` are left out.
    pub fn take(
        &mut self,
        mut free: usize,
        last: Topic,
        sends_max: impl Fn(Topic) -> u32,
    ) -> Vec<Vec<u8>> {
        let mut taken = Vec::new();
        let mut from: Bound<Position> = Bound::Unbounded;
        while let Some((position, _)) = self.queue.iter_from(from.as_ref()).next()
            && position.topic <= last
        {
            let position = *position;
            let fits = free.saturating_sub(PART_BYTES);
            if position.bytes.0 <= fits {
                free -= position.bytes.0 + PART_BYTES;
                taken.push(position);
                from = Bound::Excluded(position);
            } else {
                // Skip all that are too long and were sent as often.
                let first = Position {
                    bytes: Reverse(fits),
                    id: Reverse(u64::MAX),
                    ..position
                };
                from = Bound::Included(first);
            }
        }
        let taken = taken.iter();
        taken
            .filter_map(|at| self.count_send(at, sends_max(at.topic)))
            .collect()
    }

    fn count_send(&mut self, position: &Position, sends_max: u32) -> Option<Vec<u8>> {
        let broadcast = self.remove(position)?;
        let message = broadcast.message.clone();
        if position.sent + 1 < sends_max {
            self.insert(
                Position {
                    sent: position.sent + 1,
                    ..*position
                },
                broadcast,
            );
        }
        Some(message)
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn contains(&self, id: BroadcastId) -> bool {
        self.queue.keys().any(|position| position.id.0 == id.0)
    }

    fn insert(&mut self, position: Position, broadcast: Broadcast) {
        if let Some(subject) = &broadcast.subject {
            self.subjects.insert(subject.clone(), position);
        }
        self.queue.insert(position, broadcast);
    }

    fn remove(&mut self, position: &Position) -> Option<Broadcast> {
        let broadcast = self.queue.remove(position)?;
        if let Some(subject) = &broadcast.subject {
            self.subjects.remove(subject);
        }
        Some(broadcast)
    }
}

/// The most messages that are not about the life of nodes; of those there is one for each node.
const OTHERS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    fn message(name: &str, bytes: usize) -> Vec<u8> {
        let mut message = name.as_bytes().to_vec();
        message.resize(bytes, b'.');
        message
    }

    fn take(broadcasts: &mut Broadcasts, free: usize) -> String {
        let taken = broadcasts.take(free, Topic::LAST, |_| 2);
        taken.iter().map(|message| char::from(message[0])).collect()
    }

    #[test]
    fn the_least_sent_and_longest_that_fit_go_first() {
        let mut broadcasts = Broadcasts::default();
        broadcasts.push_other(Topic::PassedOn, message("e", 5));
        broadcasts.push_liveness(Topic::Liveness, "a".into(), message("a", 10));
        broadcasts.push_liveness(Topic::Liveness, "b".into(), message("b", 30));
        broadcasts.push_liveness(Topic::Liveness, "c".into(), message("c", 20));
        assert_eq!(take(&mut broadcasts, 45), "ba");
        assert_eq!(take(&mut broadcasts, 60), "cb");
        assert_eq!(take(&mut broadcasts, 100), "cae");
        assert_eq!(take(&mut broadcasts, 100), "e");
        assert!(broadcasts.is_empty() && broadcasts.subjects.is_empty());
    }

    #[test]
    fn a_newer_message_about_a_node_replaces_the_older_one() {
        let mut broadcasts = Broadcasts::default();
        let old = broadcasts.push_liveness(Topic::Liveness, "a".into(), message("x", 10));
        let new = broadcasts.push_liveness(Topic::Liveness, "a".into(), message("y", 10));
        assert_eq!(
            (broadcasts.contains(old), broadcasts.contains(new)),
            (false, true)
        );
        assert_eq!(take(&mut broadcasts, 100), "y");
    }

    #[test]
    fn the_queue_is_bounded() {
        let mut broadcasts = Broadcasts::default();
        for _ in 0..OTHERS_MAX + 10 {
            broadcasts.push_other(Topic::Intent, message("i", 10));
        }
        assert_eq!(broadcasts.queue.len(), OTHERS_MAX);
    }
}
