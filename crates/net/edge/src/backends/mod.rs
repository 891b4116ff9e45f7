//! The backends that routes use, and the instances that each of them has.
//! Invariant: a backend lasts as long as any route has its key, and what is known of an instance
//! passes on to the next backend that reaches it in the same way.

mod families;
mod feed;
mod rows;
mod source;
pub(crate) mod status;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use hyper::StatusCode;
use tokio::sync::{mpsc, watch};
use tribune_api::health::CheckServiceNode;
use tribune_balancer::proxy::router::{Backend, now};
use tribune_balancer::proxy::{Instances, Refusal};
use tribune_balancer::route::BY_HOST;
use tribune_balancer::{Selection, Target};
use tribune_ordering::CollectOrdered as _;
use tribune_routes::explain::LeftOutInstances;
use tribune_routes::model::{BackendKey, Subset};
use tribune_routes::table::Table;
use tribune_sorted::{SortedMap, SortedSet};

use self::families::Families;
pub use self::feed::Feed;
pub(crate) use self::rows::Rows;
pub use self::rows::SharedRow;
use self::rows::{Declaring, LeftOutRow};
use self::source::Demand;
pub use self::source::Source;
use crate::config::Config;

pub(crate) struct Backends {
    families: Families,
    /// By key, and by whether they carry whole connections.
    slots: SortedMap<(BackendKey, bool), Arc<Slot>>,
    /// For `service = "*"`.
    by_host: Arc<Slot>,
    named_by_host: Option<mpsc::Receiver<Instances>>,
    /// The instances whose tags declare routes, by service.
    declared: SortedMap<String, Rows>,
    followed: SortedMap<Source, Followed>,
    /// The sources that the owner does not follow yet.
    new_sources: VecDeque<Source>,
    owner: Option<Waker>,
    /// The services whose backends must be filled again, each with the slots that it just lost.
    stale: SortedMap<String, Vec<Arc<Slot>>>,
}

/// A route's handle to a backend. A reload may put another backend there.
pub(crate) struct Slot {
    key: BackendKey,
    /// None if it cannot be reached as its key asks.
    backend: ArcSwapOption<Backend>,
}

#[derive(Default)]
struct Followed {
    /// None until the first answer.
    rows: Option<Rows>,
    /// Its feed ends when this is dropped.
    needed: watch::Sender<()>,
}

impl Backends {
    pub fn new(config: Arc<Config>) -> Backends {
        let mut backends = Backends {
            families: Families::new(config),
            slots: SortedMap::new(),
            by_host: Arc::new(Slot {
                key: BackendKey::of(BY_HOST),
                backend: None.into(),
            }),
            named_by_host: None,
            declared: SortedMap::new(),
            followed: SortedMap::new(),
            new_sources: VecDeque::new(),
            owner: None,
            stale: SortedMap::new(),
        };
        backends.renew_by_host();
        backends
    }

    pub fn set_config(&mut self, config: Arc<Config>) {
        let earlier = self.families.set_config(config.clone());
        if config.reaches_instances_like(&earlier) {
            return;
        }
        let has_moved = config.balancer.datacenter != earlier.balancer.datacenter;
        if has_moved {
            self.followed.clear();
        }
        for ((key, is_tcp), slot) in &self.slots {
            let backend = self.families.backend(key, *is_tcp);
            let known = slot
                .selection()
                .filter(|known| known.is_known && !has_moved);
            if let Some((backend, known)) = backend.as_ref().zip(known) {
                backend.replace(backend.selection().take_over(&known, now()));
            }
            slot.backend.store(backend);
            self.stale.entry(key.service.clone()).or_default();
        }
        self.renew_by_host();
    }

    /// The backend gets its instances with the next [`Backends::fill`].
    pub fn slot(&mut self, key: &BackendKey, is_tcp: bool) -> Arc<Slot> {
        let new = || {
            self.stale.entry(key.service.clone()).or_default();
            Arc::new(Slot {
                key: key.clone(),
                backend: self.families.backend(key, is_tcp).into(),
            })
        };
        self.slots
            .entry((key.clone(), is_tcp))
            .or_insert_with(new)
            .clone()
    }

    pub fn by_host(&self) -> Arc<Slot> {
        self.by_host.clone()
    }

    /// A backend for one server that is not in the catalog. `address` has a host and a port.
    pub fn server(&mut self, address: &str, has_tls: bool, verifies: bool) -> Arc<Slot> {
        let backend = self.families.server(address, has_tls, verifies).into();
        Arc::new(Slot {
            key: BackendKey::of(address),
            backend,
        })
    }

    pub fn remove(&mut self, key: &BackendKey) {
        let removed = [false, true].map(|is_tcp| self.slots.remove(&(key.clone(), is_tcp)));
        self.stale
            .entry(key.service.clone())
            .or_default()
            .extend(removed.into_iter().flatten());
    }

    pub fn find(&self, key: &BackendKey) -> Option<Arc<Backend>> {
        let of_kind = |is_tcp| self.slots.get(&(key.clone(), is_tcp));
        of_kind(false)
            .or_else(|| of_kind(true))?
            .backend
            .load_full()
    }

    pub fn slots(&self) -> Vec<Arc<Slot>> {
        self.slots
            .values()
            .chain([&self.by_host])
            .cloned()
            .collect()
    }

    pub fn declaring_services(&self) -> Vec<String> {
        self.declared.keys().cloned().collect()
    }

    /// The instances of all services that the table leaves out.
    pub fn left_out_rows<'a>(&'a self, table: &'a Table) -> Vec<LeftOutRow<'a>> {
        self.declared
            .iter()
            .flat_map(|(service, rows)| rows.left_out(service, table))
            .collect()
    }

    pub fn left_out_instances(&self, table: &Table) -> LeftOutInstances {
        let mut instances = LeftOutInstances::default();
        for LeftOutRow { row, warnings } in self.left_out_rows(table) {
            for warning in warnings {
                instances.add(warning, &row.service.id, &row.node.node);
            }
        }
        instances
    }

    /// None if the service is gone.
    pub fn set_declared(&mut self, service: &str, rows: Option<Rows>) {
        match rows {
            Some(rows) => self.declared.insert(service.to_owned(), rows),
            None => self.declared.remove(service),
        };
        self.stale.entry(service.to_owned()).or_default();
    }

    /// The next [`Backends::fill`] asks the table again which backends the instances belong to.
    pub fn mark_stale(&mut self, service: &str) {
        self.stale.entry(service.to_owned()).or_default();
    }

    /// How long the instances that declare a service's routes stay in use, if the rows have none of
    /// them because their agents are away.
    pub fn away_time(&self, service: &str, rows: &Rows) -> Option<Duration> {
        let now = now();
        let slots = self
            .slots_of(service)
            .filter(|slot| rows.is_empty() && slot.is_declared());
        let ends =
            slots.filter_map(|slot| slot.selection()?.follow(&[], &rows.left, now).away_until());
        ends.max().map(|until| until.saturating_sub(now))
    }

    pub fn missing_nodes(&self, source: &Source, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        let slots = self.slots_of(&source.service);
        let slots = slots.filter(|slot| self.source_of(slot).as_ref() == Some(source));
        let selections = slots.filter_map(|slot| slot.selection());
        selections
            .flat_map(|selection| selection.missing_nodes(rows))
            .collect_set()
    }

    /// Gives the backends that have changed their instances, and starts or ends their feeds.
    pub fn fill(&mut self, table: &Table) {
        for (service, lost) in std::mem::take(&mut self.stale) {
            self.follow_sources(&service);
            self.fill_service(&service, &lost, table);
        }
    }

    pub fn poll_demand(&mut self, context: &mut Context<'_>) -> Poll<Demand> {
        while let Some(source) = self.new_sources.pop_front() {
            if let Some(followed) = self.followed.get(&source)
                && followed.needed.is_closed()
            {
                return Demand::Backends {
                    source,
                    needed: followed.needed.subscribe(),
                }
                .into();
            }
        }
        if let Some(named) = &mut self.named_by_host
            && let Poll::Ready(Some(instances)) = named.poll_recv(context)
        {
            return Demand::of_host(instances, &self.families.config().balancer).into();
        }
        self.owner = Some(context.waker().clone());
        Poll::Pending
    }

    fn set_followed(&mut self, source: &Source, rows: Rows) {
        if let Some(followed) = self.followed.get_mut(source) {
            followed.rows = Some(rows);
            self.stale.entry(source.service.clone()).or_default();
        }
    }

    fn slots_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Arc<Slot>> {
        let from_first = self
            .slots
            .iter_from(Bound::Included(&(BackendKey::of(service), false)));
        from_first
            .map(|(_, slot)| slot)
            .take_while(move |slot| slot.key.service == service)
    }

    fn source_of(&self, slot: &Slot) -> Option<Source> {
        Source::of(&slot.key, &self.families.config().balancer.datacenter)
    }

    fn follow_sources(&mut self, service: &str) {
        let needed = self
            .slots_of(service)
            .filter_map(|slot| self.source_of(slot));
        let needed: SortedSet<Source> = needed.collect();
        let first = Source {
            service: service.to_owned(),
            ..Source::default()
        };
        let known = self
            .followed
            .iter_from(Bound::Included(&first))
            .map(|(source, _)| source);
        let known: SortedSet<Source> = known
            .take_while(|of| of.service == service)
            .cloned()
            .collect();
        for source in known.iter().filter(|source| !needed.contains(*source)) {
            self.followed.remove(source);
        }
        for source in needed.iter().filter(|source| !known.contains(*source)) {
            self.followed.insert(source.clone(), Followed::default());
            self.new_sources.push_back(source.clone());
            self.owner.take().into_iter().for_each(Waker::wake);
        }
    }

    fn fill_service(&self, service: &str, lost: &[Arc<Slot>], table: &Table) {
        let mut known = HashMap::<_, BTreeMap<String, Target>>::new();
        let way = |slot: &Slot, backend: &Backend| (Arc::as_ptr(backend.family()), slot.key.port);
        for slot in lost.iter().chain(self.slots_of(service)) {
            let Some(backend) = slot.backend.load_full() else {
                continue;
            };
            let selection = backend.selection();
            let targets = selection.all_targets();
            let targets = targets.map(|target| (target.instance.id.clone(), target.clone()));
            known
                .entry(way(slot, &backend))
                .or_default()
                .extend(targets);
        }
        let declared = self.declared.get(service);
        let declarations = declared
            .map(|rows| rows.declarations(service, table))
            .unwrap_or_default();
        let by_backend = declared.map(|rows| rows.by_backend((service, table), &declarations));
        let by_backend = by_backend.unwrap_or_default();
        for slot in self.slots_of(service) {
            let rows = match self.source_of(slot) {
                Some(source) => self
                    .followed
                    .get(&source)
                    .and_then(|feed| feed.rows.as_ref()),
                None => declared,
            };
            let Some((backend, rows)) = slot.backend.load_full().zip(rows) else {
                continue;
            };
            let instances = by_backend.get(&slot.key).map_or(&[][..], Vec::as_slice);
            let among = declared.filter(|_| slot.is_declared());
            let declaring = among.map(|among| Declaring { instances, among });
            let mut selection = rows.follow(&backend.selection(), &slot.key, declaring);
            selection.share(known.entry(way(slot, &backend)).or_default());
            backend.replace(selection);
        }
    }

    fn renew_by_host(&mut self) {
        let (backend, named) = self.families.by_host().unzip();
        if let Some((new, earlier)) = backend.as_ref().zip(self.by_host.backend.load_full()) {
            new.family().inherit(earlier.family());
        }
        self.by_host.backend.store(backend);
        self.named_by_host = named;
        self.owner.take().into_iter().for_each(Waker::wake);
    }
}

impl Slot {
    /// # Errors
    /// If there is none.
    pub fn backend(&self) -> Result<Arc<Backend>, Refusal> {
        self.backend.load_full().ok_or_else(|| {
            let text = format!(
                "{} cannot be called: see the load balancer's log",
                self.key.service
            );
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text)
        })
    }

    pub fn key(&self) -> &BackendKey {
        &self.key
    }

    pub fn selection(&self) -> Option<Arc<Selection>> {
        self.backend
            .load()
            .as_ref()
            .map(|backend| backend.selection())
    }

    fn is_declared(&self) -> bool {
        matches!(self.key.subset, Subset::Declared(_))
    }
}
