//! One port of the proxy: what it serves, and whom it lets in.

use std::io;
use std::net::UdpSocket;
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
use tribune_state::connect::FailureCause;

use crate::access_log::AccessLog;
use crate::backends::Planned;
use crate::lifetime;
use crate::monitor::Monitor;
use crate::normalizer::Normalizer;
use crate::public_tls::PublicTls;
use crate::routing::Route;
use crate::session::{Connection, Peer};
use crate::tls::{APPLICATION_PROBE, Identity, identity_of, is_hang_up, is_missing_certificate};
use crate::traces::{TracedSession, is_traced};

/// How long the result of a test connection to the application is cached. Any client can ask for
/// such a test, so without the cache a client could flood the application with connections.
const PROBE_AGE_MAX: Duration = Duration::from_secs(5);
/// The timeout for a test connection to the application. `tribune why connection` triggers the test
/// with a TLS handshake, and must get the result before it gives up on that handshake, so this
/// timeout is the shorter one.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Listener {
    pub virtual_hosts: watch::Sender<Arc<VirtualHosts>>,
    pub monitor: Arc<Monitor>,
    /// Each open connection holds a clone, so the reference count is the number of connections plus
    /// one.
    pub connections: Arc<()>,
    /// When the proxy last opened a test connection to its application, and whether the application
    /// accepted it.
    last_probe: Mutex<Option<(Instant, bool)>>,
}

/// The services that one listener serves under the proxy's current configuration.
pub(crate) struct VirtualHosts {
    pub role: Role,
    connections_max: u64,
    /// The address of a sidecar's application. Only the inbound listener has it.
    application: Option<String>,
    all: Vec<Arc<VirtualHost>>,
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
    identity: Option<Arc<Identity>>,
}

impl VirtualHosts {
    pub fn new(
        planned: &plan::Listener,
        http: &MeshHttp,
        identities: &SortedMap<String, Arc<Identity>>,
        public_tls: Option<&PublicTls>,
        backends: &[Option<Arc<Planned>>],
        access_log: Option<Arc<AccessLog>>,
    ) -> VirtualHosts {
        let plan::Listener {
            role,
            connections_max,
            needs_tls13,
            ..
        } = *planned;
        let is_mutual = role == Role::Inbound;
        let allow_all = [Rule::for_all("", true)];
        let mut fault = None;
        let mut all = Vec::with_capacity(planned.sites.len());
        for virtual_host in &planned.sites {
            let mut routes = Vec::new();
            for route in &virtual_host.routes {
                match Route::new(route, backends) {
                    Ok(route) => routes.push(route),
                    Err(error) => fault = Some(error.to_string()),
                }
            }

            let identity = identities.get(&virtual_host.service);
            let mut tls =
                identity.and_then(|identity| identity.server(is_mutual, needs_tls13).ok());
            if let (Role::TlsIngress, Some(public), Some(tls)) = (role, public_tls, &mut tls) {
                public.add_to(tls);
            }
            if let Some(tls) = &mut tls
                && virtual_host.offers_http2(role)
            {
                tls.alpn_protocols = tribune_balancer::proxy::http_protocols();
            }

            all.push(Arc::new(VirtualHost {
                service: virtual_host.service.clone(),
                server_name: virtual_host.server_name.clone(),
                is_http: virtual_host.protocol.is_http(),
                policy: Policy::new(if is_mutual {
                    &virtual_host.intentions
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

        let application = if is_mutual {
            application_address(planned, backends)
        } else {
            None
        };
        VirtualHosts {
            role,
            connections_max,
            application,
            all,
            fault,
        }
    }

    /// Returns the virtual host for a TLS server name. A caller that sends no server name gets
    /// the first virtual host, provided that all virtual hosts belong to the same service.
    pub fn find(&self, server_name: &str) -> Option<&Arc<VirtualHost>> {
        let is_only = |first: &&Arc<VirtualHost>| {
            server_name.is_empty()
                && self
                    .all
                    .iter()
                    .all(|virtual_host| virtual_host.service == first.service)
        };
        self.all
            .iter()
            .find(|virtual_host| server_name.starts_with(&virtual_host.server_name))
            .or(self.all.first().filter(is_only))
    }

    /// Returns any virtual host of a service. They all have the same intentions.
    pub fn of_service(&self, service: &str) -> Option<&Arc<VirtualHost>> {
        self.all
            .iter()
            .find(|virtual_host| virtual_host.service == service)
    }
}

/// Returns the first target of a listener's routes that is a fixed address rather than a service.
fn application_address(
    planned: &plan::Listener,
    backends: &[Option<Arc<Planned>>],
) -> Option<String> {
    let routes = planned
        .sites
        .iter()
        .flat_map(|virtual_host| &virtual_host.routes);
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

    /// Counts a TCP connection that is refused because the listener is at its connection limit.
    fn count_at_limit(&self, virtual_host: &VirtualHost, caller: &str) {
        let counters = self
            .monitor
            .counters(Role::Inbound, &virtual_host.service, caller);
        let is_allowed = virtual_host.policy.of(caller).allows_connection(false);
        counters.add_request(is_allowed);
        if is_allowed {
            counters.add_error();
            counters.note_cause(FailureCause::AtLimit);
        }
    }

    /// Describes the listener for log lines and fault reports.
    pub fn purpose(&self) -> String {
        let virtual_hosts = self.virtual_hosts.borrow();
        match (virtual_hosts.role, virtual_hosts.all.first()) {
            (Role::Upstream, Some(virtual_host)) => format!("upstream {}", virtual_host.service),
            (role, _) => role_name(role).to_owned(),
        }
    }
}

pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Inbound => "inbound",
        Role::Upstream => "upstream",
        Role::Ingress | Role::TlsIngress => "ingress",
        Role::ExposedPath | Role::ExposedCheck => "exposed",
        Role::Metrics => "metrics",
    }
}

impl Acceptor for Listener {
    fn has_tls(&self) -> bool {
        matches!(
            self.virtual_hosts.borrow().role,
            Role::Inbound | Role::TlsIngress
        )
    }

    fn tls(&self, server_name: &str) -> Option<Arc<ServerConfig>> {
        self.virtual_hosts.borrow().find(server_name)?.tls.clone()
    }

    fn precondition(&self, server_name: &str) -> Option<Pin<Box<dyn Future<Output = bool> + '_>>> {
        if server_name != APPLICATION_PROBE {
            return None;
        }
        let address = self.virtual_hosts.borrow().application.clone()?;
        Some(Box::pin(async move {
            let mut last = self.last_probe.lock().await;
            if let Some((_, accepts)) = last.filter(|(at, _)| at.elapsed() < PROBE_AGE_MAX) {
                return accepts;
            }
            let connected = timeout(PROBE_TIME_MAX, TcpStream::connect(address)).await;
            let accepts = matches!(connected, Ok(Ok(_)));
            *last = Some((Instant::now(), accepts));
            accepts
        }))
    }

    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<ConnectionHandler> {
        let virtual_hosts = self.virtual_hosts.borrow().clone();
        let ip = addresses.client.ip().to_canonical();
        let refuse = |reason: &str| {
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
        if (virtual_hosts.role == Role::Inbound) != caller.is_some() {
            return None;
        }
        // The client is on this machine if its address can be bound, because only local ones can.
        if virtual_hosts.role == Role::ExposedCheck && UdpSocket::bind((ip, 0)).is_err() {
            return refuse("the path of a check is open only to this machine");
        }
        let virtual_host = virtual_hosts.find(
            tls.and_then(ServerConnection::server_name)
                .unwrap_or_default(),
        )?;
        let open_connections = Arc::strong_count(&self.connections) as u64 - 1;
        let has_limit = virtual_hosts.connections_max > 0;
        if has_limit && open_connections >= virtual_hosts.connections_max {
            if !virtual_host.is_http
                && let Some(caller) = caller
            {
                self.count_at_limit(virtual_host, &caller.service);
            }
            return refuse("the service has reached MaxInboundConnections");
        }

        let role = virtual_hosts.role;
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
        // The client of an ingress gateway shows no certificate, and is not part of the mesh.
        let peer_chain = tls.peer_certificates()?;
        let virtual_hosts = self.virtual_hosts.borrow();
        let virtual_host = virtual_hosts.find(tls.server_name().unwrap_or_default());
        Some(
            match virtual_host.and_then(|virtual_host| virtual_host.identity.as_ref()) {
                Some(own) => own
                    .handshake(peer_chain, chain::Role::Client)
                    .lifetime(wall_ms()),
                None => lifetime::already_over(),
            },
        )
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
        let planned = plan::Listener {
            sites,
            ..plan::Listener::default()
        };
        VirtualHosts::new(
            &planned,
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

        *listener.last_probe.lock().await = Some((Instant::now() - PROBE_AGE_MAX, false));
        assert!(listener.precondition(APPLICATION_PROBE).unwrap().await);
    }
}
