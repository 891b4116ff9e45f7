//! The events of a world of datacenters. At the end all faults stop, an operator settles what
//! differs, and the datacenters must be equal.

use std::fmt::Arguments;
use std::rc::Rc;
use std::time::Duration;

use tribune_federation::ServerContext;
use tribune_state::replication::begin_epoch;
use tribune_state::stamp::Origin;
use tribune_state::{Command, Event, LogIndex, Outcome};

use super::calls::{Call, Sender};
use super::datacenter::{Datacenter, NAMES, Process};
use super::faults::Nemesis;
use super::ledger::{Applied, Cause, Ledger};
use super::network::Network;
use super::promises::Promises;
use super::rows::Brief;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::{RuleResult, Violation};
use crate::workload::Scale;

/// Beyond this, a write of a server has been committed.
const COMMIT_TIME_MAX: Duration = Duration::from_millis(8);

/// What a server does with a result.
pub type Then<T> = Box<dyn FnOnce(&mut World, T) -> RuleResult>;
/// What happens next.
pub type Action = Box<dyn FnOnce(&mut World) -> RuleResult>;

/// The code that acts on a world. It calls the world, which calls it back only through these.
pub(super) struct Actors {
    pub start: fn(&mut World) -> RuleResult,
    pub serve: fn(&mut World, usize, Sender, Rc<Call>) -> RuleResult,
    /// A datacenter's ownership or streams have changed.
    pub arranged: fn(&mut World, usize) -> RuleResult,
    pub wake: fn(&mut World, usize, &[Event]) -> RuleResult,
    /// A server sees its datacenter's new state.
    pub review: fn(&mut World, Process) -> RuleResult,
}

pub struct World {
    pub(super) actors: Actors,
    pub(super) scale: Scale,
    pub(super) rng: Rng,
    pub(super) datacenters: [Datacenter; 3],
    pub(super) network: Network,
    pub(super) ledger: Ledger,
    pub(super) promises: Promises,
    pub(super) nemesis: Nemesis,
    pub(super) stats: Stats,
    pub(super) is_over: bool,
    queue: Queue<Action>,
    trace: Trace,
}

impl World {
    pub(super) fn new(seed: u64, scale: Scale, actors: Actors) -> World {
        let mut rng = Rng::new(seed, Stream::Clients);
        World {
            actors,
            scale,
            datacenters: [0, 1, 2].map(|place| Datacenter::new(place, &mut rng)),
            network: Network::new(&mut rng),
            ledger: Ledger::default(),
            promises: Promises::default(),
            nemesis: Nemesis::default(),
            stats: Stats::default(),
            is_over: false,
            queue: Queue::default(),
            trace: Trace::default(),
            rng,
        }
    }

    pub(super) fn after(
        &mut self,
        delay: Duration,
        action: impl FnOnce(&mut World) -> RuleResult + 'static,
    ) {
        self.queue.after(delay, Box::new(action));
    }

    /// The same for a step of a server, which a restart drops.
    pub(super) fn resume(
        &mut self,
        process: Process,
        delay: Duration,
        action: impl FnOnce(&mut World) -> RuleResult + 'static,
    ) {
        self.after(delay, move |world| {
            if world.runs(process) {
                action(world)
            } else {
                Ok(())
            }
        });
    }

    pub(super) fn runs(&self, process: Process) -> bool {
        self.datacenters[process.datacenter].process(process.server) == process
    }

    pub(super) fn note(&mut self, datacenter: usize, text: Arguments<'_>) {
        let index = self.datacenters[datacenter].view.index();
        self.trace
            .note(self.queue.now(), NAMES[datacenter], index.0, text);
    }

    /// Calls the shipped code as one server.
    pub(super) fn ask<T>(
        &mut self,
        process: Process,
        decide: impl FnOnce(ServerContext<'_>) -> T,
    ) -> T {
        let now = self.queue.now();
        let random = self.rng.any();
        decide(self.datacenters[process.datacenter].context(process.server, now, random))
    }

    pub(super) fn any_server(&mut self, datacenter: usize) -> Process {
        let own = &self.datacenters[datacenter];
        own.process(self.rng.place(own.servers.len()))
    }

    pub(super) fn commit_time(&mut self) -> Duration {
        self.rng.between(Duration::ZERO, COMMIT_TIME_MAX)
    }

    /// Applies an entry, checks its changes, and wakes those who wait for them.
    pub(super) fn commit(
        &mut self,
        place: usize,
        command: Command,
        cause: Cause,
        origin: Option<Origin>,
    ) -> Result<Outcome, Violation> {
        let now = self.queue.now();
        self.note(place, format_args!("{cause:?}: {}", Brief(&command)));
        let before = self.datacenters[place].view.clone();
        let applied = self.datacenters[place].apply(now, command.clone(), origin);
        let after = &self.datacenters[place].view;
        let entry = Applied {
            command: &command,
            events: &applied.events,
            cause,
        };
        self.ledger.observe(now, place, [&before, after], entry)?;
        if cause == Cause::Settlement {
            self.promises.logins.note_settlement(after);
        }
        if after.copies().reconciled_at() != before.copies().reconciled_at() {
            (self.actors.arranged)(self, place)?;
            self.datacenters[place].disturbed_at = now;
        }
        (self.actors.wake)(self, place, &applied.events)?;
        if !self.datacenters[place].view.copies().streams().is_empty() || cause != Cause::Client {
            self.look(place);
        }
        Ok(applied.outcome)
    }

    /// A server wins an election, with an empty entry, and makes the first write of a leader.
    pub(super) fn elect(&mut self, place: usize, server: usize) -> RuleResult {
        let datacenter = &mut self.datacenters[place];
        datacenter.leader = server;
        datacenter.store.skip(LogIndex(datacenter.store.at().0 + 1));
        datacenter.view = datacenter.store.view();
        if let Some(command) = begin_epoch(&datacenter.view, self.rng.any()) {
            self.commit(place, command, Cause::Server, None)?;
        }
        Ok(())
    }

    /// Commits the writes of a server in order, until one fails. `done` learns whether all held.
    pub(super) fn store(
        &mut self,
        process: Process,
        (mut commands, cause): (Vec<Command>, Cause),
        done: Then<bool>,
    ) {
        let delay = self.commit_time();
        self.resume(process, delay, move |world| {
            if commands.is_empty() {
                return done(world, true);
            }
            match world.commit(process.datacenter, commands.remove(0), cause, None)? {
                Outcome::Flag(false) | Outcome::Refused(_) => return done(world, false),
                _ if commands.is_empty() => return done(world, true),
                _ => world.store(process, (commands, cause), done),
            }
            Ok(())
        });
    }

    /// The servers of a datacenter soon see its new state.
    pub(super) fn look(&mut self, place: usize) {
        if std::mem::replace(&mut self.datacenters[place].is_looking, true) {
            return;
        }
        self.after(Duration::from_millis(1), move |world| {
            world.datacenters[place].is_looking = false;
            (0..world.datacenters[place].servers.len()).try_for_each(|server| {
                let process = world.datacenters[place].process(server);
                (world.actors.review)(world, process)
            })
        });
    }
}

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        (self.actors.start)(self)?;
        while !self.is_over
            && let Some(action) = self.queue.pop()
        {
            action(self)?;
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
