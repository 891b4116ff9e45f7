//! One port of the proxy: what it serves, and whom it lets in.
//!
//! A `Listener` has a *virtual host* for each TLS server name that it serves, with the certificate,
//! routes and intentions of one service. When the proxy's configuration (its *plan*) changes, all
//! virtual hosts are replaced at once. Only the inbound listener, which takes calls from the mesh,
//! requires client certificates and enforces intentions.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};
use tribune_balancer::proxy::router::{Acceptor, Addresses, ConnectionHandler, Lifetime};
use tribune_base::clock::wall_ms;
use tribune_client::tls::chain;
use tribune_mesh_model::entry::MeshHttp;
use tribune_mesh_model::plan::{self, Role, Rule, SourceKind};
use tribune_mesh_rules::intention::Policy;
use tribune_sorted::SortedMap;
use tribune_state::mesh_traffic::FailureCause;

use crate::backends::Planned;
use crate::probe::responder::{self, Responder};
use crate::serving::access_log::AccessLog;
use crate::serving::normalizer::Normalizer;
use crate::serving::routing::Route;
use crate::serving::session::{Connection, Peer};
use crate::serving::traces::{TracedSession, is_traced};
use crate::tls::public::PublicTls;
use crate::tls::{
    APPLICATION_PROBE, Identity, identity_of, is_hang_up, is_missing_certificate, lifetime,
};
use crate::traffic::monitor::{Monitor, role_name};

/// How long the result of a test connection to the application is cached. Any client can ask for
/// such a test, so without the cache a client could flood the application with connections.
const PROBE_AGE_MAX: Duration = Duration::from_secs(5);
/// The timeout for a test connection from the proxy to its application. It must be shorter than the
/// timeout of `tribune why connection`, which asks for the test and would otherwise get no result.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Listener {
    pub virtual_hosts: watch::Sender<Arc<VirtualHosts>>,
    pub monitor: Arc<Monitor>,
    /// Each open connection holds a clone, so the reference count is the number of connections plus
    /// one.
    pub connections: Arc<()>,
    last_probe: Mutex<Option<Probe>>,
}

/// The result of a test connection from the proxy to its application.
#[derive(Clone, Copy)]
struct Probe {
    finished_at: Instant,
    was_accepted: bool,
}

/// The services that one listener serves under the proxy's current configuration.
pub(crate) struct VirtualHosts {
    pub role: Role,
    connections_max: u64,
    /// The address of a sidecar's application. Only the inbound listener has it.
    application: Option<String>,
    hosts: Vec<Arc<VirtualHost>>,
    /// The reason why one of the listener's configured routes had to be left out, if any was.
    pub fault: Option<String>,
}

/// One service on a listener, which a caller selects by its TLS server name.
pub(crate) struct VirtualHost {
    pub service: String,
    pub server_name: String,
    pub is_http: bool,
    pub policy: Policy,
    pub routes: Vec<Route>,
    pub normalizer: Normalizer,
    pub access_log: Option<Arc<AccessLog>>,
    /// The TLS settings, or `None` if the proxy has no certificate for the service.
    tls: Option<Arc<ServerConfig>>,
    /// The service's certificate from the mesh's CA.
    identity: Option<Arc<Identity>>,
}

impl VirtualHosts {
    /// Builds a virtual host for each service that the proxy's configuration places behind this
    /// listener.
    pub fn new(
        planned_listener: &plan::Listener,
        http: &MeshHttp,
        identities: &SortedMap<String, Arc<Identity>>,
        public_tls: Option<&PublicTls>,
        backends: &[Option<Arc<Planned>>],
        access_log: Option<Arc<AccessLog>>,
    ) -> VirtualHosts {
        let plan::Listener {
            role,
            connections_max,
            ..
        } = *planned_listener;
        let is_inbound = role == Role::Inbound;
        let rule_name = "";
        let allows = true;
        let allow_all = [Rule::for_all(rule_name, allows)];
        let mut fault = None;
        let mut hosts = Vec::with_capacity(planned_listener.sites.len());
        for site in &planned_listener.sites {
            let mut routes = Vec::new();
            for route in &site.routes {
                match Route::new(route, backends) {
                    Ok(route) => routes.push(route),
                    Err(error) => fault = Some(error.to_string()),
                }
            }

            let identity = identities.get(&site.service);
            let tls = identity
                .and_then(|identity| server_tls(identity, planned_listener, site, public_tls));

            hosts.push(Arc::new(VirtualHost {
                service: site.service.clone(),
                server_name: site.server_name.clone(),
                is_http: site.protocol.is_http(),
                policy: Policy::new(if is_inbound {
                    &site.intentions
                } else {
                    &allow_all
                }),
                routes,
                normalizer: Normalizer::new(http),
                access_log: access_log.clone(),
                tls: tls.map(Arc::new),
                identity: identity.cloned(),
            }));
        }

        let application = if is_inbound {
            application_address(planned_listener, backends)
        } else {
            None
        };
        VirtualHosts {
            role,
            connections_max,
            application,
            hosts,
            fault,
        }
    }

    /// Returns the virtual host for a TLS server name. A caller that sends no server name gets
    /// the first virtual host, provided that all virtual hosts belong to the same service.
    pub fn find(&self, server_name: &str) -> Option<&Arc<VirtualHost>> {
        // A client's TLS server name ends with the mesh's trust domain, which `host.server_name`
        // lacks. So compare it as a prefix.
        let named = self
            .hosts
            .iter()
            .find(|host| server_name.starts_with(&host.server_name));
        if named.is_some() || !server_name.is_empty() {
            return named;
        }
        let first = self.hosts.first()?;
        let has_one_service = self.hosts.iter().all(|host| host.service == first.service);
        has_one_service.then_some(first)
    }

    /// Returns one of the virtual hosts that serve `service`, for looking up the service's
    /// intentions. Any of them will do, because they all have the same intentions.
    pub fn of_service(&self, service: &str) -> Option<&Arc<VirtualHost>> {
        self.hosts
            .iter()
            .find(|virtual_host| virtual_host.service == service)
    }
}

/// Builds the TLS settings with which a listener serves one of its sites. Returns `None` only if
/// the crypto provider supports none of the TLS versions.
fn server_tls(
    identity: &Arc<Identity>,
    planned_listener: &plan::Listener,
    site: &plan::Site,
    public_tls: Option<&PublicTls>,
) -> Option<ServerConfig> {
    let role = planned_listener.role;
    let is_mutual = role == Role::Inbound;
    let mut tls = identity
        .server(is_mutual, planned_listener.needs_tls13)
        .ok()?;
    if role == Role::TlsIngress
        && let Some(public_tls) = public_tls
    {
        public_tls.add_to(&mut tls);
    }
    if site.offers_http2(role) {
        tls.alpn_protocols = tribune_balancer::proxy::http_protocols();
    }
    Some(tls)
}

/// Returns the address of the local application behind a sidecar's inbound listener. That
/// listener's routes forward to the application by a fixed address instead of a service name, so
/// this returns the first such address.
fn application_address(
    planned_listener: &plan::Listener,
    backends: &[Option<Arc<Planned>>],
) -> Option<String> {
    let routes = planned_listener.sites.iter().flat_map(|site| &site.routes);
    let splits = routes.flat_map(|route| &route.splits);
    splits
        .flat_map(|split| &split.targets)
        .filter_map(|position| Some(&backends.get(*position)?.as_ref()?.target.source))
        .find(|source| source.kind == SourceKind::Address)
        .map(|source| source.name.clone())
}

impl Listener {
    pub fn new(virtual_hosts: Arc<VirtualHosts>, monitor: Arc<Monitor>) -> Arc<Listener> {
        Arc::new(Listener {
            virtual_hosts: watch::Sender::new(virtual_hosts),
            monitor,
            connections: Arc::default(),
            last_probe: Mutex::default(),
        })
    }

    /// True if `connections_max` connections are open. A limit of 0 means that there is no limit.
    fn is_at_limit(&self, connections_max: u64) -> bool {
        let open_connections = Arc::strong_count(&self.connections) as u64 - 1;
        connections_max > 0 && open_connections >= connections_max
    }

    /// Counts a TCP connection that is refused because the listener is at its connection limit.
    fn count_at_limit(&self, virtual_host: &VirtualHost, caller: &str) {
        let counters = self
            .monitor
            .counters(Role::Inbound, &virtual_host.service, caller);
        let is_http = false;
        let is_allowed = virtual_host.policy.of(caller).allows_connection(is_http);
        counters.add_request(is_allowed);
        // A denied connection is no error, because it would have been refused even without the
        // connection limit.
        if is_allowed {
            counters.add_error();
            counters.note_cause(FailureCause::AtLimit);
        }
    }

    /// Describes the listener for log lines and fault reports.
    pub fn purpose(&self) -> String {
        let virtual_hosts = self.virtual_hosts.borrow();
        match (virtual_hosts.role, virtual_hosts.hosts.first()) {
            (Role::Upstream, Some(virtual_host)) => format!("upstream {}", virtual_host.service),
            (role, _) => role_name(role).to_owned(),
        }
    }
}

/// True if a socket can be bound to `ip`, which works only for the addresses of this machine.
fn is_of_this_machine(ip: IpAddr) -> bool {
    let any_port = 0;
    UdpSocket::bind((ip, any_port)).is_ok()
}

impl Acceptor for Listener {
    fn has_tls(&self) -> bool {
        matches!(
            self.virtual_hosts.borrow().role,
            Role::Inbound | Role::TlsIngress
        )
    }

    fn tls(&self, server_name: &str) -> Option<Arc<ServerConfig>> {
        let virtual_hosts = self.virtual_hosts.borrow();
        let Some(virtual_host) = virtual_hosts.find(server_name) else {
            let proxy = &self.monitor.proxy;
            tracing::debug!(
                proxy,
                server_name,
                "the proxy does not serve this TLS server name"
            );
            return None;
        };
        let usual = virtual_host.tls.as_ref()?;
        if virtual_hosts.role == Role::Inbound {
            Some(responder::tls_for(server_name, usual))
        } else {
            Some(usual.clone())
        }
    }

    /// Lets a client test whether the application behind this sidecar is running, as `tribune why
    /// connection` does. The client sends `APPLICATION_PROBE` as its TLS server name, and the
    /// handshake then proceeds only if the application accepts a TCP connection.
    fn precondition(&self, server_name: &str) -> Option<Pin<Box<dyn Future<Output = bool> + '_>>> {
        if server_name != APPLICATION_PROBE {
            return None;
        }
        let address = self.virtual_hosts.borrow().application.clone()?;
        Some(Box::pin(async move {
            let mut last_probe = self.last_probe.lock().await;
            if let Some(probe) = *last_probe
                && probe.finished_at.elapsed() < PROBE_AGE_MAX
            {
                return probe.was_accepted;
            }
            let connected = timeout(PROBE_TIME_MAX, TcpStream::connect(address)).await;
            let was_accepted = matches!(connected, Ok(Ok(_)));
            *last_probe = Some(Probe {
                finished_at: Instant::now(),
                was_accepted,
            });
            was_accepted
        }))
    }

    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<ConnectionHandler> {
        let virtual_hosts = self.virtual_hosts.borrow().clone();
        let ip = addresses.client.ip().to_canonical();
        let proxy = &self.monitor.proxy;
        let client = addresses.client;
        let refuse = |reason: &str| {
            tracing::debug!(proxy, %client, reason, "the proxy refused a connection");
            self.monitor
                .warn("refused a connection", &ip.to_string(), reason);
            None
        };
        let tls = match tls {
            Ok(tls) => tls,
            // Health checks and `tribune why connection` connect and hang up, which is not worth a
            // warning.
            Err(error) if is_hang_up(&error) => return None,
            Err(error) if is_missing_certificate(&error) => {
                return refuse("the caller has no certificate");
            }
            Err(error) => return refuse(&format!("the TLS handshake failed: {error}")),
        };
        let caller = tls.and_then(|tls| identity_of(tls.peer_certificates()?.first()?));
        // A caller from the mesh must have a certificate that names a service. Other listeners ask
        // for no certificate, so an identity there is unexpected, and is refused too.
        let needs_identity = virtual_hosts.role == Role::Inbound;
        let has_identity = caller.is_some();
        if has_identity != needs_identity {
            return None;
        }
        if virtual_hosts.role == Role::ExposedCheck && !is_of_this_machine(ip) {
            return refuse("the path of a check is open only to this machine");
        }
        let server_name = tls.and_then(ServerConnection::server_name);
        let virtual_host = virtual_hosts.find(server_name.unwrap_or_default())?;
        if self.is_at_limit(virtual_hosts.connections_max) {
            // This connection is about to be refused. For a TCP service, add it to the traffic
            // statistics, in which each connection counts as one call. For an HTTP service the
            // statistics count requests, and none has arrived yet.
            if !virtual_host.is_http
                && let Some(caller) = caller
            {
                self.count_at_limit(virtual_host, &caller.service);
            }
            return refuse("the service has reached MaxInboundConnections");
        }

        let role = virtual_hosts.role;
        tracing::debug!(
            proxy,
            %client,
            listener = %addresses.local,
            role = role_name(role),
            service = virtual_host.service,
            is_http = virtual_host.is_http,
            tls = tls.and_then(|tls| tls.protocol_version()?.as_str()),
            server_name,
            caller = caller.as_ref().map(|caller| &caller.service),
            "the proxy accepted a connection"
        );
        if tls.is_some_and(responder::is_probe) {
            let responder = Responder::new(virtual_host.clone(), caller?.service);
            return Some(ConnectionHandler::Http(Rc::new(responder)));
        }
        let peer = Peer {
            addresses,
            identity: caller,
        };
        let connection = Rc::new(Connection::new(&self, role, virtual_host, peer));
        if !virtual_host.is_http {
            return Some(ConnectionHandler::Tcp(connection));
        }
        if let Some(recorder) = &self.monitor.recorder
            && is_traced(role)
        {
            return Some(ConnectionHandler::Http(Rc::new(TracedSession {
                inner: connection,
                recorder: recorder.clone(),
                role,
                client: ip,
                service: virtual_host.service.clone(),
            })));
        }
        Some(ConnectionHandler::Http(connection))
    }

    fn lifetime(&self, tls: &ServerConnection) -> Option<Lifetime> {
        // A client without a certificate, such as that of an ingress gateway, is not part of the
        // mesh. Return `None` for it, which puts no time limit on its connection.
        let peer_chain = tls.peer_certificates()?;
        let virtual_hosts = self.virtual_hosts.borrow();
        let virtual_host = virtual_hosts.find(tls.server_name().unwrap_or_default());
        let Some(own_identity) = virtual_host.and_then(|host| host.identity.as_ref()) else {
            // The plan has no certificate for this server name, so end the connection at once.
            return Some(lifetime::already_over());
        };
        let handshake = own_identity.handshake(peer_chain, chain::Role::Client);
        Some(handshake.lifetime(wall_ms()))
    }
}

#[cfg(test)]
mod tests {
    use tribune_mesh_model::entry::HttpMatch;

    use super::*;

    fn virtual_hosts(routes: Vec<plan::Route>) -> VirtualHosts {
        let sites = vec![plan::Site {
            routes,
            ..plan::Site::default()
        }];
        let planned_listener = plan::Listener {
            sites,
            ..plan::Listener::default()
        };
        VirtualHosts::new(
            &planned_listener,
            &MeshHttp::default(),
            &SortedMap::new(),
            None,
            &[],
            None,
        )
    }

    #[test]
    fn a_route_that_cannot_be_compiled_is_a_fault() {
        let condition = HttpMatch {
            path_regex: "(".into(),
            ..HttpMatch::default()
        };
        let route = plan::Route {
            condition,
            service: "db".into(),
            ..plan::Route::default()
        };
        assert!(
            virtual_hosts(vec![route])
                .fault
                .unwrap()
                .starts_with(r#"a route of "db" is left out"#)
        );
        assert_eq!(virtual_hosts(vec![plan::Route::default()]).fault, None);
    }

    #[tokio::test]
    async fn many_probes_cause_one_connection_to_the_application() {
        let application = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = application.local_addr().unwrap().to_string();
        let virtual_hosts = VirtualHosts {
            application: Some(address),
            ..virtual_hosts(Vec::new())
        };
        let listener = Listener::new(virtual_hosts.into(), Monitor::new("db-proxy").into());
        for _ in 0..10 {
            assert!(listener.precondition(APPLICATION_PROBE).unwrap().await);
        }
        application.set_nonblocking(true).unwrap();
        assert_eq!(application.incoming().map_while(Result::ok).count(), 1);

        *listener.last_probe.lock().await = Some(Probe {
            finished_at: Instant::now() - PROBE_AGE_MAX,
            was_accepted: false,
        });
        assert!(listener.precondition(APPLICATION_PROBE).unwrap().await);
    }
}
