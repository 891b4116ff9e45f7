//! Keeps the routes that services declare in their tags up to date in the proxy (the `Edge`).
//!
//! A `Reader` task watches the catalog and queues its updates. The `Follower` applies them in
//! batches to a local copy of the catalog (the `Mirror`), and passes each changed service to the
//! proxy.
//!
//! Invariant: the route table counts as complete only after the first full snapshot, which may
//! come from the copy on disk. A new, empty cluster removes no routes: see the module `origin`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tribune_base::task::boxed;
use tribune_edge::{Edge, SharedRow};
use tribune_routes::settings::Settings;

use crate::agent_api::{AgentApi, PAUSE_MAX};
use crate::catalog::mirror::{Changed, Mirror, ResetCause, Update};
use crate::catalog::{CatalogError, CatalogEvent, Reader};
use crate::origin::{CurrentCluster, Doubt, Origin};
use crate::saved::{AGENT_WAIT_MAX, SavedCatalog, TagSelection};
use crate::update_failures::UpdateFailures;

/// The reader of the catalog pauses while this many updates are waiting.
const QUEUED_EVENTS_MAX: usize = 256;
/// The longest that this task works before it yields to other tasks.
const TURN_TIME_MAX: Duration = Duration::from_millis(2);
/// The longest pause after applying a batch of catalog updates. A slow batch is followed by a pause
/// of the same length, up to this limit. That way, a catalog that changes constantly leaves CPU
/// time for requests.
const REST_MAX: Duration = Duration::from_millis(50);

/// Selects the datacenter whose catalog the load balancer reads, and the service tags that declare
/// routes.
#[derive(Clone)]
pub(crate) struct CatalogScope {
    pub settings: Arc<Settings>,
    /// The datacenter to read, or an empty string for the agent's own.
    pub datacenter: String,
}

/// The state of the task that watches the catalog for a load balancer.
#[derive(Default)]
pub(crate) struct Progress {
    /// True once the whole catalog has been read.
    pub is_complete: watch::Sender<bool>,
    /// True while the balancer uses any instance with routing tags.
    pub has_tagged_instances: watch::Sender<bool>,
    /// Why the balancer keeps the routes of services that the catalog lacks, if it does.
    pub doubt: watch::Sender<Option<Doubt>>,
    /// The error, if any, that keeps further changes of the catalog from arriving.
    pub problem: watch::Sender<Option<Arc<CatalogError>>>,
    /// The failures of the separate queries for the instances of single backends.
    pub updates: UpdateFailures,
    /// The copy on disk, if the load balancer has a data directory.
    pub saved: Option<SavedCatalog>,
}

/// Applies catalog updates to `mirror`, and passes the changed services to `edge`, which holds the
/// load balancer's route table.
struct Follower {
    edge: Edge,
    api: Arc<dyn AgentApi>,
    progress: Arc<Progress>,
    mirror: Mirror,
    /// When a service's last instances vanish because their agents have left, the proxy keeps its
    /// routes for a while, in case the agents are only restarting. This maps each of those services
    /// to the time at which to call `Edge::set_service` again, so that the routes can expire.
    routes_kept_until: HashMap<String, Instant>,
    /// True while the agent denies the load balancer's ACL token access to the catalog. In this
    /// state, `edge` has dropped all service instances.
    is_hidden: bool,
    /// When to fall back to the copy on disk. `None` once that has happened, or the agent has
    /// answered.
    restore_at: Option<Instant>,
    /// True while `mirror` holds the copy from disk.
    is_restored: bool,
    /// The cluster from which the routes come. It changes only once `mirror` keeps no service that
    /// the agent's current cluster lacks.
    origin: Origin,
    /// When to ask the agent for its cluster again. `None` while `origin` is that cluster.
    recheck_at: Option<Instant>,
}

impl CatalogScope {
    /// Returns true if both select the same instances, so that the catalog need not be read again.
    pub fn selects_same_instances(&self, other: &CatalogScope) -> bool {
        self.datacenter == other.datacenter
            && self.settings.routes_from_tags == other.settings.routes_from_tags
            && self.settings.tags == other.settings.tags
    }

    fn selection(&self) -> TagSelection {
        TagSelection::new(&self.datacenter, &self.settings.tags)
    }
}

/// Watches the catalog, and passes the services that have routing tags to the proxy (`edge`).
/// Starts over whenever `scopes` changes. Returns only if the sender of `scopes` is dropped.
pub(crate) async fn follow(
    edge: Edge,
    api: Arc<dyn AgentApi>,
    mut scopes: watch::Receiver<CatalogScope>,
    progress: Arc<Progress>,
) {
    let selection = scopes.borrow().selection();
    let saved = progress.saved.as_ref();
    let saved_origin = saved.and_then(|saved| saved.tagged_origin(&selection));
    let mut follower = Follower {
        edge,
        api: api.clone(),
        progress,
        mirror: Mirror::default(),
        routes_kept_until: HashMap::new(),
        is_hidden: false,
        restore_at: Some(Instant::now() + AGENT_WAIT_MAX),
        is_restored: false,
        origin: saved_origin.unwrap_or_default(),
        recheck_at: None,
    };
    loop {
        let scope = scopes.borrow_and_update().clone();
        let (sender, mut received) = mpsc::channel(QUEUED_EVENTS_MAX);
        // Holds the task that watches the catalog. When the settings change, the next iteration of
        // this loop starts, which drops the set and so aborts the task.
        let mut reader_task = JoinSet::new();
        if scope.settings.routes_from_tags {
            let api = api.clone();
            let problem = follower.progress.problem.clone();
            let catalog = Reader {
                api,
                settings: scope.settings.clone(),
                datacenter: scope.datacenter.clone(),
                sender,
                problem,
            };
            reader_task.spawn(boxed(catalog.run()));
        } else {
            follower.remove_all_routes(&scope).await;
        }

        loop {
            let mut batch = Vec::new();
            let next_expiry = follower.routes_kept_until.values().min().copied();
            tokio::select! {
                // If routing by tags is off, no task sends events, and `recv_many` may return 0.
                // The pattern `1..` then disables this branch, so that the loop does not spin.
                1.. = received.recv_many(&mut batch, QUEUED_EVENTS_MAX) => {}
                () = sleep_until_or_forever(next_expiry) => {}
                () = sleep_until_or_forever(follower.restore_at) => follower.restore(&scope).await,
                () = sleep_until_or_forever(follower.recheck_at) => {
                    let needs_snapshot = follower.recheck_cluster(&scope).await;
                    if needs_snapshot {
                        break;
                    }
                }
                changed = scopes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    if scopes.borrow().datacenter != scope.datacenter {
                        follower.forget_origin();
                    }
                    break;
                }
            }
            let began = Instant::now();
            follower.apply(batch, &scope).await;
            if began.elapsed() >= TURN_TIME_MAX {
                sleep(began.elapsed().min(REST_MAX)).await;
            }
        }
    }
}

async fn sleep_until_or_forever(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

impl Follower {
    /// Removes the routes that tags have declared, because routing by service tags is off.
    async fn remove_all_routes(&mut self, scope: &CatalogScope) {
        self.progress.problem.send_replace(None);
        self.forget_origin();
        // Remove the routes by applying an empty snapshot of the catalog. Normally, routes outlive
        // a vanished node for a while, in case its agent is only restarting. Giving changed ACL
        // permissions as the cause avoids that delay.
        let empty_snapshot = Update {
            reset: Some(ResetCause::Permissions),
            ..Update::default()
        };
        self.apply(vec![CatalogEvent::Update(empty_snapshot)], scope)
            .await;
    }

    /// Fills the route table from the copy on disk, because the agent has not answered in time.
    async fn restore(&mut self, scope: &CatalogScope) {
        self.restore_at = None;
        let saved = self.progress.saved.as_ref();
        let Some(instances) = saved.and_then(|saved| saved.restore_tagged(&scope.selection()))
        else {
            return;
        };
        tracing::warn!(
            instances = instances.len(),
            "a load balancer has not read the catalog yet; it serves its saved routes until it has"
        );
        let mut changed = Changed::new();
        self.mirror
            .apply(Update::of_instances(instances), &mut changed);
        self.is_restored = true;
        self.publish(changed).await;
        self.complete();
    }

    fn forget_origin(&mut self) {
        self.origin = Origin::default();
        self.recheck_at = None;
    }

    async fn current_cluster(&self, scope: &CatalogScope) -> CurrentCluster {
        CurrentCluster::ask(&scope.datacenter, |target| self.api.fetch(target)).await
    }

    /// Asks the agent for its cluster again. Returns true if the services that the catalog lacks
    /// may now go. That takes a new snapshot, because the last one may be older than a restore.
    async fn recheck_cluster(&mut self, scope: &CatalogScope) -> bool {
        let current = self.current_cluster(scope).await;
        if self.mirror.kept_count() > 0 && self.origin.doubt(&current).is_none() {
            self.recheck_at = None;
            return true;
        }
        self.update_origin(&current);
        if self.recheck_at.is_none() {
            self.save_all(scope);
        }
        false
    }

    /// Makes `current` the origin of the routes. If that is not possible yet, this reports why, and
    /// schedules another attempt.
    fn update_origin(&mut self, current: &CurrentCluster) {
        let kept_count = self.mirror.kept_count();
        let doubt = self.origin.doubt(current).filter(|_| kept_count > 0);
        let earlier_doubt = self.progress.doubt.send_replace(doubt);
        match doubt {
            Some(reason) if earlier_doubt != doubt => tracing::warn!(
                services = kept_count,
                "a load balancer keeps the routes of services that it cannot find, because {reason}"
            ),
            None if earlier_doubt.is_some() => {
                tracing::info!("a load balancer takes all its routes from the catalog again");
            }
            _ => {}
        }
        match current.to_origin() {
            Some(origin) if kept_count == 0 => {
                self.origin = origin;
                self.recheck_at = None;
            }
            _ => self.recheck_at = Some(Instant::now() + PAUSE_MAX),
        }
    }

    /// Replaces the tagged services in the copy on disk.
    fn save_all(&self, scope: &CatalogScope) {
        if let Some(saved) = &self.progress.saved {
            saved.replace_tagged(
                scope.selection(),
                &scope.settings.tags.datacenter,
                self.origin.clone(),
                self.services(self.mirror.names()),
            );
        }
    }

    /// Declares the route table complete. The routes of a snapshot must have been published.
    fn complete(&self) {
        if !*self.progress.is_complete.borrow() {
            self.edge.set_complete();
            self.progress.is_complete.send_replace(true);
        }
    }

    /// Returns each of the named services with its current instances.
    fn services<'a>(
        &self,
        names: impl Iterator<Item = &'a String>,
    ) -> Vec<(String, Vec<SharedRow>)> {
        let distinct_names: BTreeSet<_> = names.collect();
        let with_rows = |name: &String| (name.clone(), self.mirror.rows(name));
        distinct_names.into_iter().map(with_rows).collect()
    }

    /// Applies a batch of catalog events, which may be empty, and updates the routes of the changed
    /// services. Also updates the services whose time in `routes_kept_until` has come.
    async fn apply(&mut self, batch: Vec<CatalogEvent>, scope: &CatalogScope) {
        let has_snapshot = batch.iter().any(CatalogEvent::is_snapshot);
        // Access to the catalog is still denied only if `Refused` is the last event of the batch.
        // Data that arrives after that event shows that access has been restored.
        let ends_with_refusal = matches!(batch.last(), Some(CatalogEvent::Refused));
        let may_remove_services = has_snapshot || (ends_with_refusal && !self.is_hidden);
        let current_cluster = if may_remove_services && scope.settings.routes_from_tags {
            self.current_cluster(scope).await
        } else {
            CurrentCluster::Unsupported
        };
        let keeps_services = self.origin.doubt(&current_cluster).is_some();
        if keeps_services && self.restore_at.is_some() {
            self.restore(scope).await;
        }

        let mut changed = self.update_mirror(batch, keeps_services);
        let is_refused = ends_with_refusal && !keeps_services;
        if is_refused {
            // The hidden services must not come back when the cluster changes.
            self.forget_origin();
            self.progress.doubt.send_replace(None);
        } else if may_remove_services {
            self.update_origin(&current_cluster);
        }
        if let Some(saved) = &self.progress.saved {
            if is_refused || !scope.settings.routes_from_tags {
                saved.forget_tagged();
            } else if has_snapshot {
                self.save_all(scope);
            } else {
                saved.update_tagged(self.services(changed.keys()));
            }
        }

        let now = Instant::now();
        for (name, until) in &self.routes_kept_until {
            if *until <= now {
                changed.entry(name.clone()).or_default();
            }
        }
        if self.is_hidden && has_snapshot {
            // ACLs denied us access to the catalog earlier, so `self.edge` dropped all instances.
            // Access is back, so send it every service again, even the unchanged ones.
            for name in self.mirror.names() {
                changed.entry(name.clone()).or_default();
            }
            self.is_hidden = false;
        }
        self.publish(changed).await;

        if has_snapshot {
            self.complete();
        }
        // If the batch ends with the agent denying access to the catalog, hide the services. Do
        // this last, because the denial is newer than the batch's updates. The services stay hidden
        // until a later batch brings a full snapshot of the catalog.
        if is_refused && !self.is_hidden {
            self.edge.hide_services();
            self.is_hidden = true;
        }
        let has_instances = !self.is_hidden && !self.mirror.is_empty();
        self.progress
            .has_tagged_instances
            .send_replace(has_instances);
    }

    /// Applies `batch` to the mirror, and returns the changed services. If `keeps_services` is
    /// true, neither a snapshot nor a refusal removes a whole service.
    fn update_mirror(&mut self, batch: Vec<CatalogEvent>, keeps_services: bool) -> Changed {
        let mut changed = Changed::new();
        for event in batch {
            self.restore_at = None;
            let CatalogEvent::Update(mut update) = event else {
                if keeps_services {
                    self.mirror.keep_all_services();
                }
                continue;
            };
            // The token may have lost permissions since the copy on disk was saved. So a saved
            // instance that is now missing must not stay in use as if its agent were away.
            if std::mem::take(&mut self.is_restored) {
                update.reset = Some(ResetCause::Permissions);
            }
            if keeps_services {
                self.mirror.apply_keeping_services(update, &mut changed);
            } else {
                self.mirror.apply(update, &mut changed);
            }
        }
        changed
    }

    /// Passes the changed services to the proxy, which updates its routes. Removed services come
    /// last, so that a route that moves from one service to another is never missing.
    async fn publish(&mut self, changed: Changed) {
        let (present, gone): (Vec<_>, Vec<_>) = changed
            .into_iter()
            .partition(|(name, _)| self.mirror.has(name));
        let mut turn_began = Instant::now();
        for (name, departed_nodes) in present.into_iter().chain(gone) {
            let keep_routes_for =
                self.edge
                    .set_service(&name, self.mirror.rows(&name), &departed_nodes);
            match keep_routes_for {
                Some(time) => self.routes_kept_until.insert(name, Instant::now() + time),
                None => self.routes_kept_until.remove(&name),
            };
            if turn_began.elapsed() >= TURN_TIME_MAX {
                tokio::task::yield_now().await;
                turn_began = Instant::now();
            }
        }
    }
}
