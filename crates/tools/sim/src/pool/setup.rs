//! The properties of a world: who is in the pool, and how the servers of the cluster begin.

use std::time::Duration;

use crate::rng::{Rng, Stream};
use crate::workload::Scale;

/// The properties of a world.
#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    /// The part of each machine.
    pub parts: Vec<Part>,
    /// The time in which clients are active and faults occur.
    pub duration: Duration,
    /// The mean pause between two writes of a client.
    pub think: Duration,
    /// The mean time between two faults.
    pub fault_every: Duration,
    /// True if the cluster grows from one server.
    pub begins_alone: bool,
    /// True if most servers of the cluster lose their data at the end.
    pub ends_in_disaster: bool,
    /// True if all servers of the cluster move before that, one after the other.
    pub moves_all: bool,
}

/// The numbers of servers to choose from.
const SERVERS: [usize; 6] = [1, 3, 3, 3, 3, 5];

impl Setup {
    /// Creates the properties for a seed.
    pub fn new(seed: u64, scale: Scale) -> Setup {
        let mut rng = Rng::new(seed, Stream::Setup);
        let drawn = rng.pick(&SERVERS).copied().unwrap_or(3);
        let servers = scale.scenario.servers.unwrap_or(drawn);
        let all = u32::try_from(servers).unwrap_or(1);
        let begins_alone = rng.chance(300) || scale.scenario.grows;
        let expected = |number| match number {
            0 if begins_alone => 1,
            _ if begins_alone => 0,
            _ => all,
        };
        let mut parts: Vec<Part> = (0..servers)
            .map(|number| Part::Server {
                expected: expected(number),
            })
            .collect();
        for _ in 0..rng.place(3) {
            let expected = rng.pick(&[0, 1, all]).copied().unwrap_or(0);
            parts.push(Part::Newcomer { expected });
        }
        parts.extend((0..rng.place(3)).map(|_| Part::Foreign));
        let agents = 2 + rng.place(2);
        parts.extend((0..agents).map(|_| Part::Client));
        let operations = u32::try_from(scale.operations.max(1)).unwrap_or(u32::MAX);
        let think = scale.duration / operations * u32::try_from(agents).unwrap_or(1);
        Setup {
            seed,
            parts,
            duration: scale.duration,
            think,
            fault_every: rng.between(Duration::from_secs(5), Duration::from_secs(40)),
            begins_alone,
            ends_in_disaster: servers > 1 && rng.chance(500),
            moves_all: servers > 1 && rng.chance(500),
        }
    }
}

/// The part of a machine in the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A server that forms the cluster with the others.
    Server { expected: u32 },
    /// An empty server that comes later.
    Newcomer { expected: u32 },
    /// A server that started a cluster of its own before it joined the pool.
    Foreign,
    /// A client agent.
    Client,
}
