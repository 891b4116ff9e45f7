//! The requests that only the leader can carry out: writes, and changes of its own data. They come
//! from clients of this server and from other servers.

use std::time::Duration;

use tribune_state::level::{LEVEL_HISTORY, Level};
use tribune_state::stamp::Origin;
use tribune_state::{Outcome, command};

use super::open_requests::client_effect;
use super::state::ReplicaState;
use super::{autopilot, members, transfer};
use crate::effect::{Effect, RemoteQuery};
use crate::leader::traffic::Moment;
use crate::leader::writes::{LostWrite, PendingWrite, Requester, WriteAnswer};
use crate::message::{LeaderAnswer, LeaderRequest, LeaderResponse, MessageBody, QueryRequest};
use crate::request_types::{ClusterError, LeaderWork, RequestId, Signal, SignalOutcome};

/// Starts a request of a client of this server. If another server leads, it will get it. `origin`
/// is that of a client agent.
pub(super) fn request(
    replica: &mut ReplicaState,
    request: RequestId,
    work: LeaderWork,
    origin: Option<Origin>,
    effects: &mut Vec<Effect>,
) {
    let is_local = matches!(work, LeaderWork::Signal(Signal::Members { is_stale: true }));
    if replica.leads() || is_local {
        // The only server of a cluster never loses its leadership.
        let begin = || {
            replica
                .log
                .consensus
                .has_peers()
                .then(|| replica.requests.forwarding.begin())
        };
        let origin = origin.or_else(begin);
        carry_out(replica, request, work, origin, effects);
        return;
    }
    let deadline = replica.clock.now() + replica.config.leader_wait;
    effects.extend(
        replica
            .requests
            .forwarding
            .add(request, work, origin, deadline)
            .map(client_effect),
    );
}

/// Sends the writes and signals that are due to the leader, in a form that its version can read.
/// That is decided only now, because a request may wait for a leader.
pub(super) fn forward(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    let now = replica.clock.now();
    if !replica.requests.forwarding.has_unsent()
        || !replica.requests.can_ask_leader(now, &replica.log)
    {
        return;
    }
    let leader = replica.log.consensus.leader();
    let supported = leader_level(replica);
    for mut request in replica.requests.forwarding.take_unsent(now) {
        if let Some(result) = refusal(replica, supported, &request.work) {
            let response = LeaderResponse {
                process: request.process,
                number: request.number,
                result,
            };
            effects.extend(
                replica
                    .requests
                    .receive(now, replica.log.apply.at(), response),
            );
            continue;
        }
        if let LeaderWork::Write(_, options) = &mut request.work {
            options.caller = replica.config.acl.for_peer(supported, &options.caller);
            options.note.take_if(|_| supported < LEVEL_HISTORY);
        }
        replica
            .outbox
            .send(leader, MessageBody::Request(Box::new(request)));
    }
}

/// The highest level that the leader is known to support. The state alone does not tell: that of a
/// new member is empty until it has copied the data.
pub(super) fn leader_level(replica: &ReplicaState) -> Level {
    let introduced = replica
        .membership
        .met
        .level_of(replica.log.consensus.leader());
    replica
        .log
        .view()
        .system()
        .level
        .max(introduced.unwrap_or_default())
}

/// The answer in place of a leader that cannot read a request, and so would not even refuse it.
fn refusal(
    replica: &ReplicaState,
    supported: Level,
    work: &LeaderWork,
) -> Option<Result<LeaderAnswer, ClusterError>> {
    match work {
        LeaderWork::Write(command, _) => {
            command::may_write(supported, command).err()?;
            let why = command::may_write(replica.log.view().system().level, command).err()?;
            Some(Ok(LeaderAnswer::Write {
                outcome: Outcome::Refused(why),
                at: 0,
            }))
        }
        LeaderWork::Signal(signal) => {
            (supported < signal.level()).then_some(Err(ClusterError::UnknownRequest))
        }
    }
}

/// Carries out a request of a client of this server, which leads.
pub(super) fn carry_out(
    replica: &mut ReplicaState,
    request: RequestId,
    work: LeaderWork,
    origin: Option<Origin>,
    effects: &mut Vec<Effect>,
) {
    match work {
        LeaderWork::Write(command, options) => {
            let requester = Some(Requester::Client(request));
            write(
                replica,
                PendingWrite {
                    requester,
                    command,
                    options,
                    origin,
                    deadline: None,
                },
            );
        }
        LeaderWork::Signal(signal) => {
            let outcome = carry_out_signal(replica, &signal);
            if let (None, Some(origin)) = (&outcome, origin) {
                let deadline = replica.clock.now() + transfer::time_max(replica);
                let work = LeaderWork::Signal(signal);
                let earlier = replica
                    .requests
                    .forwarding
                    .take_back(origin, request, work, deadline);
                effects.extend(earlier.map(client_effect));
                return;
            }
            origin
                .into_iter()
                .for_each(|origin| replica.requests.forwarding.end(origin));
            let result = outcome.unwrap_or(Err(ClusterError::LeadershipLost));
            effects.push(Effect::Signalled { request, result });
        }
    }
}

/// Carries out a request that another server got from its client.
pub(super) fn serve(replica: &mut ReplicaState, from: u64, request: LeaderRequest) {
    let consensus = &replica.log.consensus;
    if consensus.is_elected() && consensus.term() == request.term && !replica.leads() {
        return replica
            .requests
            .early
            .keep(replica.clock.now(), from, request);
    }
    let LeaderRequest {
        process,
        number,
        answered,
        term,
        remaining_ms,
        work,
    } = request;
    if !replica.leads() || term != replica.role.term || remaining_ms == 0 {
        return;
    }
    match work {
        LeaderWork::Write(command, options) => {
            let origin = Some(Origin {
                process,
                sequence: number,
                answered,
            });
            let requester = Some(Requester::Server(from));
            let deadline = Some(replica.clock.now() + Duration::from_millis(remaining_ms));
            write(
                replica,
                PendingWrite {
                    requester,
                    command,
                    options,
                    origin,
                    deadline,
                },
            );
        }
        LeaderWork::Signal(signal) => {
            // Otherwise the other server sends it to the next leader.
            if let Some(outcome) = carry_out_signal(replica, &signal) {
                let result = outcome.map(LeaderAnswer::Signal);
                respond(
                    replica,
                    from,
                    LeaderResponse {
                        process,
                        number,
                        result,
                    },
                );
            }
        }
    }
}

/// Answers the query of a server that is far behind, if this one has the necessary entries.
/// Otherwise that server asks again.
pub(super) fn query(replica: &ReplicaState, from: u64, request: QueryRequest) -> Option<Effect> {
    let can_answer = request.remaining_ms > 0 && request.at <= replica.log.apply.at();
    let own_id = replica.config.id;
    let own_process = replica.requests.forwarding.process();
    can_answer.then(|| {
        Effect::AnswerQuery(RemoteQuery {
            own: own_id,
            own_process,
            from,
            request,
        })
    })
}

fn respond(replica: &mut ReplicaState, to: u64, response: LeaderResponse) {
    replica
        .outbox
        .send(to, MessageBody::Response(Box::new(response)));
}

/// None if the next leader has the outcome.
fn carry_out_signal(
    replica: &mut ReplicaState,
    signal: &Signal,
) -> Option<Result<SignalOutcome, ClusterError>> {
    if autopilot::level(replica) < signal.level() {
        return Some(Err(ClusterError::UnknownRequest));
    }
    let duty = replica.leadership.tasks.duty();
    let state = &mut replica.leadership.tasks.state;
    let moment = Moment {
        now: replica.clock.now(),
        wall_ms: replica.clock.wall_ms,
    };
    Some(Ok(match signal {
        Signal::TransferLeadership { term, to } => transfer::request(replica, *term, *to)?,
        // Servers of all versions know this error.
        Signal::SessionRenew(_) if duty.is_superseded() => {
            return Some(Err(ClusterError::NoLeader));
        }
        Signal::SessionRenew(id) => {
            state.renew_session(replica.clock.now(), replica.log.view(), *id)
        }
        Signal::Coordinate(update) => {
            state.coordinates.put(update);
            SignalOutcome::Done
        }
        Signal::ReportUsage(report) => {
            state.acl.keep(report);
            SignalOutcome::Done
        }
        Signal::Usage(accessor) => SignalOutcome::Usage(state.acl.usage(accessor)),
        Signal::Relay(relay) => state.relays.carry_out(replica.clock.now(), relay),
        Signal::Report(report) => {
            match state
                .pushes
                .keep(replica.clock.now(), replica.log.view(), report)
            {
                true => SignalOutcome::Done,
                false => SignalOutcome::NotFound,
            }
        }
        Signal::Reports { prefix, after } => {
            let (reports, next) = state.pushes.page(replica.clock.now(), prefix, after);
            SignalOutcome::Reports(reports, next)
        }
        Signal::Failures => {
            SignalOutcome::Reports(state.pushes.failures(replica.clock.now()), None)
        }
        Signal::ReportTokens(node, tokens) => {
            state.tokens.keep(node, tokens);
            SignalOutcome::Done
        }
        Signal::ReportTraffic(service, sources) => {
            state.traffic.add_counts(moment, service, sources);
            SignalOutcome::Done
        }
        Signal::ReportCalls(report) => {
            state.traffic.add(moment, report);
            SignalOutcome::Done
        }
        Signal::Traffic => SignalOutcome::Traffic(state.traffic.list_counts(moment)),
        Signal::Calls(pairs) => SignalOutcome::Calls(state.traffic.list(moment, pairs).into()),
        Signal::Tokens => SignalOutcome::Tokens(state.tokens.fingerprints()),
        Signal::AskForTokens => {
            state.tokens.ask();
            SignalOutcome::Done
        }
        Signal::TokenReports => {
            let agents = replica.leadership.tasks.pool.agents(replica.log.view());
            SignalOutcome::TokenReports(state.tokens.reports(agents))
        }
        Signal::Election => {
            let now = replica.clock.now();
            let succession = &replica.leadership.succession;
            SignalOutcome::Election(succession.election(now, replica.config.id, replica.log.view()))
        }
        Signal::Members { .. } => SignalOutcome::Members(members::status(replica)),
    }))
}

fn write(replica: &mut ReplicaState, write: PendingWrite) {
    let (leader, context) = replica.leader_context();
    leader.write(context, write);
}

/// Sends the answers of writes to their clients, or to the servers that got them.
pub(super) fn answer_writes(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    while let Some(answer) = replica.leadership.tasks.writes.next_answer() {
        let WriteAnswer {
            requester,
            origin,
            result,
        } = answer;
        match (requester, origin) {
            (Requester::Client(request), origin) => {
                origin
                    .into_iter()
                    .for_each(|origin| replica.requests.forwarding.end(origin));
                effects.push(Effect::Reply { request, result });
            }
            (
                Requester::Server(to),
                Some(Origin {
                    process, sequence, ..
                }),
            ) => {
                let at = replica.log.apply.at();
                let result = result.map(|outcome| LeaderAnswer::Write { outcome, at });
                respond(
                    replica,
                    to,
                    LeaderResponse {
                        process,
                        number: sequence,
                        result,
                    },
                );
            }
            (Requester::Server(_), None) => {}
        }
    }
}

/// Keeps the writes of this server's clients for the next leader.
pub(super) fn lose_writes(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    let deadline = replica.clock.now() + replica.config.leader_wait;
    for write in replica.leadership.tasks.writes.lose() {
        match write {
            LostWrite::Repeatable(request, origin, command, options) => {
                let work = LeaderWork::Write(command, options);
                let earlier = replica
                    .requests
                    .forwarding
                    .take_back(origin, request, work, deadline);
                effects.extend(earlier.map(client_effect));
            }
            LostWrite::Failed(request, error) => {
                effects.push(Effect::Reply {
                    request,
                    result: Err(error),
                });
            }
        }
    }
}
