//! The queue of messages that must reach all nodes. Broadcasts are not acknowledged, so no node
//! knows when everyone has received one. Instead, each node that learns something retransmits it a
//! limited number of times and then drops it, which very likely reaches the whole pool.
//!
//! Within a topic, the messages that were sent least often go first, and among those the longest
//! one that fits. A newer message about a node's liveness replaces the older one.
//! Invariant: a packet contains each broadcast at most once.

use std::cmp::Reverse;
use std::ops::Bound;

use tribune_sorted::SortedMap;

use crate::member::NodeName;
use crate::wire::packet::PART_BYTES;

/// The maximum number of queued intents, events and queries. Liveness messages need no such limit,
/// because there is at most one per node.
const OTHERS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Broadcasts {
    queue: SortedMap<Position, Broadcast>,
    /// The queue position of each liveness message, by the name of the node that it is about.
    subjects: SortedMap<NodeName, Position>,
    last_id: u64,
}

#[derive(Debug)]
struct Broadcast {
    message: Vec<u8>,
    /// The node whose liveness the message is about. `None` for other messages.
    subject: Option<NodeName>,
}

/// The sort key of a queued message. The order of the fields determines the order of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    topic: Topic,
    /// How often the message has been sent.
    sent: u32,
    /// The length of the message, reversed so that longer messages go first.
    bytes: Reverse<usize>,
    /// Reversed so that newer messages go first.
    id: Reverse<u64>,
}

/// What a message is about. Topics are sent in the order in which they are declared here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// A node is alive, suspected or dead. The queue holds at most one such message per node.
    Liveness,
    /// A member announces that it is joining or leaving the pool.
    Intent,
    /// A user event or a serf query.
    EventOrQuery,
    /// A node is alive, as learned from the member list that another node has sent in reply to our
    /// push/pull request. That other node has probably spread the news already. So the message is
    /// retransmitted fewer times, just for any members that missed it. Such a message replaces any
    /// [`Topic::Liveness`] message about the same node, and vice versa.
    OldLiveness,
}

impl Topic {
    pub const LAST: Topic = Topic::OldLiveness;
}

/// Identifies a broadcast, so that its sender can check whether it is still in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BroadcastId(u64);

impl Broadcasts {
    /// Queues a message about the liveness of a node, replacing any older message about that node.
    pub fn push_liveness(
        &mut self,
        topic: Topic,
        subject: NodeName,
        message: Vec<u8>,
    ) -> BroadcastId {
        self.forget(&subject);
        self.push(topic, message, Some(subject))
    }

    /// Drops the queued liveness message about a node, if there is one.
    pub fn forget(&mut self, subject: &str) {
        if let Some(position) = self.subjects.get(subject).copied() {
            self.remove(&position);
        }
    }

    /// Queues a message other than alive, suspect or dead, such as a user event. If the queue
    /// already holds `OTHERS_MAX` such messages, the one that would be sent last is dropped to make
    /// room.
    pub fn push_other(&mut self, topic: Topic, message: Vec<u8>) -> BroadcastId {
        // Each queued alive, suspect or dead message has one entry in `subjects`.
        let liveness_count = self.subjects.len();
        let other_count = self.queue.len() - liveness_count;
        if other_count >= OTHERS_MAX {
            // The queue holds too many intents, events and queries, so drop the one that would be
            // sent last. The very end of the queue holds low-priority alive messages
            // (`OldLiveness`). Skip those, because `OTHERS_MAX` does not count them.
            let lowest_priority = self
                .queue
                .last_where(|position| position.topic < Topic::OldLiveness);
            if let Some((&position, _)) = lowest_priority {
                self.remove(&position);
            }
        }
        let subject = None;
        self.push(topic, message, subject)
    }

    fn push(&mut self, topic: Topic, message: Vec<u8>, subject: Option<NodeName>) -> BroadcastId {
        self.last_id += 1;
        let position = Position {
            topic,
            sent: 0,
            bytes: Reverse(message.len()),
            id: Reverse(self.last_id),
        };
        self.insert(position, Broadcast { message, subject });
        BroadcastId(self.last_id)
    }

    /// Returns the next messages that fit into `free_bytes`, counting a length prefix for each.
    ///
    /// Topics are sent in the order of the enum `Topic`, up to and including `last_topic`. A
    /// message leaves the queue once it has been sent as many times as `sends_max` returns for its
    /// topic.
    pub fn take(
        &mut self,
        free_bytes: usize,
        last_topic: Topic,
        sends_max: impl Fn(Topic) -> u32,
    ) -> Vec<Vec<u8>> {
        let selected = self.select(free_bytes, last_topic);
        let mut messages = Vec::new();
        for position in &selected {
            if let Some(message) = self.count_send(position, sends_max(position.topic)) {
                messages.push(message);
            }
        }
        messages
    }

    /// Walks the queue in order, and picks each message that still fits into `free_bytes`.
    fn select(&self, mut free_bytes: usize, last_topic: Topic) -> Vec<Position> {
        let mut selected = Vec::new();
        let mut search_from: Bound<Position> = Bound::Unbounded;
        while let Some((position, _)) = self.queue.iter_from(search_from.as_ref()).next()
            && position.topic <= last_topic
        {
            let position = *position;
            let Reverse(message_bytes) = position.bytes;
            let bytes_max = free_bytes.saturating_sub(PART_BYTES);
            if message_bytes <= bytes_max {
                free_bytes -= message_bytes + PART_BYTES;
                selected.push(position);
                search_from = Bound::Excluded(position);
            } else {
                // Skip ahead to a message that fits. With the same topic and send count, longer and
                // then newer messages sort first, so this key comes just before the first one of at
                // most `bytes_max` bytes.
                let first_that_fits = Position {
                    bytes: Reverse(bytes_max),
                    id: Reverse(u64::MAX),
                    ..position
                };
                search_from = Bound::Included(first_that_fits);
            }
        }
        selected
    }

    /// Returns a queued message, and requeues it unless it has now been sent `sends_max` times.
    fn count_send(&mut self, position: &Position, sends_max: u32) -> Option<Vec<u8>> {
        let broadcast = self.remove(position)?;
        let message = broadcast.message.clone();
        if position.sent + 1 < sends_max {
            let next_position = Position {
                sent: position.sent + 1,
                ..*position
            };
            self.insert(next_position, broadcast);
        }
        Some(message)
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn contains(&self, id: BroadcastId) -> bool {
        self.queue
            .keys()
            .any(|position| position.id == Reverse(id.0))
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
        broadcasts.push_other(Topic::EventOrQuery, message("e", 5));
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
