//! Decides the next step of a migration from Consul to Tribune, or *move*, without any I/O. The
//! inputs are the observed state of both clusters (`Facts`) and the saved `Progress`.
//!
//! The steps are: stop the servers that Consul's quorum does not need, freeze Consul, save its
//! snapshot, restore that in Tribune, stop Consul's leader, and let Tribune serve.
//!
//! Consul is frozen by stopping every server but its leader, which then cannot commit anything. Its
//! snapshot has every acknowledged write as long as its log has no entry of a later term, and its
//! commit index has not moved. A snapshot is *verified* once that was checked before the leader's
//! stop. It is *trusted* if Consul is also known not to have run since.

use std::fmt;

use serde::{Deserialize, Serialize};
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_sorted::SortedMap;

use crate::listed;
use crate::servers::Liveness;

/// The state of the Consul and Tribune clusters, as observed just before the next migration step is
/// chosen.
///
/// The order of the observations matters. We first check which of Consul's servers are running, and
/// then read the Raft state of Consul's leader. In the opposite order, Consul could commit a write
/// between the two, just before its followers stop, and we would miss that write.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// True if Tribune accepts writes.
    pub is_serving: bool,
    pub has_tribune_leader: bool,
    /// The index of the last snapshot that Tribune has restored.
    pub restored_index: Option<u64>,
    /// Consul's servers, by their names.
    pub servers: SortedMap<String, Liveness>,
    /// The Consul servers that have stopped, but whose stop has not been announced by gossip yet.
    /// Client agents might still send requests to them.
    pub lingering: Vec<String>,
    /// The Raft state of Consul's leader, or of its last leader if it has none now. `None` if that
    /// server does not answer.
    pub raft: Option<RaftState>,
    /// True if Consul is known not to have run since the snapshot was verified. Either this process
    /// verified the snapshot and has monitored Consul's servers ever since, or they have been
    /// fenced all the time, or the operator has confirmed it with `-trust-snapshot`.
    pub is_snapshot_trusted: bool,
}

/// The Raft statistics of one Consul server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RaftState {
    pub server: String,
    pub is_leader: bool,
    pub term: u64,
    pub last_log_term: u64,
    pub last_log_index: u64,
    pub commit_index: u64,
    /// True if the server has applied every committed entry.
    pub is_applied: bool,
    pub voters: Vec<String>,
}

/// The part of a migration's progress that neither Consul nor Tribune records. It is saved in a
/// file, so that an interrupted migration can continue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Progress {
    pub lead: Option<Lead>,
    pub saved: Option<Saved>,
}

/// Consul's leader, as recorded before the migration stops its followers. A consistent read has
/// confirmed that this server was the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Lead {
    pub server: String,
    pub term: u64,
    /// The commit index that Consul's leader had when this struct was created. If the same server
    /// later reports a lower commit index, the server has restarted and forgotten what is
    /// committed.
    pub commit_index: u64,
}

/// Describes a Consul snapshot that is saved on disk. The commit index and the last log index are
/// those of Consul's leader just before the snapshot was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Saved {
    pub commit_index: u64,
    pub last_log_index: u64,
    /// Whether this command has restored the snapshot into Tribune.
    pub is_restored: bool,
    /// Whether we have confirmed that the snapshot contains every write that Consul has
    /// acknowledged to a client. We check that after restoring the snapshot into Tribune, just
    /// before we stop Consul's leader.
    pub is_verified: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Stops a server that Consul does not need for its quorum.
    StopSpare(String),
    /// Announces by gossip that these Consul servers have stopped, so that client agents stop
    /// sending requests to them.
    Announce(Vec<String>),
    /// Records on disk which server is Consul's leader, before it loses its followers. The snapshot
    /// must come from that server, because only it is sure to have every committed write.
    RecordLead(Lead),
    /// Stops Consul's remaining followers, so that only the leader is left running. Consul loses
    /// its quorum, and writes fail from this step on.
    StopFollowers(Vec<String>),
    /// Takes a snapshot from Consul's leader, and saves it on disk.
    Save(Saved),
    /// Discards the snapshot that was saved from Consul, because Consul may have committed more
    /// writes since it was taken.
    Discard,
    /// Loads the snapshot that was saved from Consul into Tribune's cluster.
    Restore,
    /// Stops Consul's leader, its last running server. Before that, it records on disk that the
    /// saved snapshot has every write that Consul has acknowledged. Only the leader can confirm
    /// this, so a restarted command could not find it out afterwards.
    StopLeader(String),
    /// The last step of the migration. Tribune has refused writes while it received Consul's data,
    /// and is now told to accept them.
    Serve,
    Done,
    Wait(Wait),
    Halt(Halt),
}

/// A reason to wait: an obstacle that may go away without the operator's help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// A probe cannot tell whether this Consul server is running.
    Silent(String),
    NoAnswer,
    NoLeader,
    NoTribuneLeader,
    Applying,
}

impl fmt::Display for Wait {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Silent(server) => write!(
                formatter,
                "{server} neither accepts nor refuses connections on its Raft port. If you have \
                 switched its machine off, add -stopped={server}"
            ),
            Wait::NoAnswer => formatter.write_str("Consul's leader does not answer"),
            Wait::NoLeader => formatter.write_str("Consul has no leader"),
            Wait::NoTribuneLeader => formatter.write_str("Tribune has no leader"),
            Wait::Applying => {
                formatter.write_str("Consul's leader has not yet applied all that is committed")
            }
        }
    }
}

/// A reason to stop the command: an obstacle that only the operator can remove.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Halt {
    #[error(
        "Tribune is not in standby, although these servers of Consul run: {}. After a move, stop \
         them. Before one, run `tribune operator mode -set=withdrawn`: the move replaces Tribune's \
         data",
        listed(.0)
    )]
    BothRun(Vec<String>),
    #[error(
        "Consul's voter {0} is not in Tribune's gossip pool. Start it, or open its gossip port. \
         Remove it from Raft only if it is gone for good"
    )]
    UnknownVoter(String),
    #[error(
        "{0} is Consul's only voter, so it goes on accepting writes. A server that leaves \
         gracefully causes this. Undo the move, and next time stop the servers without a leave"
    )]
    SoleVoter(String),
    #[error(
        "Nothing shows that {0} led Consul until the other servers stopped, so it may lack \
         acknowledged writes. Undo the move"
    )]
    NotLastLeader(String),
    #[error(
        "All of Consul's servers are stopped, and there is no verified snapshot. Undo the move"
    )]
    NoSnapshot,
    /// The snapshot had every acknowledged write when Consul's leader was stopped. But Consul may
    /// have run again since, and accepted more writes.
    #[error(
        "All of Consul's servers are stopped, and not all were fenced, so they may have run \
         since the snapshot. If none has, add -trust-snapshot. Otherwise undo the move"
    )]
    UnwatchedSnapshot,
    #[error(
        "Tribune has served since the move began, so Consul's old data may lack writes. Use \
         `tribune migrate back`. If you have already gone back, there is nothing to undo"
    )]
    HasServed,
    #[error(
        "Tribune was asked to serve, and may have accepted writes. Only a server that knows its \
         leader can tell: start Tribune's servers, or name another one in -tribune-addr"
    )]
    MayHaveServed,
}

/// How far a migration from Consul to Tribune has progressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// No migration is under way. Either its preliminary checks have not passed yet, or it was
    /// undone.
    #[default]
    Idle,
    UnderWay,
    /// Tribune may already be accepting writes. This stage is saved to disk just before Tribune is
    /// told to take over from Consul.
    Switching,
    Complete,
}

/// Checks that Tribune has accepted no writes since the migration began, so that restarting
/// Consul's servers loses none.
///
/// The migration began by setting a mode that refuses writes, at `mode_index`. `report.index` is
/// the index of the latest change of mode. `report` is `None` if Tribune does not answer.
pub(super) fn check_undo(
    stage: Stage,
    mode_index: u64,
    report: Option<&ModeReport>,
) -> Result<(), Halt> {
    let tribune_has_served = report.is_some_and(|report| has_served(report, stage, mode_index));
    if stage == Stage::Complete || tribune_has_served {
        return Err(Halt::HasServed);
    }
    // At `Stage::Switching`, Tribune may already have begun to accept writes, which an undo would
    // lose. So require proof that its mode has not changed since the migration began. Only a server
    // with a leader can prove that, because others may be out of date.
    let is_mode_unchanged = |report: &ModeReport| report.has_leader && report.index == mode_index;
    if stage == Stage::Switching && !report.is_some_and(is_mode_unchanged) {
        return Err(Halt::MayHaveServed);
    }
    Ok(())
}

/// Whether `report` shows that Tribune has been open for writes at any time since the migration
/// began. `mode_index` is the value that `report.index` had at that beginning.
fn has_served(report: &ModeReport, stage: Stage, mode_index: u64) -> bool {
    // The migration begins by making Tribune refuse writes. If that mode has been changed since,
    // Tribune may have accepted writes, even if it refuses them again by now. At `Stage::Idle`, no
    // migration is under way, so a change of mode proves nothing and only the current mode counts.
    let has_mode_changed = stage != Stage::Idle && report.index > mode_index;
    if has_mode_changed {
        return true;
    }
    // `Mode::Serving` means that Tribune accepts writes. A server that is cut off from its cluster
    // may still report that mode from before the migration. So believe the server only if it has a
    // leader, or has applied the log entry at `mode_index`, by which the migration stopped the
    // writes.
    let is_current = report.has_leader || report.index >= mode_index;
    is_current && report.mode == Mode::Serving
}

/// Chooses the next step of the migration. If that step would stop a Consul server while Tribune
/// has no leader, we wait instead. Tribune could not take over, so the datacenter might be left
/// without working servers.
pub(super) fn next(facts: &Facts, progress: &Progress) -> Step {
    match next_if_tribune_has_leader(facts, progress) {
        Step::StopSpare(_) | Step::StopFollowers(_) | Step::StopLeader(_)
            if !facts.has_tribune_leader =>
        {
            Step::Wait(Wait::NoTribuneLeader)
        }
        step => step,
    }
}

/// Chooses the next step of the migration, assuming that Tribune has a leader.
fn next_if_tribune_has_leader(facts: &Facts, progress: &Progress) -> Step {
    let running = facts.with(Liveness::Running);
    if facts.is_serving {
        return if running.is_empty() {
            Step::Done
        } else {
            Step::Halt(Halt::BothRun(running))
        };
    }
    if let Some(saved) = &progress.saved
        && is_snapshot_outdated(saved, progress, facts)
    {
        return Step::Discard;
    }
    if let Some(silent_server) = facts.with(Liveness::Unknown).pop() {
        return Step::Wait(Wait::Silent(silent_server));
    }
    if running.is_empty() {
        return after_consul_stopped(facts, progress);
    }
    let Some(raft) = &facts.raft else {
        return Step::Wait(Wait::NoAnswer);
    };
    if let Some(name) = raft
        .voters
        .iter()
        .find(|name| !facts.servers.contains_key(*name))
    {
        return Step::Halt(Halt::UnknownVoter(name.clone()));
    }
    if raft.is_sole_voter() {
        return Step::Halt(Halt::SoleVoter(raft.server.clone()));
    }
    let followers: Vec<_> = running
        .into_iter()
        .filter(|name| *name != raft.server)
        .collect();
    if followers.is_empty() {
        return while_frozen(facts, raft, progress);
    }
    before_freeze(facts, raft, progress, followers)
}

/// Whether Consul may have accepted writes that the saved snapshot lacks.
fn is_snapshot_outdated(saved: &Saved, progress: &Progress, facts: &Facts) -> bool {
    let leader = progress.lead.as_ref().map(|lead| &lead.server);
    let running = facts.with(Liveness::Running);
    let has_running_follower = running.iter().any(|name| Some(name) != leader);
    if has_running_follower {
        return true;
    }
    // Keep the snapshot if Consul's leader does not answer, because this command may have stopped
    // that leader itself. Keeping it is safe: we let Tribune serve only with a snapshot that was
    // found to be complete just before the leader's stop.
    let Some(raft) = &facts.raft else {
        return false;
    };
    !progress.is_last_leader(raft)
        || raft.commit_index != saved.commit_index
        || raft.is_sole_voter()
}

/// Chooses the next step while some of Consul's followers are still running.
fn before_freeze(
    facts: &Facts,
    raft: &RaftState,
    progress: &Progress,
    followers: Vec<String>,
) -> Step {
    let voting_followers = followers.iter().filter(|name| raft.voters.contains(name));
    // The leader votes too.
    let votes = voting_followers.count() + 1;
    let quorum = raft.voters.len() / 2 + 1;
    let has_quorum = votes >= quorum;
    // Consul has lost its quorum, so finish freezing it by stopping the remaining followers. Do
    // that only if the server to be left running was Consul's last leader. Any other server may
    // lack committed writes, which would then be missing from the snapshot.
    if !has_quorum && progress.is_last_leader(raft) {
        return Step::StopFollowers(followers);
    }
    if !has_quorum || !raft.is_leader {
        return Step::Wait(Wait::NoLeader);
    }
    // Writes fail once the followers stop. To keep that outage short, take all other steps first.
    let has_spare_vote = votes > quorum;
    let spare = followers
        .iter()
        .find(|name| has_spare_vote || !raft.voters.contains(name));
    if let Some(name) = spare {
        return Step::StopSpare(name.clone());
    }
    if !facts.lingering.is_empty() {
        return Step::Announce(facts.lingering.clone());
    }
    if !progress.is_last_leader(raft) {
        return Step::RecordLead(Lead {
            server: raft.server.clone(),
            term: raft.term,
            commit_index: raft.commit_index,
        });
    }
    Step::StopFollowers(followers)
}

/// Chooses the next step once Consul is down to a single running server. That server has no quorum,
/// so its data cannot change.
fn while_frozen(facts: &Facts, raft: &RaftState, progress: &Progress) -> Step {
    if !progress.is_last_leader(raft) {
        return Step::Halt(Halt::NotLastLeader(raft.server.clone()));
    }
    match &progress.saved {
        None if !raft.is_applied => Step::Wait(Wait::Applying),
        None => Step::Save(Saved {
            commit_index: raft.commit_index,
            last_log_index: raft.last_log_index,
            is_restored: false,
            is_verified: false,
        }),
        Some(saved) if !facts.has_restored(saved) => Step::Restore,
        Some(_) => Step::StopLeader(raft.server.clone()),
    }
}

/// Chooses the next step once all of Consul's servers have stopped.
fn after_consul_stopped(facts: &Facts, progress: &Progress) -> Step {
    match progress.saved.as_ref().filter(|saved| saved.is_verified) {
        None => Step::Halt(Halt::NoSnapshot),
        Some(_) if !facts.is_snapshot_trusted => Step::Halt(Halt::UnwatchedSnapshot),
        Some(saved) if !facts.has_restored(saved) => Step::Restore,
        Some(_) => Step::Serve,
    }
}

impl Facts {
    /// Returns the names of the Consul servers whose liveness is `wanted`.
    pub fn with(&self, wanted: Liveness) -> Vec<String> {
        let found = self
            .servers
            .iter()
            .filter(|(_, liveness)| **liveness == wanted);
        found.map(|(name, _)| name.clone()).collect()
    }

    /// Returns true if Consul's snapshot `saved` has been restored into Tribune. Our saved progress
    /// must say so, and Tribune must report that the last snapshot it restored reaches at least
    /// `saved.last_log_index`.
    fn has_restored(&self, saved: &Saved) -> bool {
        saved.is_restored
            && self
                .restored_index
                .is_some_and(|index| index >= saved.last_log_index)
    }
}

impl RaftState {
    fn is_sole_voter(&self) -> bool {
        self.voters.iter().all(|name| *name == self.server)
    }
}

impl Progress {
    /// Returns true if `raft` comes from the recorded Consul leader, and that server still has
    /// every acknowledged write.
    ///
    /// The term of the last log entry is compared, not the server's current term, which rises with
    /// failed elections too. An entry from a later term would show that an election was won. A
    /// lower commit index would show a restart, after which a snapshot could miss committed writes.
    fn is_last_leader(&self, raft: &RaftState) -> bool {
        self.lead.as_ref().is_some_and(|lead| {
            lead.server == raft.server
                && lead.term == raft.last_log_term
                && lead.commit_index <= raft.commit_index
        })
    }
}
