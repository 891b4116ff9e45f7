//! One world: a cluster of one to five servers, their clients, the faults and the rules. It passes
//! each event to the part that handles it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tribune_replica::RequestId;

use crate::gossip_node::Node;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::run::Simulated;
use crate::server::agents::requests::{self, AgentEvent};
use crate::server::agents::serving::AgentRequest;
use crate::server::agents::{self, AgentMachine};
use crate::server::client::{self, Clients};
use crate::server::gossip::{self, GossipEvent, Machine};
use crate::server::invariants::lock::RunningTime;
use crate::server::invariants::{RuleResult, Rules, progress, wakeup};
use crate::server::machine::Server;
use crate::server::network::{self, Network};
use crate::server::oracle::Oracle;
use crate::server::process::config::Identity;
use crate::server::setup::{Fault, Setup};
use crate::server::{nemesis, process, trouble};
use crate::stats::Stats;
use crate::trace::Trace;

/// An event.
#[derive(Clone, Debug)]
pub enum Event {
    /// An event of a server's process with this epoch. It is ignored after that process has ended.
    Server { server: usize, epoch: u64, event: ServerEvent },
    /// A machine starts its server.
    Start(usize),
    /// A message between servers arrives.
    Deliver { from: usize, to: usize, bytes: Bytes },
    /// An event in the gossip pool, of the process with this epoch, or of any that runs then.
    Gossip { machine: Machine, epoch: Option<u64>, event: GossipEvent },
    /// An event of a client agent's process with this epoch.
    Agent { agent: usize, epoch: u64, event: AgentEvent },
    /// A client agent starts, unless all faults are over.
    StartAgent(usize),
    /// The next fault of a client agent.
    AgentFault,
    /// The next step of a client.
    Client(usize),
    /// A client no longer waits for an answer.
    GiveUp(RequestId),
    /// The next fault.
    NextFault,
    /// The end of a lasting fault of a server.
    Heal(usize, nemesis::LastingFault),
    /// A fault that waited for a snapshot or a batch of a server.
    InjectFault(usize, Fault),
    /// The end of the network fault with this number.
    HealNetwork(u64),
    /// A server is separated from the others, or connected again.
    Flap { fault: u64, server: usize, left: u64 },
}

/// An event in the process of a server.
#[derive(Clone, Debug)]
pub enum ServerEvent {
    /// A request arrives.
    Arrive(RequestId),
    /// A request of a client agent arrives.
    OfAgent(Box<AgentRequest>),
    /// The next step of the replica.
    Step,
    /// The server tries to connect to another one.
    Dial,
    /// The disk's thread has completed a job.
    DiskDone,
    /// The disk's thread has timed out after that round.
    DiskTimeout(u64),
    /// The next segment of the log is prefilled.
    Prefilled,
    /// The snapshot's thread has sent a message.
    Snapshot,
    /// The snapshot's thread may make its next disk call.
    SnapshotCall,
    /// The next part of another server's snapshot arrives.
    SnapshotPart,
    /// The notifier announces the published changes.
    Announce,
    /// A blocking query begins to wait.
    Park(RequestId),
    /// The time to wait for a role is over.
    RoleTimeout(RequestId),
    /// The time of a blocking query is over.
    WaitTimeout(RequestId),
}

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
    pub trouble: Option<trouble::TroubleKind>,
    pub clients: Clients,
    pub oracle: Oracle,
    pub rules: Rules,
    pub stats: Stats,
    pub trace: Trace,
}

/// The time without requests at the end of a world: enough for the longest session to expire, with
/// retries.
const QUIET: Duration = Duration::from_secs(90);

/// The maximum time until the cluster works again after the last fault.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

/// The same until the members of the cluster are the servers that run. The leader removes a server
/// only when it was gone for a minute.
const SETTLED_AFTER: Duration = Duration::from_secs(240);

/// The same after the end of a minority of its servers, and how long that is down.
const RECOVERED_AFTER_CRASH: Duration = Duration::from_secs(10);
const MINORITY_DOWN: Duration = Duration::from_secs(30);

/// How long one server is in trouble while the others work.
const TROUBLE: Duration = Duration::from_secs(30);

/// A cluster without faults has a leader with a lease within this time.
const LEASE_WITHIN: Duration = Duration::from_secs(1);

/// In this time, the leader compares the whole catalog with the gossip pool.
const COMPARED_AFTER: Duration = Duration::from_secs(70);

/// The time in which the cluster must do something.
const PROGRESS: Duration = Duration::from_secs(20);

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        let result = self.run_all();
        if self.servers.len() > 1 {
            self.stats.clustered = self.now();
        }
        result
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
        process::life::files(self)
    }
}

impl World {
    /// Creates a world and schedules its first events.
    pub fn new(setup: Setup) -> World {
        let seed = setup.seed;
        let mut process_rng = Rng::new(seed, Stream::Process);
        let servers = (0..setup.servers).map(|number| {
            let identity = Identity::new(&setup, number, &mut process_rng);
            Server::new(seed, number, identity)
        });
        let servers = servers.collect();
        let mut world = World {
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
        };
        for server in 0..world.servers.len() {
            let joins_later = world.servers[server].identity.bootstrap_expect == 0;
            let latest = if joins_later { world.setup.duration / 4 } else { Duration::ZERO };
            let at = world.rng.nemesis.between(Duration::ZERO, latest);
            world.servers[server].host.down_until = at;
            world.queue.at(at, Event::Start(server));
        }
        client::begin(&mut world);
        nemesis::schedule_next(&mut world);
        agents::begin(&mut world);
        world
    }

    /// The virtual time.
    pub fn now(&self) -> Duration {
        self.queue.now()
    }

    /// Schedules an event of the current process of a server.
    pub fn server_after(&mut self, server: usize, delay: Duration, event: ServerEvent) {
        let epoch = self.servers[server].host.epoch;
        self.queue.after(delay, Event::Server { server, epoch, event });
    }

    /// A server that leads, as far as it knows.
    pub fn leader(&self) -> Option<usize> {
        self.servers.iter().position(Server::leads)
    }

    /// The running time of each server.
    pub fn running_times(&self) -> Arc<[RunningTime]> {
        self.servers.iter().map(|server| server.host.time()).collect()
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

    /// Runs the world to its end.
    fn run_all(&mut self) -> RuleResult {
        let end = self.setup.duration;
        self.run_until(end)?;
        nemesis::disable(self);
        self.run_until(end + RECOVERED_AFTER)?;
        while process::settled(self).is_err() && self.now() < end + SETTLED_AFTER {
            self.run_until(self.now() + PROGRESS)?;
        }
        process::settled(self)?;
        self.make_progress()?;
        self.endure_trouble()?;
        nemesis::stop_minority(self, MINORITY_DOWN);
        self.run_until(self.now() + RECOVERED_AFTER_CRASH)?;
        self.make_progress()?;
        client::retire(self);
        let calm = self.now() + QUIET;
        self.run_until(calm)?;
        process::quiet(self)?;
        // After a restart, the state must be the same.
        for server in 0..self.servers.len() {
            process::life::crash(self, server, process::life::End::Clean, "the end");
        }
        let compared = if self.agents.is_empty() { Duration::ZERO } else { COMPARED_AFTER };
        self.run_until(calm + RECOVERED_AFTER + compared)?;
        process::quiet(self)?;
        for server in &self.servers {
            let disk = server.disk.state();
            self.stats.disk(&disk.stats, &disk.stats_during);
        }
        Ok(())
    }

    /// Lets one server of several get into trouble, and then lets it recover.
    fn endure_trouble(&mut self) -> RuleResult {
        if self.servers.len() < 3 || self.agents.is_empty() {
            return Ok(());
        }
        trouble::begin(self, TROUBLE);
        self.run_until(self.now() + TROUBLE)?;
        let now = self.now();
        let mut answered = std::mem::take(&mut self.rules.answered);
        let result = answered.end(now, client::pending(self));
        self.rules.answered = answered;
        result?;
        nemesis::heal_all(self);
        self.run_until(now + RECOVERED_AFTER)
    }

    /// Lets the cluster work for a while without new faults.
    fn make_progress(&mut self) -> RuleResult {
        let before = self.stats.acknowledged();
        let due = client::due_waits(self);
        self.run_until(self.now() + PROGRESS)?;
        let done = self.stats.acknowledged() - before;
        wakeup::reached(due.iter().find_map(|request| self.clients.op(*request)))?;
        // One late heartbeat interrupts a lease for a moment.
        let end = self.now() + LEASE_WITHIN;
        let mut has_lease = false;
        while !has_lease && self.now() < end {
            let now = self.now();
            has_lease = self.servers.iter().any(|server| server.has_lease(now));
            self.run_until(now + LEASE_WITHIN / 10)?;
        }
        let tried =
            PROGRESS.as_micros() * self.setup.clients as u128 / self.setup.think.as_micros().max(1);
        progress::works(has_lease, tried, done)
    }

    fn run_until(&mut self, end: Duration) -> RuleResult {
        while let Some(event) = self.queue.pop() {
            self.happen(event)?;
            if self.now() >= end {
                break;
            }
        }
        Ok(())
    }

    fn happen(&mut self, event: Event) -> RuleResult {
        match event {
            Event::Server { server, epoch, event } => {
                let now = self.now();
                let host = &mut self.servers[server].host;
                if epoch != host.epoch {
                    return Ok(());
                }
                if let Some(until) = host.paused_until(now) {
                    self.queue.at(until, Event::Server { server, epoch, event });
                    return Ok(());
                }
                host.count_running(now);
                process::happen(self, server, event)
            }
            Event::Gossip { machine, epoch, event } => gossip::happen(self, machine, epoch, event),
            Event::Agent { agent, epoch, event } => requests::happen(self, agent, epoch, event),
            Event::StartAgent(agent) => {
                if self.faults_enabled {
                    agents::start(self, agent);
                }
                Ok(())
            }
            Event::AgentFault => {
                agents::inject_next(self);
                Ok(())
            }
            Event::Start(server) => process::life::start(self, server),
            Event::Deliver { from, to, bytes } => network::deliver(self, from, to, &bytes),
            Event::Client(who) => {
                client::step(self, who);
                Ok(())
            }
            Event::GiveUp(request) => {
                client::give_up(self, request);
                Ok(())
            }
            Event::NextFault => {
                nemesis::inject_next(self);
                nemesis::schedule_next(self);
                Ok(())
            }
            Event::Heal(server, fault) => {
                nemesis::heal(self, server, fault);
                Ok(())
            }
            Event::InjectFault(server, fault) => {
                nemesis::inject(self, server, fault);
                Ok(())
            }
            Event::HealNetwork(fault) => {
                network::heal(self, Some(fault));
                Ok(())
            }
            Event::Flap { fault, server, left } => {
                network::flap(self, fault, server, left);
                Ok(())
            }
        }
    }
}
