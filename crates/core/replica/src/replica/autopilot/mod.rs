//! Autopilot: the leader watches the health of the members, gives new ones their vote, and removes
//! those that are dead. It also raises the *level*, the newest data format that the cluster may
//! write, once every member supports a higher one. The submodule `members` calls these functions.
//!
//! A *learner* is a member that receives the log but does not vote yet. A member is:
//!
//! - *running* if any message came from it in the last few seconds;
//! - *responsive* if it has answered the leader in the last few seconds;
//! - *healthy* if it is responsive, meets the autopilot settings, and has a good disk;
//! - *dead* if it has not answered for `REMOVE_AFTER`.

pub(super) mod members;

use std::time::Duration;

use tribune_state::cluster_settings::{
    AutopilotSet, AutopilotSettings, FeatureGatesSet, GateSource, LeaveReason, ServerRow,
    SystemCommand,
};
use tribune_state::level::{LEVEL_ACL, LEVEL_GATES, LEVEL_MAX, LEVEL_OPERATOR, Level};
use tribune_state::{Command, Index};

use super::state::ReplicaState;
use crate::consensus::members::{MemberChange, Members};
use crate::consensus::message::RaftMessage;
use crate::disk_health::DiskHealth;
use crate::known_servers::GONE_AFTER;
use crate::leader::Leader;

/// How often the leader checks whether a member has become unhealthy. A single late message makes a
/// member look unhealthy for a moment, and recording that could delay the member's promotion to
/// voter. Checking only this often lets most such moments pass.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// A member that has not answered the leader for this long counts as dead, and may be removed.
const REMOVE_AFTER: Duration = Duration::from_secs(60);
/// Autopilot does not remove a voter if fewer than this number, or fewer than `bootstrap_expect`,
/// would be left alive. The setting `min_quorum` overrides both limits.
const VOTERS_MIN: usize = 3;
/// The value of the setting `min_quorum` if the operator has not set it.
const MIN_QUORUM_UNSET: usize = 0;
/// A server that has left is listed for this time: 72 hours, as in Consul.
const LEFT_KEPT_MS: u64 = 72 * 3_600_000;
/// The check-and-set index with which a write takes effect only if there is no value yet.
const ONLY_IF_UNSET: Option<Index> = Some(Index(0));

/// The autopilot settings in the replicated state, or the configured ones until it has any.
fn settings(replica: &ReplicaState) -> AutopilotSettings {
    replica
        .log
        .view()
        .autopilot()
        .unwrap_or(&replica.config.autopilot)
        .clone()
}

/// True if the server with this Raft id is this server, or has recently sent any message.
pub(super) fn is_running(replica: &ReplicaState, id: u64, now: Duration) -> bool {
    id == replica.config.id || replica.membership.is_alive(id, now)
}

/// True if the server with this Raft id is this server, or has recently been in contact. A leader
/// counts only responses to its own messages, because a member behind a firewall may still be able
/// to send although it receives no entries.
pub(super) fn is_responsive(replica: &ReplicaState, id: u64, now: Duration) -> bool {
    id == replica.config.id || contact_at(replica, id).is_some_and(|at| now < at + GONE_AFTER)
}

/// The time at which a member last responded to this leader. On a server that does not lead, it is
/// the time of the member's last message of any kind.
pub(super) fn contact_at(replica: &ReplicaState, id: u64) -> Option<Duration> {
    match replica.leadership.health.answered_at.get(&id) {
        // This server is the leader, and records when the member `id` last responded to it. The
        // value is `None` if no message has come from that member at all.
        Some(answered_at) => *answered_at,
        // Only the leader records responses, and only for members. Without such a record, use the
        // time of the last message of any kind from the server `id`.
        None => replica.membership.heard_at(id),
    }
}

/// Records the time if a Raft message is a member's response to this leader. Heartbeat responses
/// count too, so a follower stays in contact while it fetches a snapshot.
pub(super) fn record_answer(replica: &mut ReplicaState, from: u64, message: &RaftMessage) {
    if message.kind.is_answer_to_leader()
        && message.term == replica.log.consensus.term()
        && let Some(answered_at) = replica.leadership.health.answered_at.get_mut(&from)
    {
        *answered_at = Some(replica.clock.now());
    }
}

/// Starts tracking the responses of new members, and forgets former members.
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
    // A follower is always silent between two heartbeats, so that interval is added to the limit.
    let silence_max = settings.last_contact_threshold + replica.clock.heartbeat_interval();
    let meets_contact_threshold = is_own || now.saturating_sub(contact_at) <= silence_max;
    // Also require `is_responsive`, which has a fixed limit on silence. An operator can set
    // `last_contact_threshold` so high that a dead server would count as healthy for a long time.
    is_responsive(replica, id, now)
        && meets_contact_threshold
        && replica
            .log
            .consensus
            .has_entries(id, settings.max_trailing_logs)
        && has_good_disk(replica, id)
}

/// True unless a server reports any problem with its disk: almost full, full, unwritable or
/// stalled.
pub(super) fn has_good_disk(replica: &ReplicaState, id: u64) -> bool {
    if id == replica.config.id {
        return replica.log.disk.health() == DiskHealth::Good;
    }
    let row = replica.log.view().server(id);
    row.is_none_or(|row| replica.leadership.tasks.pool.disk(row) == DiskHealth::Good)
}

/// True unless the server `id` gossips that its disk is full, almost full or unwritable. Unlike
/// `has_good_disk`, this accepts a stalled disk.
///
/// The leader uses this to choose another server to hand the leadership to. It is not meant for
/// this server's own id, because it looks only at gossip and not at the local disk.
pub(super) fn has_disk_space(replica: &ReplicaState, id: u64) -> bool {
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
    // While a new cluster is forming, learners are promoted without the stabilization time.
    let stable_time_min = if is_formed {
        settings.server_stabilization_time
    } else {
        Duration::ZERO
    };
    let is_check_due = now >= replica.leadership.health.checked_at + HEALTH_EVERY;
    if is_check_due {
        replica.leadership.health.checked_at = now;
    }
    let mut promotions = Vec::new();
    for id in members.voters.iter().chain(&members.learners) {
        let is_healthy = is_healthy(replica, &settings, *id, now);
        // Record a member as healthy at once, but as unhealthy only at the periodic check.
        // Otherwise a single late message could delay its promotion to voter.
        if is_healthy || is_check_due {
            replica.leadership.health.record(*id, now, is_healthy);
        }
        if !is_healthy || !members.learners.contains(id) {
            continue;
        }
        let stable_time = replica.leadership.health.stable_time(*id, now);
        if stable_time.is_some_and(|time| time >= stable_time_min) {
            promotions.push((*id, MemberChange::Promote));
        }
    }
    promotions
}

/// Returns a dead member that autopilot may remove. A voter is returned only if enough voters
/// remain that are not dead.
pub(super) fn dead_member(replica: &ReplicaState, members: &Members, now: Duration) -> Option<u64> {
    let settings = settings(replica);
    let voters_min = voters_min(replica, &settings)?;
    // Followers do not hear from each other, so a new leader cannot tell how long a member has been
    // silent. It first watches the members for `REMOVE_AFTER`.
    if !settings.cleanup_dead_servers || replica.requests.forwarding.leader_age(now) < REMOVE_AFTER
    {
        return None;
    }

    let voters = || members.voters.iter().copied();
    let living_voter_count = voters().filter(|id| !is_dead(replica, *id, now)).count();
    if living_voter_count >= voters_min
        && let Some(voter) = voters().find(|id| is_dead(replica, *id, now))
    {
        return Some(voter);
    }
    // Remove a dead learner only if it has also stopped sending messages of any kind. If
    // it still sent `Hello` messages to ask to join, it would be added again at once.
    members
        .learners
        .iter()
        .copied()
        .find(|id| is_dead(replica, *id, now) && is_long_ago(replica.membership.heard_at(*id), now))
}

/// Returns how many voters must stay alive if a dead one is removed. The default depends on
/// `bootstrap_expect`, which is read from this server's `Hello` message. Tests with a fixed list of
/// members have no such message, and get `None`.
fn voters_min(replica: &ReplicaState, settings: &AutopilotSettings) -> Option<usize> {
    let bootstrap_expect = usize::try_from(replica.membership.hello()?.bootstrap_expect).ok()?;
    match usize::try_from(settings.min_quorum).ok()? {
        MIN_QUORUM_UNSET => Some(bootstrap_expect.max(VOTERS_MIN)),
        min_quorum => Some(min_quorum),
    }
}

/// True if another member has not responded for `REMOVE_AFTER`.
fn is_dead(replica: &ReplicaState, id: u64, now: Duration) -> bool {
    id != replica.config.id && is_long_ago(contact_at(replica, id), now)
}

/// True if a member's last contact was at least `REMOVE_AFTER` ago. A member that was never in
/// contact counts as silent since this server started.
fn is_long_ago(contact_at: Option<Duration>, now: Duration) -> bool {
    now >= contact_at.unwrap_or_default() + REMOVE_AFTER
}

/// Upgrades the cluster to the newest data format that all members and all `added` servers support.
/// `added` are the servers that are about to become members.
///
/// Call this only while no membership change is under way, and before proposing to add those
/// servers. In a new cluster, the upgrade then precedes all writes of clients in the log, so even
/// the first write can use the new format.
pub(super) fn raise_level(replica: &mut ReplicaState, members: &Members, added: &[ServerRow]) {
    // There is nothing to do if the cluster already uses the newest data format. An upgrade also
    // needs a log entry, which this server can append only while it is the leader and is not
    // transferring the leadership.
    if level(replica) >= LEVEL_MAX || !replica.log.consensus.accepts_entries() {
        return;
    }
    // The elected server of a new cluster sets `role.is_leader` only once all expected servers have
    // joined. Do not enable a newer data format while one is missing, as it may be unable to read
    // that format.
    let has_begun_leading = replica.role.is_leader;
    let knows_all_servers =
        has_begun_leading || completes_expected_servers(replica, members, added);
    let Some(common) = common_level(replica, members, added) else {
        return;
    };
    if !knows_all_servers || common <= level(replica) {
        return;
    }

    // Record the new data format without waiting for its command to be applied. Further writes may
    // use it at once, because they come after that command in the log.
    if has_begun_leading {
        replica.leadership.tasks.state.level = common;
    }
    let (leader, context) = replica.leader_context();
    leader.propose_own(context, vec![Command::System(SystemCommand::Level(common))]);
}

/// True if servers are being added, and the cluster then has at least `bootstrap_expect` servers.
fn completes_expected_servers(
    replica: &ReplicaState,
    members: &Members,
    added: &[ServerRow],
) -> bool {
    let expected = replica
        .membership
        .hello()
        .map_or(0, |hello| hello.bootstrap_expect);
    let server_count = members.voters.len() + members.learners.len() + added.len();
    !added.is_empty() && server_count >= expected as usize
}

/// Returns the maintenance commands that are due. They write the cluster's initial settings, forget
/// servers that left long ago, create the built-in ACL objects, and remove expired tokens.
pub(super) fn commands(replica: &mut ReplicaState) -> Vec<Command> {
    let mut commands = missing_initial_settings(replica);
    let view = replica.log.view();
    let running_ms = view.system().running_ms();
    for departed in view.left_servers() {
        if departed.since_ms + LEFT_KEPT_MS < running_ms {
            let raft_id = departed.server.raft_id;
            let prune = SystemCommand::Leave {
                raft_id,
                reason: LeaveReason::Pruned,
            };
            commands.push(Command::System(prune));
        }
    }
    let settings = &replica.config.acl.settings;
    // Create any missing built-in ACL objects, and remove expired tokens. A leader makes only one
    // attempt to create the built-in objects after its election. So wait until the log can be
    // written, or that attempt would be wasted.
    let can_write = replica.log.consensus.accepts_entries() && !replica.disk_space().is_blocked();
    if settings.is_enabled && level(replica) >= LEVEL_ACL && can_write {
        let Leader { state, writes, .. } = &mut replica.leadership.tasks;
        commands.extend(
            state
                .acl
                .tick(&replica.clock, view, settings, &mut writes.admission),
        );
    }
    commands
}

/// Returns the commands that write the autopilot settings and the feature gates from this server's
/// configuration, if the state does not have them yet.
fn missing_initial_settings(replica: &ReplicaState) -> Vec<Command> {
    let mut commands = Vec::new();
    let view = replica.log.view();
    if level(replica) >= LEVEL_OPERATOR && view.autopilot().is_none() {
        let settings = replica.config.autopilot.clone();
        let set = AutopilotSet {
            settings,
            cas: ONLY_IF_UNSET,
        };
        commands.push(Command::System(SystemCommand::Autopilot(Box::new(set))));
    }
    if level(replica) >= LEVEL_GATES && view.feature_gates().is_none() {
        let gates = replica.config.feature_gates.clone();
        let set = FeatureGatesSet {
            gates,
            source: GateSource::Bootstrap,
            cas: ONLY_IF_UNSET,
        };
        commands.push(Command::System(SystemCommand::FeatureGates(Box::new(set))));
    }
    commands
}

/// The newest data format that all members and all `added` servers support. Returns `None` if it is
/// not yet known what one of the members supports.
fn common_level(replica: &ReplicaState, members: &Members, added: &[ServerRow]) -> Option<Level> {
    let ids = members.voters.iter().chain(&members.learners);
    let member_levels = ids.map(|id| member_level(replica, *id));
    let added_levels = added.iter().map(|row| Some(row.level));
    // `None` sorts before every `Some`, so the minimum is `None` if any member's level is unknown.
    let lowest = member_levels.chain(added_levels).min().flatten()?;
    Some(lowest.min(LEVEL_MAX))
}

/// The newest data format that the member with this Raft id supports, if that is known.
fn member_level(replica: &ReplicaState, id: u64) -> Option<Level> {
    let row = match replica.membership.hello() {
        // For this server, use its own `Hello`. Just after an upgrade of Tribune, the replicated
        // state still describes the old version.
        Some(hello) if hello.server.raft_id == id => &hello.server,
        _ => replica.log.view().server(id)?,
    };
    // Take the older of the data formats in the member's `Hello` and in its stored `row`. After a
    // rollback to an older version of Tribune, the row still names a format that the member cannot
    // read.
    match replica.membership.met.level_of(id) {
        Some(hello_level) => Some(hello_level.min(row.level)),
        None => Some(row.level),
    }
}

/// The newest data format that the next log entry may use. This includes a format upgrade that has
/// been proposed but not applied yet.
pub(super) fn level(replica: &ReplicaState) -> Level {
    replica
        .leadership
        .tasks
        .state
        .next_level(replica.log.view())
}
