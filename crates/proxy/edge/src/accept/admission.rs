//! Turns a new connection into a session. This reads the PROXY protocol header, if one is expected,
//! and performs the TLS handshake unless the route passes TLS through to the instance.
//!
//! A listener may require TLS (`has_tls`), and may serve only TCP routes and no HTTP (`is_tcp`).
//! With TLS, `admit_with_tls` finds the route by server name, and `choose_handling` decides what
//! follows. On other TCP listeners, `admit_by_first_byte` first looks for a handshake.
//!
//! An `Entry` is a route in the routing table. A plain route is a TCP route that needs no TLS.
//!
//! Invariant: all these steps together must finish within `handshake_timeout`.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::ClientHello;
use rustls::sign::CertifiedKey;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use tribune_balancer::proxy::router::{
    Addresses, Admission, Admitted, Arrival, ConnectionHandler, now,
};
use tribune_base::warning_pace::WarningPace;
use tribune_routes::model::{Connection, Origin, Transport};
use tribune_routes::table::Entry;

use super::opening::{ConnectionStart, Hello, StartError};
use super::proxy_protocol::HeaderError;
use super::tcp_session::TcpSession;
use crate::port::Port;
use crate::session::HttpSession;
use crate::shared::Routing;
use crate::tls::{
    ACME_PROTOCOL, Handshake, challenge_config, lifetime_until_expiry, needs_certificate,
};

/// If a listener has routes both with and without TLS, the client's first byte shows which kind it
/// needs. This is how long to wait for that byte before choosing the route without TLS. MySQL and
/// SMTP clients send nothing until the server has spoken, so the wait must be short.
const FIRST_BYTE_TIME_MAX: Duration = Duration::from_secs(1);
/// Tells `admit_with_tls` that there is no plain TCP route to fall back on, so a connection with an
/// invalid TLS handshake must be refused.
const NO_PLAIN_ROUTE: Option<Arc<Entry>> = None;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A TLS record with the fatal alert `unrecognized_name`. Source: RFC 8446, section 6.
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];
/// A TLS record with the fatal alert `protocol_version`.
const PROTOCOL_VERSION: [u8; 7] = [21, 3, 3, 0, 2, 2, 70];

pub(crate) struct PortAdmission {
    port: Arc<Port>,
    warnings: WarningPace,
}

/// A client connection that has been accepted, but is not ready to be proxied yet. Its PROXY
/// protocol header or TLS handshake may still be pending.
struct NewConnection<'a> {
    port: &'a Arc<Port>,
    start: ConnectionStart,
    addresses: Addresses,
    /// True if the client has requested TLS with PostgreSQL's `SSLRequest` message.
    is_postgres: bool,
}

/// What happens to a connection that has started a TLS handshake.
enum TlsHandling {
    /// The TCP route gets the encrypted bytes, and the instance completes the handshake.
    PassThrough(Arc<Entry>),
    /// The balancer completes the handshake, and the TCP route gets the decrypted bytes.
    DecryptForTcp(Arc<Entry>),
    /// The balancer completes the handshake, and routes each HTTP request separately.
    DecryptForHttp,
    Refuse(Rejection),
}

/// Why a new client connection is closed before any of its traffic is proxied.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Header(HeaderError),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error("no route matches it")]
    NoRoute,
    #[error("a passthrough route cannot pass on PostgreSQL's request for TLS")]
    PostgresPassthrough,
    #[error("the load balancer has no certificate")]
    NoCertificate,
    #[error("its route needs a client certificate")]
    NoClientCertificate,
    #[error("its route needs TLS 1.3")]
    OldTls,
    #[error("it has only asked for the answer to an ACME challenge")]
    Challenge,
    #[error("handshake_timeout has expired")]
    Late,
}

impl PortAdmission {
    pub fn new(port: Port) -> PortAdmission {
        PortAdmission {
            port: Arc::new(port),
            warnings: WarningPace::new(WARNING_INTERVAL),
        }
    }

    /// Logs a rejection at debug level. One that the operator can fix is logged as a warning with
    /// advice, at most once in `WARNING_INTERVAL`.
    fn log(&self, peer: SocketAddr, rejection: &Rejection) {
        // The text completes the sentence "a load balancer refused ...".
        let refused_and_advice = match rejection {
            Rejection::Header(_) => Some(
                "a proxy: enable the PROXY protocol there, or remove it from proxy_protocol_from",
            ),
            Rejection::PostgresPassthrough => Some(
                "a client: give it sslnegotiation=direct, or let the balancer decrypt the route",
            ),
            _ => None,
        };
        if let Some(warning) = refused_and_advice
            && self.warnings.claim()
        {
            return tracing::warn!(%peer, why = %rejection, "a load balancer refused {warning}");
        }
        tracing::debug!(%peer, why = %rejection, "a load balancer closed a new connection");
    }
}

impl Admission for PortAdmission {
    fn admit(self: Arc<Self>, arrival: Arrival) -> Pin<Box<dyn Future<Output = Option<Admitted>>>> {
        Box::pin(async move {
            let Arrival {
                socket,
                addresses,
                handshake_time_max,
            } = arrival;
            let connection = NewConnection {
                port: &self.port,
                start: ConnectionStart::new(socket),
                addresses,
                is_postgres: false,
            };
            let admitted = timeout(handshake_time_max, connection.admit()).await;
            let admitted = admitted.unwrap_or(Err(Rejection::Late));
            admitted
                .inspect_err(|rejection| self.log(addresses.client, rejection))
                .ok()
        })
    }
}

impl NewConnection<'_> {
    async fn admit(mut self) -> Result<Admitted, Rejection> {
        if self.is_from_proxy() {
            self.addresses = self
                .start
                .read_proxy_header()
                .await?
                .unwrap_or(self.addresses);
        }
        let listener = &self.port.listener;
        // The first branch handles both HTTPS listeners and TCP listeners that require TLS.
        if listener.has_tls {
            // The future is boxed, so that plain connections do not need the memory of a handshake.
            Box::pin(self.admit_with_tls(NO_PLAIN_ROUTE)).await
        } else if listener.is_tcp {
            Box::pin(self.admit_by_first_byte()).await
        } else {
            let handshake = None;
            let session = HttpSession::open(self.port.clone(), self.addresses, handshake);
            Ok(Admitted::of_socket(
                self.start.into_socket(),
                self.addresses,
                session,
            ))
        }
    }

    fn is_from_proxy(&self) -> bool {
        let routing = self.port.shared.routing.load();
        let peer = self.addresses.client.ip();
        routing
            .config
            .settings
            .proxy_protocol_from
            .iter()
            .any(|network| network.contains(&peer))
    }

    /// Routes a connection on a TCP listener, where a client may start with a TLS handshake, start
    /// with other data, or wait for the server to speak first.
    ///
    /// A client that starts a handshake is routed by its server name, if the listener has TLS
    /// routes. Any other client gets the plain route, or is refused unless it asks for TLS in
    /// PostgreSQL's way.
    async fn admit_by_first_byte(mut self) -> Result<Admitted, Rejection> {
        let server_name = None;
        let plain = self.find_route(server_name).await;
        let listener_name = &self.port.listener.name;
        let routing = &self.port.shared.routing;
        // Waiting for the client's first byte delays protocols in which the server speaks first, so
        // wait only if this listener has a TLS route. If a plain route matches, ignore the TLS
        // routes that name no listener, or a single service tag could delay every listener.
        let (expects_tls, wait_max) = if plain.is_some() {
            let has_routes = routing.load().table.has_own_tls_routes(listener_name);
            (has_routes, FIRST_BYTE_TIME_MAX)
        } else {
            let has_routes = routing.load().table.has_tls_routes(listener_name);
            (has_routes, Duration::MAX)
        };
        if expects_tls {
            let starts_with_tls = timeout(wait_max, self.start.starts_with_tls())
                .await
                .unwrap_or(Ok(false))?;
            if starts_with_tls {
                return self.admit_with_tls(plain).await;
            }
        }
        if let Some(plain) = plain {
            return Ok(self.pass_through(plain));
        }
        // A PostgreSQL client asks for TLS in a message of its own before the handshake. At this
        // point, no route passes the raw connection to a database server that could answer that
        // message. So the load balancer answers it itself.
        if expects_tls && self.start.accept_postgres().await? {
            self.is_postgres = true;
            return self.admit_with_tls(NO_PLAIN_ROUTE).await;
        }
        Err(Rejection::NoRoute)
    }

    /// Reads the TLS ClientHello, and routes the connection by its server name. If the data turns
    /// out not to be a valid ClientHello, the `plain` route gets the connection.
    async fn admit_with_tls(mut self, plain: Option<Arc<Entry>>) -> Result<Admitted, Rejection> {
        let hello = match (self.start.read_hello().await, plain) {
            (Ok(hello), _) => hello,
            (Err(StartError::Hello(..)), Some(plain)) => return Ok(self.pass_through(plain)),
            (Err(StartError::Hello(error, alert)), None) => {
                self.start.refuse(&alert).await?;
                return Err(error.into());
            }
            (Err(error), _) => return Err(error.into()),
        };
        if let Some(answer) = self.challenge_answer(&hello.accepted.client_hello()) {
            let mut stream = self
                .start
                .decrypt(hello, challenge_config(answer)?.into())
                .await?;
            stream.shutdown().await?;
            return Err(Rejection::Challenge);
        }
        let server_name = hello
            .accepted
            .client_hello()
            .server_name()
            .unwrap_or_default()
            .to_owned();
        let tcp_route = self.find_route(Some(&server_name)).await;
        let tcp_route = match self.choose_handling(tcp_route) {
            TlsHandling::PassThrough(entry) => return Ok(self.pass_through(entry)),
            TlsHandling::Refuse(rejection) => {
                self.start.refuse(&UNRECOGNIZED_NAME).await?;
                return Err(rejection);
            }
            TlsHandling::DecryptForTcp(entry) => Some(entry),
            TlsHandling::DecryptForHttp => None,
        };
        if !offers_tls13(&hello.accepted.client_hello())
            && self.needs_tls13(tcp_route.as_deref(), &server_name)
        {
            self.start.refuse(&PROTOCOL_VERSION).await?;
            return Err(Rejection::OldTls);
        }
        self.terminate_tls(hello, &server_name, tcp_route).await
    }

    /// True if every route that the connection can take refuses TLS 1.2.
    fn needs_tls13(&self, tcp_route: Option<&Entry>, server_name: &str) -> bool {
        match tcp_route {
            Some(entry) => entry.route.tls.needs_tls13,
            None => self
                .port
                .shared
                .routing
                .load()
                .table
                .needs_tls13(server_name),
        }
    }

    /// Decides what to do with a TLS connection, given the TCP route that matches it, if any.
    fn choose_handling(&self, tcp_route: Option<Arc<Entry>>) -> TlsHandling {
        let listener = &self.port.listener;
        let Some(entry) = tcp_route else {
            return if listener.is_tcp {
                TlsHandling::Refuse(Rejection::NoRoute)
            } else {
                TlsHandling::DecryptForHttp
            };
        };
        let is_decrypted = match entry.route.transport {
            Transport::TlsTerminated => true,
            // This route forwards connections whatever they contain, so the balancer removes TLS
            // only if the listener itself requires it.
            Transport::Tcp => listener.has_tls,
            // A passthrough route leaves the handshake to the instance.
            _ => false,
        };
        if is_decrypted {
            TlsHandling::DecryptForTcp(entry)
        } else if self.is_postgres {
            TlsHandling::Refuse(Rejection::PostgresPassthrough)
        } else {
            TlsHandling::PassThrough(entry)
        }
    }

    /// If the client is a CA that validates an ACME challenge, returns the certificate for it.
    fn challenge_answer(&self, hello: &ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        hello.alpn()?.find(|protocol| *protocol == ACME_PROTOCOL)?;
        self.port
            .shared
            .certificates
            .challenge_certificate(hello.server_name()?)
    }

    /// Looks up the connection's TCP route. `server_name` is `None` for a client without TLS, and
    /// empty for a handshake that names no server.
    ///
    /// At startup, the routes in service tags may not have been read from the catalog yet. This
    /// function may then wait for them for a limited time, unless a route from the configuration
    /// file matches.
    async fn find_route(&self, server_name: Option<&str>) -> Option<Arc<Entry>> {
        let Port {
            shared, listener, ..
        } = &**self.port;
        let client = self.addresses.client.ip();
        let connection = Connection {
            listener: &listener.name,
            server_name,
            client,
        };
        let find = || shared.routing.load().table.lookup_tcp(connection).cloned();
        let has_read_all_tags = shared.is_complete();
        if has_read_all_tags {
            return find();
        }
        let configured_route =
            find().filter(|entry| matches!(entry.route.origin, Origin::Settings { .. }));
        let is_tls_host = |name| shared.routing.load().table.tls_host(name).is_some();
        // The routes in service tags are still being read. There is no need to wait for them if a
        // configured route matches, or if the host serves HTTPS, where each request is routed
        // separately and waits if necessary.
        let is_for_https = !listener.is_tcp && server_name.is_some_and(is_tls_host);
        if configured_route.is_some() || is_for_https {
            return configured_route;
        }
        // Wait for the routes in service tags. If that takes too long, the connection is treated
        // like one that no TCP route matches: a TCP listener refuses it, and any other serves it as
        // HTTPS.
        let has_read_all_tags = shared.completion().await;
        if has_read_all_tags { find() } else { None }
    }

    /// Hands the connection to the TCP route `entry` without decrypting it.
    fn pass_through(self, entry: Arc<Entry>) -> Admitted {
        let NewConnection {
            port,
            start,
            addresses,
            ..
        } = self;
        let session = ConnectionHandler::Tcp(Rc::new(TcpSession {
            port: port.clone(),
            entry,
            addresses,
        }));
        Admitted::of_socket(start.into_socket(), addresses, session)
    }

    /// Completes the TLS handshake. The decrypted connection goes to `tcp_route`, or
    /// carries HTTP requests if there is no such route.
    async fn terminate_tls(
        self,
        hello: Box<Hello>,
        server_name: &str,
        tcp_route: Option<Arc<Entry>>,
    ) -> Result<Admitted, Rejection> {
        let NewConnection {
            port,
            start,
            addresses,
            ..
        } = self;
        port.shared.certificates.wait_for_issuer(server_name).await;
        let routing = port.shared.routing.load_full();
        let tls = routing.tls.as_ref().ok_or(Rejection::NoCertificate)?;
        let (client_verifier, configs) = match &tls.with_client_auth {
            Some((verifier, configs))
                if asks_for_certificate(&routing, tcp_route.as_deref(), server_name) =>
            {
                (Some(verifier), configs)
            }
            _ => (None, &tls.without_client_auth),
        };
        let config = if tcp_route.is_some() && !needs_http2(&hello.accepted.client_hello()) {
            &configs.tcp
        } else {
            &configs.http
        };

        let decrypted = start.decrypt(hello, config.clone()).await;
        let mut stream = decrypted.inspect_err(|_| {
            let host = server_name.to_ascii_lowercase();
            if port.shared.lacks_certificate(&host) {
                port.shared.uncovered_hosts.note_failure(host, now());
            }
        })?;
        port.shared.uncovered_hosts.note_success(server_name);
        let (_, tls_connection) = stream.get_ref();
        let handshake = Handshake::of(tls_connection, client_verifier);
        let is_authenticated = handshake.subject(&routing).is_some();
        let session = match tcp_route {
            // Over HTTP, the client certificate is checked against the route of each request.
            None => HttpSession::open(port.clone(), addresses, Some(handshake)),
            Some(entry) if handshake.is_too_old_for(&entry.route) => {
                stream.shutdown().await?;
                return Err(Rejection::OldTls);
            }
            Some(entry) if needs_certificate(&routing, &entry.route) && !is_authenticated => {
                stream.shutdown().await?;
                return Err(Rejection::NoClientCertificate);
            }
            Some(entry) => ConnectionHandler::Tcp(Rc::new(TcpSession {
                port: port.clone(),
                entry,
                addresses,
            })),
        };
        if !is_authenticated {
            return Ok(Admitted::of_tls_stream(stream, addresses, session));
        }

        let (_, tls_connection) = stream.get_ref();
        let client_chain = tls_connection.peer_certificates().unwrap_or_default();
        let lifetime = lifetime_until_expiry(client_chain);
        let mut admitted = Admitted::of_tls_stream(stream, addresses, session);
        admitted.set_lifetime(lifetime);
        Ok(admitted)
    }
}

/// True if a client offers a cipher suite of TLS 1.3. The first byte of each of those is 0x13.
///
/// Source: RFC 8446, appendix B.4.
fn offers_tls13(hello: &ClientHello<'_>) -> bool {
    let mut suites = hello.cipher_suites().iter();
    suites.any(|suite| u16::from(*suite) >> 8 == 0x13)
}

/// Returns true if a client offers HTTP/2 without HTTP/1.1, as a gRPC client does. Such a client
/// hangs up unless the handshake confirms HTTP/2, and could not talk to an instance without HTTP/2
/// anyway.
fn needs_http2(hello: &ClientHello<'_>) -> bool {
    let offers = |wanted: &[u8]| {
        hello
            .alpn()
            .into_iter()
            .flatten()
            .any(|name| name == wanted)
    };
    offers(b"h2") && !offers(b"http/1.1")
}

/// Returns true if the handshake should ask for a client certificate. `tcp_route` is `None` for a
/// connection that carries HTTP.
fn asks_for_certificate(routing: &Routing, tcp_route: Option<&Entry>, server_name: &str) -> bool {
    match tcp_route {
        Some(entry) => needs_certificate(routing, &entry.route),
        None => routing.table.asks_client_certificate(server_name),
    }
}

impl From<StartError> for Rejection {
    fn from(error: StartError) -> Rejection {
        match error {
            StartError::Io(error) => error.into(),
            StartError::Header(error) => Rejection::Header(error),
            StartError::Hello(error, _) => error.into(),
        }
    }
}
