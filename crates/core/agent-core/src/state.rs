//! The parts of the agent's core. An agent has registrations, a schedule for their checks, and two
//! copies to keep up to date: the catalog and the journal on its disk. The functions here tell each
//! part of a change, so that the code that makes one cannot forget a part.
//! Invariant: every change of a row is published to readers and queued for the catalog.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::ids::{CheckId, ServiceId};

use crate::anti_entropy::{AntiEntropy, ITEMS_PER_ENTRY_MAX, Item};
use crate::catalog_tokens::SyncTokens;
use crate::check::history::Inheritance;
use crate::check::table::CheckTable;
use crate::effect::{Change, Effects};
use crate::input::ProxyFacts;
use crate::restart_state::Journal;
use crate::service::Service;
use crate::settings::Settings;
use crate::timers::Schedule;
use crate::timers::timer_queue::Timer;

/// Everything that the agent tracks about its node's services and checks.
#[derive(Debug)]
pub(crate) struct State {
    pub settings: Settings,
    pub now: Duration,
    pub services: SortedMap<ServiceId, Service>,
    pub checks: CheckTable,
    /// The progress of taking over check statuses from a Consul agent that this agent replaces.
    pub inheritance: Inheritance,
    /// The timers, and the limit on how many checks run at once.
    pub schedule: Schedule,
    /// The changes that are not in the catalog yet.
    pub sync: AntiEntropy,
    /// The tokens for writes to the catalog.
    pub tokens: SyncTokens,
    /// The changes to the agent's services and checks that are not on disk yet.
    pub journal: Journal,
    /// The ports on which running mesh proxies listen, and the faults in their configuration.
    pub proxies: ProxyFacts,
    /// The I/O that has been requested while handling the current input, such as running a check or
    /// writing to the catalog. The caller of `AgentCore::step` performs it afterwards.
    pub effects: Effects,
}

impl State {
    pub fn new(settings: Settings) -> State {
        let mut state = State {
            now: Duration::ZERO,
            services: SortedMap::new(),
            checks: CheckTable::default(),
            inheritance: Inheritance::default(),
            schedule: Schedule::new(settings.seed, settings.probes_max),
            sync: AntiEntropy::default(),
            tokens: SyncTokens::default(),
            journal: Journal::default(),
            proxies: ProxyFacts::default(),
            effects: Effects::default(),
            settings,
        };
        state.sync.items_max = ITEMS_PER_ENTRY_MAX;
        state.journal.is_on = state.settings.persist;
        state
    }

    /// Makes a change of a service visible in the agent's HTTP API, and queues it to be written to
    /// the catalog.
    pub fn service_changed(&mut self, id: &ServiceId) {
        let row = self.services.get(id).map(|service| service.row.clone());
        // If the service is a proxy, it may have started or stopped exposing another service's
        // checks. The ports for exposed checks must then be assigned again.
        self.checks
            .exposes
            .service_changed(id, self.services.get(id), &self.settings);
        self.effects.publish(Change::Service(id.clone(), row));
        self.sync.touch(Item::Service(id.clone()));
        // Alias checks that mirror this service must be recomputed.
        self.checks.aliases.due.insert(id.clone());
    }

    /// Makes a change of a check visible in the agent's HTTP API, and queues it to be written to
    /// the catalog.
    pub fn check_changed(&mut self, id: &CheckId) {
        self.publish_check(id);
        // If only the check's output had changed earlier, this timer would write it to the catalog
        // after a delay. Cancel the timer, because we are about to queue a write of the whole
        // check, including its output.
        self.schedule.timers.remove(&Timer::Output(id.clone()));
        self.sync.touch(Item::Check(id.clone()));
    }

    /// Handles a check whose output has changed while its status has not. The agent's HTTP API
    /// shows the new output immediately, but the write to the catalog is deferred.
    pub fn output_changed(&mut self, id: &CheckId) {
        let interval = self.settings.check_update_interval;
        if interval.is_zero() {
            self.check_changed(id);
            return;
        }
        self.publish_check(id);
        if !self.sync.is_queued(&Item::Check(id.clone())) {
            self.defer_output(id);
        }
    }

    /// Schedules a delayed write of a check's output to the catalog, unless one is already
    /// scheduled.
    pub fn defer_output(&mut self, id: &CheckId) {
        let timer = Timer::Output(id.clone());
        if self.schedule.timers.get(&timer).is_none() {
            let interval = self.settings.check_update_interval;
            // The random part spreads the writes of many checks over time.
            let wait = interval / 2 + self.schedule.random(interval);
            self.schedule.timers.set(timer, self.now + wait);
        }
    }

    /// Makes a check's current row, or its removal, visible in the agent's HTTP API.
    fn publish_check(&mut self, id: &CheckId) {
        let check = self.checks.get(id);
        let service = check.map(|check| check.persisted.service.clone());
        self.effects.publish(Change::Check(
            id.clone(),
            check.map(|check| check.row.clone()),
        ));
        // Alias checks may mirror the health of this check's service, so mark them for
        // recomputation. If the check has been removed, `service` is `None`. In that case,
        // `CheckTable::remove` has already marked the alias checks.
        if let Some(service) = service {
            self.checks.aliases.due.insert(service);
        }
    }

    /// Removes a check and its timers. Returns false if there is no such check. The caller must
    /// publish the change with `check_changed`.
    pub fn remove_check(&mut self, id: &CheckId) -> bool {
        let existed = self.checks.remove(id);
        if existed {
            self.schedule.forget_check(id);
        }
        existed
    }
}
