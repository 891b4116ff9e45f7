//! The properties of a world: its servers, faults and clients, the sizes of the log's files. Each
//! seed leaves out some faults, so that rare combinations occur.

use std::time::Duration;

use tribune_storage::WalOptions;

use crate::rng::{Rng, Stream};
use crate::server::faults::{CLUSTER_FAULTS, FAULTS, Fault};
use crate::workload::Scale;

/// The numbers of servers to choose from. Three are the most usual.
const SERVERS: [usize; 10] = [1, 1, 2, 3, 3, 3, 3, 4, 5, 5];

/// The properties of a world.
#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    pub servers: usize,
    /// The number of client agents. With any, all agents are in a gossip pool.
    pub agents: usize,
    /// The number of empty servers that form the cluster. If it is 1, the others join later.
    pub bootstrap_expect: u32,
    /// The time in which clients are active and faults occur.
    pub duration: Duration,
    pub clients: usize,
    pub watchers: usize,
    /// With restores, old versions of keys return, and clients lose locks without knowing it. Then
    /// only the model judges what they see.
    pub has_restores: bool,
    /// The mean pause of a client between two operations.
    pub think: Duration,
    pub snapshot_entries: u64,
    /// The options of the log, without its salt.
    pub log: WalOptions,
    /// The mean duration of a disk call by the snapshot's thread.
    pub snapshot_call: Duration,
    /// The mean time between two faults.
    pub fault_every: Duration,
    pub faults: Vec<Fault>,
    /// The mean delay of a message between servers.
    pub network_delay: Duration,
}

/// Corrects the pauses of clients, in percent, so that the number of operations is about right in
/// spite of bursts and watchers.
const THINK_PERCENT: u32 = 100;

/// The rate of quiet clusters, and how much longer their clients pause. In a quiet cluster more
/// servers can win an election, and hours of it take a second.
const QUIET_PER_MILLE: u32 = 350;
const QUIET_THINK: u32 = 100;

/// The rate of clusters that grow from one server.
const BEGINS_ALONE_PER_MILLE: u32 = 200;

/// The mean delays of a message between servers. With the longest, elections overlap.
const NETWORK_DELAYS: [Duration; 5] = [
    Duration::from_micros(100),
    Duration::from_micros(300),
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(20),
];

/// The number of client agents in a datacenter.
const AGENTS: (usize, usize) = (3, 6);

impl Setup {
    /// Adds client agents and a gossip pool.
    pub fn with_agents(mut self) -> Setup {
        let mut rng = Rng::new(self.seed, Stream::Gossip);
        self.agents = AGENTS.0 + rng.place(AGENTS.1 - AGENTS.0 + 1);
        self
    }

    /// True if the servers are enough for a second cluster, should the first one fail as it begins.
    /// The rules of this world know only one log. The tests of replicas cover that case.
    pub fn may_begin_twice(&self) -> bool {
        usize::try_from(self.bootstrap_expect)
            .is_ok_and(|expected| (2..self.servers).contains(&expected))
    }

    /// Creates the properties for a seed.
    pub fn new(seed: u64, scale: Scale) -> Setup {
        let mut rng = Rng::new(seed, Stream::Setup);
        let clients = 4 + rng.place(12);
        let operations = u32::try_from(scale.operations.max(1)).unwrap_or(u32::MAX);
        let each = u32::try_from(clients).unwrap_or(1);
        let think = scale.duration / operations * each * THINK_PERCENT / 100;
        let mut faults: Vec<Fault> = FAULTS.into_iter().filter(|_| rng.chance(700)).collect();
        if faults.is_empty() {
            faults.push(Fault::PowerLoss);
        }
        let mut setup = Setup {
            seed,
            servers: 1,
            agents: 0,
            has_restores: false,
            bootstrap_expect: 1,
            network_delay: Duration::ZERO,
            duration: scale.duration,
            clients,
            watchers: 3 + rng.place(9),
            think,
            snapshot_entries: 100 + rng.below(4000),
            log: WalOptions {
                segment_bytes_first: 16 << (10 + rng.below(3)),
                segment_bytes_max: 128 << (10 + rng.below(3)),
                ballast_bytes: 64 << 10,
                ..WalOptions::default()
            },
            snapshot_call: rng.between(Duration::from_millis(2), Duration::from_millis(300)),
            fault_every: rng.between(Duration::from_secs(3), Duration::from_secs(30)),
            faults,
        };
        setup.servers = rng.pick(&SERVERS).copied().unwrap_or(1);
        setup.servers = scale.scenario.servers.unwrap_or(setup.servers);
        setup.network_delay = rng.pick(&NETWORK_DELAYS).copied().unwrap_or_default();
        if setup.servers > 1 {
            if rng.chance(QUIET_PER_MILLE) {
                setup.think *= QUIET_THINK;
            }
            setup
                .faults
                .extend(CLUSTER_FAULTS.into_iter().filter(|_| rng.chance(700)));
            let all = u32::try_from(setup.servers).unwrap_or(1);
            let begins_alone = rng.chance(BEGINS_ALONE_PER_MILLE);
            setup.bootstrap_expect = match rng.chance(500) {
                _ if begins_alone => 1,
                true => all,
                false => all.min(3),
            };
        }
        if let Some(fault) = scale.scenario.fault {
            setup.faults = vec![fault];
        }
        setup
    }
}

/// A machine, by its number: first the servers, then the client agents.
pub type Machine = usize;

/// The node of the servers and of all sessions.
pub const NODE: &str = "node1";
