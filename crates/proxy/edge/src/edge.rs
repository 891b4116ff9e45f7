//! The handle through which an edge proxy is controlled. The caller passes in settings and catalog
//! data, and each change of the routes is published to the threads that serve requests.
//!
//! A change locks `State`, edits its working copy of the routes, and then stores a clone of that
//! copy in `Shared`. Requests read only `Shared`, so they never wait for the lock.
//!
//! A service *declares* routes by listing them in its service tags. A *backend* is the set of
//! instances to which a route sends requests.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use tokio::sync::watch;
use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_balancer::Selection;
use tribune_balancer::proxy::router::now;
use tribune_balancer::proxy::{Rules, original_client};
use tribune_cert_store::CertificateStore;
use tribune_routes::explain::LeftOutInstances;
use tribune_routes::model::{BackendKey, Effect, Warning};
use tribune_routes::report::ResponseCount;
use tribune_routes::settings::Listener;
use tribune_routes::table::{Changes, Entry, Table};

use crate::backends::{Backends, CatalogWatch, Rows, SharedRow, status};
use crate::config::Config;
use crate::lock;
use crate::middlewares::PlannedStep;
use crate::middlewares::basic_auth::UserFiles;
use crate::middlewares::counters::Counters;
use crate::middlewares::owner::StepOwner;
use crate::plan::Plan;
use crate::port::Port;
use crate::shared::{Challenges, Routing, Shared};
use crate::tls::ServerTls;
use crate::traffic::{self, RouteTraffic};

/// A handle to an edge proxy. All clones control the same proxy.
#[derive(Clone)]
pub struct Edge {
    pub(crate) shared: Arc<Shared>,
    state: Arc<Mutex<State>>,
}

/// The state that is needed to change routes and backends. Requests never access it.
pub(crate) struct State {
    /// The working copy of the routes and settings, which `publish` makes visible to requests.
    routing: Routing,
    backends: Backends,
    /// The files of users and passwords for basic authentication.
    user_files: UserFiles,
    counters: Counters,
    tls_host_changes: watch::Sender<()>,
}

impl Edge {
    pub fn new(mut config: Config) -> Edge {
        let certificates = Arc::default();
        let no_earlier_tls = None;
        let tls = ServerTls::activate(config.tls.take(), &certificates, no_earlier_tls);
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
        // The routes are not usable until `publish` has set up their middlewares and backends. No
        // request can see them before that, because `shared` has not been handed out yet.
        let shared = Arc::new(Shared::new(state.routing.clone(), certificates));
        state.publish(&changes, &shared);
        Edge {
            shared,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Applies new settings from the next request on. All client connections stay open.
    pub fn change(&self, mut config: Config) {
        config.keep_recorder_of(&self.shared.routing.load().config);
        let tls = config.tls.take();
        let config = Arc::new(config);
        let routes_from_tags = config.settings.routes_from_tags;
        let mut state = lock(&self.state);
        state.user_files.read_again();
        state.backends.set_config(config.clone());
        let changes = state.routing.table.set_settings(config.settings.clone());
        state.routing.config = config;
        let earlier_tls = state.routing.tls.take();
        state.routing.tls =
            ServerTls::activate(tls, &self.shared.certificates, earlier_tls.as_deref());
        state.publish(&changes, &self.shared);
        // Remove the routes from service tags only after publishing the new settings. Otherwise a
        // host that an operator has moved from a tag to the `routes` setting would briefly have no
        // route.
        if !routes_from_tags {
            let services = state.backends.declaring_services();
            drop(state);
            // With `routes_from_tags` off, the service tags will not be read, so requests must stop
            // waiting for them.
            self.shared.set_complete();
            for service in services {
                self.set_service(&service, Vec::new(), &BTreeSet::new());
                self.shared.lost_routes.forget(&service);
            }
        }
    }

    /// Returns the configuration for the proxy that serves `listener`. Call this when the listener
    /// starts, and after each [change](Edge::change).
    pub fn rules(&self, listener: &Listener) -> Rules {
        Port {
            shared: self.shared.clone(),
            listener: listener.clone(),
        }
        .rules()
    }

    /// Updates the routes that a service defines in its service tags. `rows` holds all instances of
    /// the service, whatever their health. `departed_nodes` holds the names of the nodes that have
    /// left the cluster.
    ///
    /// If the last instances have disappeared but their agent may only be restarting, the service's
    /// routes are kept for a while. The method then returns the time after which it must be called
    /// again.
    pub fn set_service(
        &self,
        service: &str,
        rows: Vec<SharedRow>,
        departed_nodes: &BTreeSet<String>,
    ) -> Option<Duration> {
        let rows = Rows::new(rows, departed_nodes);
        let mut state = lock(&self.state);
        let keep_routes_for = state.backends.away_time(service, &rows);
        let may_come_back = keep_routes_for.is_some();
        let table = &mut state.routing.table;
        let changes = if may_come_back {
            table.set_down(service)
        } else {
            table.set_service(service, &rows.registrations())
        };
        // When a service's instances vanish from the catalog, they may stay in use for a grace
        // period (`may_come_back`), in case their agents are only restarting. So forget a service
        // without instances only if no such period is running.
        let is_gone = rows.is_empty() && !may_come_back;
        if is_gone {
            self.shared
                .lost_routes
                .add(service, &changes.routes_removed);
        } else {
            self.shared.lost_routes.note_present(service, &rows);
        }
        let declared = if is_gone { None } else { Some(rows) };
        state.backends.set_declared(service, declared);
        state.publish(&changes, &self.shared);
        keep_routes_for
    }

    /// Removes the instances from all routes that are defined in service tags. Call this when the
    /// cluster refuses the load balancer's ACL token, so that the balancer stops using instances
    /// that it has lost the right to see. The routes themselves remain, and get instances again
    /// with the next `set_service` for their service.
    pub fn hide_services(&self) {
        let mut state = lock(&self.state);
        for service in state.backends.declaring_services() {
            state.backends.set_declared(&service, Some(Rows::hidden()));
        }
        state.fill_backends();
    }

    /// Signals that the tags of all services, which can define routes, have been read from the
    /// catalog.
    ///
    /// Until then, only the routes from the configuration file are served. With only some of the
    /// tags known, a request could match one service's general route, and bypass the stricter
    /// access rules of another service's more specific route.
    pub fn set_complete(&self) {
        self.shared.set_complete();
    }

    /// Waits until the load balancer needs a new catalog query to find the instances for a route,
    /// and returns that query for the caller to run. Routes from the configuration file need such
    /// queries, because [`Edge::set_service`] supplies instances only to routes that are defined in
    /// service tags.
    ///
    /// Only one task at a time may wait in this method.
    pub async fn next_catalog_watch(&self) -> CatalogWatch {
        let request =
            poll_fn(|context| lock(&self.state).backends.poll_watch_request(context)).await;
        CatalogWatch::new(request, Arc::downgrade(&self.state))
    }

    /// Returns true if the address is listed in the setting `trusted_proxies`.
    pub fn trusts(&self, client: IpAddr) -> bool {
        self.shared
            .routing
            .load()
            .config
            .balancer
            .trusts(client.to_canonical())
    }

    /// Returns the client's address as routes see it, for a request from `peer` with these values
    /// of `X-Forwarded-For`.
    pub fn client_of<'a>(
        &self,
        peer: IpAddr,
        forwarded_for: impl Iterator<Item = &'a str>,
    ) -> IpAddr {
        let mut headers = HeaderMap::new();
        for value in forwarded_for
            .map(str::as_bytes)
            .flat_map(HeaderValue::from_bytes)
        {
            headers.append("x-forwarded-for", value);
        }
        original_client(&headers, peer.to_canonical(), |hop| self.trusts(hop))
    }

    /// Returns the traffic of each route that has had requests since the previous call.
    pub fn take_traffic(&self) -> Vec<RouteTraffic> {
        traffic::take(&self.shared)
    }

    /// Returns how many responses each route has sent with each status, since it last changed.
    pub fn response_counts(&self) -> Vec<ResponseCount> {
        traffic::response_counts(&self.shared.routing.load().table)
    }

    /// Returns the hosts of routes whose TLS handshakes keep failing for lack of a certificate.
    /// Hosts that work over plain HTTP are left out, because browsers try HTTPS for those too.
    pub fn hosts_without_certificate(&self) -> Vec<String> {
        let mut hosts = self.shared.uncovered_hosts.failing(now());
        hosts.retain(|host| self.shared.lacks_certificate(host));
        if hosts.is_empty() {
            return hosts;
        }
        for plain in self.table().plain_http_hosts() {
            hosts.retain(|host| !host.eq_ignore_ascii_case(plain));
        }
        hosts
    }

    /// Returns the routes that have recently disappeared with the last instance of their service.
    pub fn lost_routes(&self) -> Vec<Arc<Entry>> {
        self.lost_routes_at(now())
    }

    pub(crate) fn lost_routes_at(&self, now: Duration) -> Vec<Arc<Entry>> {
        self.shared.lost_routes.current(now)
    }

    pub fn table(&self) -> Table {
        self.shared.routing.load().table.clone()
    }

    /// Returns the certificate store, which stays the same across all changes of the settings.
    pub fn certificates(&self) -> &Arc<CertificateStore> {
        &self.shared.certificates
    }

    /// Returns a receiver that is notified when the hosts that need a certificate change.
    pub fn tls_host_changes(&self) -> watch::Receiver<()> {
        lock(&self.state).tls_host_changes.subscribe()
    }

    /// Sets or removes the source of answers to ACME challenges.
    pub fn set_challenges(&self, challenges: Option<Arc<dyn Challenges>>) {
        let mut state = lock(&self.state);
        state.routing.challenges = challenges;
        state.publish(&Changes::default(), &self.shared);
    }

    /// Returns the status of each service and its instances, labelled with the address `listen`.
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

    /// Returns the instances whose service tags define routes that cannot be used, together with
    /// the reasons. These instances get no traffic from any route that service tags define.
    pub fn left_out_instances(&self) -> LeftOutInstances {
        let state = lock(&self.state);
        state.backends.left_out_instances(&state.routing.table)
    }

    /// Returns the current instances of a backend, or `None` if no route uses the backend.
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

    /// Returns the instances that a request for `service` would reach. This is meant for balancers
    /// with the setting `service = "*"`, where each request's host name selects the service.
    ///
    /// The first call starts a catalog watch for the service, and the result is `None` until that
    /// watch has delivered its first result.
    pub fn named_instances(&self, service: &str) -> Option<Vec<BalancedInstance>> {
        let by_host = lock(&self.state).backends.by_host();
        match by_host.backend() {
            Ok(backend) => backend.family().named_instances(service),
            // Without a backend, requests reach no instance. `None` would tell the caller to wait
            // for a result from the catalog, which would never come.
            Err(_) => Some(Vec::new()),
        }
    }

    /// Blocks until the queued access log lines and spans have left the process, for at most three
    /// seconds.
    pub fn flush_logs(&self) {
        let recorder = self.shared.routing.load().config.recorder.clone();
        // The second argument of `flush` is for the separate access log of a sidecar proxy. This
        // proxy has none, because `recorder` holds both its access log and its tracer.
        let sidecar_access_log = None;
        tribune_request_log::flush(recorder.as_deref(), sidecar_access_log);
    }
}

impl State {
    /// Applies a change that affects only the instances of backends, and not the routes.
    pub fn update_backends<T>(&mut self, update: impl FnOnce(&mut Backends) -> T) -> T {
        let result = update(&mut self.backends);
        self.fill_backends();
        result
    }

    /// Brings the instance lists of the backends up to date.
    fn fill_backends(&mut self) {
        self.backends.fill(&self.routing.table);
    }

    /// Sets up the added routes, drops the removed backends and updates the instance lists. Then
    /// makes the new route table visible to requests.
    fn publish(&mut self, changes: &Changes, shared: &Shared) {
        for entry in &changes.routes_added {
            entry.attach(Plan::new(
                &entry.route,
                &mut self.backends,
                &mut self.user_files,
                &mut self.counters,
            ));
        }
        for listener in self.routing.table.all_listener_steps() {
            listener.attach(|| {
                PlannedStep::all_of(
                    StepOwner::Listener(listener),
                    &mut self.backends,
                    &mut self.user_files,
                    &mut self.counters,
                )
            });
        }
        for key in &changes.backends_removed {
            self.backends.remove(key);
        }
        // The routes from these services' tags have been rebuilt, so the instances behind each
        // route must be determined again.
        for service in &changes.services_resolved {
            self.backends.mark_stale(service);
        }
        self.fill_backends();

        shared.routing.store(Arc::new(self.routing.clone()));
        self.log_warnings(&changes.warnings);
        if !changes.tls_hosts_set.is_empty() || !changes.tls_hosts_removed.is_empty() {
            self.tls_host_changes.send_replace(());
        }
    }

    fn log_warnings(&self, warnings: &[Warning]) {
        let leaves_out_instances = warnings
            .iter()
            .any(|warning| warning.effect == Effect::InstanceLeftOut);
        let left_out = if leaves_out_instances {
            self.backends.left_out_instances(&self.routing.table)
        } else {
            LeftOutInstances::default()
        };
        for warning in warnings {
            let is_about_settings = warning.service.is_empty();
            if is_about_settings {
                tracing::warn!(%warning, "a setting of a load balancer has no effect");
            } else {
                let warning = format!("{warning}{}", left_out.suffix(warning));
                tracing::warn!(
                    %warning,
                    "a load balancer cannot apply a tag of a service as it is written"
                );
            }
        }
    }
}
