//! Runs a world through its phases, and passes each event to the part that handles it.

use std::time::Duration;

use crate::pool::setup::Part;
use crate::pool::world::{Event, World};
use crate::pool::{gossip, nemesis, process, rules};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::RuleResult;

/// The machines start within this time.
const START: Duration = Duration::from_secs(2);

/// The time in which newcomers and the servers of other clusters appear.
const LATER: Duration = Duration::from_secs(120);

/// The first server of a cluster that grows may move until then.
const FIRST_MOVE: Duration = Duration::from_secs(12);

/// The time after the last fault in which everything must work again.
const SETTLE: Duration = Duration::from_secs(40);

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        begin(self);
        // Even in a short world, all machines have started before the rules are checked.
        run_until(self, self.setup.duration.max(LATER) + SETTLE)?;
        rules::works(self)?;
        if self.setup.moves_all {
            let time = nemesis::move_all(self);
            run_until(self, self.queue.now() + time + SETTLE)?;
            rules::works(self)?;
        }
        if self.setup.ends_in_disaster {
            nemesis::disaster(self);
            run_until(self, self.queue.now() + 2 * SETTLE)?;
            rules::waits(self)?;
        }
        Ok(())
    }

    fn now(&self) -> Duration {
        self.queue.now()
    }

    fn stats(&mut self) -> &mut Stats {
        &mut self.stats
    }

    fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    fn files(&self) -> Vec<(String, u64)> {
        Vec::new()
    }
}

fn begin(world: &mut World) {
    // While the only server moves, the pool does not show it, and a newcomer may start a cluster.
    let servers = world
        .machines
        .iter()
        .filter(|host| matches!(host.part, Part::Server { .. }));
    let moved = FIRST_MOVE
        + if servers.count() == 1 {
            nemesis::AWAY.1 + START
        } else {
            Duration::ZERO
        };
    for machine in 0..world.machines.len() {
        // An empty server joins any cluster that exists, so the first ones come alone.
        let (from, to) = match world.machines[machine].part {
            Part::Server { .. } | Part::Client => (Duration::ZERO, START),
            Part::Newcomer { .. } | Part::Foreign => (moved, LATER),
        };
        let at = world.rng.between(from, to);
        world.queue.at(at, Event::Start(machine));
        if world.machines[machine].part == Part::Client {
            world.queue.after(START, Event::Write(machine));
        }
    }
    // The only voter moves while the others still learn.
    if world.setup.begins_alone && world.rng.chance(700) {
        let at = world.rng.between(START * 2, FIRST_MOVE);
        world.queue.at(at, Event::Move(0));
    }
    world.queue.at(FIRST_MOVE + SETTLE, Event::Check);
    world.queue.at(LATER, Event::Fault);
}

fn run_until(world: &mut World, end: Duration) -> RuleResult {
    while world.queue.now() < end {
        let Some(event) = world.queue.pop() else {
            break;
        };
        happen(world, event)?;
    }
    Ok(())
}

fn happen(world: &mut World, event: Event) -> RuleResult {
    match event {
        Event::Start(machine) => process::start(world, machine),
        Event::Process {
            machine,
            epoch,
            event,
        } => {
            if world.machines[machine].epoch != epoch {
                return Ok(());
            }
            process::happen(world, machine, event)
        }
        Event::Packet { machine, input } => gossip::step(world, machine, input),
        Event::Fault => {
            nemesis::inject_next(world);
            let delay = world.rng.around(world.setup.fault_every);
            if world.queue.now() + delay < world.setup.duration {
                world.queue.after(delay, Event::Fault);
            }
            Ok(())
        }
        Event::Move(machine) => {
            nemesis::move_server(world, machine);
            Ok(())
        }
        Event::Check => rules::works(world),
        Event::Write(agent) => {
            process::write(world, agent);
            let delay = world.rng.around(world.setup.think);
            if world.queue.now() < world.setup.duration {
                world.queue.after(delay, Event::Write(agent));
            }
            Ok(())
        }
    }
}
