//! Listens for HTTP and gRPC on all configured addresses: ports, ports with TLS, unix sockets. All
//! of them serve one [`ApiHandle`], whose API a reload replaces for later requests.
//!
//! A TLS listener gets its settings through a `watch` channel, so a reload can give it a new
//! certificate while the port stays open.
//!
//! Invariant: the agent never takes a socket file on which another process listens.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_certificates::https;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::{ListenAddress, RegistryPort, RegistryProtocol, UnixSockets};
use tribune_http_api::ApiHandle;
use tribune_http_server::{ConnectionThreads, Listener, ServerLimits, Tls};
use tribune_os::files::Account;
use tribune_pki::OwnCertificate;
use tribune_reporting::{Activity, Outcomes, Part, Port, PortTest, Tracker, cause_of_io};

use crate::rlimit;
use crate::tasks::spawn_until;
use crate::xds_server::GrpcServer;

/// The name of the gRPC listeners in log lines and errors, for example when a port cannot be
/// opened.
const GRPC: &str = "gRPC";

/// Publishes TLS settings to the listeners that use them.
type TlsSender = watch::Sender<Arc<ServerConfig>>;

/// The agent's open HTTP and gRPC listeners. Dropping this value removes their socket files.
pub struct Listeners {
    /// The TLS settings of the HTTPS ports, or `None` if there are no such ports.
    https: Option<TlsSender>,
    /// The TLS settings of the HTTPS ports, changed to prefer HTTP/2. It is `None` unless the gRPC
    /// port for Nacos' clients uses TLS.
    https_for_grpc: Option<TlsSender>,
    /// The TLS settings of `ports.grpc_tls`, or `None` if that port is closed.
    grpc_tls: Option<TlsSender>,
    /// The certificate that the agent obtains from the servers with `auto_encrypt`.
    auto_certificate: Arc<OwnCertificate>,
    limits: ServerLimits,
    sockets: Vec<SocketFile>,
    outcomes: Outcomes,
    port_tests: Vec<PortTest>,
    /// One tracker for each configured gRPC port that could not be opened. Keeping the tracker
    /// keeps the failure in the agent's status reports.
    closed_ports: Vec<Tracker>,
    /// Reports that the certificate of `ports.grpc_tls` cannot be read. It is `None` otherwise.
    grpc_certificate_failure: Option<Tracker>,
}

impl Listeners {
    /// Opens all HTTP and HTTPS listeners, which serve requests until `shutdown` is cancelled.
    ///
    /// # Errors
    /// If the HTTPS certificate is unusable, or a listener cannot be opened.
    pub async fn open(
        config: &RuntimeConfig,
        handle: &Arc<ApiHandle>,
        threads: &ConnectionThreads,
        shutdown: &CancellationToken,
        tasks: &mut JoinSet<()>,
    ) -> Result<Listeners, Failure> {
        let limits = ServerLimits {
            header_bytes_max: config.http.header_bytes_max,
            connections: Arc::new(Semaphore::new(rlimit::connections_max())),
        };
        let network = &config.network;
        let auto_certificate = handle.api().security.tls.automatic.clone();
        let mut https = None;
        if network.has_https() {
            let tls = https::server(&config.https, "https", &auto_certificate)?;
            https = Some(watch::Sender::new(tls));
            warn_if_https_lacks_certificate(config);
        }
        let mut listeners = Listeners {
            https,
            https_for_grpc: None,
            grpc_tls: None,
            auto_certificate,
            limits: limits.clone(),
            sockets: Vec::new(),
            outcomes: handle.api().monitoring.outcomes.clone(),
            port_tests: Vec::new(),
            closed_ports: Vec::new(),
            grpc_certificate_failure: None,
        };
        // Each address is paired with whether it serves HTTPS.
        let http_addresses = network.http.iter().map(|address| (address, false));
        let https_addresses = network.https.iter().map(|address| (address, true));
        for (address, is_https) in http_addresses.chain(https_addresses) {
            let (purpose, tls) = if is_https {
                ("HTTPS", listeners.https.clone())
            } else {
                ("HTTP", None)
            };
            let listener = listeners.bind(address, purpose, tls, config).await?;
            let serving =
                handle
                    .clone()
                    .serve(listener, limits.clone(), threads.clone(), shutdown.clone());
            tasks.spawn(serving);
        }
        Ok(listeners)
    }

    /// Opens a port for the clients of Eureka or Nacos. With TLS, it uses the HTTPS certificate.
    ///
    /// # Errors
    /// If the port cannot be opened.
    pub async fn bind_registry(
        &mut self,
        port: &RegistryPort,
        config: &RuntimeConfig,
    ) -> Result<Listener, Failure> {
        let tls = match (&self.https, port.protocol) {
            (Some(https), RegistryProtocol::NacosGrpc) if port.uses_tls => {
                let new_sender = || watch::Sender::new(with_http2(https.borrow().clone()));
                Some(self.https_for_grpc.get_or_insert_with(new_sender).clone())
            }
            (Some(https), _) if port.uses_tls => Some(https.clone()),
            _ => None,
        };
        self.bind(&port.address, port.protocol.name(), tls, config)
            .await
    }

    pub fn limits(&self) -> &ServerLimits {
        &self.limits
    }

    /// Starts to test in the background that the DNS ports can be reached from this machine. The
    /// DNS server opens these ports itself.
    pub fn test_dns_ports(&mut self, config: &RuntimeConfig) {
        // Skip port 0, for which the system has chosen a port that is not known here.
        for address in config
            .network
            .dns
            .iter()
            .filter(|address| address.port() != 0)
        {
            self.test_port(Port::Dns(*address), "DNS");
        }
    }

    fn test_port(&mut self, port: Port, purpose: &str) {
        let no_service = "";
        let test = PortTest::start(&self.outcomes, port, no_service, purpose);
        self.port_tests.push(test);
    }

    /// Opens the gRPC ports, and logs a warning for each that cannot be opened. Call this after all
    /// other ports are open, so that a default gRPC port never takes one that is configured for
    /// something else.
    pub async fn open_grpc(&mut self, handle: &Arc<ApiHandle>, tasks: &mut JoinSet<()>) {
        let api = handle.api();
        let config = &api.config;
        let server = GrpcServer::new(handle.clone(), self.limits.clone());
        self.grpc_tls = self.initial_grpc_tls(config).map(watch::Sender::new);

        let ports = grpc_ports(config, self.grpc_tls.as_ref());
        let mut open_addresses = Vec::new();
        for (address, tls) in ports {
            match self.bind(address, GRPC, tls, config).await {
                Ok(listener) => {
                    open_addresses.push(address.clone());
                    tracing::info!(%address, "serving xDS by gRPC");
                    let serving = server.clone().serve(listener);
                    spawn_until(&api.lifecycle.ending, tasks, serving);
                }
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot serve xDS on this port: free it, or change ports.grpc or \
                         ports.grpc_tls, then restart"
                    )
                }
            }
        }
        api.monitoring.grpc_addresses.get_or_init(|| open_addresses);
    }

    /// Returns the TLS settings for the port `ports.grpc_tls`, or `None` if that port is disabled,
    /// has no certificate, or has invalid TLS settings.
    ///
    /// Problems are logged only if the operator has configured the port explicitly, because the
    /// port also has a default number and may be unused.
    fn initial_grpc_tls(&mut self, config: &RuntimeConfig) -> Option<Arc<ServerConfig>> {
        let has_certificate = config.grpc.tls.cert_file.is_some() || config.grpc.uses_auto_cert;
        let tls = self.read_grpc_tls(config);
        if config.network.grpc_tls.is_empty() {
            return None;
        }
        if has_certificate && tls.is_ok() {
            return tls.ok();
        }
        if config.grpc.is_tls_requested {
            log_grpc_tls_closed(tls.as_ref().err());
            self.report_grpc_certificate(config, tls.as_ref().err());
        }
        None
    }

    /// Reports that the agent runs without one of its gRPC ports, which it will not try again.
    fn report_closed_grpc_port(&mut self, address: SocketAddr, error: &io::Error) {
        let activity = Activity::of(Part::Listener).named(&address.to_string());
        let tracker = self.outcomes.tracker(activity);
        let message = format!("cannot open the gRPC port {address} until a restart: {error}");
        tracker.failed(cause_of_io(error), &message);
        self.closed_ports.push(tracker);
    }

    /// Reports why the gRPC certificate is unusable, or ends that report if `error` is `None`.
    fn report_grpc_certificate(&mut self, config: &RuntimeConfig, error: Option<&Failure>) {
        self.grpc_certificate_failure = error.map(|error| {
            let file = config.grpc.tls.cert_file.clone().unwrap_or_default();
            let activity =
                Activity::of(Part::Certificate).named(&Path::new(&file).to_string_lossy());
            let tracker = self.outcomes.tracker(activity);
            tracker.failed(crate::reload::cause_of(error), error);
            tracker
        });
    }

    /// Reads the gRPC certificate, and builds TLS settings that prefer HTTP/2.
    fn read_grpc_tls(&self, config: &RuntimeConfig) -> Result<Arc<ServerConfig>, Failure> {
        https::server(&config.grpc.tls, "grpc", &self.auto_certificate).map(with_http2)
    }

    /// Opens one listener. `purpose` names it in messages, such as "HTTP".
    async fn bind(
        &mut self,
        address: &ListenAddress,
        purpose: &'static str,
        tls: Option<TlsSender>,
        config: &RuntimeConfig,
    ) -> Result<Listener, Failure> {
        // After a restart, the agent's old process may hold its ports for a moment, so binding is
        // retried. The gRPC ports need no retries: they are opened last, and by then the old
        // process has exited.
        let wait_max = if purpose == GRPC {
            Duration::ZERO
        } else {
            ENDING_TIME_MAX
        };
        let to_failure = cannot_listen(address, purpose);
        // If a gRPC port is only enabled by default, another program may well be using it, and the
        // operator will not miss it. So find out whether the configuration asks for the port.
        let is_configured = match tls {
            Some(_) => config.grpc.is_tls_requested,
            None => !config.dev,
        };
        let tls = tls.map(|tls| Tls {
            config: tls.subscribe(),
            handshake_time_max: config.limits.https_handshake_timeout,
        });
        match address {
            ListenAddress::Tcp(address) => {
                let bind = async || {
                    let listener = tribune_os::net::sockets::listen(*address)?;
                    listener.set_nonblocking(true)?;
                    TcpListener::from_std(listener)
                };
                let listener = open_at_start(address, purpose, wait_max, bind).await;
                if let Err(error) = &listener
                    && purpose == GRPC
                    && is_configured
                {
                    self.report_closed_grpc_port(*address, error);
                }
                let listener = listener.map_err(to_failure)?;
                self.test_port(Port::Tcp(listener.local_addr()?), purpose);
                Ok(Listener::Tcp(listener, tls))
            }
            // `tls` is ignored here, because validation rejects unix sockets with TLS.
            ListenAddress::Unix(path) => {
                let bind = async || bind_unix(path);
                let listener = open_at_start(address, purpose, wait_max, bind).await;
                let listener = listener.map_err(&to_failure)?;
                self.sockets.push(SocketFile(path.clone()));
                set_owner_and_mode(path, &config.network.unix_sockets).map_err(&to_failure)?;
                Ok(Listener::Unix(listener))
            }
        }
    }

    /// Reads the HTTPS certificate from disk again, as an early step of a configuration reload. The
    /// listeners start to use the result only when it is passed to `Listeners::replace`. Returns
    /// `None` if HTTPS is off.
    ///
    /// The gRPC certificate is not read here, because an error from this function aborts the whole
    /// reload. `Listeners::replace` reads that certificate, and only logs an error.
    ///
    /// # Errors
    /// If the files are unusable. The listeners then keep the old certificate.
    pub fn prepare(&self, config: &RuntimeConfig) -> Result<Option<Arc<ServerConfig>>, Failure> {
        if self.https.is_none() {
            return Ok(None);
        }
        https::server(&config.https, "https", &self.auto_certificate).map(Some)
    }

    /// Switches the TLS listeners to new certificates during a configuration reload.
    ///
    /// The HTTPS listeners get `prepared`, the result of `Listeners::prepare`. The gRPC certificate
    /// is read here. If it is unusable, the error is logged and the gRPC port keeps its old
    /// certificate.
    pub fn replace(&mut self, prepared: Option<Arc<ServerConfig>>, config: &RuntimeConfig) {
        if let Some(grpc) = self.grpc_tls.clone() {
            let tls = self.read_grpc_tls(config);
            self.report_grpc_certificate(config, tls.as_ref().err());
            match tls {
                Ok(tls) => drop(grpc.send_replace(tls)),
                Err(error) => {
                    tracing::error!(
                        %error,
                        "the gRPC port keeps its old certificate: correct tls.grpc, then reload"
                    )
                }
            }
        }
        if let (Some(https), Some(prepared)) = (&self.https, prepared) {
            if let Some(https_for_grpc) = &self.https_for_grpc {
                https_for_grpc.send_replace(with_http2(prepared.clone()));
            }
            https.send_replace(prepared);
        }
    }
}

/// Makes TLS settings prefer HTTP/2, which gRPC needs.
fn with_http2(mut tls: Arc<ServerConfig>) -> Arc<ServerConfig> {
    Arc::make_mut(&mut tls)
        .alpn_protocols
        .insert(0, b"h2".to_vec());
    tls
}

/// Logs why the port `ports.grpc_tls` stays closed. `tls_error` is `None` if the TLS settings are
/// valid, but include no certificate.
fn log_grpc_tls_closed(tls_error: Option<&Failure>) {
    match tls_error {
        None => tracing::warn!(
            "ports.grpc_tls stays closed: set tls.grpc.cert_file and key_file, or \
             tls.grpc.use_auto_cert, then restart"
        ),
        Some(error) => tracing::error!(
            %error,
            "ports.grpc_tls stays closed: correct tls.grpc, then restart"
        ),
    }
}

fn warn_if_https_lacks_certificate(config: &RuntimeConfig) {
    if config.https.cert_file.is_none() && !tribune_auth::agent_tokens::has_auto_encrypt(config) {
        tracing::warn!(
            "HTTPS refuses every client: set tls.https.cert_file and key_file, then reload"
        );
    }
}

/// Returns the gRPC addresses to open, each with its TLS settings if it uses TLS.
fn grpc_ports<'a>(
    config: &'a RuntimeConfig,
    tls: Option<&TlsSender>,
) -> Vec<(&'a ListenAddress, Option<TlsSender>)> {
    let mut ports = Vec::new();
    for address in &config.network.grpc {
        ports.push((address, None));
    }
    let Some(tls) = tls else {
        return ports;
    };
    for address in &config.network.grpc_tls {
        // Unless the operator has explicitly asked for the gRPC TLS port, open it only on IP
        // addresses where the HTTP API listens too. A default must not expose the agent on further
        // addresses.
        if config.grpc.is_tls_requested || has_api_on_same_ip(address, config) {
            ports.push((address, Some(tls.clone())));
        }
    }
    ports
}

/// Whether the HTTP or HTTPS API listens on the IP address of `address`.
fn has_api_on_same_ip(address: &ListenAddress, config: &RuntimeConfig) -> bool {
    let mut api_addresses = config.network.http.iter().chain(&config.network.https);
    api_addresses.any(|api_address| ip(api_address) == ip(address))
}

pub(crate) fn ip(address: &ListenAddress) -> Option<std::net::IpAddr> {
    address.tcp().map(|address| address.ip())
}

/// A socket's file; dropping it removes the file.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Listens on a unix socket, replacing a socket file that a killed process left behind.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    tribune_os::net::sockets::check_unix_path(path)?;
    if let Ok(existing) = std::fs::symlink_metadata(path) {
        if !existing.file_type().is_socket() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "it is not a socket",
            ));
        }
        if UnixStream::connect(path).is_ok() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

/// Gives a socket's file its owner and its permissions.
fn set_owner_and_mode(path: &Path, settings: &UnixSockets) -> io::Result<()> {
    let (user, group) = owner(settings)?;
    if user.is_some() || group.is_some() {
        chown(path, user, group)?;
    }
    if let Some(mode) = settings.mode {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Returns the user id and the group id that `unix_sockets` configures, if any.
pub(crate) fn owner(settings: &UnixSockets) -> io::Result<(Option<u32>, Option<u32>)> {
    let user = id_of("user", settings.user.as_deref(), Account::User)?;
    let group = id_of("group", settings.group.as_deref(), Account::Group)?;
    Ok((user, group))
}

/// Resolves a user or group to its id. `name` is either the numeric id itself, or a name that the
/// system knows.
fn id_of(key: &str, name: Option<&str>, account: Account) -> io::Result<Option<u32>> {
    let Some(name) = name else { return Ok(None) };
    let unknown = || io::Error::other(format!("unix_sockets.{key}: unknown {key} {name:?}"));
    account.id(name).map(Some).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("tribune-{name}-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        path
    }

    #[tokio::test]
    async fn a_socket_that_was_left_behind_is_replaced_and_one_in_use_is_not() {
        let path = path("door");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let listener = bind_unix(&path).unwrap();
        assert_eq!(
            bind_unix(&path).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        drop(listener);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "data").unwrap();
        assert_eq!(
            bind_unix(&path).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(std::fs::read(&path).unwrap(), b"data");
        std::fs::remove_file(&path).unwrap();
    }

    #[tokio::test]
    async fn a_socket_has_the_permissions_it_is_given() {
        let path = path("mode");
        let _listener = bind_unix(&path).unwrap();
        set_owner_and_mode(
            &path,
            &UnixSockets {
                user: None,
                group: None,
                mode: Some(0o712),
            },
        )
        .unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(mode & 0o777, 0o712);
        let nobody = UnixSockets {
            user: Some("no-such-user".into()),
            group: None,
            mode: None,
        };
        let error = set_owner_and_mode(&path, &nobody).unwrap_err().to_string();
        assert_eq!(error, "unix_sockets.user: unknown user \"no-such-user\"");
    }
}
