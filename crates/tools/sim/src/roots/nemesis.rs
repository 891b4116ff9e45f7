//! The faults: a datacenter is cut off or down, restarts with other files, or has a wrong clock.

use std::time::Duration;

use tribune_mesh_ca_rotation::holds::Countdown;

use super::World;
use super::datacenter::Outage;
use super::world::random_life;
use crate::simulated::Simulated as _;

/// An outage often outlasts several rotations, and every certificate.
const OUTAGE_TIME: Duration = Duration::from_secs(60);
const WRONG_CLOCK_TIME: Duration = Duration::from_secs(5);

pub fn strike(world: &mut World) {
    let place = world.random_place();
    let now = world.now();
    let datacenter = &mut world.datacenters[place];
    if datacenter.outage.is_some() {
        return;
    }
    let is_rotating = datacenter.view.trust().roots.len() > 1;
    let until = now + world.rng.around(OUTAGE_TIME);
    let fault = match world.rng.below(5) {
        0 | 1 => {
            datacenter.outage = Some(Outage {
                since: now,
                until,
                is_down: false,
            });
            "datacenter cut off"
        }
        2 => {
            datacenter.outage = Some(Outage {
                since: now,
                until,
                is_down: true,
            });
            datacenter.countdown = Countdown::default();
            "datacenter down"
        }
        3 => {
            datacenter.life_in_files = random_life(&mut world.rng);
            datacenter.countdown = Countdown::default();
            "restart with other files"
        }
        _ => {
            datacenter.clock_ahead_until = now + WRONG_CLOCK_TIME;
            "wall clock a year ahead"
        }
    };
    world.note("fault", place, format_args!("{fault}"));
    world.stats.count_fault(fault, is_rotating);
}

pub fn end_outages(world: &mut World, ends_all: bool) {
    let now = world.now();
    for place in 0..world.datacenters.len() {
        let outage = &mut world.datacenters[place].outage;
        if outage
            .take_if(|outage| ends_all || outage.until <= now)
            .is_some()
        {
            world.note("healed", place, format_args!("the outage has ended"));
        }
    }
}
