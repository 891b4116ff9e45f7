//! The owner's side of a front door: its settings and the catalog go in, and each change of the
//! routes is published to the threads that serve requests.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_balancer::Selection;
use tribune_balancer::proxy::Rules;
use tribune_cert_store::CertificateStore;
use tribune_routes::explain::LeftOutInstances;
use tribune_routes::model::{BackendKey, Effect, Warning};
use tribune_routes::settings::Listener;
use tribune_routes::table::{Changes, Table};

use crate::backends::{Backends, Feed, Rows, SharedRow, status};
use crate::config::Config;
use crate::lock;
use crate::plan::Plan;
use crate::port::Port;
use crate::shared::{Challenges, Routing, Shared};
use crate::steps::basic_auth::UserFiles;
use crate::steps::counters::Counters;
use crate::tls::ServerTls;

/// A front door. A clone stands for the same one.
#[derive(Clone)]
pub struct Edge {
    pub(crate) shared: Arc<Shared>,
    state: Arc<Mutex<State>>,
}

/// What only changes need.
pub(crate) struct State {
    /// The newest. It is published at the end of each change.
    routing: Routing,
    backends: Backends,
    user_files: UserFiles,
    counters: Counters,
    tls_host_changes: watch::Sender<()>,
}

impl Edge {
    pub fn new(mut config: Config) -> Edge {
        let certificates = Arc::default();
        let tls = ServerTls::activate(config.tls.take(), &certificates, None);
        let config = Arc::new(config);
        let (table, changes) = Table::new(config.settings.clone());
        let mut state = State {
            backends: Backends::new(config.clone()),
            routing: Routing {
                table,
                config,
                tls,
                challenges: None,
            },
            user_files: UserFiles::default(),
            counters: Counters::default(),
            tls_host_changes: watch::Sender::new(()),
        };
        let shared = Arc::new(Shared::new(state.routing.clone(), certificates));
        state.publish(&changes, &shared);
        Edge {
            shared,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Follows other settings from the next request on. All connections of clients stay open.
    pub fn change(&self, mut config: Config) {
        config.keep_recorder_of(&self.shared.routing.load().config);
        let tls = config.tls.take();
        let config = Arc::new(config);
        let has_tags = config.settings.routes_from_tags;
        let mut state = lock(&self.state);
        state.user_files.read_again();
        state.backends.set_config(config.clone());
        let changes = state.routing.table.set_settings(config.settings.clone());
        state.routing.config = config;
        let earlier = state.routing.tls.take();
        state.routing.tls = ServerTls::activate(tls, &self.shared.certificates, earlier.as_deref());
        state.publish(&changes, &self.shared);
        // Only now, so that a host that moves from a tag to `routes` is never without a route.
        if !has_tags {
            let services = state.backends.declaring_services();
            drop(state);
            self.shared.set_complete();
            for service in services {
                self.set_service(&service, Vec::new(), &BTreeSet::new());
            }
        }
    }

    /// For the proxy of one listener, at its start and after each [change](Edge::change).
    pub fn rules(&self, listener: &Listener) -> Rules {
        Port {
            shared: self.shared.clone(),
            listener: listener.clone(),
        }
        .rules()
    }

    /// Reads the routes in the tags of a service. `rows` are all its instances, whatever their
    /// health, and `left` the nodes that have left the cluster.
    ///
    /// While the agent of its last instances may only be restarting, its routes stay. The result is
    /// then the time after which to call this again.
    pub fn set_service(
        &self,
        service: &str,
        rows: Vec<SharedRow>,
        left: &BTreeSet<String>,
    ) -> Option<Duration> {
        let rows = Rows::new(rows, left);
        let mut state = lock(&self.state);
        let away_time = state.backends.away_time(service, &rows);
        let changes = match away_time {
            Some(_) => state.routing.table.set_down(service),
            None => state
                .routing
                .table
                .set_service(service, &rows.registrations()),
        };
        let is_gone = rows.is_empty() && away_time.is_none();
        state
            .backends
            .set_declared(service, (!is_gone).then_some(rows));
        state.publish(&changes, &self.shared);
        away_time
    }

    /// The token is refused: the routes from tags stay, but have no instances until their service
    /// is set again.
    pub fn hide_services(&self) {
        let mut state = lock(&self.state);
        for service in state.backends.declaring_services() {
            state.backends.set_declared(&service, Some(Rows::hidden()));
        }
        state.fill_backends();
    }

    /// The tags of all services have been read. Until then, only the routes of the settings work,
    /// since any other might take requests that belong to a route with more protection.
    pub fn set_complete(&self) {
        self.shared.set_complete();
    }

    /// Waits until a backend needs instances that [`Edge::set_service`] does not bring. Only one
    /// task may wait.
    pub async fn next_feed(&self) -> Feed {
        let demand = poll_fn(|context| lock(&self.state).backends.poll_demand(context)).await;
        Feed::new(demand, Arc::downgrade(&self.state))
    }

    /// True for one of `trusted_proxies`.
    pub fn trusts(&self, client: IpAddr) -> bool {
        self.shared
            .routing
            .load()
            .config
            .balancer
            .trusts(client.to_canonical())
    }

    pub fn table(&self) -> Table {
        self.shared.routing.load().table.clone()
    }

    /// The same one across all changes.
    pub fn certificates(&self) -> &Arc<CertificateStore> {
        &self.shared.certificates
    }

    /// Changes with the table's hosts that need a certificate.
    pub fn tls_host_changes(&self) -> watch::Receiver<()> {
        lock(&self.state).tls_host_changes.subscribe()
    }

    pub fn set_challenges(&self, challenges: Option<Arc<dyn Challenges>>) {
        let mut state = lock(&self.state);
        state.routing.challenges = challenges;
        state.publish(&Changes::default(), &self.shared);
    }

    /// Each service with its instances. `listen` is the address under which they are reported.
    pub fn status(&self, listen: SocketAddr) -> Vec<BalancedService> {
        let state = lock(&self.state);
        let slots = state.backends.slots();
        let left_out_rows = state.backends.left_out_rows(&state.routing.table);
        let left_out = left_out_rows
            .iter()
            .filter_map(status::of_left_out)
            .collect();
        drop(left_out_rows);
        drop(state);
        status::of(
            &slots,
            left_out,
            listen,
            &self.shared.routing.load().config.balancer,
        )
    }

    /// The instances that the warnings of the table leave out.
    pub fn left_out_instances(&self) -> LeftOutInstances {
        let state = lock(&self.state);
        state.backends.left_out_instances(&state.routing.table)
    }

    /// None if no route has this backend.
    pub fn selection(&self, key: &BackendKey) -> Option<Arc<Selection>> {
        lock(&self.state)
            .backends
            .find(key)
            .map(|backend| backend.selection())
    }

    pub fn instances(&self, key: &BackendKey) -> Vec<BalancedInstance> {
        let backend = lock(&self.state).backends.find(key);
        backend.map(|backend| backend.status()).unwrap_or_default()
    }

    /// For `service = "*"`. The first call starts to follow the service, and returns None until
    /// the catalog has been read.
    pub fn named_instances(&self, service: &str) -> Option<Vec<BalancedInstance>> {
        let slot = lock(&self.state).backends.by_host();
        slot.backend().map_or(Some(Vec::new()), |backend| {
            backend.family().named_instances(service)
        })
    }

    /// Blocks until its access log lines and spans have left the process, or for three seconds.
    pub fn flush_logs(&self) {
        let recorder = self.shared.routing.load().config.recorder.clone();
        tribune_request_log::flush(recorder.as_deref(), None);
    }
}

impl State {
    /// Changes the instances of backends, and not the routes.
    pub fn update_backends<T>(&mut self, update: impl FnOnce(&mut Backends) -> T) -> T {
        let result = update(&mut self.backends);
        self.fill_backends();
        result
    }

    fn fill_backends(&mut self) {
        self.backends.fill(&self.routing.table);
    }

    fn publish(&mut self, changes: &Changes, shared: &Shared) {
        for entry in &changes.routes_added {
            entry.attach(Plan::new(
                &entry.route,
                &mut self.backends,
                &mut self.user_files,
                &mut self.counters,
            ));
        }
        changes
            .backends_removed
            .iter()
            .for_each(|key| self.backends.remove(key));
        changes
            .services_resolved
            .iter()
            .for_each(|service| self.backends.mark_stale(service));
        self.fill_backends();
        shared.routing.store(Arc::new(self.routing.clone()));
        self.log_warnings(&changes.warnings);
        if !changes.tls_hosts_set.is_empty() || !changes.tls_hosts_removed.is_empty() {
            self.tls_host_changes.send_replace(());
        }
    }

    fn log_warnings(&self, warnings: &[Warning]) {
        let left_out = if warnings
            .iter()
            .any(|warning| warning.effect == Effect::InstanceLeftOut)
        {
            self.backends.left_out_instances(&self.routing.table)
        } else {
            LeftOutInstances::default()
        };
        for warning in warnings {
            if warning.service.is_empty() {
                tracing::warn!(%warning, "a setting of a load balancer has no effect");
            } else {
                let warning = format!("{warning}{}", left_out.suffix(warning));
                tracing::warn!(%warning, "a load balancer cannot follow a tag as it is written");
            }
        }
    }
}
