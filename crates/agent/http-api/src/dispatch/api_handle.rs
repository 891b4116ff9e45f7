//! Holds the current `Api`, which a reload replaces, and publishes each new configuration to the
//! tasks that follow reloads.

use std::sync::Arc;

use arc_swap::ArcSwap;
use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_config::RuntimeConfig;
use tribune_http_server::memory::Transfer;
use tribune_http_server::reply::ReplyBody;
use tribune_http_server::{
    ConnectionThreads, HangUp, Listener, LostConnection, Reply, Server, ServerLimits, Service,
};

use crate::{Api, Call, relay};

/// Holds the `Api` that all HTTP listeners serve. A configuration reload replaces it, but requests
/// in progress keep using the old one.
pub struct ApiHandle {
    api: ArcSwap<Api>,
    config: watch::Sender<Arc<RuntimeConfig>>,
}

impl ApiHandle {
    pub fn new(api: Api) -> ApiHandle {
        ApiHandle {
            config: watch::Sender::new(api.config.clone()),
            api: ArcSwap::from_pointee(api),
        }
    }

    pub fn api(&self) -> Arc<Api> {
        self.api.load_full()
    }

    /// Returns a receiver that sees the current configuration, and that of each later reload.
    pub fn config(&self) -> watch::Receiver<Arc<RuntimeConfig>> {
        self.config.subscribe()
    }

    /// Installs a new `Api`, the state that all HTTP handlers share, after the configuration has
    /// been reloaded. Only later requests use it. This also sends the new configuration to every
    /// receiver that `ApiHandle::config` has returned.
    pub fn replace(&self, api: Api) {
        self.config.send_replace(api.config.clone());
        self.api.store(Arc::new(api));
    }

    /// Answers the requests of a listener until the shutdown.
    pub fn serve(
        self: Arc<Self>,
        listener: Listener,
        limits: ServerLimits,
        threads: ConnectionThreads,
        shutdown: CancellationToken,
    ) -> Task {
        boxed(Server::new(self, limits, shutdown).run_on(listener, threads))
    }

    /// Answers a request that another part of this process makes directly, without an HTTP
    /// connection.
    pub fn answer<'a>(&'a self, path: &'a str, call: Call) -> BoxFuture<'a, Reply> {
        Box::pin(async move { super::answer(&self.api(), path, call).await })
    }

    /// Returns the task that carries out the requests that other agents relay to this one.
    pub fn serve_relayed(self: Arc<Self>) -> Task {
        boxed(relay::serve(move || self.api()))
    }
}

impl Service for ApiHandle {
    fn connections_per_client_max(&self) -> usize {
        self.api.load().connections_per_client_max()
    }

    fn note_lost_connection(&self, lost: &LostConnection) {
        self.api.load().note_lost_connection(lost);
    }

    fn serve(
        self: Arc<Self>,
        transfer: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, HangUp>> + Send {
        self.api().serve(transfer, request)
    }
}
