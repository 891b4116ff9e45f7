//! Listens for HTTP and gRPC on all configured addresses: ports, ports with TLS, unix sockets. All
//! of them serve one [`ApiHandle`], whose API a reload replaces for later requests.
//! Invariant: the agent never takes a socket file on which another process listens.

use std::io;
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
use tribune_base::task::boxed;
use tribune_certificates::https;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::{ListenAddress, UnixSockets};
use tribune_http_api::ApiHandle;
use tribune_http_server::{Listener, ServerLimits, Tls};
use tribune_os::files::Account;
use tribune_pki::OwnCertificate;

use crate::grpc::GrpcServer;
use crate::rlimit;

const GRPC: &str = "gRPC";

/// The listeners that are open; dropping it removes the socket files.
pub struct Listeners {
    https: Option<watch::Sender<Arc<ServerConfig>>>,
    grpc_tls: Option<watch::Sender<Arc<ServerConfig>>>,
    /// The certificate of `auto_encrypt`.
    automatic: Arc<OwnCertificate>,
    limits: ServerLimits,
    sockets: Vec<SocketFile>,
}

impl Listeners {
    /// Opens all of them. They answer until `shutdown`.
    ///
    /// # Errors
    /// At the first that cannot be opened.
    pub async fn open(
        config: &RuntimeConfig,
        handle: &Arc<ApiHandle>,
        shutdown: &CancellationToken,
        tasks: &mut JoinSet<()>,
    ) -> Result<Listeners, Failure> {
        let limits = ServerLimits {
            header_bytes_max: config.http.header_bytes_max,
            connections: Arc::new(Semaphore::new(rlimit::connections_max())),
        };
        let network = &config.network;
        let has_https = !network.https.is_empty();
        let automatic = handle.api().security.tls.automatic.clone();
        let tls = has_https
            .then(|| https::server(&config.https, "https", &automatic))
            .transpose()?;
        if has_https
            && config.https.cert_file.is_none()
            && !tribune_auth::agent_tokens::has_auto_encrypt(config)
        {
            tracing::warn!(
                "HTTPS refuses every client: set tls.https.cert_file and key_file, then reload"
            );
        }
        let https = tls.map(watch::Sender::new);
        let mut listeners = Listeners {
            https,
            grpc_tls: None,
            automatic,
            limits: limits.clone(),
            sockets: Vec::new(),
        };
        let addresses = network.http.iter().map(|address| (address, false));
        for (address, is_https) in
            addresses.chain(network.https.iter().map(|address| (address, true)))
        {
            let (purpose, tls) = if is_https {
                ("HTTPS", listeners.https.clone())
            } else {
                ("HTTP", None)
            };
            let listener = listeners.bind(address, (purpose, tls), config).await?;
            tasks.spawn(
                handle
                    .clone()
                    .serve(listener, limits.clone(), shutdown.clone()),
            );
        }
        Ok(listeners)
    }

    /// Opens the gRPC ports that can be opened. They come last, so that a default takes no port
    /// which the configuration gives to something else.
    pub async fn open_grpc(&mut self, handle: &Arc<ApiHandle>, tasks: &mut JoinSet<()>) {
        let api = handle.api();
        let config = &api.config;
        let server = GrpcServer::new(handle.clone(), self.limits.clone());
        let has_certificate = config.grpc.tls.cert_file.is_some() || config.grpc.uses_auto_cert;
        match self.prepare_grpc(config) {
            _ if config.network.grpc_tls.is_empty() => {}
            Ok(tls) if has_certificate => self.grpc_tls = Some(watch::Sender::new(tls)),
            _ if !config.grpc.is_tls_requested => {}
            Ok(_) => tracing::warn!(
                "ports.grpc_tls stays closed: set tls.grpc.cert_file and key_file, or \
                 tls.grpc.use_auto_cert, then restart"
            ),
            Err(error) => {
                tracing::error!(
                    %error,
                    "ports.grpc_tls stays closed: correct tls.grpc, then restart"
                )
            }
        }
        let mut open = Vec::new();
        // A port that nobody has asked for reaches no further than the API does.
        let is_wanted = |it: &&ListenAddress| {
            config.grpc.is_tls_requested
                || config
                    .network
                    .http
                    .iter()
                    .chain(&config.network.https)
                    .any(|api| ip(api) == ip(it))
        };
        let with_tls = config
            .network
            .grpc_tls
            .iter()
            .filter(is_wanted)
            .filter_map(|it| Some((it, Some(self.grpc_tls.clone()?))));
        for (address, tls) in config
            .network
            .grpc
            .iter()
            .map(|it| (it, None))
            .chain(with_tls)
            .collect::<Vec<_>>()
        {
            match self.bind(address, (GRPC, tls), config).await {
                Ok(listener) => {
                    open.push(address.clone());
                    tracing::info!(%address, "serving xDS by gRPC");
                    let serving = server.clone().serve(listener);
                    let serving = api
                        .lifecycle
                        .ending
                        .clone()
                        .run_until_cancelled_owned(serving);
                    tasks.spawn(boxed(async { _ = serving.await }));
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
        api.monitoring.grpc_addresses.get_or_init(|| open);
    }

    fn prepare_grpc(&self, config: &RuntimeConfig) -> Result<Arc<ServerConfig>, Failure> {
        let mut tls = https::server(&config.grpc.tls, "grpc", &self.automatic)?;
        Arc::make_mut(&mut tls)
            .alpn_protocols
            .insert(0, b"h2".to_vec());
        Ok(tls)
    }

    async fn bind(
        &mut self,
        address: &ListenAddress,
        (purpose, tls): (&'static str, Option<watch::Sender<Arc<ServerConfig>>>),
        config: &RuntimeConfig,
    ) -> Result<Listener, Failure> {
        // An earlier process has ended by the time that the gRPC ports open.
        let wait_max = if purpose == GRPC {
            Duration::ZERO
        } else {
            ENDING_TIME_MAX
        };
        let failed = cannot_listen(address, purpose);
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
                Ok(Listener::Tcp(listener.map_err(failed)?, tls))
            }
            // The rules of the configuration refuse unix sockets with TLS.
            ListenAddress::Unix(path) => {
                let bind = async || bind_unix(path);
                let listener = open_at_start(address, purpose, wait_max, bind).await;
                let listener = listener.map_err(&failed)?;
                self.sockets.push(SocketFile(path.clone()));
                set_owner(path, &config.network.unix_sockets).map_err(&failed)?;
                Ok(Listener::Unix(listener))
            }
        }
    }

    /// Reads the certificate's files again.
    ///
    /// # Errors
    /// If they are of no use; the listeners keep the old certificate.
    pub fn prepare(&self, config: &RuntimeConfig) -> Result<Option<Arc<ServerConfig>>, Failure> {
        self.https
            .as_ref()
            .map(|_| https::server(&config.https, "https", &self.automatic))
            .transpose()
    }

    /// Serves later connections with this certificate.
    pub fn replace(&self, prepared: Option<Arc<ServerConfig>>, config: &RuntimeConfig) {
        if let Some(grpc) = &self.grpc_tls {
            match self.prepare_grpc(config) {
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
            https.send_replace(prepared);
        }
    }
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

/// Listens on a path. It replaces a socket that a killed process left behind.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    tribune_os::net::sockets::check_unix_path(path)?;
    if let Ok(there) = std::fs::symlink_metadata(path) {
        if !there.file_type().is_socket() {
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
fn set_owner(path: &Path, settings: &UnixSockets) -> io::Result<()> {
    let (user, group) = owner(settings)?;
    if user.is_some() || group.is_some() {
        chown(path, user, group)?;
    }
    if let Some(mode) = settings.mode {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// The user and the group of sockets, where they are set.
pub(crate) fn owner(settings: &UnixSockets) -> io::Result<(Option<u32>, Option<u32>)> {
    let user = id_of("user", settings.user.as_deref(), Account::User)?;
    let group = id_of("group", settings.group.as_deref(), Account::Group)?;
    Ok((user, group))
}

/// The number of a user or group, which the name is itself or which the system's list has.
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
        set_owner(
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
        let error = set_owner(&path, &nobody).unwrap_err().to_string();
        assert_eq!(error, "unix_sockets.user: unknown user \"no-such-user\"");
    }
}
