//! Carries out the steps of a server's arranger: its surveys, and its catching up.

use std::time::Duration;

use tribune_federation::{ArrangeStep, Arranger, Peer, Silence, Site, promotion};
use tribune_state::copies::CopyScope;

use super::calls::{Call, Reply};
use super::datacenter::{NAMES, Process, place_of};
use super::ledger::Cause;
use super::network;
use super::world::{Then, World};
use crate::simulated::Simulated as _;
use crate::violation::RuleResult;

pub fn review(world: &mut World, process: Process) -> RuleResult {
    let (now, place) = (world.now(), process.datacenter);
    let pool =
        [0, 1, 2].map(|other| other == place || !world.network.link(place, other).is_cut(now));
    let server = &mut world.datacenters[place].servers[process.server];
    if server.is_arranging {
        return Ok(());
    }
    let earlier = std::mem::replace(&mut server.pool, pool);
    let is_pool_new = pool.iter().zip(earlier).any(|(is_here, was_here)| *is_here && !was_here);
    let members = world.datacenters.iter().zip(pool).filter(|(_, is_here)| *is_here);
    let claims = members.filter_map(|(member, _)| member.lead().claim());
    let newest = claims.map(|claim| (claim.term, NAMES[place_of(&claim.primary)])).max();
    advance(world, process, &|arranger, site| arranger.step(site, newest, is_pool_new))
}

fn advance(
    world: &mut World,
    process: Process,
    decide: &dyn Fn(&mut Arranger, Site<'_>) -> ArrangeStep,
) -> RuleResult {
    let (now, own) = (world.now(), &mut world.datacenters[process.datacenter]);
    let (site, machines) = own.split(process.server, now, 0);
    let step = decide(machines.arranger, site);
    own.servers[process.server].is_arranging = !matches!(step, ArrangeStep::Idle);
    match step {
        ArrangeStep::Idle => Ok(()),
        ArrangeStep::Write(command) => {
            let done = move |world: &mut World, _| {
                world.datacenters[process.datacenter].servers[process.server].is_arranging = false;
                world
                    .resume(process, Duration::from_millis(1), move |world| review(world, process));
                Ok(())
            };
            world.store(process, (vec![command], Cause::Server), Box::new(done));
            Ok(())
        }
        ArrangeStep::Survey => {
            let done = move |world: &mut World, peers: Vec<Peer>| {
                advance(world, process, &|arranger, site| arranger.surveyed(site, &peers))
            };
            survey(world, process, Box::new(done))
        }
        ArrangeStep::CatchUp(peers) => {
            let done = move |world: &mut World, is_complete| {
                advance(world, process, &|arranger, site| arranger.caught_up(site, is_complete))
            };
            catch_up(world, process, reads_of(&peers), Box::new(done))
        }
    }
}

/// Asks the other two datacenters for their standing. One that has left the pool is not asked.
pub fn survey(world: &mut World, process: Process, then: Then<Vec<Peer>>) -> RuleResult {
    let others = (0..NAMES.len()).filter(|other| *other != process.datacenter);
    survey_rest(world, process, (others.collect(), Vec::new()), then)
}

fn survey_rest(
    world: &mut World,
    process: Process,
    (mut others, mut peers): (Vec<usize>, Vec<Peer>),
    then: Then<Vec<Peer>>,
) -> RuleResult {
    let Some(other) = others.pop() else { return then(world, peers) };
    let name = NAMES[other].to_owned();
    if world.network.link(process.datacenter, other).requests.is_unreachable() {
        peers.push(Peer { name, standing: Err(Silence::Unanswered) });
        return survey_rest(world, process, (others, peers), then);
    }
    network::call(world, (process.datacenter, other), Call::Standing, move |world, reply| {
        let standing = match reply {
            _ if !world.runs(process) => return Ok(()),
            Ok(Reply::Standing(standing)) => standing.ok_or(Silence::EarlierVersion),
            _ => Err(Silence::Unanswered),
        };
        peers.push(Peer { name, standing });
        survey_rest(world, process, (others, peers), then)
    })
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
    let (query, token) =
        world.ask(process, |site| (promotion::query(site, &scope, &peer), site.token()));
    let (ends, call) =
        ((process.datacenter, place_of(&peer)), Call::Copies(query.clone(), token, None));
    network::call(world, ends, call, move |world, reply| {
        let go_on = move |world: &mut World, is_stored: bool| {
            let then = move |world: &mut World, is_rest: bool| then(world, is_stored && is_rest);
            catch_up(world, process, reads, Box::new(then))
        };
        let commands = match reply {
            _ if !world.runs(process) => return Ok(()),
            Ok(Reply::Changes(Some(answer), _)) => {
                world.ask(process, |site| promotion::catch_up(site, (&peer, &query), &answer).ok())
            }
            _ => None,
        };
        let Some(commands) = commands else { return go_on(world, false) };
        world.store(process, (commands, Cause::Server), Box::new(go_on));
        Ok(())
    })
}
