//! A simple model of the agent: the registered services, and the status that each check should
//! have. It is written from the documented behaviour. Rules check the times.

mod check;
mod restart;
mod run;

use std::collections::VecDeque;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::CheckStatus;

pub use self::check::{Check, Persisted, Removal};
pub use self::restart::{
    PublishedRows, Restart, came_back_as, restarted, shows_check, shows_service,
};
pub use self::run::{LastReport, ProbeOutcome, expired, found, probing};
use super::desired::{Desired, DesiredCheck, DesiredService, Kind};
use super::machine::Mark;

/// A service or a check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Service(String),
    Check(String),
}

/// A registered service.
#[derive(Clone, Debug)]
pub struct Service {
    pub desired: DesiredService,
    /// The tags in the registration. `desired` contains those that the catalog has set since.
    given_tags: Vec<String>,
    /// True if a configuration file declares it. The agent does not save it then.
    pub declared: bool,
    /// The number of its last change.
    pub changed: u64,
}

/// The model of the agent.
#[derive(Debug, Default)]
pub struct Model {
    pub services: SortedMap<String, Service>,
    pub checks: SortedMap<String, Check>,
    /// The number of the last change.
    pub seq: u64,
    /// The disk certainly contains the changes up to this one.
    pub saved: u64,
    /// The changes since then, which a restart may undo.
    undo: VecDeque<Undo>,
    /// The saved states of declared checks, until the disk contains newer ones.
    remembered: SortedMap<String, VecDeque<Persisted>>,
    incarnations: u64,
    /// The number of the change that removed each item.
    pub gone: SortedMap<Item, u64>,
    /// The items that the last input concerned.
    pub touched: SortedSet<Item>,
}

/// The state of an item before a change.
#[derive(Debug)]
struct Undo {
    seq: u64,
    item: Item,
    service: Option<Service>,
    check: Option<Box<Check>>,
}

/// The expected answer to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Done,
    Refused,
}

/// A point in time, and the wall time when the agent's clock was zero.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub mark: Mark,
    pub wall_ms_at_zero: u64,
}

pub const NODE_MAINTENANCE: &str = "_node_maintenance";

/// The id of the maintenance check of a service, or of the node.
pub fn maintenance_id(service: Option<&str>) -> String {
    match service {
        Some(service) => format!("_service_maintenance:{service}"),
        None => NODE_MAINTENANCE.to_owned(),
    }
}

impl Model {
    /// Applies a request. Returns the expected answer.
    pub fn requested(&mut self, desired: &Desired, now: Moment) -> Expected {
        self.seq += 1;
        let known = match desired {
            Desired::Register { service, replace } => {
                self.register(service, *replace, false, now);
                true
            }
            Desired::Declare(services) => {
                for service in services {
                    self.register(service, false, true, now);
                }
                true
            }
            Desired::Deregister(id) => self.remove_service(id),
            Desired::RegisterCheck(check) => {
                let known = check.service.is_empty() || self.services.contains_key(&check.service);
                if known {
                    self.put_check(check, false, now);
                }
                known
            }
            Desired::DeregisterCheck(id) => {
                let known = self.checks.contains_key(id);
                self.remove_check(id);
                known
            }
            Desired::Ttl {
                check,
                status,
                output,
            } => run::reported(self, check, status, output, now),
            Desired::Maintain {
                service,
                enable,
                reason: _,
            } => {
                let known = service
                    .as_ref()
                    .is_none_or(|id| self.services.contains_key(id));
                if known {
                    self.maintain(service.as_deref(), *enable, now);
                }
                known
            }
            Desired::SyncNow => true,
        };
        if known {
            Expected::Done
        } else {
            Expected::Refused
        }
    }

    fn register(&mut self, desired: &DesiredService, replace: bool, declared: bool, now: Moment) {
        self.note_service(&desired.id);
        let changed = self.seq;
        let given_tags = desired.tags.clone();
        let mut service = Service {
            desired: desired.clone(),
            given_tags,
            declared,
            changed,
        };
        let old = self.services.get(&desired.id);
        if let Some(old) = old.filter(|old| desired.tag_override && old.given_tags == desired.tags)
        {
            service.desired.tags.clone_from(&old.desired.tags);
        }
        self.services.insert(desired.id.clone(), service);
        self.touched.insert(Item::Service(desired.id.clone()));
        self.move_service_checks(&desired.id, desired.port, now);
        for check in &desired.checks {
            self.put_check(check, declared, now);
        }
        if replace {
            let keeps = |check: &Check| {
                desired
                    .checks
                    .iter()
                    .any(|wanted| wanted.id == check.desired.id)
            };
            let dropped: Vec<String> = self
                .checks_of(&desired.id)
                .filter(|check| !keeps(check))
                .map(Check::id)
                .collect();
            for id in dropped {
                self.remove_check(&id);
            }
        }
    }

    /// Moves the checks of a service's address to its new port.
    fn move_service_checks(&mut self, service: &str, port: u16, now: Moment) {
        let ids: Vec<String> = self.checks_of(service).map(Check::id).collect();
        for id in ids {
            self.incarnations += 1;
            let seq = self.seq;
            let incarnation = self.incarnations;
            if let Some(check) = self.checks.get_mut(&id)
                && let Kind::ServiceAddress(probe) = &mut check.desired.kind
                && probe.port != port
            {
                probe.port = port;
                check.begin(incarnation, seq, now);
            }
        }
    }

    fn put_check(&mut self, desired: &DesiredCheck, declared: bool, now: Moment) {
        self.note_check(&desired.id);
        self.touched.insert(Item::Check(desired.id.clone()));
        let mut desired = desired.clone();
        let port = self
            .services
            .get(&desired.service)
            .map(|service| service.desired.port);
        if let (Kind::ServiceAddress(probe), Some(port)) = (&mut desired.kind, port) {
            probe.port = port;
        }
        let is_new = !self.checks.contains_key(&desired.id);
        let remembered = self.remembered.get(&desired.id).filter(|_| is_new).cloned();
        let uses_service_address = matches!(desired.kind, Kind::ServiceAddress(_));
        let seq = self.seq;
        match self.checks.get_mut(&desired.id) {
            Some(old) if old.desired.is_same(&desired) && !uses_service_address => {
                old.desired = desired;
                old.declared = declared;
                old.renew(now);
                old.keep(seq, now);
                old.changed = seq;
            }
            old => {
                let past =
                    old.map(|old| (old.status.clone(), old.output.clone(), old.states.clone()));
                self.incarnations += 1;
                let mut check = Check::new(desired, declared);
                if let Some((status, output, states)) = past {
                    check.status = status;
                    check.output = output;
                    check.states = states;
                }
                check.begin(self.incarnations, seq, now);
                if let Some(states) = remembered {
                    // The initial state, in case no state was saved.
                    check.keep(seq, now);
                    check.candidates = states.into();
                    check.candidates.extend(check.states.iter().cloned());
                    restart::restore_last_report(&mut check, now);
                }
                check.keep(seq, now);
                self.checks.insert(check.id(), check);
            }
        }
    }

    fn maintain(&mut self, service: Option<&str>, enable: bool, now: Moment) {
        let id = maintenance_id(service);
        match (enable, self.checks.contains_key(&id)) {
            (true, false) => {
                let desired = DesiredCheck {
                    id,
                    service: service.unwrap_or_default().to_owned(),
                    version: 0,
                    kind: Kind::Maintenance,
                    remove_after: None,
                    initial: None,
                };
                self.put_check(&desired, false, now);
            }
            (false, true) => self.remove_check(&id),
            _ => {}
        }
    }

    /// Removes a service with its checks. True if it existed.
    pub fn remove_service(&mut self, id: &str) -> bool {
        if !self.services.contains_key(id) {
            return false;
        }
        self.note_service(id);
        self.services.remove(id);
        self.touched.insert(Item::Service(id.to_owned()));
        self.gone.insert(Item::Service(id.to_owned()), self.seq);
        let checks: Vec<String> = self.checks_of(id).map(Check::id).collect();
        for check in checks {
            self.remove_check(&check);
        }
        true
    }

    fn remove_check(&mut self, id: &str) {
        self.note_check(id);
        if self.checks.remove(id).is_some() {
            self.touched.insert(Item::Check(id.to_owned()));
            self.gone.insert(Item::Check(id.to_owned()), self.seq);
        }
    }

    /// The checks of a service, or of the node if the id is empty.
    pub fn checks_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Check> {
        self.checks
            .values()
            .filter(move |check| check.desired.service == service)
    }

    /// The agent takes the tags of a service from the catalog.
    pub fn take_tags(&mut self, id: &str, tags: Vec<String>) {
        self.seq += 1;
        self.note_service(id);
        let seq = self.seq;
        if let Some(service) = self.services.get_mut(id) {
            service.desired.tags = tags;
            service.changed = seq;
        }
    }

    /// The expected status of an alias check: the worst status of the service's checks and the
    /// node's checks.
    pub fn alias_status(&self, target: &str) -> CheckStatus {
        if !self.services.contains_key(target) {
            return CheckStatus::Critical;
        }
        let mut worst = CheckStatus::Passing;
        for check in self.checks_of(target).chain(self.checks_of("")) {
            match check.status {
                CheckStatus::Critical => return CheckStatus::Critical,
                CheckStatus::Warning => worst = CheckStatus::Warning,
                _ => {}
            }
        }
        worst
    }

    fn note_service(&mut self, id: &str) {
        let item = Item::Service(id.to_owned());
        let service = self.services.get(id).cloned();
        self.undo.push_back(Undo {
            seq: self.seq,
            item,
            service,
            check: None,
        });
    }

    fn note_check(&mut self, id: &str) {
        let item = Item::Check(id.to_owned());
        let check = self.checks.get(id).cloned().map(Box::new);
        self.undo.push_back(Undo {
            seq: self.seq,
            item,
            service: None,
            check,
        });
    }

    /// True if the last request changed the saved registrations.
    pub fn wrote(&self) -> bool {
        self.undo.back().is_some_and(|undo| undo.seq == self.seq)
    }

    /// The disk contains the changes up to `seq`.
    pub fn is_saved(&mut self, seq: u64) {
        self.saved = self.saved.max(seq);
        while self.undo.front().is_some_and(|undo| undo.seq <= seq) {
            self.undo.pop_front();
        }
        for check in self.checks.values_mut() {
            check.forget_states(seq);
        }
        let checks = &self.checks;
        self.remembered
            .retain(|id, _| checks.get(id).is_none_or(|check| check.changed > seq));
    }
}
