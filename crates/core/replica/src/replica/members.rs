//! Changes of the members. Nobody configures the list of servers: each one introduces itself, and
//! the leader brings the members in line with the introductions, one change at a time. So a lost
//! message or a new leader only delays a change.

use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_state::system::{LeaveReason, ServerRow, SystemCommand};
use tribune_state::{Caller, Command, View};

use super::state::ReplicaState;
use super::{autopilot, cluster, leader_work, no_leader};
use crate::consensus::members::{MemberChange, Members};
use crate::disk_health::DiskHealth;
use crate::effect::{Effect, Notice};
use crate::fatal::Fatal;
use crate::foreign_servers;
use crate::foreign_servers::{Comparison, Refusal};
use crate::leader::{leave, registration};
use crate::membership::GONE_AFTER;
use crate::message::{Hello, MessageBody, ServerMessage};
use crate::processes::Rival;
use crate::request_types::{LeaderWork, MemberStatus, RequestId, Write};

/// The interval of the introductions of a server that wants to join.
const HELLO_EVERY: Duration = Duration::from_millis(200);
/// The interval at which a server compares its registration with the catalog.
const REGISTER_EVERY: Duration = Duration::from_secs(2);

/// To be called for each message of another server. False if it must be ignored.
pub(super) fn hear(replica: &mut ReplicaState, message: &ServerMessage) -> bool {
    let ReplicaState {
        membership,
        log,
        outbox,
        clock,
        config,
        ..
    } = replica;
    match &message.body {
        // An introduction says whether the process may be heard.
        MessageBody::Hello(hello) if hello.server.raft_id == message.from => true,
        // The sender ignores this server, and asks for a new introduction. Even a foreign one gets
        // it, because two servers may be wrong about each other.
        MessageBody::Hello(hello) if hello.server.raft_id == config.id => {
            if let Some(own_hello) = membership.hello() {
                outbox.send(
                    message.from,
                    MessageBody::Hello(Box::new(own_hello.clone())),
                );
            }
            false
        }
        _ if membership.is_foreign(message.from, log.view(), log.members()) => {
            for hello in membership
                .ignore(message.from, clock.now())
                .into_iter()
                .flatten()
            {
                outbox.send(message.from, MessageBody::Hello(Box::new(hello)));
            }
            false
        }
        _ => membership.hear(message, clock.now()),
    }
}

/// A server introduces itself, or a member introduces one that it has met.
///
/// # Errors
/// If this server has old data, and must stop.
pub(super) fn receive(
    replica: &mut ReplicaState,
    from: u64,
    hello: Hello,
    effects: &mut Vec<Effect>,
) -> Result<(), Fatal> {
    let Some(own_hello) = replica.membership.hello() else {
        return Ok(());
    };
    let id = hello.server.raft_id;
    let leader = replica.log.consensus.leader();
    let is_direct = from == id;
    let now = replica.clock.now();
    if id == own_hello.server.raft_id {
        let address = own_hello.server.address.clone();
        if is_direct && hello.process != own_hello.process {
            foreign_servers::compare_copies(own_hello, &hello)?;
            refuse(replica, &hello, Refusal::Copied { address }, effects);
        }
        return Ok(());
    }
    let servers = [
        cluster::own_servers(replica),
        cluster::servers_of(replica, hello.cluster_id),
    ];
    let comparison = foreign_servers::compare(own_hello, &hello, servers);
    if is_direct {
        replica.membership.met.meet(&hello, now);
    }
    match comparison {
        Comparison::Same => {}
        Comparison::Refused(why) => {
            refuse(replica, &hello, why, effects);
            return Ok(());
        }
        // With a majority of the old cluster, it is not known which one clients use.
        Comparison::Outdated(_) if leader != 0 => {
            refuse(replica, &hello, Refusal::Divided, effects);
            return Ok(());
        }
        Comparison::Outdated(fatal) => return Err(fatal),
    }
    if is_removed(replica, id) {
        refuse(replica, &hello, Refusal::Removed, effects);
        return Ok(());
    }
    let known = replica.log.view().server(id);
    if is_direct && known.is_some_and(|known| hello.server.boot_count < known.boot_count) {
        refuse(replica, &hello, Refusal::OldData, effects);
        return Ok(());
    }
    let is_known = known == Some(&hello.server) && replica.log.members().contains(id);
    if !replica
        .membership
        .processes
        .introduce(&hello, is_direct, now)
    {
        return Ok(());
    }
    replica.membership.accept(hello.clone(), now);
    if !is_known && replica.log.follows() && id != leader {
        replica
            .outbox
            .send(leader, MessageBody::Hello(Box::new(hello)));
    }
    Ok(())
}

/// Reports a server that does not belong here.
fn refuse(replica: &mut ReplicaState, hello: &Hello, why: Refusal, effects: &mut Vec<Effect>) {
    if replica
        .membership
        .refused
        .record(hello, &why, replica.clock.now())
    {
        let server = Box::new(hello.server.clone());
        effects.push(Effect::Notice(Notice::Refused { server, why }));
    }
}

/// Another server has refused a process of this one.
///
/// # Errors
/// If this server must not take part any more.
pub(super) fn refused(
    replica: &mut ReplicaState,
    process: u64,
    why: Refusal,
    effects: &mut Vec<Effect>,
) -> Result<(), Fatal> {
    if process != replica.requests.forwarding.process() {
        return Ok(());
    }
    if why == Refusal::OldData {
        return Err(Fatal::OldData);
    }
    replica.membership.refused_at = replica.clock.now();
    if replica.membership.refused_by.as_ref() != Some(&why) {
        if why == Refusal::Removed {
            // It must not disturb the others.
            replica.membership.is_removed = true;
            replica.log.consensus.forget_leader();
        }
        replica.membership.refused_by = Some(why.clone());
        effects.push(Effect::Notice(Notice::CannotJoin(why)));
    }
    Ok(())
}

/// Decides about processes that had to wait, and repeats refusals that may be lost.
fn judge(replica: &mut ReplicaState, now: Duration, effects: &mut Vec<Effect>) {
    for rival in replica.membership.processes.decide(now) {
        match rival {
            // The leader writes the new address to the state. Until then, or if the leader itself
            // has moved, only the introduction has it.
            Rival::Moved(hello) => {
                replica.membership.processes.introduce(&hello, true, now);
                replica.membership.accept(hello, now);
            }
            Rival::Copy(hello, address) => {
                refuse(replica, &hello, Refusal::Copied { address }, effects);
            }
        }
    }
    for (to, body) in replica.membership.refused.refusals(now) {
        replica.outbox.send(to, body);
    }
}

/// Introduces this server, and changes the members if that is due.
///
/// # Errors
/// If the `raft` crate refuses to start a cluster.
pub(super) fn tick(replica: &mut ReplicaState, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
    let now = replica.clock.now();
    let view = replica.log.view().clone();
    let members = replica.log.members().clone();
    let from = replica.config.id;
    judge(replica, now, effects);
    let has_leader = replica.log.consensus.leader() != 0;
    let wanted = cluster::wanted(replica, &members);
    if let Some(hello) = replica
        .membership
        .tick(now, &view, &members, has_leader, wanted)
    {
        let process = hello.process;
        let body = MessageBody::Hello(Box::new(hello.clone()));
        effects.push(Effect::Introduce(ServerMessage {
            from,
            process,
            to: 0,
            body,
        }));
    }
    let tag = cluster::tag(replica, &members);
    cluster::give_way(replica, &members, tag)?;
    cluster::give_up_forming(replica, &members)?;
    let obstacle = cluster::obstacle(replica, &members);
    // A server that has heard a leader belongs to its cluster, however long the snapshot takes.
    if members.is_empty()
        && !has_leader
        && obstacle.is_none()
        && replica.membership.starts_cluster()
        && !replica.log.consensus.is_writing()
    {
        replica.log.consensus.start_cluster()?;
    }
    let is_removed = replica.membership.is_removed;
    let is_member = members.contains(from);
    // Members without a leader answer, so that servers without data go on asking.
    if (!is_member || !has_leader)
        && !is_removed
        && now >= replica.membership.introduced_at + HELLO_EVERY
    {
        replica.membership.introduced_at = now;
        if let Some(hello) = replica.membership.hello().cloned() {
            let voters = members.voters.iter().copied().filter(|_| !is_member);
            let known = replica.membership.known().chain(voters).collect_set();
            for to in known {
                replica
                    .outbox
                    .send(to, MessageBody::Hello(Box::new(hello.clone())));
            }
        }
    }
    if replica.log.consensus.is_elected() && replica.log.applied_own_term() {
        autopilot::watch(replica, &members);
        change_members(replica, &members, now, effects);
    } else {
        replica.leadership.health.forget();
    }
    report_failures(replica, &view, &members, now, effects);
    if let Some(servers) = replica.membership.connections(now, &view, &members) {
        effects.push(Effect::Connect(servers));
    }
    if let Some(names) = replica.membership.published.changed_names(&view, &members) {
        effects.push(Effect::Members(names));
    }
    no_leader::publish(replica, &members, tag, obstacle, effects);
    register(replica, now, effects);
    Ok(())
}

/// The members, as this server knows them.
pub(super) fn status(replica: &ReplicaState) -> Vec<MemberStatus> {
    let ReplicaState {
        log,
        membership,
        leadership,
        clock,
        ..
    } = replica;
    let apply = &log.apply;
    let consensus = &log.consensus;
    let members = consensus.members();
    let now = clock.now();
    // The state of a new cluster does not have this server yet.
    let own_row = membership.hello().map(|hello| &hello.server);
    let status = |id: &u64| {
        let id = *id;
        let is_own = id == replica.config.id;
        let is_alive = autopilot::answers(replica, id, now);
        let contact_at = if is_own {
            Some(now)
        } else {
            autopilot::contact_at(replica, id)
        };
        let stable_time = leadership
            .health
            .stable_time(id, now)
            .filter(|_| replica.role.is_leader);
        let server = apply
            .view()
            .server(id)
            .or(own_row.filter(|_| is_own))?
            .clone();
        if apply.view().left_server(id).is_some() {
            return None;
        }
        Some(MemberStatus {
            server,
            is_voter: members.is_voter(id),
            is_leader: id == consensus.leader(),
            last: consensus.last_index_of(id),
            is_alive,
            silence_ms: whole_ms(now.saturating_sub(contact_at.unwrap_or_default())),
            stable_ms: stable_time.map(whole_ms),
        })
    };
    members
        .voters
        .iter()
        .chain(&members.learners)
        .filter_map(status)
        .collect()
}

fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A new leader writes the first settings of the cluster, and then its own registration, as in
/// Consul.
pub(super) fn begin_leading(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    let members = replica.log.members().clone();
    change_members(replica, &members, replica.clock.now(), effects);
    cluster::stand_by_if_new(replica);
    if let Some(registration) = replica.config.own.clone() {
        let (leader, context) = replica.leader_context();
        leader.register(context, &registration);
    }
    replica.leadership.tasks.state.registered_through = replica.log.consensus.last_index();
}

/// The leader adds servers that introduced themselves, gives learners their vote, and removes those
/// that leave.
fn change_members(
    replica: &mut ReplicaState,
    members: &Members,
    now: Duration,
    effects: &mut Vec<Effect>,
) {
    let view = replica.log.view().clone();
    let mut rows = changed_rows(replica, members, &view);
    let mut refused = Vec::new();
    if !replica.log.consensus.is_changing_members() {
        let mut changes = autopilot::promotions(replica, members, now);
        let mut added = Vec::new();
        let level = autopilot::level(replica);
        for hello in replica.membership.newcomers(members) {
            let row = &hello.server;
            // A server whose data was deleted comes back with another Raft id. Two that run never
            // replace each other.
            let earlier = view.servers().filter(|known| known.conflicts(row));
            let earlier = earlier.filter(|known| members.contains(known.raft_id));
            let earlier: Vec<&ServerRow> = earlier.collect();
            let mut running = earlier.iter();
            let is_unformed = hello.is_member && hello.cluster_id.is_nil();
            if !may_join(&view, hello) {
                continue;
            } else if is_unformed && !view.system().cluster_id.is_nil() {
                refused.push((hello.clone(), Refusal::Unformed));
                continue;
            } else if row.level < level {
                refused.push((hello.clone(), Refusal::OldVersion));
                continue;
            } else if let Some(running) =
                running.find(|known| autopilot::runs(replica, known.raft_id, now))
            {
                if replica.membership.runs_beside(running.raft_id, row.raft_id) {
                    refused.push((hello.clone(), Refusal::in_use(running, row)));
                }
                continue;
            }
            let removed = earlier
                .iter()
                .map(|known| (known.raft_id, MemberChange::Remove));
            changes.extend(removed);
            added.push(row.clone());
            changes.push((row.raft_id, MemberChange::AddLearner));
        }
        if changes.is_empty() {
            let gone = leaving(replica, members, now);
            let gone = gone.or_else(|| autopilot::replaced(replica, members, now));
            changes.extend(gone.map(|id| (id, MemberChange::Remove)));
        }
        autopilot::raise_level(replica, members, &added);
        // A new row replaces that of an earlier server, so it must not come before the change.
        if !changes.is_empty() && replica.log.consensus.propose_members(&changes) {
            rows.extend(added);
        }
    }
    let mut commands = Vec::new();
    for row in rows {
        commands.push(Command::System(SystemCommand::PutServer(Box::new(row))));
    }
    for row in former(replica, members) {
        commands.extend(registration::removal(&view, row));
    }
    if replica.role.is_leader {
        let ids = members.voters.iter().chain(&members.learners).copied();
        let running = ids
            .filter(|id| autopilot::answers(replica, *id, now))
            .collect_set();
        replica.leadership.tasks.state.running = running;
        commands.append(&mut autopilot::commands(replica));
    }
    let (leader, context) = replica.leader_context();
    leader.propose_own(context, commands);
    for (hello, why) in refused {
        refuse(replica, &hello, why, effects);
    }
}

/// The rows from the introductions of members that differ from their rows in the state.
fn changed_rows(replica: &ReplicaState, members: &Members, view: &View) -> Vec<ServerRow> {
    let mut rows: Vec<ServerRow> = Vec::new();
    let own_row = replica.membership.hello().map(|hello| &hello.server);
    rows.extend(
        own_row
            .filter(|row| view.server(row.raft_id) != Some(row))
            .cloned(),
    );
    for hello in replica.membership.introduced() {
        let row = &hello.server;
        let is_new =
            view.server(row.raft_id) != Some(row) || view.left_server(row.raft_id).is_some();
        if members.contains(row.raft_id) && is_new && may_join(view, hello) {
            rows.push(row.clone());
        }
    }
    rows
}

/// The leader reports members that do not answer any more, and that answer again.
fn report_failures(
    replica: &mut ReplicaState,
    view: &View,
    members: &Members,
    now: Duration,
    effects: &mut Vec<Effect>,
) {
    if !replica.role.is_leader {
        replica.leadership.health.failed.clear();
        replica.leadership.health.bad_disks.clear();
        return;
    }
    // A new leader has not heard the others yet.
    let may_report = replica.requests.forwarding.leader_age(now) >= GONE_AFTER;
    let others = view
        .servers()
        .filter(|row| row.raft_id != replica.config.id);
    for row in others.filter(|row| members.contains(row.raft_id)) {
        let disk = replica.leadership.tasks.pool.disk(row);
        let reported = &mut replica.leadership.health.bad_disks;
        if disk == DiskHealth::Good {
            reported.remove(&row.raft_id);
        } else if reported.insert(row.raft_id) {
            effects.push(Effect::Notice(Notice::BadDisk(Box::new(row.clone()), disk)));
        }
        let is_alive = autopilot::answers(replica, row.raft_id, now);
        let failed = &mut replica.leadership.health.failed;
        if is_alive && failed.remove(&row.raft_id) {
            effects.push(Effect::Notice(Notice::Returned(Box::new(row.clone()))));
        } else if !is_alive && may_report && failed.insert(row.raft_id) {
            effects.push(Effect::Notice(Notice::Failed(Box::new(row.clone()))));
        }
    }
}

/// A member that must leave now. The leader lets another one lead before it leaves itself.
fn leaving(replica: &ReplicaState, members: &Members, now: Duration) -> Option<u64> {
    let running = &replica.leadership.tasks.state.running;
    let ids = members.voters.iter().chain(&members.learners).copied();
    let mut leaving = ids.filter(|id| {
        let Some(left) = replica.log.view().left_server(*id) else {
            return false;
        };
        let process = replica.membership.processes.heard(*id, now);
        let is_back = process.is_some_and(|process| left.may_return(process));
        *id != replica.config.id && !is_back
    });
    leaving.find(|id| leave::works_without(members, running, *id).is_ok())
}

/// False for a server that has left, unless it comes back.
fn may_join(view: &View, hello: &Hello) -> bool {
    let left = view.left_server(hello.server.raft_id);
    left.is_none_or(|left| left.may_return(hello.process))
}

/// True if an operator has removed this server from the cluster.
pub(super) fn is_removed(replica: &ReplicaState, id: u64) -> bool {
    let left = replica.log.view().left_server(id);
    left.is_some_and(|left| left.reason == LeaveReason::Removed)
        && !replica.log.members().contains(id)
}

/// The servers that were members, and are not any more.
fn former<'a>(
    replica: &'a ReplicaState,
    members: &'a Members,
) -> impl Iterator<Item = &'a ServerRow> {
    let is_settled = !replica.log.consensus.is_changing_members();
    let view = replica.log.view();
    let is_new = |id| {
        let mut introduced = replica.membership.introduced();
        introduced.any(|hello| hello.server.raft_id == id && may_join(view, hello))
    };
    let rows = view.servers();
    rows.filter(move |row| is_settled && !members.contains(row.raft_id) && !is_new(row.raft_id))
}

/// Registers this server in the catalog, if it is not or has changed. One that has left the cluster
/// does not.
fn register(replica: &mut ReplicaState, now: Duration, effects: &mut Vec<Effect>) {
    let is_due = replica
        .membership
        .registered_at
        .is_none_or(|at| now >= at + REGISTER_EVERY);
    if !is_due || !replica.log.follows() || replica.membership.is_leaving {
        return;
    }
    if !replica.log.members().contains(replica.config.id) {
        return;
    }
    replica.membership.registered_at = Some(now);
    let Some(registration) = &replica.config.own else {
        return;
    };
    for command in registration::own_registration(replica.log.view(), registration) {
        let work = LeaderWork::Write(
            command,
            Write {
                caller: Caller::Server,
                ..Write::default()
            },
        );
        leader_work::request(replica, RequestId(0), work, None, effects);
    }
}
