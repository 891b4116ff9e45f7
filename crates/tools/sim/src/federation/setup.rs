//! Puts a world together with its servers, clients, faults and rules.

use std::time::Duration;

use super::datacenter::Process;
use super::world::{Actors, World};
use super::{clients, following, logins, nemesis, network, operator, reconciling, rules, serving};
use crate::violation::RuleResult;
use crate::workload::Scale;

pub fn world(seed: u64, scale: Scale) -> World {
    let serve = serving::serve;
    let arranged = rules::check_handover;
    let wake = serving::wake;
    World::new(
        seed,
        scale,
        Actors {
            start,
            serve,
            arranged,
            wake,
            review,
        },
    )
}

fn start(world: &mut World) -> RuleResult {
    network::connect(world)?;
    nemesis::set_up(world)?;
    world.after(Duration::ZERO, clients::operate);
    world.after(Duration::ZERO, logins::operate);
    world.after(Duration::from_secs(2), nemesis::strike);
    world.after(Duration::from_secs(1), rules::audit);
    world.after(world.scale.duration, operator::end_faults);
    Ok(())
}

fn review(world: &mut World, process: Process) -> RuleResult {
    following::review(world, process)?;
    reconciling::review(world, process)
}
