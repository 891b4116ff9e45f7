//! One world: the machines of a pool, their messages, the faults and the rules.

use std::time::Duration;

use tribune_replica::Input;

use crate::pool::gossip::{self, GossipInput};
use crate::pool::machine::{Machine, Part};
use crate::pool::rules::Rules;
use crate::pool::setup::Setup;
use crate::pool::{nemesis, process, rules};
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::run::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::RuleResult;

/// An event.
#[derive(Debug)]
pub enum Event {
    /// A machine starts its process.
    Start(usize),
    /// An event of a process with this epoch. It is ignored after that process has ended.
    Process { machine: usize, epoch: u64, event: ProcessEvent },
    /// An input for the pool of any process that runs then.
    Packet { machine: usize, input: GossipInput },
    /// The next fault.
    Fault,
    /// A server gets another address.
    Move(usize),
    /// The servers that have run for some time must work now.
    Check,
    /// A client writes through a client agent.
    Write(usize),
}

/// An event of a process.
#[derive(Debug)]
pub enum ProcessEvent {
    /// An input for the replica.
    Replica(Box<Input>),
    /// The time of the replica's next step.
    Step,
    /// The server connects to others.
    Dial,
    /// An input for its part in the pool.
    Gossip(GossipInput),
    /// Its part in the pool has something to do.
    GossipTick,
    /// It joins the others.
    Join,
    /// It learns the members of the pool.
    Update,
}

/// A world.
#[derive(Debug)]
pub struct World {
    pub setup: Setup,
    pub queue: Queue<Event>,
    pub rng: Rng,
    pub machines: Vec<Machine>,
    pub rules: Rules,
    pub stats: Stats,
    pub trace: Trace,
    pub next_write: u64,
}

/// The machines start within this time.
const START: Duration = Duration::from_secs(2);
/// The time in which newcomers and the servers of other clusters appear.
const LATER: Duration = Duration::from_secs(120);
/// The first server of a cluster that grows may move until then.
const FIRST_MOVE: Duration = Duration::from_secs(12);
/// The time after the last fault in which everything must work again.
const SETTLE: Duration = Duration::from_secs(40);

impl World {
    pub fn new(setup: Setup) -> World {
        let mut rng = Rng::new(setup.seed, Stream::Process);
        let parts = setup.parts.iter().enumerate();
        let machines =
            parts.map(|(number, part)| Machine::new(setup.seed, number, *part, &mut rng));
        World {
            machines: machines.collect(),
            setup,
            queue: Queue::default(),
            rng,
            rules: Rules::default(),
            stats: Stats::default(),
            trace: Trace::default(),
            next_write: 0,
        }
    }

    pub fn note(&mut self, what: &'static str, machine: usize, text: std::fmt::Arguments<'_>) {
        self.trace.note(self.queue.now(), what, machine as u64, text);
    }

    /// Schedules an event of the current process of a machine.
    pub fn after(&mut self, machine: usize, delay: Duration, event: ProcessEvent) {
        let epoch = self.machines[machine].epoch;
        self.queue.after(delay, Event::Process { machine, epoch, event });
    }

    fn begin(&mut self) {
        for machine in 0..self.machines.len() {
            // An empty server joins any cluster that exists, so the first ones come alone.
            let (from, to) = match self.machines[machine].part {
                Part::Server { .. } | Part::Client => (Duration::ZERO, START),
                Part::Newcomer { .. } | Part::Foreign => (FIRST_MOVE, LATER),
            };
            let at = self.rng.between(from, to);
            self.queue.at(at, Event::Start(machine));
            if self.machines[machine].part == Part::Client {
                self.queue.after(START, Event::Write(machine));
            }
        }
        // The only voter moves while the others still learn.
        if self.setup.begins_alone && self.rng.chance(700) {
            let at = self.rng.between(START * 2, FIRST_MOVE);
            self.queue.at(at, Event::Move(0));
        }
        self.queue.at(FIRST_MOVE + SETTLE, Event::Check);
        self.queue.at(LATER, Event::Fault);
    }

    fn run_until(&mut self, end: Duration) -> RuleResult {
        while self.queue.now() < end {
            let Some(event) = self.queue.pop() else { break };
            self.happen(event)?;
        }
        Ok(())
    }

    fn happen(&mut self, event: Event) -> RuleResult {
        match event {
            Event::Start(machine) => process::start(self, machine),
            Event::Process { machine, epoch, event } => {
                if self.machines[machine].epoch != epoch {
                    return Ok(());
                }
                process::happen(self, machine, event)
            }
            Event::Packet { machine, input } => gossip::step(self, machine, input),
            Event::Fault => {
                nemesis::inject_next(self);
                let delay = self.rng.around(self.setup.fault_every);
                if self.queue.now() + delay < self.setup.duration {
                    self.queue.after(delay, Event::Fault);
                }
                Ok(())
            }
            Event::Move(machine) => {
                nemesis::move_server(self, machine);
                Ok(())
            }
            Event::Check => rules::works(self),
            Event::Write(agent) => {
                process::write(self, agent);
                let delay = self.rng.around(self.setup.think);
                if self.queue.now() < self.setup.duration {
                    self.queue.after(delay, Event::Write(agent));
                }
                Ok(())
            }
        }
    }
}

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        self.begin();
        // Even in a short world, all machines have started before the rules are checked.
        self.run_until(self.setup.duration.max(LATER) + SETTLE)?;
        rules::works(self)?;
        if self.setup.moves_all {
            let time = nemesis::move_all(self);
            self.run_until(self.queue.now() + time + SETTLE)?;
            rules::works(self)?;
        }
        if self.setup.ends_in_disaster {
            nemesis::disaster(self);
            self.run_until(self.queue.now() + 2 * SETTLE)?;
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
