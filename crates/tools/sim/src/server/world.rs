//! The state of one world: a cluster of one to five servers, their clients, and the rules.

use std::sync::Arc;
use std::time::Duration;

use crate::gossip_node::Node;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::server::agents::state::AgentMachine;
use crate::server::client::state::Clients;
use crate::server::event::{Event, ServerEvent};
use crate::server::faults::{FaultTiming, TroubleKind};
use crate::server::invariants::Rules;
use crate::server::invariants::lock::RunningTime;
use crate::server::links::Network;
use crate::server::machine::{Identity, Server};
use crate::server::oracle::Oracle;
use crate::server::setup::Setup;
use crate::stats::Stats;
use crate::trace::Trace;

/// The random generators of a world.
#[derive(Debug)]
pub struct Streams {
    pub clients: Rng,
    pub nemesis: Rng,
    pub latency: Rng,
    pub process: Rng,
    pub gossip: Rng,
}

/// A world.
#[derive(Debug)]
pub struct World {
    pub setup: Setup,
    pub queue: Queue<Event>,
    pub rng: Streams,
    pub servers: Vec<Server>,
    pub agents: Vec<AgentMachine>,
    /// The parts of the running processes in the gossip pool.
    pub nodes: Vec<Option<Node>>,
    pub network: Network,
    /// True while faults may occur.
    pub faults_enabled: bool,
    /// What happens to one server after the faults; none if the seed decides.
    pub trouble: Option<TroubleKind>,
    pub clients: Clients,
    pub oracle: Oracle,
    pub rules: Rules,
    pub stats: Stats,
    pub trace: Trace,
}

impl World {
    /// Creates a world without events.
    pub fn new(setup: Setup) -> World {
        let seed = setup.seed;
        let mut process_rng = Rng::new(seed, Stream::Process);
        let servers = (0..setup.servers).map(|number| {
            let identity = Identity::new(&setup, number, &mut process_rng);
            Server::new(seed, number, identity)
        });
        let servers = servers.collect();
        World {
            queue: Queue::default(),
            rng: Streams {
                clients: Rng::new(seed, Stream::Clients),
                nemesis: Rng::new(seed, Stream::Nemesis),
                latency: Rng::new(seed, Stream::Latency),
                process: process_rng,
                gossip: Rng::new(seed, Stream::Gossip),
            },
            servers,
            agents: (0..setup.agents).map(|_| AgentMachine::default()).collect(),
            nodes: (0..setup.servers + setup.agents).map(|_| None).collect(),
            network: Network::new(&setup),
            faults_enabled: false,
            trouble: None,
            clients: Clients::new(&setup),
            oracle: Oracle::new(setup.servers),
            rules: Rules::default(),
            stats: Stats::default(),
            trace: Trace::default(),
            setup,
        }
    }

    /// The virtual time.
    pub fn now(&self) -> Duration {
        self.queue.now()
    }

    /// Schedules an event of the current process of a server.
    pub fn server_after(&mut self, server: usize, delay: Duration, event: ServerEvent) {
        let epoch = self.servers[server].host.epoch;
        self.queue.after(
            delay,
            Event::Server {
                server,
                epoch,
                event,
            },
        );
    }

    /// A server that leads, as far as it knows.
    pub fn leader(&self) -> Option<usize> {
        self.servers.iter().position(Server::leads)
    }

    /// The running time of each server.
    pub fn running_times(&self) -> Arc<[RunningTime]> {
        self.servers
            .iter()
            .map(|server| server.host.time())
            .collect()
    }

    /// Adds an event to the trace.
    pub fn note(&mut self, what: &'static str, number: u64, text: std::fmt::Arguments<'_>) {
        let now = self.queue.now();
        self.trace.note(now, what, number, text);
    }

    /// Counts a fault of a server that had an effect.
    pub fn count_fault_of(&mut self, server: usize, what: &'static str) {
        let process = self.servers[server].process.as_ref();
        let during = process.is_some_and(|process| process.snapshot.is_some());
        self.stats.count_fault(what, during);
        self.note("fault", server as u64, format_args!("{what}"));
    }

    /// Counts a fault of all servers or the network that had an effect.
    pub fn count_fault(&mut self, what: &'static str) {
        self.stats.count_fault(what, false);
        self.note("fault", self.servers.len() as u64, format_args!("{what}"));
    }
}

/// To be called when a server starts an operation. Injects a fault that waits for it, at a random
/// time within `length`.
pub fn start_operation(world: &mut World, server: usize, what: FaultTiming, length: Duration) {
    if !world.faults_enabled {
        return;
    }
    let waiting = &mut world.servers[server].host.waiting;
    if let Some(at) = waiting.iter().position(|(_, within)| *within == what) {
        let (fault, _) = waiting.swap_remove(at);
        let delay = world.rng.nemesis.between(Duration::ZERO, length);
        world.queue.after(delay, Event::InjectFault(server, fault));
    }
}
