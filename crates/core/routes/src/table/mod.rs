//! All routes of a balancer, from its settings and from the catalog. A clone is cheap and never
//! changes, so one task changes its own table and hands clones to the threads that serve requests.
//! Invariant: the routes depend on the settings and the registrations, not on the order of changes.

mod bypasses;
mod claims;
mod conflicts;
mod cookies;
mod entry;
mod faults;
mod footprint;
mod hosts;
mod https_hosts;
mod index;
mod listener_steps;
mod maps;
mod memory;
mod names;
mod resolve;
mod service;
mod summary;
mod usage;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use tribune_balancer_core::matcher::{host, path};
use tribune_sorted::{SortedMap, SortedSet};

use self::conflicts::{Candidate, MatchKey};
pub use self::entry::{Entry, RouteId, TlsHost, is_dns_name};
pub use self::index::Index;
pub use self::listener_steps::ListenerSteps;
pub use self::maps::FixedHashMap;
use self::maps::{ArcMap, OrdMap};
use self::memory::Demands;
use self::names::Names;
use self::resolve::{Inputs, Resolved, WithdrawnVersions};
use self::service::Service;
pub use self::service::{Health, Registration};
pub use self::summary::Summary;
use self::usage::{Usage, is_tls_for_any_listener};
use crate::model::{
    BackendKey, Connection, Redirect, Request, Route, Step, Warning, challenge_token,
};
use crate::settings::Settings;

#[derive(Clone)]
pub struct Table {
    settings: Arc<Settings>,
    services: ArcMap<String, Service>,
    names: Names,
    /// Only for the services whose versions define names in different ways.
    withdrawn: ArcMap<String, WithdrawnVersions>,
    /// By service. The routes of the settings are under [`OPERATOR`].
    resolved: ArcMap<String, Resolved>,
    groups: OrdMap<Arc<MatchKey>, Group>,
    http: Index,
    tcp: Index,
    listener_steps: Vec<Arc<ListenerSteps>>,
    usage: Usage,
    demands: Demands,
    summary: Arc<OnceLock<Summary>>,
    last_id: u64,
}

/// The services that declare routes for exactly the same requests, and their merged route.
#[derive(Clone, Default)]
struct Group {
    services: Arc<SortedSet<String>>,
    entry: Option<Arc<Entry>>,
    warnings: Arc<SortedSet<Warning>>,
}

/// The route that one interpretation of a request's path leads to. Applications can interpret the
/// same path in several ways. Two routes that behave the same count as equal.
struct Choice<'a>(Option<&'a Arc<Entry>>);

/// What one change of a table has done. A route that changes is removed and added.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    pub routes_added: Vec<Arc<Entry>>,
    pub routes_removed: Vec<Arc<Entry>>,
    pub backends_removed: Vec<BackendKey>,
    /// The services that were resolved again, so that their instances may have other backends.
    pub services_resolved: BTreeSet<String>,
    /// The hosts that newly need a certificate, or whose `TlsHost` settings have changed.
    pub tls_hosts_set: Vec<TlsHost>,
    pub tls_hosts_removed: Vec<String>,
    /// The warnings that the table did not have before this change.
    pub warnings: Vec<Warning>,
}

#[derive(Debug)]
pub struct Found<'a> {
    pub entry: &'a Arc<Entry>,
    /// What the instance gets instead of the request's path, if it could misread that.
    pub path: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    #[error("no route matches the request")]
    NoRoute,
    #[error("an instance might read the path as that of another route")]
    Ambiguous,
}

impl Table {
    pub fn new(settings: Arc<Settings>) -> (Table, Changes) {
        let mut table = Table {
            settings: settings.clone(),
            services: ArcMap::default(),
            names: Names::default(),
            withdrawn: ArcMap::default(),
            resolved: ArcMap::default(),
            groups: OrdMap::new(),
            http: Index::default(),
            tcp: Index::default(),
            listener_steps: Vec::new(),
            usage: Usage::default(),
            demands: Demands::default(),
            summary: Arc::default(),
            last_id: 0,
        };
        let changes = table.set_settings(settings);
        (table, changes)
    }

    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Reads all tags again. A route that stays the same keeps its entry.
    pub fn set_settings(&mut self, settings: Arc<Settings>) -> Changes {
        self.settings = settings;
        let mut stale = BTreeSet::new();
        stale.insert(OPERATOR.to_owned());
        let mut changes = Changes::default();
        for (name, old) in self.services.clone().iter() {
            let new = self.read_service(name, &old.registrations(), None);
            self.replace_service(name, new, &mut changes.warnings);
            stale.insert(name.clone());
        }
        let groups = self.groups.keys().cloned().collect();
        let new = ListenerSteps::update(&self.listener_steps, &self.settings);
        let old = std::mem::replace(&mut self.listener_steps, new);
        // Count the new steps before removing the old ones, so that a backend that stays in use is
        // never reported as removed.
        self.usage.add_listener_steps(&self.listener_steps);
        let mut changes = self.refresh(&stale, groups, changes);
        self.usage.remove_listener_steps(&old, &mut changes);
        changes
    }

    pub fn all_listener_steps(&self) -> &[Arc<ListenerSteps>] {
        &self.listener_steps
    }

    /// Returns the steps of the named listener's middlewares, if it has any.
    pub fn listener_steps(&self, listener: &str) -> Option<&Arc<ListenerSteps>> {
        let mut all = self.listener_steps.iter();
        all.find(|own| own.listener == listener)
    }

    /// Returns the steps that traffic passes: first its listener's, and then its route's.
    pub fn steps<'a>(
        &'a self,
        listener: &str,
        route: &'a Route,
    ) -> impl Iterator<Item = &'a Step> + use<'a> {
        let of_listener = self.listener_steps(listener).into_iter();
        of_listener.flat_map(|own| &own.steps).chain(&route.steps)
    }

    /// Takes all instances of a service, whatever their health; none if the service is gone.
    pub fn set_service(&mut self, name: &str, instances: &[Registration<'_>]) -> Changes {
        if name == OPERATOR {
            return Changes::default();
        }
        let old = self.services.get(name);
        let new = self.read_service(name, instances, old);
        let mut changes = Changes::default();
        let stale = self.replace_service(name, new, &mut changes.warnings);
        self.refresh(&stale, SortedSet::new(), changes)
    }

    /// Keeps the routes of a service, but stops counting its instances as passing, as if all their
    /// agents were unreachable.
    pub fn set_down(&mut self, name: &str) -> Changes {
        let Some(service) = self.services.get_shared(name) else {
            return Changes::default();
        };
        let mut instances = service.registrations();
        for instance in &mut instances {
            instance.health = instance.health.max(Health::Unchecked);
        }
        self.set_service(name, &instances)
    }

    /// Finds the route of a request. The usual case allocates no memory: the route works, and the
    /// path can be interpreted in only one way.
    ///
    /// # Errors
    /// If no route, or more than one, is for the request.
    pub fn lookup(&self, request: &Request<'_>) -> Result<Found<'_>, LookupError> {
        let find = |path: &str| {
            let request = Request { path, ..*request };
            Choice(conflicts::find(&self.http, &request, |entry| {
                entry.route.matches(&request)
            }))
        };
        let sent = request.path;
        let (Choice(entry), path) = match path::normalized(sent) {
            Cow::Owned(normal) if self.http.tests_path(request.host) => {
                path::in_all_readings(&normal, find).ok_or(LookupError::Ambiguous)?;
                let choice = find(&path::canonical(&normal));
                let may_stay = normal == sent || !path::has_dots(sent) && find(sent) == choice;
                (choice, (!may_stay).then_some(normal))
            }
            _ => (find(sent), None),
        };
        Ok(Found {
            entry: entry.ok_or(LookupError::NoRoute)?,
            path,
        })
    }

    /// The redirect that comes before all routes. It spares an ACME challenge that a route takes,
    /// since an instance may order its own certificate.
    pub fn https_redirect(&self, request: &Request<'_>) -> Option<Redirect> {
        let redirect = self.settings.https_redirect(request.listener)?;
        let is_spared = challenge_token(request.path).is_some() && self.lookup(request).is_ok();
        (!is_spared).then_some(redirect)
    }

    /// Finds the route that takes a whole connection. On a listener for HTTPS, the operator's
    /// routes come before tags. Within each, a route for requests that names the host comes before
    /// a TCP route that does not. Traefik's routers for HTTPS come before any TCP route from tags.
    pub fn lookup_tcp(&self, connection: Connection<'_>) -> Option<&Arc<Entry>> {
        let listener = self.settings.listener(connection.listener)?;
        let request = Request::from(connection);
        // Tags that name no listener must not make the clients of a plain route wait.
        let has_plain_route = listener.is_tcp
            && connection.server_name.is_some()
            && self
                .lookup_tcp(Connection {
                    server_name: None,
                    ..connection
                })
                .is_some();
        let takes = |entry: &Entry| {
            listener.carries(entry.route.transport)
                && entry.route.matches(&request)
                && !(has_plain_route && is_tls_for_any_listener(&entry.route))
                && (listener.is_tcp || !self.yields_to_requests(entry, &request))
        };
        conflicts::find(&self.tcp, &request, takes)
    }

    /// True if a TCP route on this listener waits for the client to start with TLS.
    pub fn has_tls_routes(&self, listener: &str) -> bool {
        self.usage.has_tls_routes(listener)
    }

    /// True if this listener has a TCP route for TLS, not counting routes from tags that name no
    /// listener. A connection then waits for a TLS handshake even if a plain TCP route matches it.
    pub fn has_own_tls_routes(&self, listener: &str) -> bool {
        self.usage.has_own_tls_routes(listener)
    }

    /// The backends that an instance with these tags belongs to. There are none if the instance is
    /// left out, or if the table does not know it.
    pub fn declared_backends(&self, service: &str, tags: &[String]) -> &[BackendKey] {
        match (self.services.get(service), self.resolved.get(service)) {
            (Some(service), Some(resolved)) => resolved.backends(service, tags),
            _ => &[],
        }
    }

    /// The tags of a service's instances that are left out, each with the warnings that say why.
    pub fn left_out_tags(&self, service: &str) -> SortedMap<&[String], &[Warning]> {
        match (self.services.get(service), self.resolved.get(service)) {
            (Some(service), Some(resolved)) => resolved.left_out_tags(service),
            _ => SortedMap::new(),
        }
    }

    pub fn backends(&self) -> impl Iterator<Item = &BackendKey> {
        self.usage.backends()
    }

    /// The name is in lower case, and may be a pattern such as `*.example.org`.
    pub fn tls_host(&self, name: &str) -> Option<TlsHost> {
        self.usage.tls_host(name)
    }

    /// True if the handshake for a name must ask for a certificate, since a route may need one.
    pub fn asks_client_certificate(&self, server_name: &str) -> bool {
        self.settings.tls.asks_every_client
            || self
                .usage
                .asks_client_certificate(&host::name(server_name).to_ascii_lowercase())
    }

    /// True if all routes for this host refuse TLS 1.2. The handshake can then refuse it.
    pub fn needs_tls13(&self, server_name: &str) -> bool {
        self.usage.needs_tls13(server_name)
    }

    pub fn tls_hosts(&self) -> impl Iterator<Item = TlsHost> {
        self.usage.tls_hosts()
    }

    /// Returns the hosts that routes name and serve over plain HTTP, without a redirect to HTTPS.
    /// This visits every route, and may return a host more than once.
    pub fn plain_http_hosts(&self) -> impl Iterator<Item = &str> {
        self.entries()
            .map(|entry| &entry.route)
            .filter(|route| self.serves_plain_http(route))
            .flat_map(|route| route.condition.named_hosts())
            .map(host::name)
    }

    fn serves_plain_http(&self, route: &Route) -> bool {
        if route.has_redirect_to_https() {
            return false;
        }
        self.settings
            .listeners
            .iter()
            .filter(|listener| !listener.is_tcp && !listener.has_tls)
            .filter(|listener| !self.redirects_to_https(&listener.name))
            .any(|listener| route.is_on(&listener.name) && listener.carries(route.transport))
    }

    /// True if the named listener redirects the requests of all its routes to HTTPS.
    fn redirects_to_https(&self, listener: &str) -> bool {
        let own = self.listener_steps(listener).into_iter();
        let mut steps = own.flat_map(|own| &own.steps);
        self.settings.https_redirect(listener).is_some()
            || steps.any(|step| step.redirect_to_https().is_some())
    }

    /// True if it has no route, and keeps nothing for earlier ones.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.http.is_empty() && self.tcp.is_empty()
    }

    pub fn http_index(&self) -> &Index {
        &self.http
    }

    /// In no particular order.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.groups
            .values()
            .filter_map(|group| group.entry.as_ref())
    }

    /// The first call after a change takes time in proportion to the size of the table.
    pub fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| Summary::of(self))
    }

    /// Sorted by service.
    pub fn warnings(&self) -> &[Warning] {
        &self.summary().warnings
    }

    /// True if a TCP route leaves a connection to the routes for requests.
    fn yields_to_requests(&self, tcp: &Entry, request: &Request<'_>) -> bool {
        let name = host::name(request.host).to_ascii_lowercase();
        let https = self.usage.https_routes(request.listener, &name);
        let names_host = || {
            tcp.route.condition.named_hosts().contains(&name.as_str())
                && !tcp.route.tls.implied_hosts.contains(&name)
        };
        if tcp.route.origin.service().is_none() {
            return https.of_operator > 0 && !names_host();
        }
        let request = Request {
            path: "/",
            ..*request
        };
        let is_healthy = |http: &Entry| !http.is_down() && http.route.matches(&request);
        https.of_operator > 0
            || self
                .usage
                .https_hosts
                .is_reserved_for_http(&tcp.route, request.listener, &name)
            || https.all > 0 && !names_host()
            || https.all > 0 && tcp.is_down() && self.http.find(&name, "/", is_healthy).is_some()
    }

    fn read_service(
        &self,
        name: &str,
        instances: &[Registration<'_>],
        old: Option<&Service>,
    ) -> Service {
        Service::read(
            name,
            instances,
            &self.settings,
            self.demands.allowance_bytes(),
            old,
        )
    }

    /// Returns the services whose routes must be resolved again.
    fn replace_service(
        &mut self,
        name: &str,
        new: Service,
        warnings: &mut Vec<Warning>,
    ) -> BTreeSet<String> {
        let new = Arc::new(new);
        let old = if new.is_gone() {
            self.services.remove(name)
        } else {
            self.services.insert(name.to_owned(), new.clone())
        };
        let old = old.unwrap_or_default();
        if old.declares_the_same(&new) {
            return BTreeSet::new();
        }
        let mut stale = self
            .names
            .redefine(name, &old, &new, &self.settings.tags, warnings);
        stale.insert(name.to_owned());
        stale
    }

    fn refresh(
        &mut self,
        stale: &BTreeSet<String>,
        mut keys: SortedSet<Arc<MatchKey>>,
        mut changes: Changes,
    ) -> Changes {
        if !stale.is_empty() {
            self.summary = Arc::default();
        }
        self.resolve_all(stale, &mut keys, &mut changes);
        // A change concerns the services that need more than the smaller of the two allowances.
        while self.demands.raise() {
            let old_bytes = self.demands.allowance_bytes() / 2;
            self.reread_services_above(old_bytes, &mut keys, &mut changes);
        }
        while self.demands.lower() {
            let new_bytes = self.demands.allowance_bytes();
            self.reread_services_above(new_bytes, &mut keys, &mut changes);
        }
        for key in keys {
            self.merge(key, &mut changes);
        }
        for entry in &changes.routes_removed {
            self.index_of(entry).remove(entry);
        }
        for entry in &changes.routes_added {
            self.index_of(entry).insert(entry);
        }
        self.usage.count(&mut changes);
        changes
    }

    /// Reads the tags again of each service whose demand is above this many bytes.
    fn reread_services_above(
        &mut self,
        bytes: usize,
        keys: &mut SortedSet<Arc<MatchKey>>,
        changes: &mut Changes,
    ) {
        let larger: Vec<String> = (self.resolved.iter())
            .filter(|(_, resolved)| resolved.demand_bytes > bytes)
            .map(|(name, _)| name.clone())
            .collect();
        for name in larger {
            let Some(old) = self.services.get_shared(name.as_str()) else {
                continue;
            };
            let new = self.read_service(&name, &old.registrations(), Some(&old));
            let mut stale = self.replace_service(&name, new, &mut changes.warnings);
            stale.insert(name);
            self.resolve_all(&stale, keys, changes);
            self.summary = Arc::default();
        }
    }

    /// Resolves these services, and the ones that borrow a name which they withdraw or restore.
    fn resolve_all(
        &mut self,
        stale: &BTreeSet<String>,
        keys: &mut SortedSet<Arc<MatchKey>>,
        changes: &mut Changes,
    ) {
        let mut affected = stale.clone();
        for name in stale {
            affected.extend(self.update_withdrawn(name));
        }
        for name in &affected {
            self.resolve(name, keys, changes);
        }
    }

    /// Returns the services that borrow a name whose definition has changed.
    fn update_withdrawn(&mut self, name: &str) -> BTreeSet<String> {
        let withdrawn = self
            .inputs(name)
            .and_then(WithdrawnVersions::of)
            .map(Arc::new);
        match &withdrawn {
            Some(withdrawn) => self.withdrawn.insert(name.to_owned(), withdrawn.clone()),
            None => self.withdrawn.remove(name),
        };
        let withdrawn = withdrawn.unwrap_or_default();
        let service = self.services.get_shared(name).unwrap_or_default();
        self.names
            .leave_out(name, &service, &withdrawn.positions, &self.settings.tags)
    }

    fn inputs<'a>(&'a self, name: &'a str) -> Option<Inputs<'a>> {
        Some(Inputs {
            name,
            service: self.services.get(name)?,
            settings: &self.settings,
            names: &self.names,
            allowance_bytes: self.demands.allowance_bytes(),
        })
    }

    /// Adds the keys whose routes have changed, and the new warnings.
    fn resolve(&mut self, name: &str, keys: &mut SortedSet<Arc<MatchKey>>, changes: &mut Changes) {
        let withdrawn = self.withdrawn.get_shared(name).unwrap_or_default();
        let new = Arc::new(match self.inputs(name) {
            Some(inputs) => Resolved::of_service(inputs, &withdrawn),
            None if name == OPERATOR => Resolved::of_settings(&self.settings),
            None => Resolved::default(),
        });
        let old = if new.is_empty() {
            self.resolved.remove(name)
        } else {
            self.resolved.insert(name.to_owned(), new.clone())
        };
        let old = old.unwrap_or_default();
        self.names
            .set_uses(name, &old.foreign_names, &new.foreign_names);
        self.demands.replace(old.demand_bytes, new.demand_bytes);
        changes.services_resolved.insert(name.to_owned());
        changes.add_new_warnings(&new.warnings, &old.warnings);
        let added = new
            .routes
            .keys()
            .filter(|key| !old.routes.contains_key(*key));
        for key in old.routes.keys().chain(added) {
            let routes = new.routes.get(key);
            if old.routes.get(key) == routes {
                continue;
            }
            let services = Arc::make_mut(&mut self.groups.entry(key.clone()).or_default().services);
            if routes.is_some() {
                services.insert(name.to_owned());
            } else {
                services.remove(name);
            }
            keys.insert(key.clone());
        }
    }

    fn merge(&mut self, key: Arc<MatchKey>, changes: &mut Changes) {
        let Some(mut group) = self.groups.remove(&key) else {
            return;
        };
        let routes: Vec<&Candidate> = (group.services.iter())
            .filter_map(|name| self.resolved.get(name.as_str())?.routes.get(&key))
            .collect();
        let mut warnings = SortedSet::new();
        let Some(merged) = conflicts::merge_services(&routes, &mut warnings) else {
            changes.routes_removed.extend(group.entry);
            return;
        };
        let new = Entry::new(RouteId(self.last_id + 1), merged, &self.settings);
        if !group.entry.as_ref().is_some_and(|old| old.is_like(&new)) {
            self.last_id += 1;
            let new = Arc::new(new);
            changes.routes_added.push(new.clone());
            changes.routes_removed.extend(group.entry.replace(new));
        }
        changes.add_new_warnings(&warnings, &group.warnings);
        group.warnings = Arc::new(warnings);
        self.groups.insert(key, group);
    }

    fn index_of(&mut self, entry: &Entry) -> &mut Index {
        if entry.route.transport.is_tcp() {
            &mut self.tcp
        } else {
            &mut self.http
        }
    }
}

impl PartialEq for Choice<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self.0, other.0) {
            (Some(one), Some(other)) => one.id == other.id || one.route.does_the_same(&other.route),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

impl Changes {
    /// True if no route has changed, and there is no new warning.
    pub fn is_empty(&self) -> bool {
        self.routes_added.is_empty() && self.routes_removed.is_empty() && self.warnings.is_empty()
    }

    fn add_new_warnings(&mut self, now: &SortedSet<Warning>, before: &SortedSet<Warning>) {
        self.warnings.extend(
            now.iter()
                .filter(|warning| !before.contains(*warning))
                .cloned(),
        );
    }
}

/// No service has an empty name.
const OPERATOR: &str = "";
