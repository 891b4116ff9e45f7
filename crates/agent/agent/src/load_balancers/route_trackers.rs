//! Turns the traffic that load balancers have counted into the outcomes of their routes.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;
use tribune_balancer::proxy::{FaultKind, Traffic};
use tribune_outcomes::Counts;
use tribune_reporting::{Activity, Cause, Failure, Outcomes, Part, Tracker};

/// A route is forgotten after this long without a request.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
/// Clients can name any number of services in their hosts. Beyond this many routes, no further such
/// service is tracked.
const ROUTES_BY_HOST_MAX: usize = 2000;

pub(super) struct RouteTrackers {
    outcomes: Outcomes,
    /// Each tracker, with the time of its last request.
    trackers: HashMap<RouteKey, (Tracker, Instant)>,
}

#[derive(PartialEq, Eq, Hash)]
pub(super) struct RouteKey {
    pub name: String,
    pub service: String,
}

/// What a balancer knows about the catalog from which it takes its instances.
#[derive(Default)]
pub(super) struct CatalogView {
    /// Why the balancer cannot read the catalog, if it cannot.
    pub cause: Cause,
    /// True for the catalog of another datacenter.
    pub is_remote: bool,
}

impl RouteTrackers {
    pub fn new(outcomes: Outcomes) -> RouteTrackers {
        RouteTrackers {
            outcomes,
            trackers: HashMap::new(),
        }
    }

    /// Returns true if the traffic of a service that clients have named in their host is worth
    /// tracking. A name that the catalog has never had, as far as this balancer knows, is a mistake
    /// of the client or of a scanner.
    pub fn is_worth_tracking(&self, key: &RouteKey, traffic: &Traffic) -> bool {
        if self.trackers.contains_key(key) {
            return true;
        }
        let kind = traffic.last_fault.as_ref().map(|fault| fault.kind);
        let is_made_up = traffic.served == 0 && kind == Some(FaultKind::NoInstance);
        !is_made_up && self.trackers.len() < ROUTES_BY_HOST_MAX
    }

    pub fn add(&mut self, key: RouteKey, traffic: Traffic, catalog: &CatalogView) {
        let now = Instant::now();
        let (tracker, used_at) = self.trackers.entry(key).or_insert_with_key(|key| {
            let activity = Activity::of(Part::Route).for_service(&key.service);
            (self.outcomes.tracker(activity.named(&key.name)), now)
        });
        *used_at = now;
        let counts = Counts {
            attempts: traffic.served.saturating_add(traffic.failed),
            failures: traffic.failed,
        };
        let failure = traffic
            .last_fault
            .map(|fault| Failure::new(cause_of(fault.kind, catalog), &fault.text));
        tracker.add(counts, failure);
    }

    pub fn forget_idle(&mut self) {
        self.trackers
            .retain(|_, (_, used_at)| used_at.elapsed() < IDLE_TIME_MAX);
    }
}

fn cause_of(kind: FaultKind, catalog: &CatalogView) -> Cause {
    match kind {
        // The servers would look for the instances in their own catalog, and call them missing.
        FaultKind::NoHealthyInstance if catalog.is_remote => Cause::Unknown,
        FaultKind::NoInstance | FaultKind::NoHealthyInstance => Cause::NoInstance,
        FaultKind::InstancesUnread => catalog.cause.clone(),
        FaultKind::AtLimit => Cause::Overloaded,
        FaultKind::ConnectionRefused => Cause::ConnectionRefused,
        FaultKind::Unreachable => Cause::Unreachable,
        FaultKind::TimedOut => Cause::TimedOut,
        FaultKind::ConnectionLost => Cause::ConnectionLost,
        FaultKind::Tls => Cause::TlsFailed,
        FaultKind::TooManyOpenFiles => Cause::TooManyOpenFiles,
        FaultKind::Status(status) => Cause::ErrorStatus { status },
        FaultKind::InvalidRoute => Cause::InvalidConfiguration,
        _ => Cause::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use tribune_balancer::proxy::{Fault, Tally};

    use super::*;

    fn one_request(fault: Option<FaultKind>) -> Traffic {
        let tally = Tally::default();
        match fault {
            Some(kind) => tally.count_failed(Fault::new(kind, "")),
            None => tally.count_served(),
        }
        tally.take().unwrap()
    }

    #[test]
    fn a_name_from_a_host_is_missing_only_if_it_has_existed() {
        let key = || RouteKey {
            name: "127.0.0.1:80".to_owned(),
            service: "shop".to_owned(),
        };
        let mut trackers = RouteTrackers::new(Outcomes::default());
        let missing = one_request(Some(FaultKind::NoInstance));
        let unhealthy = one_request(Some(FaultKind::NoHealthyInstance));
        assert!(!trackers.is_worth_tracking(&key(), &missing));
        assert!(trackers.is_worth_tracking(&key(), &unhealthy));

        trackers.add(key(), one_request(None), &CatalogView::default());
        assert!(trackers.is_worth_tracking(&key(), &missing));
    }
}
