//! The faults, and what an operator does to a sidecar.

use std::time::Duration;

use tribune_mesh_control_core::Input;

use super::agent;
use super::proxy::{Process, SERVICES};
use super::world::{Event, World};
use crate::simulated::Simulated as _;
use crate::violation::RuleResult;

pub const FAULT_INTERVAL: Duration = Duration::from_secs(12);
const FAULT_TIME_MAX: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
enum Fault {
    CutServers,
    CutWest,
    RestartAgent,
    CutProxy,
    StallProxy,
    DeleteToken,
    Deregister,
    /// The operator starts the proxy again, with a valid token and its registration.
    Repair,
}

const FAULTS: [(Fault, &str); 9] = [
    (Fault::CutServers, "servers unreachable"),
    (Fault::CutWest, "other datacenter unreachable"),
    (Fault::RestartAgent, "agent restarted"),
    (Fault::CutProxy, "stream cut"),
    (Fault::StallProxy, "proxy stalled"),
    (Fault::DeleteToken, "token deleted"),
    (Fault::Deregister, "service deregistered"),
    (Fault::Repair, "proxy restarted"),
    (Fault::Repair, "proxy restarted"),
];

pub fn strike(world: &mut World) -> RuleResult {
    let now = world.now();
    let (fault, name) = FAULTS[world.rng.place(FAULTS.len())];
    let place = world.rng.place(SERVICES.len());
    let until = now + world.rng.between(Duration::ZERO, FAULT_TIME_MAX);
    world.note("fault", place, format_args!("{fault:?} until {until:?}"));
    world
        .stats
        .count_fault(name, world.history.has_recent_change(now));
    world.history.last_fault_at = now;
    let proxy = &mut world.proxies[place];
    match fault {
        Fault::CutServers => world.servers_cut_until = world.servers_cut_until.max(until),
        Fault::CutWest => {
            let start = if world.west_cut.contains(&now) {
                world.west_cut.start
            } else {
                now
            };
            world.west_cut = start..world.west_cut.end.max(until);
        }
        Fault::RestartAgent => {
            if let Some(agent) = world.agent.take() {
                world
                    .queue
                    .at(until, Event::StartAgent(agent.roster.records()));
            }
        }
        Fault::CutProxy => {
            proxy.cut_until = proxy.cut_until.max(until);
            world
                .agent
                .iter_mut()
                .for_each(|agent| agent.close(place, now));
        }
        Fault::StallProxy => proxy.stalled_until = proxy.stalled_until.max(until),
        Fault::DeleteToken => {
            world.servers.delete_token(&proxy.token);
            proxy.token_deleted_at.get_or_insert(now);
        }
        Fault::Deregister => return register(world, place, false),
        Fault::Repair => return repair(world, place),
    }
    Ok(())
}

fn register(world: &mut World, place: usize, is_registered: bool) -> RuleResult {
    let now = world.now();
    let proxy = &mut world.proxies[place];
    if proxy.is_registered == is_registered {
        return Ok(());
    }
    proxy.is_registered = is_registered;
    proxy.registration_changed_at = now;
    let input = Input::Registration(is_registered.then(|| proxy.registration.clone().into()));
    match world
        .agent
        .as_ref()
        .and_then(|agent| agent.streams.get(&place))
    {
        Some(stream) => agent::step(world, stream.id, input),
        None => Ok(()),
    }
}

/// A proxy that lacks only its registration may keep running.
fn repair(world: &mut World, place: usize) -> RuleResult {
    let now = world.now();
    let has_token = world.proxies[place].token_deleted_at.is_none();
    if !has_token {
        let token = World::service_token(&mut world.servers, place);
        let proxy = &mut world.proxies[place];
        proxy.token = token;
        proxy.token_deleted_at = None;
    }
    if !has_token || world.rng.chance(500) {
        world.proxies[place].process = Process {
            started_at: now,
            ..Process::default()
        };
        world
            .agent
            .iter_mut()
            .for_each(|agent| agent.close(place, now));
    }
    register(world, place, true)
}
