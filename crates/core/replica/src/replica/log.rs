//! The replicated log, and the state that follows from it.
//!
//! Consensus (Raft) puts entries in order, the state results from applying the committed ones, and
//! a snapshot replaces those that were dropped. The three must agree on every index, so they change
//! together here. This module knows nothing about clients or the leader's tasks.
//!
//! A *lock delay* is the time after the end of a session in which its keys cannot be locked again.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use tribune_state::age_clock::AgeClock;
use tribune_state::codec::{DataFormat, decode_entry};
use tribune_state::{Event, Origin, Outcome, View};
use tribune_storage::{HardState, LogEntry};

use super::snapshots::Snapshots;
use crate::apply::compaction::Compaction;
use crate::apply::lock_delays::LockDelays;
use crate::apply::{Apply, replay};
use crate::config::ReplicaConfig;
use crate::consensus::entry::{KIND_COMMAND, KIND_MEMBERS};
use crate::consensus::members::Members;
use crate::consensus::tail::SnapshotSource;
use crate::consensus::{Consensus, ConsensusOutput, ConsensusStart, NO_LEADER, persist_commit};
use crate::disk_health::DiskWatch;
use crate::entropy::fork_entropy;
use crate::fatal::Fatal;
use crate::input::RestoredState;
use crate::message::MessageBody;

pub(crate) struct ReplicatedLog {
    pub consensus: Consensus,
    /// The state machine, to which committed entries are applied.
    pub apply: Apply,
    pub(super) snapshots: Snapshots,
    pub disk: DiskWatch,
}

impl ReplicatedLog {
    /// Rebuilds the replicated log and the state when the server starts. Begins with the state from
    /// the latest snapshot, `restored`, and applies those of `entries` that are known to be
    /// committed.
    pub fn restore(
        config: &ReplicaConfig,
        restored: RestoredState,
        hard_state: HardState,
        entries: Vec<LogEntry>,
        entropy: &mut ChaCha12Rng,
    ) -> Result<ReplicatedLog, Fatal> {
        let RestoredState {
            mut store,
            term: snapshot_term,
            mut members,
            snapshot_bytes,
            format,
        } = restored;
        let mut compaction = Compaction::new(store.at().0, snapshot_bytes);
        let snapshot = SnapshotSource {
            index: store.at().0,
            term: snapshot_term,
            members: members.clone(),
        };
        if members.is_empty() {
            members = initial_members(config, hard_state.vote);
        }

        // Apply the committed entries to the state. Membership changes must also be applied to the
        // Raft node, `consensus`. That is only created further down, so collect them in
        // `member_changes`.
        let mut entries = entries.into_iter().peekable();
        let mut applied_term = snapshot_term;
        let mut member_changes = Vec::new();
        let mut wall_clock_delays = LockDelays::saved(&store.view(), config.wall_ms);
        while let Some(entry) = entries.next_if(|entry| entry.index <= hard_state.commit) {
            let events = replay(&mut store, &entry)?;
            // `compaction` schedules the next snapshot by how long the log takes to replay.
            // `changed` counts the entry's changes that are slow to replay, and `applied` counts
            // its bytes.
            let entry_count = 1;
            compaction.changed(entry_count, &events);
            compaction.applied(entry.data.len());

            let entry_age_ms = config.wall_ms.saturating_sub(store.stamp_ms());
            wall_clock_delays.replay_events(entry_age_ms, events);
            applied_term = entry.term;
            if entry.kind == KIND_MEMBERS {
                member_changes.push(entry.data);
            }
        }
        let unapplied: Vec<LogEntry> = entries.collect();

        let view = store.view();
        // Prefer to time the lock delays by the cluster's running time, because this machine's wall
        // clock could be wrong and end them early. The wall clock is the fallback for a state that
        // has no clock of the running time, even after the replay.
        let lock_delays = match &view.system().age_clock {
            Some(clock) => LockDelays::saved(&view, running_ms_at_end_of_log(clock, &unapplied)),
            None => wall_clock_delays,
        };

        let mut consensus = Consensus::new(ConsensusStart {
            id: config.id,
            members,
            hard_state,
            applied_index: store.at().0,
            applied_term,
            entries: unapplied,
            entropy: fork_entropy(entropy),
        })?;
        for change in member_changes {
            consensus.apply_members(&change)?;
        }
        // Tell Raft about the snapshot on disk, so that it can offer the snapshot to followers.
        // Skip this if the snapshot is in the old data format, because only the current format may
        // be offered. This server then writes a new snapshot when a follower needs one.
        let is_current_format = format == DataFormat::Two;
        let has_snapshot = snapshot.index > 0;
        if has_snapshot && is_current_format {
            consensus.snapshot_saved(snapshot);
        }
        consensus.begin()?;

        let mut apply = Apply::new(store);
        apply.lock_delays = lock_delays;
        // Before this restart, the server may have applied all the entries that are on its disk,
        // and shown their results to clients. Reads must not go back in time, so they wait until
        // those entries have been applied again.
        apply.recovered_index = consensus.last_index();
        let snapshots = Snapshots::new(compaction);
        let disk = DiskWatch::default();
        Ok(ReplicatedLog {
            consensus,
            apply,
            snapshots,
            disk,
        })
    }

    pub fn view(&self) -> &View {
        self.apply.view()
    }

    pub fn members(&self) -> &Members {
        self.consensus.members()
    }

    /// True if another server leads.
    pub fn follows(&self) -> bool {
        !self.consensus.is_elected() && self.consensus.leader() != NO_LEADER
    }

    /// True if this server has applied an entry of the current term. Its state then contains every
    /// entry that was committed in earlier terms.
    pub fn applied_own_term(&self) -> bool {
        self.consensus.term_of(self.apply.at()) == Some(self.consensus.term())
    }

    /// Returns Raft's pending work: entries to store or apply, confirmed reads, and messages to
    /// send.
    ///
    /// Two things are added to the messages:
    ///
    /// - Heartbeats and their responses get a hash of the state, so that servers can detect
    ///   divergence.
    /// - A message that offers a snapshot gets the remaining times of the lock delays, up to a size
    ///   limit. The follower needs this list, because it will never apply the log entries that
    ///   started those delays.
    pub fn poll(&mut self, now: Duration) -> ConsensusOutput {
        let mut output = self.consensus.poll(self.apply.at());
        if output.messages.is_empty() {
            return output;
        }
        let state_hash = self.apply.hash();
        let members = self.consensus.members();
        self.apply
            .chain_check
            .add_state(&mut output.messages, state_hash, members, now);
        for message in &mut output.messages {
            if let MessageBody::SnapshotOffer(offer) = &mut message.body {
                offer.lock_delays = self.apply.lock_delays.for_offer(now);
            }
        }
        output
    }

    /// Applies committed entries to the state and to the members; see [`Apply::run`].
    pub fn commit(
        &mut self,
        now: Duration,
        entries: &[LogEntry],
        answer: impl FnMut(&LogEntry, Option<Origin>, Outcome),
    ) -> Result<Vec<Event>, Fatal> {
        let events = self.apply.run(now, entries, answer)?;
        self.snapshots.compaction.changed(entries.len(), &events);
        for entry in entries {
            self.snapshots.compaction.applied(entry.data.len());
            if entry.kind == KIND_MEMBERS {
                self.consensus.apply_members(&entry.data)?;
                // The cluster's membership has just changed, so write the current commit index to
                // disk. A restart replays the log only up to the stored commit index, and would
                // otherwise bring back the member list from before the change.
                persist_commit(&mut self.consensus);
            }
        }
        self.consensus.trim(self.apply.at());
        Ok(events)
    }
}

/// Returns the Raft members of a server that has no snapshot to take them from.
fn initial_members(config: &ReplicaConfig, stored_vote: u64) -> Members {
    // Check whether this server founded the cluster. A server without configured voters votes for
    // itself when it founds one, so a saved vote for its own id shows that it was the first member.
    let starts_cluster = config.voters.is_empty() && stored_vote == config.id;
    if starts_cluster {
        Members::of_voters(&[config.id])
    } else {
        Members::of_voters(&config.voters)
    }
}

/// Returns the cluster's total running time, in milliseconds, as it would be after `entries` were
/// applied. `clock` holds the running time so far, and advances with the timestamps of log entries.
/// Even uncommitted entries count, because their timestamps prove that the time has passed.
///
/// Counting stops at the first entry that is not a command, such as a new leader's empty entry. The
/// timestamps before and after that entry may come from the wall clocks of different servers, so
/// their difference cannot be trusted.
fn running_ms_at_end_of_log(clock: &AgeClock, entries: &[LogEntry]) -> u64 {
    let last = entries
        .iter()
        .take_while(|entry| entry.kind == KIND_COMMAND)
        .last();
    let decoded = last.and_then(|entry| decode_entry(&entry.data).ok());
    decoded
        .and_then(|(stamp, _)| clock.running_ms_at(stamp.wall_ms))
        .unwrap_or(clock.now_ms())
}
