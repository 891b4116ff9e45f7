//! The messages between the servers of a cluster, and their form in the `raft` crate.
//!
//! The fields have the same meaning as in the `raft` crate. A snapshot offer does not contain the
//! snapshot itself: the follower fetches the file separately.
//!
//! `SentEntries` drops the outgoing messages that only repeat recent ones.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Message, MessageType};
use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_storage::LogEntry;

use super::entry::{log_entry, raft_entry};
use super::members::Members;
use crate::message::{MessageBody, ServerMessage, SnapshotOffer};

/// A Raft message, in the form in which it travels between servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RaftMessage {
    pub kind: MessageKind,
    /// The term of the sender.
    pub term: u64,
    /// The term of the entry at `index`.
    pub log_term: u64,
    /// A log index, whose meaning depends on `kind`, as in the `raft` crate. For example, in an
    /// append it is the index of the entry before `entries`, and in a vote request it is the last
    /// index in the sender's log.
    pub index: u64,
    /// The commit index of the sender.
    pub commit: u64,
    /// The term of the entry at `commit`.
    pub commit_term: u64,
    /// True if the sender refuses a request.
    pub reject: bool,
    /// If the sender refused entries, an index at which the two logs may still agree.
    pub reject_hint: u64,
    /// The entries to append.
    pub entries: Vec<LogEntry>,
    /// Extra data whose meaning depends on `kind`: the id of a read that waits for confirmation,
    /// the reason why an election was started, or the members in a snapshot offer.
    pub context: Bytes,
    /// The state hash that the servers compare to detect diverging states. Only heartbeats and
    /// heartbeat responses carry one.
    pub state: Option<StateHash>,
}

/// A hash that servers compare to detect diverging states. All servers must have the same hash
/// after they have applied the same log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct StateHash {
    /// The index of the log entry that the server had just applied when it computed this hash of
    /// its state.
    pub index: u64,
    /// A running hash of the bytes and the results of all log entries up to `index`.
    pub chain: u64,
    /// True once the leader has declared its own state hash correct. It does so when a majority of
    /// the voters reports the same hash, or after a timeout. A follower that has computed a
    /// different hash must then stop.
    pub is_decided: bool,
}

/// The kind of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum MessageKind {
    /// The leader sends entries.
    Append,
    /// A follower confirms that appended entries are on its disk, or refuses them.
    AppendResponse,
    /// The leader is alive.
    #[default]
    Heartbeat,
    /// A follower answers a heartbeat.
    HeartbeatResponse,
    /// A server asks whether it would win an election.
    PreVote,
    /// A server tells whether it would vote for the sender of a pre-vote.
    PreVoteResponse,
    /// A candidate asks for a vote.
    Vote,
    VoteResponse,
    /// The leader asks a follower to stand for election at once.
    TimeoutNow,
    /// A follower asks for the index that a read must see.
    ReadIndex,
    /// The leader returns the index that a read must see, once a quorum has confirmed the leader.
    ReadIndexResponse,
    /// The leader offers its snapshot, which ends with the entry at `index`. The message's
    /// `context` contains the encoded members.
    Snapshot,
}

impl MessageKind {
    /// True if the sender asks for a vote or a pre-vote.
    pub fn is_vote_request(self) -> bool {
        matches!(self, MessageKind::Vote | MessageKind::PreVote)
    }

    /// True for a follower's response to an append, a snapshot offer or a heartbeat.
    pub fn is_answer_to_leader(self) -> bool {
        matches!(
            self,
            MessageKind::AppendResponse | MessageKind::HeartbeatResponse
        )
    }

    /// True for the messages of a follower that make no claim about its log. They can be sent
    /// without waiting for log entries to reach the disk.
    pub fn needs_no_log(self) -> bool {
        matches!(
            self,
            MessageKind::HeartbeatResponse | MessageKind::ReadIndex
        )
    }
}

/// Maps each `MessageKind` to the corresponding message type of the `raft` crate.
const KINDS: [(MessageKind, MessageType); 12] = [
    (MessageKind::Append, MessageType::MsgAppend),
    (MessageKind::AppendResponse, MessageType::MsgAppendResponse),
    (MessageKind::Heartbeat, MessageType::MsgHeartbeat),
    (
        MessageKind::HeartbeatResponse,
        MessageType::MsgHeartbeatResponse,
    ),
    (MessageKind::PreVote, MessageType::MsgRequestPreVote),
    (
        MessageKind::PreVoteResponse,
        MessageType::MsgRequestPreVoteResponse,
    ),
    (MessageKind::Vote, MessageType::MsgRequestVote),
    (
        MessageKind::VoteResponse,
        MessageType::MsgRequestVoteResponse,
    ),
    (MessageKind::TimeoutNow, MessageType::MsgTimeoutNow),
    (MessageKind::ReadIndex, MessageType::MsgReadIndex),
    (
        MessageKind::ReadIndexResponse,
        MessageType::MsgReadIndexResp,
    ),
    (MessageKind::Snapshot, MessageType::MsgSnapshot),
];

impl RaftMessage {
    /// Converts a message of the `raft` crate. Returns `None` for the kinds of message that servers
    /// do not exchange.
    pub(super) fn from_raft(message: &Message) -> Option<ServerMessage> {
        let &(kind, _) = KINDS
            .iter()
            .find(|(_, raft_type)| *raft_type == message.msg_type)?;
        let mut entries = Vec::with_capacity(message.entries.len());
        for entry in message.entries.as_slice() {
            entries.push(log_entry(entry));
        }
        let mut raft = RaftMessage {
            kind,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            commit: message.commit,
            commit_term: message.commit_term,
            reject: message.reject,
            reject_hint: message.reject_hint,
            entries,
            context: message.context.clone(),
            state: None,
        };
        if kind == MessageKind::Snapshot {
            let metadata = message.get_snapshot().get_metadata();
            raft.index = metadata.index;
            raft.log_term = metadata.term;
            raft.context = Members::from(metadata.get_conf_state()).encode().into();
        }
        let body = match kind {
            MessageKind::Snapshot => MessageBody::SnapshotOffer(Box::new(SnapshotOffer {
                raft,
                // A follower that installs a snapshot skips the log entries that started the
                // running lock delays, so the offer must list those delays. They are not known
                // here. `ReplicatedLog::poll` adds them before the message is sent.
                lock_delays: Vec::new(),
            })),
            _ => MessageBody::Raft(raft),
        };
        Some(ServerMessage {
            from: message.from,
            // This is a placeholder. `Outbox::flush` sets the sender's process id when it sends the
            // message.
            process: 0,
            to: message.to,
            body,
        })
    }

    /// Converts this message into the form that the `raft` crate processes. Returns `None` for a
    /// snapshot offer whose members cannot be decoded.
    pub(super) fn into_raft(self, from: u64, to: u64) -> Option<Message> {
        let &(_, msg_type) = KINDS.iter().find(|(kind, _)| *kind == self.kind)?;
        let mut message = Message {
            msg_type,
            from,
            to,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            commit_term: self.commit_term,
            reject: self.reject,
            reject_hint: self.reject_hint,
            context: self.context,
            ..Message::default()
        };
        if !self.entries.is_empty() {
            message.entries = self.entries.iter().map(raft_entry).collect();
        }
        if self.kind == MessageKind::Snapshot {
            let (_data_format, members) = Members::decode(&message.context)?;
            let index = message.index;
            let term = message.log_term;
            let metadata = message.mut_snapshot().mut_metadata();
            metadata.index = index;
            metadata.term = term;
            metadata.set_conf_state(ConfState::from(&members));
        }
        Some(message)
    }
}

/// Remembers the Raft appends and acknowledgements that this server has recently sent, so that it
/// can drop duplicates of them.
///
/// For example, a follower that was paused answers many heartbeats at once, and each answer makes
/// the leader send the same entries again. The record is cleared at each tick, so a message that
/// was really lost can be sent again after that.
#[derive(Debug, Default)]
pub(super) struct SentEntries {
    /// The appends that this leader has sent since the last tick.
    appends: BTreeSet<AppendKey>,
    /// The term and index that this follower last acknowledged. They are used to drop the duplicate
    /// acknowledgement that Raft produces each time the leader announces a commit.
    acknowledged: Option<(u64, u64)>,
}

/// Identifies an outgoing Raft append message. Raft sometimes produces the same append several
/// times, and the leader uses this key to send only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AppendKey {
    recipient: u64,
    term: u64,
    preceding_index: u64,
    entry_count: usize,
}

impl SentEntries {
    /// Forgets which appends and acknowledgements were sent. Call this at each tick, so that a
    /// message that was really lost can be sent again.
    pub fn tick(&mut self) {
        *self = SentEntries::default();
    }

    /// Removes the appends and acknowledgements that repeat others.
    pub fn without_repeated(&mut self, mut messages: Vec<ServerMessage>) -> Vec<ServerMessage> {
        if !messages.iter().any(is_about_entries) {
            return messages;
        }
        messages.retain(|message| !self.repeats_acknowledgement(message));
        self.drop_repeated_appends(&mut messages);
        messages
    }

    /// Removes the appends that occur again in `messages` or were already sent since the last tick,
    /// and remembers the remaining ones.
    fn drop_repeated_appends(&mut self, messages: &mut Vec<ServerMessage>) {
        let mut seen_in_this_call = BTreeSet::new();
        // If several appends carry the same entries, keep only the last, because it has the newest
        // commit index. To find the last one first, go through the messages backwards.
        messages.reverse();
        messages.retain(|message| match &message.body {
            MessageBody::Raft(raft) if raft.kind == MessageKind::Append => {
                let append = AppendKey {
                    recipient: message.to,
                    term: raft.term,
                    preceding_index: raft.index,
                    entry_count: raft.entries.len(),
                };
                let is_last_copy = seen_in_this_call.insert(append);
                let was_sent_this_tick = || self.appends.contains(&append);
                is_last_copy && !was_sent_this_tick()
            }
            _ => true,
        });
        messages.reverse();

        // Remember these appends, so that repeats of them are dropped until the next tick. Leave
        // out appends without entries, because a repeat of one may announce a newer commit index.
        self.appends.extend(
            seen_in_this_call
                .into_iter()
                .filter(|append| append.entry_count > 0),
        );
    }

    /// True if `message` is an acknowledgement that this follower has just sent to the leader
    /// already, so that it can be dropped. Also remembers the acknowledgement for the next call.
    fn repeats_acknowledgement(&mut self, message: &ServerMessage) -> bool {
        let MessageBody::Raft(raft) = &message.body else {
            return false;
        };
        if raft.kind != MessageKind::AppendResponse {
            return false;
        }
        if raft.reject {
            self.acknowledged = None;
            return false;
        }
        let position = Some((raft.term, raft.index));
        let is_repeat = self.acknowledged == position;
        self.acknowledged = position;
        is_repeat
    }
}

/// True if a message sends or acknowledges entries, unlike a heartbeat.
fn is_about_entries(message: &ServerMessage) -> bool {
    let MessageBody::Raft(raft) = &message.body else {
        return false;
    };
    matches!(raft.kind, MessageKind::Append | MessageKind::AppendResponse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_entries_are_sent_once_in_a_tick() {
        let append = |to, index, commit, count| {
            let kind = MessageKind::Append;
            let entry = LogEntry {
                index: index + 1,
                term: 1,
                kind: 0,
                data: Bytes::new(),
            };
            let entries = vec![entry; count];
            let raft = RaftMessage {
                kind,
                index,
                commit,
                entries,
                ..RaftMessage::default()
            };
            ServerMessage {
                from: 1,
                process: 0,
                to,
                body: MessageBody::Raft(raft),
            }
        };
        let mut sent = SentEntries::default();
        let messages = vec![append(2, 5, 1, 1), append(3, 5, 1, 1), append(2, 5, 2, 1)];
        let expected = [append(3, 5, 1, 1), append(2, 5, 2, 1)];
        assert_eq!(sent.without_repeated(messages.clone()), expected);
        assert_eq!(sent.without_repeated(messages.clone()), []);
        // These only carry the commit index.
        for commit in 1..3 {
            let message = || vec![append(2, 6, commit, 0)];
            assert_eq!(sent.without_repeated(message()), message());
        }
        sent.tick();
        assert_eq!(sent.without_repeated(messages), expected);
    }

    #[test]
    fn an_acknowledgement_is_repeated_only_after_a_rejection_or_a_tick() {
        let response = |reject| {
            let raft = RaftMessage {
                kind: MessageKind::AppendResponse,
                reject,
                ..RaftMessage::default()
            };
            ServerMessage {
                from: 1,
                process: 0,
                to: 2,
                body: MessageBody::Raft(raft),
            }
        };
        let mut sent = SentEntries::default();
        let counts = [false, false, true, true, false]
            .map(|it| sent.without_repeated(vec![response(it)]).len());
        assert_eq!(counts, [1, 0, 1, 1, 1]);
        sent.tick();
        assert_eq!(sent.without_repeated(vec![response(false)]).len(), 1);
    }

    #[test]
    fn a_snapshot_offer_needs_members_that_can_be_decoded() {
        let offer = |context: Vec<u8>| RaftMessage {
            kind: MessageKind::Snapshot,
            context: context.into(),
            ..RaftMessage::default()
        };
        let members = Members {
            voters: vec![1, 2],
            ..Members::default()
        };
        let message = offer(members.encode()).into_raft(1, 2).unwrap();
        let metadata = message.get_snapshot().get_metadata();
        assert_eq!(Members::from(metadata.get_conf_state()), members);
        assert_eq!(offer(Vec::new()).into_raft(1, 2), None);
    }
}
