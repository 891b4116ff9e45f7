//! Accepts connections and passes their requests on to instances, on threads of its own.
//!
//! Each thread has its own connections to the instances, and shares with the others only the
//! selection. Memory is limited by the number of connections and by what each of them buffers.

mod body;
mod connection;
mod head;
mod http;
mod http1;
mod http2;
mod instance;
mod lifetime;
mod refusal;
mod room;
pub mod router;
mod rules;
mod services;
mod socket;
mod task;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;
mod tunnel;
mod upload;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tribune_api::balancing::BalancedService;
use tribune_os::net::tcp::is_client_gone;

pub use self::head::forwarded::is_spelling_of;
pub use self::head::headers::set_path;
use self::http::Worker;
#[cfg(feature = "fuzzing")]
pub use self::http1::comparison;
pub use self::http2::PacedFrames;
pub use self::refusal::{Failure, Refusal};
use self::room::{Permit, Room};
use self::router::{Addresses, Admitted, Arrival};
pub use self::rules::Rules;
pub use self::services::{Instances, random};
use self::socket::Socket;
use self::task::spawn_boxed;
pub use self::tls::{TlsConfigs, http_protocols};
use crate::settings::Protocol;

/// A running load balancer. It ends when this is dropped, after its requests or `drain_timeout`.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// Reads what a balancer does, as long as it runs.
#[derive(Clone, Debug)]
pub struct Observer {
    address: SocketAddr,
    shared: Weak<Shared>,
}

/// What the threads of a balancer share.
struct Shared {
    rules: watch::Sender<Arc<Rules>>,
    room: Arc<Room>,
    /// Closes the port.
    stop: CancellationToken,
    /// Starts `drain_timeout`.
    end: CancellationToken,
}

impl Proxy {
    /// Serves until this is dropped.
    ///
    /// # Errors
    /// If the system has no thread or file descriptor left.
    pub fn start(rules: Rules, listener: &TcpListener, threads: usize) -> io::Result<Proxy> {
        listener.set_nonblocking(true)?;
        tribune_os::net::tcp::lengthen_backlog(listener)?;
        let room = Arc::<Room>::default();
        let stop = CancellationToken::new();
        room.resize(rules.settings.limits.max_connections);
        let shared = Arc::new(Shared {
            rules: watch::Sender::new(Arc::new(rules)),
            room,
            stop,
            end: CancellationToken::new(),
        });
        let start = |number| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let listener = listener.try_clone()?;
            let shared = shared.clone();
            let thread = std::thread::Builder::new().name(format!("balancer{number}"));
            thread.spawn(move || {
                // The tasks that are left at the end need it too, while they are dropped.
                let _runtime = runtime.enter();
                LocalSet::new().block_on(&runtime, serve(listener, shared));
            })
        };
        let threads = (0..threads.max(1)).map(start).collect::<io::Result<_>>()?;
        Ok(Proxy {
            address: listener.local_addr()?,
            shared,
            threads,
        })
    }

    /// Follows other rules from the next request on. All connections stay open.
    pub fn change(&self, rules: Rules) {
        rules.inherit(&self.shared.rules());
        self.shared
            .room
            .resize(rules.settings.limits.max_connections);
        self.shared.rules.send_replace(Arc::new(rules));
    }

    /// Closes its port. Open connections can finish until this is dropped, and `drain_timeout`
    /// longer.
    pub fn stop_accepting(&self) {
        self.shared.stop.cancel();
    }

    /// True once its port is closed and its last connection has ended.
    pub fn has_ended(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }

    /// The address that it listens on.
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
    /// The rules in force.
    fn rules(&self) -> Arc<Rules> {
        self.rules.borrow().clone()
    }
}

impl Observer {
    /// The services that have had requests, with all their instances. Empty if the balancer ended.
    pub fn status(&self) -> Vec<BalancedService> {
        let Some(shared) = self.shared.upgrade() else {
            return Vec::new();
        };
        let rules = shared.rules();
        let mut services = rules.services.status(self.address);
        for service in &mut services {
            service.filter = rules.settings.selected(&service.service).1.to_owned();
            if !rules.settings.datacenter.is_empty() {
                service.service = format!("{}.{}", service.service, rules.settings.datacenter);
            }
        }
        services
    }

    /// The address of the balancer, with the service and the filter of its settings and without
    /// instances. `None` if the balancer ended.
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
        self.shared.end.cancel();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Accepts connections on one thread, until the balancer ends.
async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::error!(%error, "a load balancer stopped listening: restart it");
        }
    };
    let worker = Rc::new(Worker::new(shared.clone(), TaskTracker::new()));
    spawn_boxed(worker.clone().close_unused());
    spawn_boxed(worker.clone().give_way());
    let mut last = None;
    while let Some((stream, client)) = shared.stop.run_until_cancelled(accept(&listener)).await {
        match shared.stop.run_until_cancelled(shared.room.enter()).await {
            Some(permit) => begin(&worker, stream, client, permit),
            None => {
                last = Some((stream, client));
                break;
            }
        }
    }
    let expires = async {
        shared.end.cancelled().await;
        tokio::time::sleep(shared.rules().settings.drain_timeout.to_std()).await;
    };
    let ends = async {
        // The system has accepted them already, perhaps with a request.
        for (stream, client) in last.into_iter().chain(waiting(listener)) {
            begin(&worker, stream, client, shared.room.enter().await);
        }
        worker.connections.close();
        worker.connections.wait().await;
    };
    tokio::select! {
        () = ends => {}
        () = expires => {
            let open = worker.connections.len();
            tracing::warn!(
                open,
                "the load balancer is closing connections: drain_timeout has expired"
            );
        }
    }
}

/// Serves a connection by a task of its own.
fn begin(worker: &Rc<Worker>, stream: TcpStream, client: SocketAddr, permit: Permit) {
    let (worker, rules) = (worker.clone(), worker.shared.rules());
    let limits = &rules.settings.limits;
    let local = stream.local_addr().unwrap_or(client);
    // A listener for both families shows IPv4 addresses in the form of IPv6.
    let [client, local] =
        [client, local].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
    let stream = Socket::new(
        stream,
        limits.dead_peer_timeout,
        Some(permit.pause_limit(limits)),
    );
    let addresses = Addresses { client, local };
    let handshake_time_max = limits.handshake_timeout;
    worker.connections.clone().spawn_local(async move {
        if let Some(router) = rules.router.clone() {
            // They would keep all that the owner had when the client came.
            drop(rules);
            let arrival = Arrival {
                socket: stream,
                addresses,
                handshake_time_max,
            };
            let Some(Admitted {
                stream,
                addresses,
                session,
            }) = router.admit(arrival).await
            else {
                return;
            };
            return if session.is_http() {
                connection::serve(worker, stream, addresses, permit, Some(session)).await
            } else {
                router::serve_tcp(session, stream, addresses).await
            };
        }
        let stream = match &rules.tls {
            None => Either::Left(stream),
            Some(tls) => match tls::accept(tls, stream, handshake_time_max).await {
                Ok(stream) => stream,
                Err(error) => {
                    return tracing::debug!(%client, %error, "TLS handshake with a client failed");
                }
            },
        };
        match rules.settings.protocol {
            Protocol::Http => {
                // Each request reads them again.
                drop(rules);
                connection::serve(worker, stream, addresses, permit, None).await;
            }
            Protocol::Tcp => {
                tcp::serve(rules, stream, client).await;
                drop(permit);
            }
        }
    });
}

/// The clients that wait for a listener, which then ends.
fn waiting(listener: tokio::net::TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    let Ok(listener) = listener.into_std() else {
        return Vec::new();
    };
    let register = |(stream, client): (std::net::TcpStream, SocketAddr)| {
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, client))
    };
    std::iter::repeat_with(|| listener.accept())
        .filter(|accepted| !accepted.as_ref().is_err_and(is_client_gone))
        .map_while(Result::ok)
        .filter_map(register)
        .collect()
}

async fn accept(listener: &tokio::net::TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if is_client_gone(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "a load balancer cannot accept clients; retrying");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Usually no file descriptor is left, and some are free soon.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
