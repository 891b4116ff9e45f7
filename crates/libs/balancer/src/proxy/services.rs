//! The services of a load balancer, and how their instances get there.
//!
//! The balancer does not read the catalog itself. For each new service, it sends an `Instances`
//! handle to its owner, the code that runs it. The owner then follows the service: it watches the
//! catalog, and supplies the instances through the handle. Requests read them as a `Selection`.
//!
//! A balancer with `service = "*"` adds a service at the first request with that host name. Either
//! side can end such a service:
//! - The balancer drops one that stays unused. The handle then tells the owner to stop.
//! - The owner drops the handle of one without instances. A later request then adds it afresh.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tribune_api::balancing::BalancedService;
use tribune_api::decode::shared;
use tribune_api::health::CheckServiceNode;

use super::head::hops::ViaEntry;
use super::tally::{Tally, Traffic};
use crate::retry_budget::RetryBudget;
use crate::selection::{Selection, SelectionSettings, hash_of};
use crate::target::Instance;

/// The most services that a balancer watches at once if each request selects its service by host
/// name. Each configured route adds room for one more. The number is limited because each watch
/// needs a blocking query. At the limit, a new service can only replace an existing one.
const SERVICES_MAX: usize = 128;
/// The most services whose requests are counted at one time. Each host name that a client makes up
/// adds a `Tally`, which stays until the next call of `take_traffic`.
const TALLIES_MAX: usize = 4096;
/// A service that was selected by host name is forgotten after this long without a request.
const UNUSED_MS_MAX: u64 = 60_000;
/// If a service does not exist, the balancer waits this long before it asks the catalog again.
const MISSING_MS_MAX: u64 = 1000;
/// How long a request waits for the first catalog read of its service. That read only takes longer
/// if no server is reachable.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(5);
/// Limits the CPU time spent on updating a service's instances. After each update, the balancer
/// waits this many times the update's duration before it starts the next one. The wait stays
/// between `UPDATE_PAUSE_MIN` and `UPDATE_PAUSE_MAX`.
const UPDATE_PAUSE_FACTOR: u32 = 100;
/// The shortest pause between two updates of a service's instances. A small catalog response is
/// quick to process, but still costs CPU time to fetch.
const UPDATE_PAUSE_MIN: Duration = Duration::from_millis(50);
const UPDATE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The services that a balancer currently forwards to, by name, each with its instances.
#[derive(Debug)]
pub(super) struct Services {
    settings: SelectionSettings,
    by_name: RwLock<BTreeMap<String, Arc<Service>>>,
    /// True if each request selects its service by its host name. Clients can then ask for
    /// arbitrary services, so the balancer must forget the unused ones to make room.
    by_host: bool,
    /// For each added service, sends an `Instances` handle to the code that runs the balancer,
    /// which then supplies the service's instances. The channel is created with the maximum number
    /// of services as its capacity, so `make_room_for` reads that limit from it.
    new_services: mpsc::Sender<Instances>,
    /// A random number that identifies this balancer in `Via` headers.
    balancer_id: u64,
    /// The request counts of each service. They outlive a service that is dropped, until
    /// `take_traffic` has read them.
    tallies: Mutex<BTreeMap<String, Arc<Tally>>>,
}

/// A service and its instances.
#[derive(Debug)]
pub(super) struct Service {
    pub name: String,
    pub retries: RetryBudget,
    /// What the balancer adds to the `Via` header of this service's requests.
    pub via: ViaEntry,
    /// The service's current instances, among which the balancer chooses for each request.
    pub selection: watch::Sender<Arc<Selection>>,
    /// Counts the requests for which the balancer's own settings have chosen this service. It is
    /// `None` if a handler chooses the service, because the handler then supplies a tally.
    pub tally: Option<Arc<Tally>>,
    used_at_ms: AtomicU64,
    created_at_ms: u64,
}

/// A handle through which the code that runs a balancer supplies the current instances of one
/// service.
///
/// There are three ways to supply them. `set` takes a list of `Instance` values. `set_rows` takes a
/// decoded response of Consul's `health/service` endpoint, and `take_over` takes the same response
/// as JSON. A result of `false` or `None` tells the caller to stop watching the service.
#[derive(Clone, Debug)]
pub struct Instances {
    name: String,
    /// The service in which this handle stores the instances. The reference is weak, because the
    /// balancer drops a service that it no longer needs.
    service: Weak<Service>,
    /// This channel closes when the balancer drops the service.
    changes: watch::Receiver<Arc<Selection>>,
    by_host: bool,
}

impl Services {
    /// Creates an empty set with room for `SERVICES_MAX` services, plus one for each of the
    /// configured `routes`. The returned channel yields an `Instances` handle for each service that
    /// is added.
    pub fn new(
        settings: SelectionSettings,
        by_host: bool,
        routes: usize,
    ) -> (Services, mpsc::Receiver<Instances>) {
        let (new_services, receiver) = mpsc::channel(SERVICES_MAX + routes);
        let services = Services {
            settings,
            by_name: RwLock::default(),
            by_host,
            new_services,
            balancer_id: random(),
            tallies: Mutex::default(),
        };
        (services, receiver)
    }

    /// Makes the balancer forget the services that have had no recent request, so that it stops
    /// watching them in the catalog. This applies only if requests select their service by host
    /// name. Otherwise, the services come from the configuration, and are always needed.
    pub fn forget_unused(&self, now: Duration) {
        if self.by_host {
            let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
            let is_used =
                |service: &Service| now_ms < service.used_at_ms.load(Relaxed) + UNUSED_MS_MAX;
            let mut by_name = self.by_name.write().unwrap_or_else(PoisonError::into_inner);
            by_name.retain(|_, service| is_used(service));
        }
    }

    /// Returns a service by name. A new service is added to the set, and its instances are
    /// requested from the catalog. Returns `None` if there is no room for another service.
    pub fn get(&self, name: &str) -> Option<Arc<Service>> {
        let existing = self
            .by_name
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(name)
            .cloned();
        if let Some(service) = existing.filter(|service| service.is_reusable()) {
            // Only services that are selected by host name are forgotten when they go unused.
            if self.by_host {
                service.used_at_ms.store(now_ms(), Relaxed);
            }
            return Some(service);
        }

        let mut by_name = self.by_name.write().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have added the service while no lock was held.
        let was_just_added = by_name
            .get(name)
            .is_some_and(|service| service.is_reusable());
        if !was_just_added {
            // Reserve room in the channel first, so that no service is evicted for nothing if the
            // channel is full.
            let slot = self.new_services.try_reserve().ok()?;
            if !self.make_room_for(name, &mut by_name) {
                return None;
            }
            let service = self.create_with(name, self.tally_of(name));
            slot.send(Instances::of(&service, self.by_host));
            by_name.insert(service.name.clone(), service);
        }
        by_name.get(name).cloned()
    }

    /// Evicts a service if `by_name` has no room for `name`. Returns false if there is still no
    /// room. Services are evicted only if requests select them by host name.
    fn make_room_for(&self, name: &str, by_name: &mut BTreeMap<String, Arc<Service>>) -> bool {
        let services_max = self.new_services.max_capacity();
        if by_name.len() < services_max || by_name.contains_key(name) {
            return true;
        }
        if !self.by_host {
            return false;
        }
        let Some(evicted) = eviction_candidate(by_name) else {
            return false;
        };
        by_name.remove(&evicted);
        true
    }

    /// Creates a service without instances. The service is not added to this set.
    pub fn create(&self, name: &str) -> Arc<Service> {
        self.create_with(name, None)
    }

    fn tally_of(&self, name: &str) -> Option<Arc<Tally>> {
        let mut tallies = self.tallies.lock().unwrap_or_else(PoisonError::into_inner);
        if tallies.len() >= TALLIES_MAX {
            return tallies.get(name).cloned();
        }
        Some(tallies.entry(name.to_owned()).or_default().clone())
    }

    /// Returns the traffic of each service that has had requests since the previous call.
    pub fn take_traffic(&self) -> Vec<(String, Traffic)> {
        let mut tallies = self.tallies.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counted = Vec::new();
        tallies.retain(|name, tally| {
            let is_in_use = Arc::strong_count(tally) > 1;
            counted.extend(tally.take().map(|traffic| (name.clone(), traffic)));
            is_in_use
        });
        counted
    }

    fn create_with(&self, name: &str, tally: Option<Arc<Tally>>) -> Arc<Service> {
        let created_at_ms = now_ms();
        Arc::new(Service {
            name: name.to_owned(),
            retries: RetryBudget::default(),
            via: ViaEntry::new(self.balancer_id, name),
            selection: watch::Sender::new(Arc::new(Selection::new(self.settings.clone()))),
            tally,
            used_at_ms: AtomicU64::new(created_at_ms),
            created_at_ms,
        })
    }

    /// After a reload, copies the known instances from `others`, the services of the previous
    /// configuration. A service is skipped if requests can no longer reach it, or if `selects_same`
    /// says that the settings for choosing its instances have changed.
    pub fn inherit(&self, others: &Services, selects_same: impl Fn(&str) -> bool) {
        for other in others.all() {
            let name = &other.name;
            if !self.needs(name) || !selects_same(name) {
                continue;
            }
            let earlier = other.selection.borrow().clone();
            // If the service is new to this set, `get` adds it and requests its instances from the
            // catalog. So call `get` even if `earlier` has no instances to copy.
            let Some(successor) = self.get(name) else {
                continue;
            };
            if !earlier.is_known {
                continue;
            }
            successor.use_until_first_read(&earlier);
        }
    }

    /// Returns true if the balancer may have to forward requests to the service `name`. That is the
    /// case if its configuration names the service, or if requests can select any service by their
    /// host name.
    fn needs(&self, name: &str) -> bool {
        if self.by_host {
            return true;
        }
        let by_name = self.by_name.read().unwrap_or_else(PoisonError::into_inner);
        by_name.contains_key(name)
    }

    /// Reports the status of all services and their instances.
    pub fn status(&self, listen: SocketAddr) -> Vec<BalancedService> {
        let status = |service: &Arc<Service>| {
            let instances = service.selection.borrow().clone().status(now());
            let listen = listen.to_string();
            let service = service.name.clone();
            BalancedService {
                listen,
                service,
                instances,
                ..BalancedService::default()
            }
        };
        self.all().iter().map(status).collect()
    }

    /// The addresses of all instances.
    pub fn addresses(&self) -> HashSet<String> {
        let mut addresses = HashSet::new();
        for service in self.all() {
            let selection = service.selection.borrow().clone();
            for target in selection.targets() {
                addresses.insert(target.instance.address.clone());
            }
        }
        addresses
    }

    /// Returns the services in the order of their names.
    fn all(&self) -> Vec<Arc<Service>> {
        self.by_name
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }
}

/// Returns the name of the least recently used service. Services without instances are chosen
/// first, so that requests for made-up names cannot push out real services.
fn eviction_candidate(services: &BTreeMap<String, Arc<Service>>) -> Option<String> {
    let (name, _) = services.iter().min_by_key(|(_, service)| {
        let has_instances = service.selection.borrow().targets().next().is_some();
        (has_instances, service.used_at_ms.load(Relaxed))
    })?;
    Some(name.clone())
}

static CLOCK_START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the time on a monotonic clock that all balancers of the process share.
pub fn now() -> Duration {
    CLOCK_START.elapsed()
}

/// Converts a result of [`now`] to an `Instant`, without reading the clock again.
pub(super) fn instant_of(time: Duration) -> Instant {
    *CLOCK_START + time
}

fn now_ms() -> u64 {
    u64::try_from(now().as_millis()).unwrap_or(u64::MAX)
}

impl Service {
    /// Returns true if requests may keep using this service, and false if it must be added afresh.
    ///
    /// The code that watches the catalog for the balancer gives up on a service that the catalog
    /// lacks. Such a service is reused only until `MISSING_MS_MAX` after its creation, so that the
    /// catalog is then asked again.
    fn is_reusable(&self) -> bool {
        self.is_followed() || now_ms() < self.created_at_ms + MISSING_MS_MAX
    }

    /// Returns true while some task watches the catalog for this service's instances, or a request
    /// waits for the first list of them. Each of the two holds a receiver of `selection`.
    fn is_followed(&self) -> bool {
        self.selection.receiver_count() > 0
    }

    /// Lets requests use the instances from before a reload, with the new settings. Does nothing if
    /// the catalog has already been read since the reload.
    fn use_until_first_read(&self, earlier: &Selection) {
        self.selection.send_if_modified(|current| {
            let awaits_first_read = !current.is_known;
            if awaits_first_read {
                *current = Arc::new(current.take_over(earlier, now()));
            }
            awaits_first_read
        });
    }

    /// Returns the service's instances. If the balancer has not read them from the catalog yet,
    /// this waits up to `FIRST_READ_TIME_MAX` for them.
    pub async fn selection(&self) -> Arc<Selection> {
        let current = self.selection.borrow().clone();
        if current.is_known {
            return current;
        }
        // The future is boxed, so that the requests that need not wait do not pay for its size.
        Box::pin(self.wait_for_first_read()).await;
        self.selection.borrow().clone()
    }

    async fn wait_for_first_read(&self) {
        let mut changes = self.selection.subscribe();
        let first_read = changes.wait_for(|selection| selection.is_known);
        // If the catalog does not answer in time, the service has no known instances, and the
        // request is refused.
        let _ = tokio::time::timeout(FIRST_READ_TIME_MAX, first_read).await;
    }
}

impl Instances {
    pub(super) fn of(service: &Arc<Service>, by_host: bool) -> Instances {
        let changes = service.selection.subscribe();
        Instances {
            name: service.name.clone(),
            service: Arc::downgrade(service),
            changes,
            by_host,
        }
    }

    /// Waits until the balancer no longer needs this service.
    pub async fn unused(&self) {
        let mut changes = self.changes.clone();
        // The channel closes when the balancer drops the service. Until then it delivers new lists
        // of instances, which are of no interest here.
        while changes.changed().await.is_ok() {}
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        &self.name
    }

    /// Replaces the instances. Requests in progress at removed instances finish normally.
    ///
    /// Returns false only if the balancer has dropped this service. The caller should then stop
    /// supplying instances for it.
    pub fn set(&self, instances: Vec<Instance>) -> bool {
        let Some(service) = self.service.upgrade() else {
            return false;
        };
        let changed = service.selection.borrow().update(instances, now());
        service.selection.send_replace(Arc::new(changed));
        true
    }

    /// Returns the nodes that may have left the cluster, because their instances are missing from
    /// `rows`. Look these nodes up in the catalog, and pass those that are gone to
    /// [`Instances::set_rows`]. See [`Selection::missing_nodes`] for the exact conditions.
    pub fn nodes_missing_from(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        self.changes.borrow().missing_nodes(rows)
    }

    /// Works like [`Instances::nodes_missing_from`], but takes the JSON of a `health/service`
    /// response.
    #[deprecated(note = "decode the answer once, and use `nodes_missing_from` and `set_rows`")]
    pub fn missing_nodes(&self, answer: &[u8]) -> BTreeSet<String> {
        let Ok(rows) = Instances::decode(answer) else {
            return BTreeSet::new();
        };
        if self.service.strong_count() == 0 {
            return BTreeSet::new();
        }
        self.nodes_missing_from(&rows)
    }

    /// Decodes the JSON of a `health/service` response.
    ///
    /// # Errors
    /// Fails if the bytes are not such a response.
    pub fn decode(answer: &[u8]) -> serde_json::Result<Vec<CheckServiceNode>> {
        shared::health_rows_from_json(answer)
    }

    /// Updates the instances from the rows of a `health/service` response. `departed_nodes`
    /// contains the nodes that have left the cluster.
    ///
    /// Returns false if the caller should stop watching this service, because the balancer has
    /// dropped it. A balancer that takes service names from the host names of requests also returns
    /// false for a service without instances, since a client may have made that name up.
    pub fn set_rows(&self, rows: &[CheckServiceNode], departed_nodes: &BTreeSet<String>) -> bool {
        let is_hidden = false;
        self.publish(rows, departed_nodes, is_hidden)
    }

    /// Decodes a `health/service` response and calls [`Instances::set_rows`]. Returns how long to
    /// pause before the next update, or `None` if the balancer no longer needs the service.
    pub fn take_over(&self, answer: &[u8], departed_nodes: &BTreeSet<String>) -> Option<Duration> {
        let began = Instant::now();
        match Instances::decode(answer) {
            Ok(rows) => {
                let is_needed = self.set_rows(&rows, departed_nodes);
                if !is_needed {
                    return None;
                }
                Some(Instances::pause_after(began.elapsed()))
            }
            Err(error) => {
                // Return `None` if the balancer has dropped this service.
                let _service = self.service.upgrade()?;
                tracing::warn!(
                    service = self.name, %error,
                    "a load balancer cannot read its instances; it uses the last known ones"
                );
                Some(UPDATE_PAUSE_MAX)
            }
        }
    }

    /// Call this if ACLs deny the balancer's token access to this service's instances. The
    /// balancer's error responses then name that as the cause.
    ///
    /// Returns how long the caller should pause before it queries the catalog again, which limits
    /// CPU use. Returns `None` if the caller should stop watching the service.
    pub fn hide(&self) -> Option<Duration> {
        let is_hidden = true;
        let is_needed = self.publish(&[], &BTreeSet::new(), is_hidden);
        is_needed.then_some(UPDATE_PAUSE_MIN)
    }

    /// Makes the instances in `rows` available to requests. `is_hidden` means that ACLs deny the
    /// balancer's token access to them. Returns false if the caller should stop watching the
    /// service.
    fn publish(
        &self,
        rows: &[CheckServiceNode],
        departed_nodes: &BTreeSet<String>,
        is_hidden: bool,
    ) -> bool {
        let Some(service) = self.service.upgrade() else {
            return false;
        };
        let mut selection = service
            .selection
            .borrow()
            .follow(rows, departed_nodes, now());
        selection.is_hidden = is_hidden;
        let has_no_instances = rows.is_empty() && selection.targets().next().is_none();
        service.selection.send_replace(Arc::new(selection));
        // If a request's host name selects the service, clients can make the balancer watch any
        // number of made-up services, each with a blocking query. So tell the caller to stop
        // watching a service that was selected this way and has no instances.
        let may_be_made_up = self.by_host && has_no_instances;
        !may_be_made_up
    }

    /// Returns how long to pause before querying the catalog for a service's instances again.
    /// `update_time` is how long the last response took to process. The pause grows with that time,
    /// so that a large service that changes constantly does not take CPU time away from requests.
    pub fn pause_after(update_time: Duration) -> Duration {
        (update_time * UPDATE_PAUSE_FACTOR).clamp(UPDATE_PAUSE_MIN, UPDATE_PAUSE_MAX)
    }
}

/// Returns a pseudo-random number. Each thread has its own, randomly seeded sequence.
pub fn random() -> u64 {
    thread_local!(static STATE: Cell<u64> = Cell::new(RandomState::new().hash_one(())));
    STATE.set(hash_of(&[], STATE.get()));
    STATE.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_of_the_routes_is_followed() {
        let route = |number| serde_json::json!({ "host": "a", "service": format!("s{number}") });
        let routes: Vec<_> = (0..SERVICES_MAX * 3).map(route).collect();
        let block = serde_json::json!({ "listen": ":80", "routes": routes });
        let settings = crate::LoadBalancer::parse(&block).unwrap();
        let tls = crate::proxy::TlsConfigs {
            of_clients: None,
            of_instances: None,
        };
        let (_rules, followed) =
            crate::proxy::Rules::new(settings, &tls, Instance::default()).unwrap();
        assert_eq!(followed.len(), SERVICES_MAX * 3);
    }

    #[test]
    fn a_service_that_requests_name_is_forgotten_after_a_minute_without_one() {
        let (services, _followed) = Services::new(SelectionSettings::default(), true, 0);
        let before = now();
        let service = Arc::downgrade(&services.get("web").unwrap());
        services.forget_unused(before + Duration::from_millis(UNUSED_MS_MAX - 1));
        assert_eq!(service.strong_count(), 1);
        services.forget_unused(now() + Duration::from_millis(UNUSED_MS_MAX));
        assert_eq!(service.strong_count(), 0);
    }

    #[test]
    fn a_request_for_a_service_that_cannot_be_followed_evicts_no_other() {
        let (services, mut followed) = Services::new(SelectionSettings::default(), true, 0);
        for number in 0..SERVICES_MAX {
            services.get(&format!("s{number}")).unwrap();
        }
        assert!(services.get("web").is_none());
        assert_eq!(services.all().len(), SERVICES_MAX);

        followed.try_recv().unwrap();
        assert!(services.get("web").is_some());
        assert_eq!(services.all().len(), SERVICES_MAX);
    }

    #[test]
    fn an_answer_that_cannot_be_read_keeps_the_instances() {
        let (services, _followed) = Services::new(SelectionSettings::default(), false, 0);
        let service = services.get("web").unwrap();
        let instances = Instances::of(&service, false);
        let count = || service.selection.borrow().targets().count();
        let answer = br#"[{"Node": {"Node": "n", "Meta": null}, "Service": {"ID": "a"}}]"#;
        for (answer, expected) in [(&answer[..], 1), (b"<html>", 1), (b"null", 0)] {
            assert!(instances.take_over(answer, &BTreeSet::new()).is_some());
            assert_eq!(count(), expected, "{}", String::from_utf8_lossy(answer));
        }
        drop((services, service));
        assert_eq!(instances.take_over(b"[]", &BTreeSet::new()), None);
    }
}
