//! Autopilot: the leader watches the health of the members, gives new ones their vote, and removes
//! those that are gone. It also raises the level once every member supports a higher one.
//!
//! The settings are in the state; a new cluster takes them from its first leader's configuration.
//! The same holds for feature gates.

use std::time::Duration;

use tribune_state::level::{LEVEL_ACL, LEVEL_GATES, LEVEL_MAX, LEVEL_OPERATOR, Level};
use tribune_state::system::{
    AutopilotSet, AutopilotSettings, FeatureGatesSet, GateSource, LeaveReason, ServerRow,
    SystemCommand,
};
use tribune_state::{Command, Index};

use super::state::ReplicaState;
use crate::consensus::members::{MemberChange, Members};
use crate::consensus::message::RaftMessage;
use crate::disk_health::DiskHealth;
use crate::leader::Leader;
use crate::membership::GONE_AFTER;

/// A member becomes unhealthy only at this interval, so that one late message seldom counts.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// A server that is silent for this time is removed, if another one has replaced it.
const REMOVE_AFTER: Duration = Duration::from_secs(60);
/// The leader removes no voter by itself if fewer than this number would run, or fewer than
/// `bootstrap_expect`. The setting `min_quorum` replaces both.
const VOTERS_MIN: usize = 3;
/// A server that has left is listed for this time: 72 hours, as in Consul.
const LEFT_KEPT_MS: u64 = 72 * 3_600_000;

fn settings(replica: &ReplicaState) -> AutopilotSettings {
    replica
        .log
        .view()
        .autopilot()
        .unwrap_or(&replica.config.autopilot)
        .clone()
}

/// True for this server, and for others that were heard a short time ago.
pub(super) fn runs(replica: &ReplicaState, id: u64, now: Duration) -> bool {
    id == replica.config.id || replica.membership.is_alive(id, now)
}

/// The same, but a leader counts only answers to its own messages. A member behind a firewall may
/// still send, although it receives no entries.
pub(super) fn answers(replica: &ReplicaState, id: u64, now: Duration) -> bool {
    id == replica.config.id || contact_at(replica, id).is_some_and(|at| now < at + GONE_AFTER)
}

/// When a member last answered this leader. Other servers only know when they last heard it.
pub(super) fn contact_at(replica: &ReplicaState, id: u64) -> Option<Duration> {
    let answered_at = replica.leadership.health.answered_at.get(&id).copied();
    answered_at.unwrap_or_else(|| replica.membership.heard_at(id))
}

/// To be called for each message of Raft. A follower also answers heartbeats while it fetches a
/// snapshot.
pub(super) fn record_answer(replica: &mut ReplicaState, from: u64, message: &RaftMessage) {
    if message.kind.is_answer_to_leader()
        && message.term == replica.log.consensus.term()
        && let Some(answered_at) = replica.leadership.health.answered_at.get_mut(&from)
    {
        *answered_at = Some(replica.clock.now());
    }
}

/// The leader begins to wait for the answers of new members, and forgets former ones.
pub(super) fn watch(replica: &mut ReplicaState, members: &Members) {
    let answered_at = &mut replica.leadership.health.answered_at;
    answered_at.retain(|id, _| members.contains(*id));
    for id in members.voters.iter().chain(&members.learners) {
        answered_at
            .entry(*id)
            .or_insert_with(|| replica.membership.heard_at(*id));
    }
}

fn is_healthy(
    replica: &ReplicaState,
    settings: &AutopilotSettings,
    id: u64,
    now: Duration,
) -> bool {
    let is_own = id == replica.config.id;
    let contact_at = contact_at(replica, id).unwrap_or_default();
    // Between two heartbeats, every follower is silent.
    let silence_max = settings.last_contact_threshold + replica.clock.heartbeat_interval();
    answers(replica, id, now)
        && (is_own || now.saturating_sub(contact_at) <= silence_max)
        && replica
            .log
            .consensus
            .has_entries(id, settings.max_trailing_logs)
        && has_good_disk(replica, id)
}

/// True if the disk of a server stores new entries, as far as that server says it.
pub(super) fn has_good_disk(replica: &ReplicaState, id: u64) -> bool {
    if id == replica.config.id {
        return replica.log.disk.health() == DiskHealth::Good;
    }
    let row = replica.log.view().server(id);
    row.is_none_or(|row| replica.leadership.tasks.pool.disk(row) == DiskHealth::Good)
}

/// True unless a server says that its disk is full or cannot be written.
pub(super) fn has_room(replica: &ReplicaState, id: u64) -> bool {
    let disk = replica
        .log
        .view()
        .server(id)
        .map(|row| replica.leadership.tasks.pool.disk(row));
    !matches!(
        disk,
        Some(DiskHealth::AlmostFull | DiskHealth::Full | DiskHealth::Unwritable)
    )
}

/// Records the health of the members, and returns the learners that get their vote now.
pub(super) fn promotions(
    replica: &mut ReplicaState,
    members: &Members,
    now: Duration,
) -> Vec<(u64, MemberChange)> {
    let settings = settings(replica);
    let is_formed = replica.membership.is_formed(replica.log.view(), members);
    // A new cluster does not wait.
    let wait = if is_formed {
        settings.server_stabilization_time
    } else {
        Duration::ZERO
    };
    let is_due = now >= replica.leadership.health.checked_at + HEALTH_EVERY;
    if is_due {
        replica.leadership.health.checked_at = now;
    }
    let mut promotions = Vec::new();
    for id in members.voters.iter().chain(&members.learners) {
        let is_healthy = is_healthy(replica, &settings, *id, now);
        if is_healthy || is_due {
            replica.leadership.health.record(*id, now, is_healthy);
        }
        let stable_time = replica
            .leadership
            .health
            .stable_time(*id, now)
            .filter(|_| is_healthy);
        if members.learners.contains(id) && stable_time.is_some_and(|time| time >= wait) {
            promotions.push((*id, MemberChange::Promote));
        }
    }
    promotions
}

/// A member that is gone for long and has a replacement: without it, the cluster still has the
/// usual number of voters.
pub(super) fn replaced(replica: &ReplicaState, members: &Members, now: Duration) -> Option<u64> {
    let settings = settings(replica);
    let expected = usize::try_from(replica.membership.hello()?.bootstrap_expect).ok()?;
    let wanted = match usize::try_from(settings.min_quorum).ok()? {
        0 => expected.max(VOTERS_MIN),
        min_quorum => min_quorum,
    };
    if !settings.cleanup_dead_servers || replica.requests.forwarding.leader_age(now) < REMOVE_AFTER
    {
        return None;
    }
    let is_long_ago = |at: Option<Duration>| now >= at.unwrap_or_default() + REMOVE_AFTER;
    let is_gone = |id: &&u64| **id != replica.config.id && is_long_ago(contact_at(replica, **id));
    let voter = members.voters.iter().find(is_gone).filter(|_| {
        let running = members.voters.len() - members.voters.iter().filter(is_gone).count();
        running >= wanted && members.voters.len() > wanted
    });
    // A learner that still introduces itself would be added again at once.
    let is_silent = |id: &&u64| is_long_ago(replica.membership.heard_at(**id));
    voter
        .or(members.learners.iter().filter(is_gone).find(is_silent))
        .copied()
}

/// Raises the level to the highest that the members and the `added` servers support. Call it only
/// while no change of the members is under way, and before the change that adds those servers. A
/// new cluster then has its level before it has a second member, and before its first write.
pub(super) fn raise_level(replica: &mut ReplicaState, members: &Members, added: &[ServerRow]) {
    if level(replica) >= LEVEL_MAX {
        return;
    }
    let expected = replica
        .membership
        .hello()
        .map_or(0, |hello| hello.bootstrap_expect);
    let servers = members.voters.len() + members.learners.len() + added.len();
    // A server that a new cluster still waits for may support less.
    let is_complete = replica.role.is_leader || (!added.is_empty() && servers >= expected as usize);
    let common = common_level(replica, members, added);
    let Some(common) = common.filter(|common| is_complete && *common > level(replica)) else {
        return;
    };
    // Only a leader that accepts writes needs to know it before the entry is applied.
    if replica.role.is_leader {
        replica.leadership.tasks.state.level = common;
    }
    let (leader, context) = replica.leader_context();
    leader.propose_own(context, vec![Command::System(SystemCommand::Level(common))]);
}

/// The commands that write the first settings, and forget old servers and tokens.
pub(super) fn commands(replica: &mut ReplicaState) -> Vec<Command> {
    let mut commands = Vec::new();
    let view = replica.log.view();
    if level(replica) >= LEVEL_OPERATOR && view.autopilot().is_none() {
        let settings = replica.config.autopilot.clone();
        let set = AutopilotSet {
            settings,
            cas: Some(Index(0)),
        };
        commands.push(Command::System(SystemCommand::Autopilot(Box::new(set))));
    }
    if level(replica) >= LEVEL_GATES && view.feature_gates().is_none() {
        let gates = replica.config.feature_gates.clone();
        let set = FeatureGatesSet {
            gates,
            source: GateSource::Bootstrap,
            cas: Some(Index(0)),
        };
        commands.push(Command::System(SystemCommand::FeatureGates(Box::new(set))));
    }
    let now_ms = view.system().running_ms();
    for left in view.left_servers() {
        if left.since_ms + LEFT_KEPT_MS < now_ms {
            let raft_id = left.server.raft_id;
            let prune = SystemCommand::Leave {
                raft_id,
                reason: LeaveReason::Pruned,
            };
            commands.push(Command::System(prune));
        }
    }
    let settings = &replica.config.acl.settings;
    if settings.is_enabled && level(replica) >= LEVEL_ACL && !replica.disk_space().is_blocked() {
        let Leader { state, writes, .. } = &mut replica.leadership.tasks;
        commands.extend(
            state
                .acl
                .tick(&replica.clock, view, settings, &mut writes.admission),
        );
    }
    commands
}

/// The highest level that all these servers support; none if a member is not known yet.
fn common_level(replica: &ReplicaState, members: &Members, added: &[ServerRow]) -> Option<Level> {
    let own_row = replica.membership.hello().map(|hello| &hello.server);
    let ids = members.voters.iter().chain(&members.learners);
    let levels = ids.map(|id| {
        // After an upgrade, the state still has the old row of this server.
        let row = own_row.filter(|server| server.raft_id == *id);
        let level = row.or(replica.log.view().server(*id))?.level;
        // A member that was rolled back has introduced itself before its row can change.
        Some(
            replica
                .membership
                .met
                .level_of(*id)
                .map_or(level, |introduced| introduced.min(level)),
        )
    });
    let levels = levels.chain(added.iter().map(|row| Some(row.level)));
    levels.min().flatten().map(|level| level.min(LEVEL_MAX))
}

/// The level for the next entry.
pub(super) fn level(replica: &ReplicaState) -> Level {
    replica
        .leadership
        .tasks
        .state
        .next_level(replica.log.view())
}
