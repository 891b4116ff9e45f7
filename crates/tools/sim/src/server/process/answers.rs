//! Checks each response against the rules before the client receives it.

use std::hash::{DefaultHasher, Hash, Hasher};

use tribune_replica::blocking_reads::{ClusterError, Consistency, ServerAccess as _};
use tribune_replica::{RequestId, SignalOutcome};
use tribune_state::kv::{KvBody, KvCommand};
use tribune_state::{Answer, Body, Command, Outcome, Query, Refusal, SessionId};

use crate::server::client;
use crate::server::client::request::{Action, Response};
use crate::server::invariants::{RuleResult, history, hold};
use crate::server::machine::Server;
use crate::server::world::World;

/// A server begins to lead. Its state must be at least as new as any that it had before.
pub fn leads(world: &mut World, server: usize) -> RuleResult {
    let Some(process) = &world.servers[server].process else {
        return Ok(());
    };
    let view = process.access.view();
    world.servers[server].rules.index.again(&view)?;
    history::same_state(&view, world.oracle.model().past.at(view.at().0))
}

/// Answers a read from the state that ends with entry `at`.
pub fn read(
    world: &mut World,
    server: usize,
    request: RequestId,
    at: u64,
    answer: &Answer,
) -> RuleResult {
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    let Action::Read {
        query,
        wait,
        consistency,
    } = &op.action
    else {
        return Ok(());
    };
    let stale = *consistency == Consistency::Stale;
    if !stale {
        history::fresh(at, op.floor_at)?;
    }
    history::agrees(query, &answer.body, world.oracle.model().past.at(at))?;
    let asked = wait.map(|wait| wait.index).filter(|_| op.must_pass_index);
    let Server { process, rules, .. } = &mut world.servers[server];
    // A server that finds no leader after its start cannot know how new its state was before.
    // An answer of the leader can be newer than the state that answers stale reads here.
    if process.as_ref().is_some_and(|process| {
        process.access.role.get().caught_up && at <= process.access.view().at().0
    }) {
        rules
            .index
            .answered(query, asked, answer, fingerprint(&answer.body))?;
    }
    if let Body::Kv(KvBody::Rows(rows)) = &answer.body {
        let single = matches!(query, Query::Kv(tribune_state::kv::KvQuery::Get(_)));
        let floor = if single && !stale {
            op.floor_version
        } else {
            tribune_state::Index(0)
        };
        for row in rows {
            world.rules.history.read(row, floor, stale)?;
        }
    }
    if answer.at.0 < at {
        world.stats.count("answers from the cache", 1);
    }
    if !stale {
        world.rules.acknowledged.answered(at);
    }
    client::receive(world, request, Response::Read(answer.clone()));
    Ok(())
}

/// Answers a write.
pub fn write(
    world: &mut World,
    server: usize,
    request: RequestId,
    result: Result<Outcome, ClusterError>,
) -> RuleResult {
    match result {
        Ok(Outcome::Refused(Refusal::ResultUnknown)) => {
            client::receive(world, request, Response::Unknown);
        }
        Ok(outcome) => {
            let Some(op) = world.clients.op(request) else {
                return Ok(());
            };
            let Action::Write(command) = &op.action else {
                return Ok(());
            };
            // Its clients do not read a state without the writes that the leader has answered.
            let role = world.servers[server]
                .process
                .as_ref()
                .map(|process| process.access.role.get());
            let answered_at = role.map_or(0, |role| role.answered_at);
            let published = world.servers[server].published_at().max(answered_at);
            let is_repeatable = op.call.is_some();
            let writes = &mut world.oracle.writes;
            match writes.answer(command, &outcome, op.committed_at, published, is_repeatable)? {
                Some(at) => world.rules.acknowledged.answered(at),
                None => without_entry(world, request, &outcome)?,
            }
            if !is_repeatable && !world.setup.has_restores {
                record_outcome(world, request, &outcome)?;
            }
            client::receive(world, request, Response::Wrote(outcome));
        }
        Err(ClusterError::LeadershipLost | ClusterError::Stopping | ClusterError::Unsaved) => {
            client::receive(world, request, Response::Unknown);
        }
        Err(_) => {
            // A client agent may have sent it to another server too.
            if let Some(op) = world.clients.op(request).filter(|op| op.call.is_none())
                && let Action::Write(command) = &op.action
            {
                world.oracle.writes.refuse(command)?;
            }
            client::receive(world, request, Response::Refused);
        }
    }
    Ok(())
}

/// Handles a write that was answered before this server published its entry. This is correct only
/// for a lock that the leader refuses.
fn without_entry(world: &mut World, request: RequestId, outcome: &Outcome) -> RuleResult {
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    let may_refuse = match &op.action {
        // A server that is far behind does not know the level yet.
        Action::Write(Command::Backup(_) | Command::System(_)) => {
            matches!(
                outcome,
                Outcome::Refused(tribune_state::Refusal::Level { .. })
            )
        }
        Action::Write(Command::Kv(KvCommand::Lock(set, session)))
            if *outcome == Outcome::Flag(false) =>
        {
            // The leader may also refuse a lock that another session visibly holds.
            let past = &world.oracle.model().past;
            past.was_held(&set.key, op.oldest_at, session)
                || world.rules.lock.may_refuse(&set.key, &op.running)
        }
        _ => false,
    };
    hold("publish before reply", may_refuse, || {
        format!("{:?} was answered {outcome:?} without an entry", op.action)
    })?;
    world.stats.count("locks refused for a delay", 1);
    Ok(())
}

/// Updates the rules with what the client now knows of locks and versions.
pub fn record_outcome(world: &mut World, request: RequestId, outcome: &Outcome) -> RuleResult {
    let now = world.now();
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    let Action::Write(command) = &op.action else {
        return Ok(());
    };
    match (command, outcome) {
        (Command::Kv(KvCommand::Cas(set, index)), Outcome::Flag(true)) => {
            world.rules.history.replaced(&set.key, *index)
        }
        (Command::Kv(KvCommand::Lock(set, session)), Outcome::Flag(true)) => {
            match uuid::Uuid::try_parse(session) {
                Ok(id) => world.rules.lock.granted(&set.key, SessionId(id), now),
                Err(_) => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Answers a signal.
pub fn signal(
    world: &mut World,
    request: RequestId,
    result: Result<SignalOutcome, ClusterError>,
) -> RuleResult {
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    let Action::Renew(id) = op.action else {
        return Ok(());
    };
    let response = match result {
        Ok(SignalOutcome::Done) => {
            world.rules.session.renewed(id, op.running.clone());
            Response::Renewed(true)
        }
        Ok(SignalOutcome::NotFound) => Response::Renewed(false),
        Ok(_) | Err(_) => Response::Refused,
    };
    client::receive(world, request, response);
    Ok(())
}

/// A hash of the rows of an answer.
fn fingerprint(body: &Body) -> u64 {
    let mut hasher = DefaultHasher::new();
    match body {
        Body::Kv(KvBody::Rows(rows)) => {
            for row in rows {
                row.key().hash(&mut hasher);
                row.value().hash(&mut hasher);
                (row.flags(), row.lock().lock_index, row.session()).hash(&mut hasher);
                (row.create_index, row.modify_index).hash(&mut hasher);
            }
        }
        Body::Kv(KvBody::Keys(keys)) => keys.hash(&mut hasher),
        Body::Session(rows) => rows.iter().for_each(|row| row.id.hash(&mut hasher)),
        _ => {}
    }
    hasher.finish()
}
