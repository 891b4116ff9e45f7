//! One world: the machines of a pool, their messages, the faults and the rules.

use std::time::Duration;

use tribune_replica::Input;

use crate::pool::gossip::GossipInput;
use crate::pool::machine::Machine;
use crate::pool::rules::Rules;
use crate::pool::setup::Setup;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::stats::Stats;
use crate::trace::Trace;

/// An event.
#[derive(Debug)]
pub enum Event {
    /// A machine starts its process.
    Start(usize),
    /// An event of a process with this epoch. It is ignored after that process has ended.
    Process {
        machine: usize,
        epoch: u64,
        event: ProcessEvent,
    },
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
        self.trace
            .note(self.queue.now(), what, machine as u64, text);
    }

    /// Schedules an event of the current process of a machine.
    pub fn after(&mut self, machine: usize, delay: Duration, event: ProcessEvent) {
        let epoch = self.machines[machine].epoch;
        self.queue.after(
            delay,
            Event::Process {
                machine,
                epoch,
                event,
            },
        );
    }
}
