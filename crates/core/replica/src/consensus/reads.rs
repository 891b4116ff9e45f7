//! Tracks the reads that wait until this server may answer them.
//!
//! A server cannot tell by itself whether its state is current. So a read that must see all earlier
//! writes waits until a quorum confirms the leader, and then until the state of this server
//! contains all entries that were committed at that time.
//!
//! A server that is far behind cannot wait for that. So after [`OWN_STATE_WAIT`], the leader gets
//! the query too, and the read uses the answer that comes first. The state of the leader contains
//! all of those entries, so its answer needs no further check.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::effect::{ConfirmedRead, Effect};
use crate::message::{QueryRequest, QueryResponse};
use crate::request_types::{ClusterError, RequestId};

/// If the leadership check for a group of reads gets no answer within this time, it is requested
/// again, because the network may have lost a message.
const RESEND_AFTER: Duration = Duration::from_millis(500);

/// How long a consistent read waits for this server to apply the latest committed entries, before
/// it is also forwarded to the leader. A server that keeps up needs only a few milliseconds.
const OWN_STATE_WAIT: Duration = Duration::from_millis(250);

/// How long the leader has to answer a forwarded read before it is forwarded again. The deadline of
/// a read is also extended by up to this much, so that the leader has time to answer.
const QUERY_WAIT: Duration = Duration::from_secs(2);

/// A consistent read waits until this server has applied all committed entries. If that takes too
/// long, its query is forwarded to the leader. This limits the total size of the queries that are
/// kept for that purpose. A read whose query does not fit just keeps waiting.
const QUERIES_BYTES_MAX: usize = 16 << 20;

/// The reads that wait for a quorum to confirm the leader, or for the state to catch up.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Identifies this start of the server.
    process: u64,
    /// The number of the latest batch of reads for which Raft was asked to confirm the leader.
    last_batch_number: u64,
    /// The reads that have not been submitted to Raft yet.
    new: Vec<UnconfirmedRead>,
    /// The reads that wait for Raft's confirmation, by batch number.
    unconfirmed: BTreeMap<u64, ReadBatch>,
    /// The confirmed reads. Each key starts with the log index that must be applied before the
    /// answer, so the first entry is the first to become ready.
    confirmed: BTreeMap<(u64, RequestId), CatchingUpRead>,
    /// The total size of the queries in `new`, `unconfirmed` and `confirmed`. It grows in `add`,
    /// and shrinks when a read ends: in `answer_ready`, `receive` or `tick`.
    queries_bytes: usize,
}

/// Reads that share one request to Raft for a confirmation of the leader.
#[derive(Debug)]
struct ReadBatch {
    sent_at: Duration,
    reads: Vec<UnconfirmedRead>,
}

#[derive(Debug)]
struct UnconfirmedRead {
    request: RequestId,
    deadline: Duration,
    /// The encoded query, or empty if the read cannot be forwarded to the leader.
    query: Bytes,
}

/// A read for which Raft has confirmed the leader. It waits until this server has applied the
/// entries that were committed at that time, or until the leader answers it.
#[derive(Debug)]
struct CatchingUpRead {
    /// The encoded query, which is forwarded to the leader if this server is too far behind to
    /// answer it. If this is empty, for example because there was no room to keep the query, the
    /// read is not forwarded.
    query: Bytes,
    /// The time at which the query is next sent to the leader.
    forward_at: Duration,
    deadline: Duration,
}

impl Reads {
    /// Creates an empty set of reads. `random` distinguishes this server's requests from those that
    /// it sent before a restart, whose answers may still arrive.
    pub fn new(random: u64) -> Reads {
        Reads {
            process: random,
            // Each batch of reads for which Raft must confirm the leader gets a number. The numbers
            // start at a random value, so that a late reply from before a restart matches none of
            // them. Halving that value leaves room to count up without overflowing.
            last_batch_number: random / 2,
            ..Reads::default()
        }
    }

    /// Adds a read that waits for the quorum until `deadline`.
    pub fn add(&mut self, request: RequestId, query: Bytes, deadline: Duration) {
        let fits = self.queries_bytes + query.len() <= QUERIES_BYTES_MAX;
        // The query is stored so that it can be forwarded to the leader if this server lags. If the
        // stored queries already take too much memory, store an empty one instead. The read is then
        // not forwarded, and waits until this server has caught up.
        let query = if fits { query } else { Bytes::new() };
        self.queries_bytes += query.len();
        self.new.push(UnconfirmedRead {
            request,
            deadline,
            query,
        });
    }

    /// Returns an unused batch number, which identifies a read index request to Raft.
    pub fn next_number(&mut self) -> u64 {
        self.last_batch_number += 1;
        self.last_batch_number
    }

    /// True if there are reads that have not been submitted to Raft yet.
    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// True if no read waits.
    pub fn is_empty(&self) -> bool {
        self.new.is_empty() && self.unconfirmed.is_empty() && self.confirmed.is_empty()
    }

    /// Groups all new reads under one batch number, which the caller must ask Raft to confirm.
    /// Returns `None` if there are no new reads.
    pub fn begin(&mut self, now: Duration) -> Option<u64> {
        if self.new.is_empty() {
            return None;
        }
        let batch_number = self.next_number();
        let batch = ReadBatch {
            sent_at: now,
            reads: std::mem::take(&mut self.new),
        };
        self.unconfirmed.insert(batch_number, batch);
        Some(batch_number)
    }

    /// Records that Raft has confirmed the leader for the consistent reads in one batch.
    /// They can be answered once this server has applied the entry at index `committed`. If that
    /// takes longer than `OWN_STATE_WAIT`, the reads are forwarded to the leader.
    ///
    /// `is_stuck` is true if this server cannot apply entries because of a disk problem. Waiting is
    /// then pointless, so the reads are forwarded at once.
    pub fn confirm(&mut self, now: Duration, batch_number: u64, committed: u64, is_stuck: bool) {
        let forward_at = if is_stuck { now } else { now + OWN_STATE_WAIT };
        let Some(batch) = self.unconfirmed.remove(&batch_number) else {
            return;
        };
        for read in batch.reads {
            let UnconfirmedRead {
                request,
                query,
                deadline,
            } = read;
            let deadline = deadline.max(now + QUERY_WAIT);
            self.confirmed.insert(
                (committed, request),
                CatchingUpRead {
                    query,
                    forward_at,
                    deadline,
                },
            );
        }
    }

    /// Answers each confirmed read whose index is applied.
    pub fn answer_ready(&mut self, applied: u64, effects: &mut Vec<Effect>) {
        while let Some(first) = self.confirmed.first_entry() {
            let (needed_index, request) = *first.key();
            if needed_index > applied {
                break;
            }
            let read = first.remove();
            self.queries_bytes -= read.query.len();
            effects.push(Effect::ReadReady {
                request,
                result: Ok(ConfirmedRead::State(needed_index)),
            });
        }
    }

    /// Returns requests that ask the leader to answer the consistent reads for which this server is
    /// too far behind. A request or its answer may be lost, so a read that is still unanswered
    /// after `QUERY_WAIT` is returned again.
    pub fn take_queries(&mut self, now: Duration) -> Vec<QueryRequest> {
        let remaining_ms = u64::try_from(QUERY_WAIT.as_millis()).unwrap_or(u64::MAX);
        let mut requests = Vec::new();
        for ((needed_index, request), read) in &mut self.confirmed {
            let has_query = !read.query.is_empty();
            if read.forward_at > now || !has_query {
                continue;
            }
            read.forward_at = now + QUERY_WAIT;
            requests.push(QueryRequest {
                process: self.process,
                // The leader copies the read's id into its response, which lets `receive` find the
                // waiting read.
                number: request.0,
                at: *needed_index,
                remaining_ms,
                query: read.query.clone(),
            });
        }
        requests
    }

    /// Handles the leader's answer to a read that this server has forwarded. If the read is still
    /// waiting, this adds an effect that completes the read with that answer.
    pub fn receive(&mut self, response: QueryResponse, effects: &mut Vec<Effect>) {
        let QueryResponse {
            process,
            number: request_id,
            at,
            answer,
        } = response;
        // Ignore an answer to a query that was sent before this server restarted.
        if process != self.process {
            return;
        }
        let request = RequestId(request_id);
        let Some(read) = self.confirmed.remove(&(at, request)) else {
            return;
        };
        self.queries_bytes -= read.query.len();
        let result = Ok(answer.map_or(ConfirmedRead::NoAnswer, ConfirmedRead::Answer));
        effects.push(Effect::ReadReady { request, result });
    }

    /// Queues all unconfirmed reads to be submitted again, since another server may lead now.
    pub fn restart(&mut self) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_values();
        self.new.extend(unconfirmed.flat_map(|batch| batch.reads));
    }

    /// Fails the reads whose deadline has passed. If Raft has taken too long to confirm a read,
    /// queues that read for another attempt.
    pub fn tick(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let overdue = self
            .unconfirmed
            .extract_if(.., |_, batch| batch.sent_at + RESEND_AFTER <= now);
        self.new.extend(overdue.flat_map(|(_, batch)| batch.reads));

        let expired_new = self
            .new
            .extract_if(.., |read| read.deadline <= now)
            .map(|read| (read.request, read.query));
        // A read that Raft has confirmed still waits for this server to apply entries. With a
        // stalled disk that may never happen, so these reads expire too.
        let expired_confirmed = self
            .confirmed
            .extract_if(.., |_, read| read.deadline <= now)
            .map(|((_, request), read)| (request, read.query));
        for (request, query) in expired_new.chain(expired_confirmed) {
            self.queries_bytes -= query.len();
            let result = Err(ClusterError::NoLeader);
            effects.push(Effect::ReadReady { request, result });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_read_ends_on_a_server_that_applies_nothing() {
        let second = Duration::from_secs;
        let mut reads = Reads::new(1);
        // With the second query, all are above the limit, so the leader does not get it.
        for (request, bytes) in [(1, 10), (2, QUERIES_BYTES_MAX)] {
            reads.add(RequestId(request), vec![1; bytes].into(), second(7));
        }
        let number = reads.begin(second(0)).expect("new reads");
        reads.confirm(second(0), number, 5, true);
        let [request] = &reads.take_queries(second(0))[..] else {
            panic!("one query")
        };
        let QueryRequest {
            process,
            number,
            at,
            ..
        } = *request;
        let mut effects = Vec::new();
        reads.receive(
            QueryResponse {
                process,
                number,
                at,
                answer: None,
            },
            &mut effects,
        );
        reads.tick(second(6), &mut effects);
        assert_eq!(effects.len(), 1);
        reads.tick(second(7), &mut effects);
        let results = effects.into_iter().map(|effect| match effect {
            Effect::ReadReady { request, result } => (request.0, result),
            other => panic!("{other:?}"),
        });
        let expected = [
            (1, Ok(ConfirmedRead::NoAnswer)),
            (2, Err(ClusterError::NoLeader)),
        ];
        assert!(results.eq(expected));
        assert_eq!(reads.queries_bytes, 0);
    }
}
