//! Runs the world of one seed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::violation::Violation;
use crate::workload::{Scale, WorldName};
use crate::{agent, federation, feed, mesh, pool, push, roots, server};

/// The result of a world.
#[derive(Clone, Debug)]
pub struct WorldResult {
    pub seed: u64,
    /// The broken rule, and when it was broken.
    pub violation: Option<(Duration, Violation)>,
    pub stats: Stats,
    /// The hash of the trace. It is the same for each run of a seed.
    pub trace: u64,
    /// The files on the disk when a rule was broken.
    pub files: Vec<(String, u64)>,
}

/// Runs the world of a seed. Prints the events from `print_from` on.
pub fn run(world: WorldName, seed: u64, scale: Scale, print_from: Option<Duration>) -> WorldResult {
    match world {
        WorldName::Server => {
            let setup = server::setup::Setup::new(seed, scale);
            finish(server::world::World::new(setup), seed, print_from)
        }
        WorldName::Datacenter => {
            let setup = server::setup::Setup::new(seed, scale).with_agents();
            let mut world = server::world::World::new(setup);
            world.trouble = scale.scenario.trouble;
            finish(world, seed, print_from)
        }
        WorldName::Restore => {
            let setup = server::setup::Setup {
                has_restores: true,
                ..server::setup::Setup::new(seed, scale)
            };
            finish(server::world::World::new(setup), seed, print_from)
        }
        WorldName::Pool => finish(
            pool::world::World::new(pool::setup::Setup::new(seed, scale)),
            seed,
            print_from,
        ),
        WorldName::Feed => finish(feed::world::World::new(seed, scale), seed, print_from),
        WorldName::Push => finish(push::world::World::new(seed, scale), seed, print_from),
        WorldName::Federation => finish(federation::setup::world(seed, scale), seed, print_from),
        WorldName::Mesh => finish(mesh::world::World::new(seed, scale), seed, print_from),
        WorldName::Roots => finish(roots::World::new(seed, scale), seed, print_from),
        WorldName::Agent => {
            let setup = agent::setup::Setup::new(seed, scale);
            finish(agent::world::World::new(setup), seed, print_from)
        }
    }
}

fn finish(mut world: impl Simulated, seed: u64, print_from: Option<Duration>) -> WorldResult {
    world.trace().print_from = print_from;
    // A failed assertion in the code under test counts as a broken rule.
    let result = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("a panic");
        Err(Violation {
            rule: "no assertion breaks",
            what: text.to_owned(),
        })
    });
    let now = world.now();
    world.stats().simulated = now;
    let violation = result.err().map(|violation| (now, violation));
    let files = if violation.is_some() {
        world.files()
    } else {
        Vec::new()
    };
    let trace = world.trace().hash();
    WorldResult {
        seed,
        violation,
        stats: std::mem::take(world.stats()),
        trace,
        files,
    }
}
