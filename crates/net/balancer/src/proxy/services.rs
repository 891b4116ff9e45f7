//! The services of a balancer, and how their instances reach it.
//!
//! A balancer with `service = "*"` serves every service by the name in the request. It follows one
//! from its first request on, and forgets it when nobody has used it for a while.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tribune_api::balancing::BalancedService;
use tribune_api::decode::shared;
use tribune_api::health::CheckServiceNode;

use super::head::hops::OwnVia;
use crate::retry_budget::RetryBudget;
use crate::selection::{Selection, SelectionSettings, hash_of};
use crate::target::Instance;

/// The services that have had requests, by name.
#[derive(Debug)]
pub(super) struct Services {
    settings: SelectionSettings,
    known: RwLock<BTreeMap<String, Arc<Service>>>,
    /// True if requests name the services, so that there may be any number.
    by_host: bool,
    /// The services that the owner does not follow yet. Its capacity is also the limit of `known`.
    new: mpsc::Sender<Instances>,
    /// A random number that no other balancer has.
    balancer: u64,
}

/// A service and its instances.
#[derive(Debug)]
pub(super) struct Service {
    pub name: String,
    pub retries: RetryBudget,
    pub via: OwnVia,
    pub selection: watch::Sender<Arc<Selection>>,
    used_at_ms: AtomicU64,
    made_at_ms: u64,
}

/// The instances of one service of a running balancer, for the one that follows the catalog.
#[derive(Clone, Debug)]
pub struct Instances {
    service: String,
    target: Weak<Service>,
    /// Ends with the service.
    changes: watch::Receiver<Arc<Selection>>,
    by_host: bool,
}

impl Services {
    /// None yet. There is room for `routes` services besides the usual number. The receiver gets
    /// each new service.
    pub fn new(
        settings: SelectionSettings,
        by_host: bool,
        routes: usize,
    ) -> (Services, mpsc::Receiver<Instances>) {
        let (new, followed) = mpsc::channel(SERVICES_MAX + routes);
        let balancer = random();
        (
            Services {
                settings,
                known: RwLock::default(),
                by_host,
                new,
                balancer,
            },
            followed,
        )
    }

    /// Ends what nobody has used for a while, if requests name the services.
    pub fn forget_unused(&self, now: Duration) {
        if self.by_host {
            let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
            let is_used =
                |service: &Service| now_ms < service.used_at_ms.load(Relaxed) + UNUSED_MS_MAX;
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            known.retain(|_, service| is_used(service));
        }
    }

    /// A service by its name. None if there are too many others.
    pub fn get(&self, name: &str) -> Option<Arc<Service>> {
        let now_ms = now_ms();
        let is_current = |service: &Service| {
            service.is_followed() || now_ms < service.made_at_ms + MISSING_MS_MAX
        };
        let known = self
            .known
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(name)
            .cloned();
        if let Some(service) = known.filter(|known| is_current(known)) {
            service.used_at_ms.store(now_ms, Relaxed);
            return Some(service);
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if !known.get(name).is_some_and(|known| is_current(known)) {
            if known.len() >= self.new.max_capacity() && !known.contains_key(name) {
                // Made-up names must not keep out real ones.
                let rank = |service: &Service| {
                    let is_real = service.selection.borrow().targets().next().is_some();
                    (is_real, service.used_at_ms.load(Relaxed))
                };
                let oldest = known.iter().min_by_key(|(_, service)| rank(service));
                let oldest = oldest
                    .map(|(name, _)| name.clone())
                    .filter(|_| self.by_host)?;
                known.remove(&oldest);
            }
            let service = self.create(name);
            let instances = Instances::of(&service, self.by_host);
            // The owner reads them soon. If there is no room, requests come too fast.
            self.new.try_send(instances).ok()?;
            known.insert(service.name.clone(), service);
        }
        known.get(name).cloned()
    }

    /// A service without instances, which only the caller has.
    pub fn create(&self, name: &str) -> Arc<Service> {
        let made_at_ms = now_ms();
        Arc::new(Service {
            name: name.to_owned(),
            retries: RetryBudget::default(),
            via: OwnVia::new(self.balancer, name),
            selection: watch::Sender::new(Arc::new(Selection::new(self.settings.clone()))),
            used_at_ms: AtomicU64::new(made_at_ms),
            made_at_ms,
        })
    }

    /// Takes over the instances that others know, if the same ones are selected.
    pub fn inherit(&self, others: &Services, selects_same: impl Fn(&str) -> bool) {
        let is_needed = |name: &str| {
            self.by_host
                || self
                    .known
                    .read()
                    .unwrap_or_else(PoisonError::into_inner)
                    .contains_key(name)
        };
        for other in others.all() {
            let name = &other.name;
            if !is_needed(name) || !selects_same(name) {
                continue;
            }
            let earlier = other.selection.borrow().clone();
            let Some(successor) = self.get(name).filter(|_| earlier.is_known) else {
                continue;
            };
            successor.selection.send_if_modified(|known| {
                let is_new = !known.is_known;
                if is_new {
                    *known = Arc::new(known.take_over(&earlier, now()));
                }
                is_new
            });
        }
    }

    /// All services with their instances.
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
        self.known
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }
}

/// The time that all balancers of the process have.
pub fn now() -> Duration {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    BEGAN.elapsed()
}

fn now_ms() -> u64 {
    u64::try_from(now().as_millis()).unwrap_or(u64::MAX)
}

impl Service {
    /// False if the catalog had no such service when it was read.
    fn is_followed(&self) -> bool {
        self.selection.receiver_count() > 0
    }

    /// The instances. Just after the first request, this waits until the catalog was read.
    pub async fn selection(&self) -> Arc<Selection> {
        if !self.selection.borrow().is_known {
            let mut changes = self.selection.subscribe();
            let known = changes.wait_for(|selection| selection.is_known);
            // Later, the answer is that there is no instance.
            let _ = tokio::time::timeout(FIRST_READ_TIME_MAX, known).await;
        }
        self.selection.borrow().clone()
    }
}

impl Instances {
    pub(super) fn of(service: &Arc<Service>, by_host: bool) -> Instances {
        let target = Arc::downgrade(service);
        let changes = service.selection.subscribe();
        Instances {
            service: service.name.clone(),
            target,
            changes,
            by_host,
        }
    }

    /// Waits until the balancer does not need them any more.
    pub async fn unused(&self) {
        let mut changes = self.changes.clone();
        while changes.changed().await.is_ok() {}
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Replaces the instances. Requests under way at those that are gone end as usual. False if the
    /// balancer does not need them any more.
    pub fn set(&self, instances: Vec<Instance>) -> bool {
        let Some(service) = self.target.upgrade() else {
            return false;
        };
        let changed = service.selection.borrow().update(instances, now());
        service.selection.send_replace(Arc::new(changed));
        true
    }

    /// The nodes to look up before [`Instances::set_rows`] with these rows; see
    /// [`Selection::missing_nodes`].
    pub fn nodes_missing_from(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        self.changes.borrow().missing_nodes(rows)
    }

    /// The same for an answer that is not decoded yet.
    #[deprecated(note = "decode the answer once, and use `nodes_missing_from` and `set_rows`")]
    pub fn missing_nodes(&self, answer: &[u8]) -> BTreeSet<String> {
        let rows = Instances::decode(answer)
            .ok()
            .filter(|_| self.target.strong_count() > 0);
        rows.map(|rows| self.nodes_missing_from(&rows))
            .unwrap_or_default()
    }

    /// The rows in an answer of `health/service`.
    ///
    /// # Errors
    /// If it is something else.
    pub fn decode(answer: &[u8]) -> serde_json::Result<Vec<CheckServiceNode>> {
        shared::health_rows_from_json(answer)
    }

    /// Uses the rows of `health/service`. `left` has the nodes that have left the cluster. False if
    /// the balancer does not need the instances any more.
    pub fn set_rows(&self, rows: &[CheckServiceNode], left: &BTreeSet<String>) -> bool {
        self.update(rows, left, false)
    }

    /// The same for an answer that is not decoded yet. Returns the time to wait before the next
    /// one, so that a large service that changes all the time leaves the processor to requests.
    /// None if the balancer does not need the instances any more.
    pub fn take_over(&self, answer: &[u8], left: &BTreeSet<String>) -> Option<Duration> {
        let began = Instant::now();
        match Instances::decode(answer) {
            Ok(rows) => self
                .set_rows(&rows, left)
                .then(|| Instances::pause_after(began.elapsed())),
            Err(error) => self.target.upgrade().map(|_| {
                tracing::warn!(
                    service = self.service, %error,
                    "a load balancer cannot read its instances; it uses the last known ones"
                );
                UPDATE_PAUSE_MAX
            }),
        }
    }

    /// The same if the token may read no instance.
    pub fn hide(&self) -> Option<Duration> {
        self.update(&[], &BTreeSet::new(), true)
            .then_some(UPDATE_PAUSE_MIN)
    }

    fn update(&self, rows: &[CheckServiceNode], left: &BTreeSet<String>, is_hidden: bool) -> bool {
        let Some(service) = self.target.upgrade() else {
            return false;
        };
        let mut selection = service.selection.borrow().follow(rows, left, now());
        selection.is_hidden = is_hidden;
        let is_unknown = rows.is_empty() && selection.targets().next().is_none();
        service.selection.send_replace(Arc::new(selection));
        // Nobody knows whether there will ever be such a service. A later request asks again.
        !(self.by_host && is_unknown)
    }

    /// The time to wait after an update that took so long.
    pub fn pause_after(update_time: Duration) -> Duration {
        (update_time * UPDATE_PAUSE).clamp(UPDATE_PAUSE_MIN, UPDATE_PAUSE_MAX)
    }
}

/// The services that requests can name at one balancer. Each costs a blocking query.
const SERVICES_MAX: usize = 128;
/// Services that requests name are forgotten without a request for so long.
const UNUSED_MS_MAX: u64 = 60_000;
/// The catalog is not asked again for a missing service before this time.
const MISSING_MS_MAX: u64 = 1000;
/// The first read of the catalog takes longer only if no server can be reached.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(5);
/// After an update, the balancer waits this many times as long as it took.
const UPDATE_PAUSE: u32 = 100;
/// To fetch a small answer costs more than to take it over.
const UPDATE_PAUSE_MIN: Duration = Duration::from_millis(50);
const UPDATE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A random number, different on each thread.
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
