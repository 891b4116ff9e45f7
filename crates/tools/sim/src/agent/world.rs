//! The state of one agent's world, and its events.

use std::time::Duration;

use tribune_agent_core::{RequestId, WriteResult};
use tribune_storage::crash_disk::CrashDisk;

use super::client::state::Clients;
use super::cluster_state::Cluster;
use super::invariants::Rules;
use super::machine::{Boot, Host};
use super::model::{Model, Restart};
use super::process_state::Agent;
use super::setup::{Fault, LastingFault, Setup};
use super::targets::Targets;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::stats::Stats;
use crate::trace::Trace;

/// An event.
#[derive(Clone, Debug)]
pub enum Event {
    /// An event of the agent with this epoch. It is ignored after that process has ended.
    Agent(u64, AgentEvent),
    /// The machine starts the agent.
    Start,
    /// The next write in the cluster's log is due.
    Apply,
    /// The next step of a client.
    Client(usize),
    /// A client has stopped waiting for an answer.
    GiveUp(RequestId),
    /// The next external write.
    ExternalWrite,
    /// The server restores its own service and check.
    Server,
    /// A target of checks changes its behaviour.
    Target(usize),
    /// The next fault.
    NextFault,
    /// A fault that waited for a save.
    InjectFault(Fault),
    /// The end of a lasting fault.
    Heal(LastingFault),
    /// The next search for overdue events.
    Audit,
}

/// An event in the process of the agent.
#[derive(Clone, Debug)]
pub enum AgentEvent {
    /// The timer is due.
    Timer(u64),
    /// A request arrives.
    Request(RequestId),
    /// A probe is complete.
    Probed(u64),
    /// A write is answered.
    Reported(WriteResult),
    /// A read of the catalog is answered.
    CatalogRead,
    /// A save is complete.
    Saved,
    /// The machine reports the length of a suspension.
    Woken(Duration),
}

/// The random generators of a world.
#[derive(Debug)]
pub struct Streams {
    pub clients: Rng,
    pub nemesis: Rng,
    pub latency: Rng,
    pub process: Rng,
    pub targets: Rng,
    pub external_writers: Rng,
}

/// A world.
#[derive(Debug)]
pub struct World {
    pub setup: Setup,
    pub queue: Queue<Event>,
    pub rng: Streams,
    pub disk: CrashDisk,
    pub host: Host,
    pub boot: Boot,
    pub agent: Option<Box<Agent>>,
    /// Set until a new process has published the restored state.
    pub starting: Option<Restart>,
    pub cluster: Cluster,
    pub targets: Targets,
    pub clients: Clients,
    pub model: Model,
    pub rules: Rules,
    pub stats: Stats,
    pub trace: Trace,
}

impl World {
    /// Creates a world without events.
    pub fn new(setup: Setup) -> World {
        let seed = setup.seed;
        let disk = Rng::disk(seed, 0);
        let mut rng = Streams {
            clients: Rng::new(seed, Stream::Clients),
            nemesis: Rng::new(seed, Stream::Nemesis),
            latency: Rng::new(seed, Stream::Latency),
            process: Rng::new(seed, Stream::Process),
            targets: Rng::new(seed, Stream::Targets),
            external_writers: Rng::new(seed, Stream::ExternalWriters),
        };
        World {
            queue: Queue::default(),
            disk,
            host: Host::new(setup.clock_per_mille),
            boot: Boot::first(),
            agent: None,
            starting: None,
            cluster: Cluster::default(),
            targets: Targets::new(&mut rng.targets),
            clients: Clients::new(&setup, &mut rng.clients),
            model: Model::default(),
            rules: Rules::default(),
            stats: Stats::default(),
            trace: Trace::default(),
            rng,
            setup,
        }
    }

    /// The virtual time.
    pub fn now(&self) -> Duration {
        self.queue.now()
    }

    /// Adds an event to the trace.
    pub fn note(&mut self, what: &'static str, number: u64, text: std::fmt::Arguments<'_>) {
        let now = self.queue.now();
        self.trace.note(now, what, number, text);
    }

    /// Counts a fault that had an effect.
    pub fn count_fault(&mut self, what: &'static str) {
        let during = self.agent.as_ref().is_some_and(|agent| agent.is_proposing);
        self.stats.count_fault(what, during);
        self.note("fault", u64::from(during), format_args!("{what}"));
    }
}
