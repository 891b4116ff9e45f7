//! The proxy: accepts connections and forwards their requests to instances, on dedicated threads.
//!
//! Each thread has its own connections to the instances, while all threads share the selection of
//! instances. Memory use is bounded by the number of connections and the buffers of each one.
//!
//! The proxy shuts down in two stages. `Shared::stop` closes the port, but lets open connections
//! continue. `Shared::start_drain_timeout` then limits how long they may take to finish.

mod batch;
mod body;
mod connection;
mod encoding;
mod head;
mod http;
mod http1;
mod http2;
mod instance;
mod lifetime;
mod limiter;
mod progress;
mod refusal;
mod reply;
pub mod router;
mod rules;
mod services;
mod shared_stream;
mod socket;
mod tally;
mod task;
mod tcp;
#[cfg(test)]
mod tests;
mod timers;
mod tls;
mod tunnel;
mod upload;
mod watched_reads;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::LocalOptions;
use tokio::sync::watch;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tribune_api::balancing::BalancedService;
use tribune_os::net::tcp::is_client_gone;

pub use self::head::forwarded::{is_spelling_of, origin as original_client};
pub use self::head::headers::set_path;
pub use self::head::lookup::remove_headers_if;
use self::http::Worker;
#[cfg(feature = "fuzzing")]
pub use self::http1::comparison;
pub use self::http2::PacedFrames;
use self::limiter::{ConnectionLimiter, Permit};
pub use self::progress::PATIENCE_MIN;
pub use self::refusal::{Failure, Refusal};
pub use self::reply::Reply;
use self::router::{Addresses, Arrival, ConnectionHandler};
pub use self::rules::Rules;
pub use self::services::{Instances, random};
use self::socket::Socket;
pub use self::tally::{Fault, FaultKind, Tally, Traffic, is_failure_status};
use self::task::spawn_boxed;
pub use self::tls::{TlsConfigs, http_protocols};
use crate::settings::Protocol;

/// How long to wait after `accept` fails. The usual cause is a lack of file descriptors, and some
/// are soon free again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running load balancer. Dropping it blocks until the requests in progress have finished, or
/// until `drain_timeout` has expired.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// Reports the status of a balancer, without keeping that balancer alive.
#[derive(Clone, Debug)]
pub struct Observer {
    address: SocketAddr,
    shared: Weak<Shared>,
}

/// What the threads of a balancer share.
struct Shared {
    rules: watch::Sender<Arc<Rules>>,
    /// Limits the number of client connections on all threads together.
    limiter: Arc<ConnectionLimiter>,
    /// Cancelling this token closes the listening port.
    stop: CancellationToken,
    /// Cancelling this token starts the `drain_timeout` for the remaining connections.
    start_drain_timeout: CancellationToken,
    /// If set, the remaining connections get at most this long, even if `drain_timeout` is longer.
    drain_time_max: OnceLock<Duration>,
}

impl Proxy {
    /// Starts the worker threads, which serve `listener` until the proxy is dropped.
    ///
    /// # Errors
    /// Fails if the operating system runs out of threads or file descriptors.
    pub fn start(rules: Rules, listener: &TcpListener, threads: usize) -> io::Result<Proxy> {
        listener.set_nonblocking(true)?;
        tribune_os::net::tcp::lengthen_backlog(listener)?;
        let limiter = Arc::<ConnectionLimiter>::default();
        let stop = CancellationToken::new();
        limiter.resize(rules.settings.limits.max_connections);
        let shared = Arc::new(Shared {
            rules: watch::Sender::new(Arc::new(rules)),
            limiter,
            stop,
            start_drain_timeout: CancellationToken::new(),
            drain_time_max: OnceLock::new(),
        });
        let threads = (0..threads.max(1))
            .map(|number| spawn_thread(number, listener, &shared))
            .collect::<io::Result<_>>()?;
        Ok(Proxy {
            address: listener.local_addr()?,
            shared,
            threads,
        })
    }

    /// Replaces the proxy's settings and services with `rules`, starting with the next request. All
    /// connections stay open.
    pub fn change(&self, rules: Rules) {
        rules.inherit(&self.shared.rules());
        self.shared
            .limiter
            .resize(rules.settings.limits.max_connections);
        self.shared.rules.send_replace(Arc::new(rules));
    }

    /// Closes the listening port. Open connections may continue until the proxy is dropped, and for
    /// `drain_timeout` after that.
    pub fn stop_accepting(&self) {
        self.shared.stop.cancel();
    }

    /// Makes dropping the proxy wait at most `time_max` for open connections, even if
    /// `drain_timeout` is longer. Only the first call has an effect.
    pub fn limit_drain_time(&self, time_max: Duration) {
        let _ = self.shared.drain_time_max.set(time_max);
    }

    /// Returns true once the listening port and the last connection are closed.
    pub fn has_ended(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }

    /// Returns the address that the proxy listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn observer(&self) -> Observer {
        Observer {
            address: self.address,
            shared: Arc::downgrade(&self.shared),
        }
    }
}

impl Shared {
    /// Returns the rules that are currently in effect.
    fn rules(&self) -> Arc<Rules> {
        self.rules.borrow().clone()
    }

    /// Returns how long the remaining connections may take once the proxy has been dropped.
    fn drain_time(&self) -> Duration {
        let configured = self.rules().settings.drain_timeout.to_std();
        let limit = self.drain_time_max.get();
        limit.map_or(configured, |limit| configured.min(*limit))
    }
}

impl Observer {
    /// Returns the services that the balancer follows, with all their instances. The list is empty
    /// once the balancer has shut down.
    pub fn status(&self) -> Vec<BalancedService> {
        let Some(shared) = self.shared.upgrade() else {
            return Vec::new();
        };
        let rules = shared.rules();
        let mut services = rules.services.status(self.address);
        for service in &mut services {
            let (_tags, filter) = rules.settings.selected(&service.service);
            service.filter = filter.to_owned();
            // If the settings name a datacenter, show it with each service, as in `web.dc2`.
            if !rules.settings.datacenter.is_empty() {
                service.service = format!("{}.{}", service.service, rules.settings.datacenter);
            }
        }
        services
    }

    /// Returns the traffic of each service that has had requests since the previous call. Requests
    /// that a handler sends to a backend are counted in the handler's own tallies instead.
    pub fn take_traffic(&self) -> Vec<(String, Traffic)> {
        match self.shared.upgrade() {
            Some(shared) => shared.rules().services.take_traffic(),
            None => Vec::new(),
        }
    }

    /// Returns true if the balancer's settings name `service`. Returns false if only the host name
    /// in a request can select it.
    pub fn is_configured(&self, service: &str) -> bool {
        self.shared.upgrade().is_some_and(|shared| {
            let settings = &shared.rules().settings;
            let mut routes = settings.routes.iter();
            settings.service == service || routes.any(|route| route.service == service)
        })
    }

    /// Describes the listener: its address and its configured service and filter, without
    /// instances. Returns `None` once the balancer has shut down.
    pub fn listener(&self) -> Option<BalancedService> {
        let rules = self.shared.upgrade()?.rules();
        Some(BalancedService {
            listen: self.address.to_string(),
            service: rules.settings.service.clone(),
            filter: rules.settings.filter.clone(),
            instances: Vec::new(),
        })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.stop.cancel();
        self.shared.start_drain_timeout.cancel();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Starts one worker thread with its own single-threaded runtime.
fn spawn_thread(
    number: usize,
    listener: &TcpListener,
    shared: &Arc<Shared>,
) -> io::Result<JoinHandle<()>> {
    let listener = listener.try_clone()?;
    let shared = shared.clone();
    // A local runtime cannot move between threads, so the new thread builds it and reports back.
    // Unlike a `LocalSet`, it needs no second scheduler, and does not poll `serve` whenever one of
    // the connections wakes up.
    let (report_start, start_result) = std::sync::mpsc::sync_channel(1);
    let run = move || {
        let built = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build_local(LocalOptions::default());
        match built {
            Ok(runtime) => {
                let _ = report_start.send(Ok(()));
                runtime.block_on(serve(listener, shared));
            }
            Err(error) => {
                let _ = report_start.send(Err(error));
            }
        }
    };
    let thread = std::thread::Builder::new()
        .name(format!("balancer{number}"))
        .spawn(run)?;
    start_result.recv().map_err(io::Error::other)??;
    Ok(thread)
}

/// Accepts connections on one thread until the port is closed, and then lets them finish.
async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::error!(%error, "a load balancer stopped listening: restart it");
        }
    };
    let worker = Rc::new(Worker::new(shared.clone(), TaskTracker::new()));
    spawn_boxed(batch::send_batches());
    spawn_boxed(worker.clone().close_unused());
    spawn_boxed(worker.clone().evict_idle());

    // Each connection needs a permit from the limit on concurrent connections. If the proxy stops
    // while an accepted connection waits for one, the connection is kept here and served later,
    // because its client may already have sent a request.
    let mut awaiting_permit = None;
    let stop = &shared.stop;
    while let Some((stream, client)) = stop.run_until_cancelled(accept(&listener)).await {
        let Some(permit) = stop.run_until_cancelled(shared.limiter.acquire()).await else {
            awaiting_permit = Some((stream, client));
            break;
        };
        spawn_connection(&worker, stream, client, permit);
    }

    let drain_timeout = async {
        shared.start_drain_timeout.cancelled().await;
        tokio::time::sleep(shared.drain_time()).await;
    };
    let drained = async {
        // The kernel has already accepted the connections in the backlog, and they may have sent a
        // request, so they are served too.
        for (stream, client) in awaiting_permit.into_iter().chain(take_backlog(listener)) {
            spawn_connection(&worker, stream, client, shared.limiter.acquire().await);
        }
        worker.connections.close();
        worker.connections.wait().await;
    };
    tokio::select! {
        () = drained => {}
        () = drain_timeout => {
            let open = worker.connections.len();
            tracing::warn!(
                open,
                "the load balancer is closing connections: drain_timeout has expired"
            );
        }
    }
}

/// Starts a task that serves one client connection. The task first admits the client, which
/// includes any TLS handshake, and then serves it as plain TCP or as HTTP.
///
/// The task owns `permit`, so the connection counts against the limit until it ends.
fn spawn_connection(worker: &Rc<Worker>, stream: TcpStream, client: SocketAddr, permit: Permit) {
    let worker = worker.clone();
    let current = worker.current();
    let limits = &current.rules.settings.limits;
    let local = stream.local_addr().unwrap_or(client);
    let client = canonical_address(client);
    let local = canonical_address(local);
    let stream = Socket::new(
        stream,
        limits.dead_peer_timeout,
        Some(permit.pause_limit(limits)),
    );
    let addresses = Addresses { client, local };
    let handshake_time_max = limits.handshake_timeout;
    worker.connections.clone().spawn_local(async move {
        // A custom `admission` hook performs any TLS handshake and supplies the connection's
        // handler. Without a hook, the listener's settings decide.
        //
        // Both branches drop `current`, so that a long connection does not keep an outdated
        // configuration in memory after a reload.
        let (stream, addresses, http_handler) = if let Some(admission) =
            current.rules.admission.clone()
        {
            drop(current);
            let arrival = Arrival {
                socket: stream,
                addresses,
                handshake_time_max,
            };
            let Some(router::Admitted {
                stream,
                addresses,
                handler,
            }) = admission.admit(arrival).await
            else {
                return;
            };
            match handler {
                ConnectionHandler::Tcp(handler) => {
                    return tcp::serve(handler, stream, addresses).await;
                }
                ConnectionHandler::Http(handler) => (stream, addresses, Some(handler)),
            }
        } else {
            let stream = match &current.rules.tls {
                None => Either::Left(stream),
                Some(tls) => match tls::accept(tls, stream, handshake_time_max).await {
                    Ok(stream) => stream,
                    Err(error) => {
                        tracing::debug!(%client, %error, "TLS handshake with a client failed");
                        return;
                    }
                },
            };
            let rules = current.rules.clone();
            drop(current);
            match rules.settings.protocol {
                Protocol::Tcp => return tcp::serve_by_settings(rules, stream, client.ip()).await,
                Protocol::Http => (stream, addresses, None),
            }
        };
        // If `http_handler` is `Some`, it routes the connection's requests. Otherwise the
        // listener's latest settings do.
        connection::serve(worker, stream, addresses, permit, http_handler).await;
    });
}

/// A dual-stack listener reports IPv4 addresses as IPv4-mapped IPv6 addresses. This converts them
/// back to IPv4.
fn canonical_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Accepts the connections that wait in a listener's backlog, and closes the listener.
fn take_backlog(listener: tokio::net::TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    let Ok(listener) = listener.into_std() else {
        return Vec::new();
    };
    let mut connections = Vec::new();
    loop {
        let (stream, client) = match listener.accept() {
            Ok(accepted) => accepted,
            Err(error) if is_client_gone(&error) => continue,
            Err(_) => return connections,
        };
        if stream.set_nonblocking(true).is_err() {
            continue;
        }
        if let Ok(stream) = TcpStream::from_std(stream) {
            connections.push((stream, client));
        }
    }
}

/// Waits for the next client, and retries after every error. Only the first error is logged.
async fn accept(listener: &tokio::net::TcpListener) -> (TcpStream, SocketAddr) {
    let mut has_warned = false;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if is_client_gone(&error) => {}
            Err(error) => {
                if !has_warned {
                    tracing::warn!(%error, "a load balancer cannot accept clients; retrying");
                    has_warned = true;
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
