//! Carries out the steps of a server's followers.

use std::time::Duration;

use tribune_federation::logins::REVOCATION_WAIT_MAX;
use tribune_federation::{CopyError, FollowInput, FollowStep, Follower};
use tribune_state::Command;
use tribune_state::replication::CopyScope;

use super::calls::{Call, Reply, Write};
use super::datacenter::{Process, RunningFollower, Wait, place_of};
use super::ledger::Cause;
use super::network;
use super::world::World;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, hold};

/// One step of one follower.
#[derive(Clone)]
struct StepId {
    process: Process,
    scope: CopyScope,
    step: u64,
}

/// Starts and stops followers, and wakes those that wait on an outdated state.
pub fn review(world: &mut World, process: Process) -> RuleResult {
    let now = world.now();
    let (context, machines) = world.datacenters[process.datacenter].split(process.server, now, 0);
    let sources = context.sources();
    let mut ended = Vec::new();
    let mut woken = Vec::new();
    machines.followers.retain(|scope, running| {
        let stays = sources.get(scope) == Some(&running.follower.status().source);
        let is_woken = stays && running.wait != Wait::Busy && running.follower.is_outdated(context);
        if let (Wait::Read(number), true) = (running.wait, is_woken || !stays) {
            ended.push(number);
        }
        woken.extend(is_woken.then(|| StepId {
            process,
            scope: scope.clone(),
            step: running.step,
        }));
        stays
    });
    for (scope, source) in sources {
        machines.followers.entry(scope.clone()).or_insert_with(|| {
            let follower = Follower::new(scope.clone(), &source, context.now);
            woken.push(StepId {
                process,
                scope,
                step: 0,
            });
            RunningFollower {
                follower,
                current_as_of: Duration::ZERO,
                step: 0,
                wait: Wait::Busy,
            }
        });
    }
    ended
        .into_iter()
        .try_for_each(|number| network::cancel(world, number))?;
    woken
        .into_iter()
        .try_for_each(|id| advance(world, id, FollowInput::Woken, None))
}

/// `read_at` is the time of the source's state in an answer.
fn advance(
    world: &mut World,
    mut id: StepId,
    input: FollowInput,
    read_at: Option<Duration>,
) -> RuleResult {
    if !world.runs(id.process) {
        return Ok(());
    }
    let now = world.now();
    let random = world.rng.any();
    let number = world.network.next_number();
    let Process {
        datacenter, server, ..
    } = id.process;
    let (context, machines) = world.datacenters[datacenter].split(server, now, random);
    let Some(running) = machines
        .followers
        .get_mut(&id.scope)
        .filter(|it| it.step == id.step)
    else {
        return Ok(());
    };
    let has_no_news = matches!(&input, FollowInput::Changes(Some(answer)) if !answer.has_news);
    let step = running.follower.step(context, input);
    let status = running.follower.status();
    if let Some(read_at) = read_at.filter(|_| has_no_news && status.behind_since.is_none()) {
        running.current_as_of = read_at;
    }
    running.step = random;
    id.step = random;
    let is_interruptible = running.follower.is_interruptible();
    running.wait = match step {
        FollowStep::Ask(..) if is_interruptible => Wait::Read(number),
        // The deletions that are under way may still arrive.
        FollowStep::Revoke(_) if is_interruptible => Wait::Pause,
        FollowStep::Pause(_) => Wait::Pause,
        _ => Wait::Busy,
    };
    let ends = (datacenter, place_of(&status.source));
    let token = context.token();
    let call = match step {
        FollowStep::Ask(query, index) => Call::Copies(query, token, index),
        FollowStep::AskStatus => Call::FederationStatus,
        FollowStep::AskEarlier(_) => {
            return hold("all record lineage", false, || format!("{:?}", id.scope));
        }
        FollowStep::Store(commands) => {
            world.stats.done("round of copying");
            let process = id.process;
            let done =
                |world: &mut World, held| advance(world, id, FollowInput::Stored(held), None);
            world.store(process, (commands, Cause::Server), Box::new(done));
            return Ok(());
        }
        FollowStep::Revoke(deletions) => return revoke(world, ends, id, deletions),
        FollowStep::Pause(pause) => {
            world.after(pause, |world| advance(world, id, FollowInput::Woken, None));
            return Ok(());
        }
    };
    network::call(world, ends, call, |world, reply| {
        let (input, read_at) = match reply {
            Ok(Reply::Changes(changes, read_at)) => (FollowInput::Changes(changes), Some(read_at)),
            Ok(Reply::FederationStatus(Some(status))) => {
                (FollowInput::FederationStatus(status), None)
            }
            Ok(Reply::Denied(why)) => (
                FollowInput::Failed(CopyError::Denied(why.to_string())),
                None,
            ),
            _ => (
                FollowInput::Failed(CopyError::Request("no answer".to_owned())),
                None,
            ),
        };
        advance(world, id, input, read_at)
    })
}

/// Sends deletions to the source. The step ends with the last one, or when the wait is over.
/// `advance` ignores whichever of these comes later.
fn revoke(
    world: &mut World,
    ends: (usize, usize),
    id: StepId,
    deletions: Vec<Command>,
) -> RuleResult {
    let count = deletions.len();
    world
        .stats
        .count("deletions of login tokens sent", count as u64);
    for (number, deletion) in deletions.into_iter().enumerate() {
        let id = id.clone();
        network::call(
            world,
            ends,
            Call::Forward(Write::Command(deletion)),
            move |world, _| {
                if number + 1 < count {
                    return Ok(());
                }
                advance(world, id, FollowInput::RevocationsSent, None)
            },
        )?;
    }
    world.after(REVOCATION_WAIT_MAX, |world| {
        advance(world, id, FollowInput::RevocationsSent, None)
    });
    Ok(())
}
