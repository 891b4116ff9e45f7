//! The task that records the outcomes of a process's load balancers: their requests, their ports,
//! their updates from the catalog, and their certificates. See ADR 45.
//!
//! A front door and `tribune lb` also describe themselves in every report, so that their silence is
//! noticed. A plain balancer in an agent does not, because every agent of a cluster may have one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tribune_api::time::GoTime;
use tribune_base::clock::now_s;
use tribune_base::task::{boxed, spawn_blocking};
use tribune_front_door::{CertificateFile, RouteTraffic, UpdateFailures};
use tribune_ordering::Order as _;
use tribune_outcomes::SAMPLE_INTERVAL;
use tribune_outcomes::balancer::{
    BALANCERS_BYTES_MAX, BalancerState, CertificateTrouble, TROUBLES_MAX,
};
use tribune_reporting::{Activity, Cause, Failure, Outcomes, Part, Port, PortTest, Tracker};

use super::removals::{self, Removals};
use super::route_trackers::{CountedRoute, RouteKey, RouteTrackers};

/// How long a balancer must have failed to get updates from the catalog before its reported state
/// says so. Brief failures are normal just after its start, or during a leader election.
const PROBLEM_TIME_MIN: Duration = Duration::from_secs(5);

/// Owns the background tasks that report on this process's load balancers for `tribune status`.
/// Dropping it ends the tasks, and with them the reports.
pub(super) struct Reporting {
    balancers: watch::Sender<Arc<Vec<Monitored>>>,
    tasks: JoinSet<()>,
}

/// One running balancer.
pub(super) struct Monitored {
    /// The address of the first listener, which names the balancer.
    pub address: SocketAddr,
    pub listeners: Vec<SocketAddr>,
    /// The only service of the balancer, or empty if it has several.
    pub service: String,
    /// The datacenter of the balancer's services, or `None` if that is known to be the balancer's
    /// own.
    pub datacenter: Option<String>,
    /// True if the balancer is described in every status report, so that it counts as a problem if
    /// it stops reporting or is removed. That applies to every balancer with a route table, and to
    /// every balancer of `tribune lb`.
    pub reports_regularly: bool,
    /// The certificate files that the balancer reads again only at a reload. The list is empty for
    /// a balancer inside an agent, because the agent reports those files itself.
    pub certificate_files: Vec<CertificateFile>,
    pub monitor: Monitor,
}

/// Reads the outcomes of either kind of balancer.
pub(super) enum Monitor {
    Plain {
        proxy: tribune_balancer::proxy::Observer,
        updates: UpdateFailures,
    },
    FrontDoor(tribune_front_door::Observer),
}

/// What a balancer has to report at one moment.
struct Sample {
    update_failure: Option<Failure>,
    /// The requests since the previous sample.
    traffic: Vec<RouteTraffic>,
    /// `None` unless the balancer reports regularly.
    state: Option<BalancerState>,
}

impl Reporting {
    pub fn start(outcomes: Outcomes, data_dir: Option<&Path>, first: Vec<Monitored>) -> Reporting {
        let previous_run = data_dir.map(removals::load).unwrap_or_default();
        let removals = Removals::new(outcomes.clone(), previous_run);
        let mut tasks = JoinSet::new();
        if let Some(data_dir) = data_dir {
            let saving = removals::keep_saving(data_dir.to_owned(), removals.watch_expected());
            tasks.spawn(boxed(saving));
        }
        let (balancers, changes) = watch::channel(Arc::new(first));
        tasks.spawn(boxed(keep_recording(outcomes, removals, changes)));
        Reporting { balancers, tasks }
    }

    pub fn replace(&self, balancers: Vec<Monitored>) {
        self.balancers.send_replace(Arc::new(balancers));
    }

    /// Stops the background tasks, and waits for them to end. The process's next status report then
    /// no longer mentions the balancers.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

async fn keep_recording(
    outcomes: Outcomes,
    mut removals: Removals,
    mut changes: watch::Receiver<Arc<Vec<Monitored>>>,
) {
    let routes = RouteTrackers::new(&outcomes);
    let mut records = BTreeMap::<SocketAddr, BalancerRecord>::new();
    loop {
        let balancers = changes.borrow_and_update().clone();
        let Some(samples) = take_samples(balancers.clone()).await else {
            return;
        };
        records.retain(|address, _| balancers.iter().any(|known| known.address == *address));
        for (balancer, sample) in balancers.iter().zip(samples) {
            let record = records
                .entry(balancer.address)
                .or_insert_with(|| BalancerRecord::new(&outcomes, balancer.address));
            if balancer.reports_regularly && !sample.traffic.is_empty() {
                removals.note_request(&balancer.listeners);
            }
            balancer.record_traffic(sample.traffic, &routes, sample.update_failure.as_ref());
            record.test_ports(balancer);
            record.record_update(sample.update_failure);
            record.describe(sample.state, BALANCERS_BYTES_MAX / balancers.len());
        }
        let listeners = balancers.iter().flat_map(|balancer| &balancer.listeners);
        removals.update(&listeners.copied().collect());

        let needs_samples = !records.is_empty() || !removals.is_idle();
        tokio::select! {
            () = sleep(SAMPLE_INTERVAL), if needs_samples => {}
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

/// Samples each balancer. This visits all routes, so it runs on another thread, where it does not
/// hold up the updates from the catalog. Returns `None` if the process is shutting down.
async fn take_samples(balancers: Arc<Vec<Monitored>>) -> Option<Vec<Sample>> {
    if balancers.is_empty() {
        return Some(Vec::new());
    }
    let sampling = spawn_blocking(move || balancers.iter().map(Monitored::sample).collect());
    sampling.await.ok()
}

impl Monitored {
    fn sample(&self) -> Sample {
        Sample {
            update_failure: self.update_failure(),
            traffic: self.take_traffic(),
            state: self.reports_regularly.then(|| self.state()),
        }
    }

    fn update_failure(&self) -> Option<Failure> {
        match &self.monitor {
            Monitor::Plain { updates, .. } => updates.current(),
            Monitor::FrontDoor(front_door) => front_door.update_failure(),
        }
    }

    fn record_traffic(
        &self,
        traffic: Vec<RouteTraffic>,
        routes: &RouteTrackers,
        update_failure: Option<&Failure>,
    ) {
        let unread_cause = match (update_failure, &self.monitor) {
            (Some(failure), _) => failure.cause.clone(),
            // No query for instances is failing now, so use the cause of the last failure. A query
            // for a service that a request named in its `Host` header ends as soon as it is
            // refused, and so leaves no current failure.
            (None, Monitor::Plain { updates, .. }) => updates.last_cause(),
            (None, Monitor::FrontDoor(front_door)) => front_door.last_update_cause(),
        };
        for counted in traffic {
            let key = RouteKey {
                name: counted.route.unwrap_or_else(|| self.address.to_string()),
                service: counted.service,
                datacenter: self.datacenter.clone().unwrap_or_default(),
            };
            let route = CountedRoute {
                key,
                is_named_by_host: counted.is_named_by_host,
                traffic: counted.traffic,
            };
            routes.add(&route, &unread_cause);
        }
    }

    fn take_traffic(&self) -> Vec<RouteTraffic> {
        let proxy = match &self.monitor {
            Monitor::FrontDoor(front_door) => return front_door.take_traffic(),
            Monitor::Plain { proxy, .. } => proxy,
        };
        let of_service = |(service, traffic): (String, _)| RouteTraffic {
            route: None,
            is_named_by_host: !proxy.is_configured(&service),
            service,
            traffic,
        };
        proxy.take_traffic().into_iter().map(of_service).collect()
    }

    fn state(&self) -> BalancerState {
        let mut state = match &self.monitor {
            Monitor::Plain { .. } => BalancerState::default(),
            Monitor::FrontDoor(front_door) => front_door.state(),
        };
        state.address = self.address.to_string();
        let owner = format!("the balancer at {}", self.address);
        let files = self.certificate_files.iter().cloned();
        let troubles = files.filter_map(|file| file.trouble(&owner, now_s()));
        state.certificates.extend(troubles);
        state.certificates.order_by_key(CertificateTrouble::urgency);
        state.certificates.truncate(TROUBLES_MAX);
        state
    }
}

/// What has been recorded about one balancer. Dropping it removes the balancer from the reports.
struct BalancerRecord {
    outcomes: Outcomes,
    address: String,
    updates: Tracker,
    updates_failing_since: Option<Instant>,
    /// Reports each certificate that clients cannot use. Working certificates have no entry.
    certificates: BTreeMap<String, Tracker>,
    /// Tests that each listener's port can be reached. The key is the listener's address and the
    /// service that depends on it.
    port_tests: BTreeMap<(SocketAddr, String), PortTest>,
}

impl BalancerRecord {
    fn new(outcomes: &Outcomes, address: SocketAddr) -> BalancerRecord {
        let address = address.to_string();
        BalancerRecord {
            outcomes: outcomes.clone(),
            updates: outcomes.tracker(Activity::of(Part::BalancerUpdates).named(&address)),
            address,
            updates_failing_since: None,
            certificates: BTreeMap::new(),
            port_tests: BTreeMap::new(),
        }
    }

    fn test_ports(&mut self, balancer: &Monitored) {
        let Monitored {
            listeners, service, ..
        } = balancer;
        self.port_tests
            .retain(|(address, tested), _| listeners.contains(address) && tested == service);
        for address in listeners {
            let port = Port::Tcp(*address);
            self.port_tests
                .entry((*address, service.clone()))
                .or_insert_with(|| PortTest::start(&self.outcomes, port, service, "load balancer"));
        }
    }

    fn record_update(&mut self, failure: Option<Failure>) {
        if let Some(Failure { cause, error }) = failure {
            self.updates.failed(cause, &error);
            self.updates_failing_since.get_or_insert_with(Instant::now);
        } else {
            self.updates.succeeded();
            self.updates_failing_since = None;
        }
    }

    /// Sets what the reports say about the balancer, in at most `bytes_max` bytes.
    fn describe(&mut self, state: Option<BalancerState>, bytes_max: usize) {
        let Some(mut state) = state else {
            // A reload may have turned a front door into a plain balancer.
            self.certificates.clear();
            return self.outcomes.remove_balancer(&self.address);
        };
        let failing_for = self.updates_failing_since.map(|since| since.elapsed());
        if failing_for.is_none_or(|time| time < PROBLEM_TIME_MIN) {
            state.failures.clear();
            state.delays.clear();
        }
        state.shorten_to(bytes_max);
        self.record_certificates(&state.certificates);
        self.outcomes.set_balancer(state);
    }

    fn record_certificates(&mut self, troubles: &[CertificateTrouble]) {
        let now = GoTime::from_unix_secs(now_s());
        let mut unusable = BTreeMap::new();
        for trouble in troubles {
            let cause = match trouble.expires {
                None => Cause::Unknown,
                Some(expires) if expires < now => Cause::CertificateInvalid,
                Some(_) => continue,
            };
            let activity = Activity::of(Part::Certificate).named(&trouble.name);
            let tracker = self.outcomes.tracker(activity);
            tracker.failed(cause, &trouble.cause);
            unusable.insert(trouble.name.clone(), tracker);
        }
        self.certificates = unusable;
    }
}

impl Drop for BalancerRecord {
    fn drop(&mut self) {
        self.outcomes.remove_balancer(&self.address);
    }
}
