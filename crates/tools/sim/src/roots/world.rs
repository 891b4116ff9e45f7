//! The events of a world with the CAs of three datacenters.

use std::fmt::Arguments;
use std::time::Duration;

use tribune_mesh_ca_rotation::CaContext;
use tribune_mesh_ca_rotation::datacenters::WanDatacenters;

use super::certificates::Certificates;
use super::datacenter::Datacenter;
use super::{nemesis, operator, rules, servers};
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::RuleResult;
use crate::workload::Scale;

const NAMES: [&str; 3] = ["east", "west", "south"];
/// The lives of certificates. The seconds stand for hours or days.
const LIVES_S: [u64; 4] = [4, 4, 12, 60];
/// How often a server looks at its roots.
const TICK: Duration = Duration::from_millis(500);
const ACTION_INTERVAL: Duration = Duration::from_secs(15);
const FAULT_INTERVAL: Duration = Duration::from_secs(50);
/// The WAN pool forgets a datacenter that has been silent for this long.
const POOL_MEMORY: Duration = Duration::from_secs(20);
/// After the last fault and action, every old root must be gone within this time.
const SETTLING_TIME: Duration = Duration::from_secs(400);
const YEAR_S: i64 = 365 * 86_400;

pub struct World {
    pub(super) datacenters: [Datacenter; NAMES.len()],
    pub(super) certificates: Certificates,
    pub(super) rng: Rng,
    pub(super) stats: Stats,
    queue: Queue<Event>,
    scale: Scale,
    trace: Trace,
}

#[derive(Clone, Copy)]
enum Event {
    Tick,
    Call,
    Action,
    Fault,
}

impl World {
    pub fn new(seed: u64, scale: Scale) -> World {
        let mut rng = Rng::new(seed, Stream::Clients);
        let mut certificates = Certificates::default();
        let datacenters = NAMES
            .map(|name| Datacenter::new(name, certificates.new_root(0), random_life(&mut rng)));
        World {
            datacenters,
            certificates,
            rng,
            stats: Stats::default(),
            queue: Queue::default(),
            scale,
            trace: Trace::default(),
        }
    }

    /// The CA of a datacenter as its server sees it, with that server's wall clock.
    pub(super) fn context(&self, place: usize) -> CaContext<'_> {
        let datacenter = &self.datacenters[place];
        let error_s = if self.now() < datacenter.clock_ahead_until {
            YEAR_S
        } else {
            0
        };
        CaContext {
            view: &datacenter.view,
            reader: &self.certificates,
            has_mesh: true,
            service_life: datacenter.service_life(),
            agent_life: datacenter.life_in_files,
            now_s: self.now_s() + error_s,
        }
    }

    /// The true time, in the seconds of certificates.
    pub(super) fn now_s(&self) -> i64 {
        self.now().as_secs().cast_signed()
    }

    pub(super) fn is_primary(&self, place: usize) -> bool {
        self.datacenters[place].promotion.primary == place
    }

    /// The places of the other datacenters whose servers this one reaches.
    pub(super) fn reached_from(&self, place: usize) -> Vec<usize> {
        let is_linked = |at: usize| self.datacenters[at].outage.is_none();
        let others = (0..NAMES.len()).filter(|other| *other != place);
        others
            .filter(|other| is_linked(place) && is_linked(*other))
            .collect()
    }

    pub(super) fn pool(&self, place: usize) -> WanDatacenters {
        let own = &self.datacenters[place];
        let mut pool = WanDatacenters::default();
        for other in self
            .datacenters
            .iter()
            .filter(|other| other.name != own.name)
        {
            let silent_since = own
                .outage
                .iter()
                .chain(&other.outage)
                .map(|outage| outage.since);
            let silent_since = silent_since.min();
            if silent_since.is_none() {
                pool.alive.insert(other.name.to_owned());
            }
            if silent_since.is_none_or(|since| self.now() < since + POOL_MEMORY) {
                pool.all.insert(other.name.to_owned());
            }
        }
        pool
    }

    pub(super) fn random_place(&mut self) -> usize {
        self.rng.place(NAMES.len())
    }

    pub(super) fn note(&mut self, what: &'static str, place: usize, text: Arguments<'_>) {
        let text = format_args!("{}: {text}", NAMES[place]);
        self.trace.note(self.queue.now(), what, place as u64, text);
    }

    fn handle(&mut self, event: Event) -> RuleResult {
        let is_settling = self.now() >= self.scale.duration;
        match event {
            Event::Tick => {
                self.queue.after(TICK, event);
                nemesis::end_outages(self, is_settling);
                for place in 0..NAMES.len() {
                    servers::tick(self, place);
                }
            }
            Event::Call | Event::Action | Event::Fault if is_settling => {}
            Event::Call => {
                let count = u32::try_from(self.scale.operations.max(1)).unwrap_or(u32::MAX);
                self.queue
                    .after(self.rng.around(self.scale.duration / count), event);
                let caller = self.random_place();
                let callee = self.random_place();
                servers::sign(self, caller);
                rules::check_agents(self, caller)?;
                rules::check_call(self, rules::Call { caller, callee })?;
                self.stats.done("call");
            }
            Event::Action => {
                self.queue.after(self.rng.around(ACTION_INTERVAL), event);
                operator::act(self)?;
            }
            Event::Fault => {
                self.queue.after(self.rng.around(FAULT_INTERVAL), event);
                nemesis::strike(self);
            }
        }
        Ok(())
    }
}

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        // The mesh is complete before anything happens to it.
        servers::tick(self, 0);
        for place in 1..NAMES.len() {
            servers::follow_primary(self, place);
        }
        for event in [Event::Tick, Event::Call, Event::Action, Event::Fault] {
            self.queue.after(Duration::ZERO, event);
        }
        while self.now() < self.scale.duration + SETTLING_TIME
            && let Some(event) = self.queue.pop()
        {
            self.handle(event)?;
        }
        rules::check_settled(self)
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

pub(super) fn random_life(rng: &mut Rng) -> Duration {
    Duration::from_secs(LIVES_S[rng.place(LIVES_S.len())])
}
