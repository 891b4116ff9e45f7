//! Carries out the steps of a server's reconciler: its surveys, and its catching up.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_federation::{
    NoStatus, OwnershipReconciler, Peer, ReconcileStep, ServerContext, promotion,
};
use tribune_state::replication::CopyScope;

use super::calls::{Call, Reply};
use super::datacenter::{NAMES, Process, place_of};
use super::ledger::Cause;
use super::network;
use super::world::{Then, World};
use crate::simulated::Simulated as _;
use crate::violation::RuleResult;

pub fn review(world: &mut World, process: Process) -> RuleResult {
    let now = world.now();
    let place = process.datacenter;
    let pool =
        [0, 1, 2].map(|other| other == place || !world.network.link(place, other).is_cut(now));
    let server = &mut world.datacenters[place].servers[process.server];
    if server.is_reconciling {
        return Ok(());
    }
    let earlier = std::mem::replace(&mut server.pool, pool);
    let is_pool_new = pool
        .iter()
        .zip(earlier)
        .any(|(is_here, was_here)| *is_here && !was_here);
    let members = world
        .datacenters
        .iter()
        .zip(pool)
        .filter(|(_, is_here)| *is_here);
    let claims = members.filter_map(|(member, _)| member.lead().claim());
    let newest = claims
        .map(|claim| (claim.term, NAMES[place_of(&claim.primary)]))
        .max();
    advance(world, process, &|reconciler, context| {
        reconciler.step(context, newest, is_pool_new)
    })
}

fn advance(
    world: &mut World,
    process: Process,
    decide: &dyn Fn(&mut OwnershipReconciler, ServerContext<'_>) -> ReconcileStep,
) -> RuleResult {
    let now = world.now();
    let own = &mut world.datacenters[process.datacenter];
    let (context, machines) = own.split(process.server, now, 0);
    let step = decide(machines.reconciler, context);
    own.servers[process.server].is_reconciling = !matches!(step, ReconcileStep::Idle);
    match step {
        ReconcileStep::Idle => Ok(()),
        ReconcileStep::Write(command) => {
            let done = move |world: &mut World, _| {
                world.datacenters[process.datacenter].servers[process.server].is_reconciling =
                    false;
                world.resume(process, Duration::from_millis(1), move |world| {
                    review(world, process)
                });
                Ok(())
            };
            world.store(process, (vec![command], Cause::Server), Box::new(done));
            Ok(())
        }
        ReconcileStep::Survey => {
            let done = move |world: &mut World, peers: Vec<Peer>| {
                advance(world, process, &|reconciler, context| {
                    reconciler.surveyed(context, &peers)
                })
            };
            survey(world, process, Box::new(done))
        }
        ReconcileStep::CatchUp(peers) => {
            let done = move |world: &mut World, is_complete| {
                advance(world, process, &|reconciler, context| {
                    reconciler.caught_up(context, is_complete)
                })
            };
            catch_up(world, process, reads_of(&peers), Box::new(done))
        }
    }
}

/// The answers so far, and what to do with them.
type Survey = Rc<RefCell<Option<(Vec<Peer>, Then<Vec<Peer>>)>>>;

/// Asks the other two datacenters for their status, side by side and for a limited time. One that
/// has left the pool is not asked.
pub fn survey(world: &mut World, process: Process, then: Then<Vec<Peer>>) -> RuleResult {
    let survey: Survey = Rc::new(RefCell::new(Some((Vec::new(), then))));
    for other in (0..NAMES.len()).filter(|other| *other != process.datacenter) {
        let survey = survey.clone();
        let note = move |world: &mut World, status| {
            let peer = Peer {
                name: NAMES[other].to_owned(),
                status,
            };
            if world.runs(process) {
                note_answer(world, &survey, peer)
            } else {
                Ok(())
            }
        };
        if world
            .network
            .link(process.datacenter, other)
            .requests
            .is_unreachable()
        {
            note(world, Err(NoStatus::Unanswered))?;
            continue;
        }
        let give_up = note.clone();
        world.after(DIAL_LONGEST, move |world| {
            give_up(world, Err(NoStatus::Unanswered))
        });
        let ends = (process.datacenter, other);
        network::call(
            world,
            ends,
            Call::FederationStatus,
            move |world, reply| match reply {
                Ok(Reply::FederationStatus(status)) => {
                    note(world, status.ok_or(NoStatus::EarlierVersion))
                }
                _ => note(world, Err(NoStatus::Unanswered)),
            },
        )?;
    }
    Ok(())
}

fn note_answer(world: &mut World, survey: &Survey, peer: Peer) -> RuleResult {
    let complete = survey.borrow_mut().take_if(|(peers, _)| {
        if peers.iter().all(|known| known.name != peer.name) {
            peers.push(peer);
        }
        peers.len() == NAMES.len() - 1
    });
    complete.map_or(Ok(()), |(peers, then)| then(world, peers))
}

/// Each peer with each scope that the primary owns.
pub fn reads_of(peers: &[String]) -> Vec<(String, CopyScope)> {
    let scopes =
        |peer: &String| [CopyScope::Access, CopyScope::Entries].map(|it| (peer.clone(), it));
    peers.iter().flat_map(scopes).collect()
}

/// `then` learns whether all changes were fetched and stored.
pub fn catch_up(
    world: &mut World,
    process: Process,
    mut reads: Vec<(String, CopyScope)>,
    then: Then<bool>,
) -> RuleResult {
    if reads.is_empty() {
        return then(world, true);
    }
    let (peer, scope) = reads.remove(0);
    let (query, token) = world.ask(process, |context| {
        (promotion::query(context, &scope, &peer), context.token())
    });
    let ends = (process.datacenter, place_of(&peer));
    let call = Call::Copies(query.clone(), token, None);
    network::call(world, ends, call, move |world, reply| {
        let go_on = move |world: &mut World, is_stored: bool| {
            let then = move |world: &mut World, is_rest: bool| then(world, is_stored && is_rest);
            catch_up(world, process, reads, Box::new(then))
        };
        let commands = match reply {
            _ if !world.runs(process) => return Ok(()),
            Ok(Reply::Changes(Some(answer), _)) => world.ask(process, |context| {
                promotion::catch_up(context, (&peer, &query), &answer).ok()
            }),
            _ => None,
        };
        let Some(commands) = commands else {
            return go_on(world, false);
        };
        world.store(process, (commands, Cause::Server), Box::new(go_on));
        Ok(())
    })
}
