//! The kinds of world, and how much of each CI simulates.

use std::time::Duration;

use crate::scenario::Scenario;

/// A kind of world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorldName {
    /// A cluster of servers with their clients.
    Server,
    /// The same with client agents, all in a gossip pool.
    Datacenter,
    /// A cluster of servers whose operator restores backups.
    Restore,
    /// A gossip pool with servers of several clusters, and with empty ones.
    Pool,
    /// An agent with its checks, its catalog and its clients.
    Agent,
    /// The feed, with the views of client agents and keepers.
    Feed,
    /// The history of keys, and pushes with the nodes that apply them.
    Push,
    /// Three datacenters that pass writes on, and copy tokens and keys.
    Federation,
    /// An agent that keeps sidecars up to date.
    Mesh,
    /// The CAs of three datacenters, with rotations, promotions and restores.
    Roots,
}

/// Every kind of world.
pub const WORLDS: [WorldName; 10] = [
    WorldName::Server,
    WorldName::Datacenter,
    WorldName::Restore,
    WorldName::Pool,
    WorldName::Agent,
    WorldName::Feed,
    WorldName::Push,
    WorldName::Federation,
    WorldName::Mesh,
    WorldName::Roots,
];

/// The size of one world.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scale {
    /// The simulated time.
    pub duration: Duration,
    /// The approximate number of operations.
    pub operations: u64,
    pub scenario: Scenario,
}

/// The size of all worlds of one kind together.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The number of worlds.
    pub worlds: u32,
    /// The simulated time in total.
    pub duration: Duration,
    /// The number of operations in total.
    pub operations: u64,
    pub scenario: Scenario,
}

impl WorldName {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            WorldName::Server => "server",
            WorldName::Datacenter => "datacenter",
            WorldName::Restore => "restore",
            WorldName::Pool => "pool",
            WorldName::Agent => "agent",
            WorldName::Feed => "feed",
            WorldName::Push => "push",
            WorldName::Federation => "federation",
            WorldName::Mesh => "mesh",
            WorldName::Roots => "roots",
        }
    }

    /// Finds a kind by its name.
    pub fn named(name: &str) -> Option<WorldName> {
        WORLDS.into_iter().find(|world| world.name() == name)
    }

    /// The amount that CI simulates.
    pub fn workload(self) -> Workload {
        let (worlds, hours, operations) = match self {
            WorldName::Server => (120, 40, 2_500_000),
            WorldName::Datacenter => (24, 6, 300_000),
            WorldName::Restore => (12, 2, 150_000),
            WorldName::Pool => (60, 5, 300_000),
            WorldName::Agent => (90, 30, 1_000_000),
            WorldName::Feed => (40, 5, 400_000),
            WorldName::Push => (12, 1, 60_000),
            WorldName::Federation => (24, 2, 100_000),
            WorldName::Mesh => (24, 6, 200_000),
            WorldName::Roots => (48, 12, 100_000),
        };
        let duration = Duration::from_secs(hours * 3600);
        Workload {
            worlds,
            duration,
            operations,
            scenario: Scenario::default(),
        }
    }
}

impl Workload {
    /// A few worlds, each a fraction of the size.
    pub fn shortened(self) -> Workload {
        let Scale {
            duration,
            operations,
            scenario,
        } = self.scale();
        Workload {
            worlds: SHORT_WORLDS,
            duration: duration * SHORT_WORLDS / SHORT_DIVISOR,
            operations: operations * u64::from(SHORT_WORLDS) / u64::from(SHORT_DIVISOR),
            scenario,
        }
    }

    /// The size of each world.
    pub fn scale(&self) -> Scale {
        let worlds = self.worlds.max(1);
        Scale {
            duration: self.duration / worlds,
            operations: self.operations / u64::from(worlds),
            scenario: self.scenario,
        }
    }
}

/// With these, a debug build simulates all kinds of world in about a minute.
const SHORT_WORLDS: u32 = 4;
const SHORT_DIVISOR: u32 = 5;
