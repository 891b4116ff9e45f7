//! The events of a world with an agent and its sidecars.

use std::fmt::Arguments;
use std::ops::Range;
use std::time::Duration;

use tribune_mesh_control_core::{Input, ProxyRecord, SubscriptionId};
use tribune_mesh_model::WILDCARD;
use tribune_state::acl::Grant;

use super::agent::{self, Agent, StreamId};
use super::nemesis::{self, FAULT_INTERVAL};
use super::proxy::{Proxy, SERVICES};
use super::rules::{self, Call, History};
use super::servers::{DATACENTER, Servers, Token};
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::RuleResult;
use crate::workload::Scale;

const WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// How often proxies ask for a stream, and the agent prunes its roster.
const TICK: Duration = Duration::from_millis(500);

pub struct World {
    pub(super) servers: Servers,
    /// Until then the agent reaches no server.
    pub(super) servers_cut_until: Duration,
    /// The last time in which the servers of west have not answered.
    pub(super) west_cut: Range<Duration>,
    /// None while it restarts.
    pub(super) agent: Option<Agent>,
    pub(super) agent_token: Token,
    pub(super) proxies: [Proxy; SERVICES.len()],
    pub(super) history: History,
    pub(super) queue: Queue<Event>,
    pub(super) rng: Rng,
    pub(super) stats: Stats,
    scale: Scale,
    trace: Trace,
}

pub(super) enum Event {
    Call,
    Write,
    Fault,
    Tick,
    /// With what the earlier run has saved.
    StartAgent(Vec<ProxyRecord>),
    Read(StreamId, SubscriptionId),
    Step(StreamId, Input),
}

impl World {
    pub fn new(seed: u64, scale: Scale) -> World {
        let mut servers = Servers::new();
        let proxies =
            [0, 1, 2].map(|place| Proxy::new(place, World::service_token(&mut servers, place)));
        for service in SERVICES {
            servers.write_resolver(service, 5);
        }
        let node = Grant::Node {
            name: "node".to_owned(),
            datacenter: DATACENTER.to_owned(),
        };
        World {
            agent_token: servers.create_token(node),
            servers,
            servers_cut_until: Duration::ZERO,
            west_cut: Duration::ZERO..Duration::ZERO,
            agent: Some(Agent::start(Vec::new(), Duration::ZERO)),
            proxies,
            history: History::default(),
            queue: Queue::default(),
            rng: Rng::new(seed, Stream::Clients),
            stats: Stats::default(),
            scale,
            trace: Trace::default(),
        }
    }

    pub(super) fn service_token(servers: &mut Servers, place: usize) -> Token {
        servers.create_token(Grant::Service {
            name: SERVICES[place].to_owned(),
            datacenters: Vec::new(),
        })
    }

    pub(super) fn note(&mut self, what: &'static str, proxy: usize, text: Arguments<'_>) {
        self.trace.note(self.queue.now(), what, proxy as u64, text);
    }

    fn handle(&mut self, event: Event) -> RuleResult {
        match event {
            Event::Call => {
                let count = u32::try_from(self.scale.operations.max(1)).unwrap_or(u32::MAX);
                self.repeat(self.scale.duration / count, Event::Call);
                let caller = SERVICES[self.rng.place(SERVICES.len())];
                let proxy = self.rng.place(SERVICES.len());
                return rules::check_call(self, Call { caller, proxy });
            }
            Event::Write => {
                self.repeat(WRITE_INTERVAL, Event::Write);
                self.write();
            }
            Event::Fault => {
                self.repeat(FAULT_INTERVAL, Event::Fault);
                return nemesis::strike(self);
            }
            Event::Tick => {
                self.queue.after(TICK, Event::Tick);
                return self.tick();
            }
            Event::StartAgent(records) => self.agent = Some(Agent::start(records, self.now())),
            Event::Read(stream, subscription) => agent::read(self, stream, subscription),
            Event::Step(stream, input) => return agent::step(self, stream, input),
        }
        Ok(())
    }

    fn repeat(&mut self, mean: Duration, event: Event) {
        self.queue.after(self.rng.around(mean), event);
    }

    fn write(&mut self) {
        let mut name = || {
            SERVICES
                .get(self.rng.place(SERVICES.len() + 1))
                .copied()
                .unwrap_or(WILDCARD)
        };
        let source = name();
        let destination = name();
        if destination != WILDCARD && self.rng.chance(250) {
            self.servers
                .write_resolver(destination, 1 + self.rng.below(9));
            return self.stats.done("write: resolver");
        }
        let allows = [Some(true), Some(true), Some(false), None][self.rng.place(4)];
        self.note(
            "intention",
            0,
            format_args!("{source} => {destination}: {allows:?}"),
        );
        self.servers.set_intention(source, destination, allows);
        self.history
            .write((source, destination), allows, self.now());
        self.stats.done("write: intention");
    }

    fn tick(&mut self) -> RuleResult {
        for place in 0..SERVICES.len() {
            agent::deliver(self, place);
            agent::connect(self, place)?;
        }
        let proxies = &self.proxies;
        let is_registered = |id: &str| {
            proxies
                .iter()
                .any(|proxy| proxy.is_registered && proxy.registration.id == id)
        };
        if let Some(agent) = &mut self.agent {
            agent
                .roster
                .prune(&is_registered, self.queue.now().as_secs());
        }
        rules::check_failover(self)?;
        rules::check_ports(self)
    }
}

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        for event in [Event::Tick, Event::Write, Event::Call] {
            self.queue.after(Duration::ZERO, event);
        }
        self.repeat(FAULT_INTERVAL, Event::Fault);
        while let Some(event) = self
            .queue
            .pop()
            .filter(|_| self.queue.now() < self.scale.duration)
        {
            self.handle(event)?;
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
