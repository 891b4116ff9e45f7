//! Serves HTTP/1.1 on a gRPC port, for a proxy that replaces Envoy and can reach no other port.
//!
//! Invariant: this exposes no more of the API than xDS, Envoy's configuration protocol, does.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use tribune_base::task::BoxFuture;
use tribune_http_server::listen::Socket;
use tribune_http_server::memory::Transfer;
use tribune_http_server::params::Params;
use tribune_http_server::reply::ReplyBody;
use tribune_http_server::{HangUp, Reply, Server, ServerLimits, Service};

use crate::ApiHandle;

/// The only HTTP endpoints that are available on the gRPC port. A mesh proxy receives its
/// configuration from the first, and sends its reports to the second.
const PATHS: [&str; 2] = ["/v1/agent/connect/updates", "/v1/agent/connect/report"];
/// The only query parameters that an HTTP request on the gRPC port may have. They are the ones that
/// a mesh proxy needs. Any other parameter could expose more of the HTTP API on this port.
const PARAMS: [&str; 3] = ["id", "format", "running"];

/// Serves HTTP/1.1 on the agent's gRPC port. This is for a mesh proxy that runs in place of Envoy.
/// Such a proxy uses the HTTP API, but may be able to reach only the gRPC port that Envoy would
/// use.
pub struct ProxyPort(Arc<Server<ProxyRoutes>>);

impl ProxyPort {
    pub fn new(handle: Arc<ApiHandle>, limits: ServerLimits) -> ProxyPort {
        let shutdown = handle.api().lifecycle.ending.clone();
        let routes = ProxyRoutes { handle };
        ProxyPort(Server::new(routes.into(), limits, shutdown))
    }

    /// Serves a connection whose first bytes, `start`, have already been read.
    pub fn serve(&self, socket: Socket, client: SocketAddr, start: Bytes) -> BoxFuture<'_, ()> {
        Box::pin(self.0.keep(socket, client, Some(start)))
    }
}

/// Handles HTTP requests on the agent's gRPC port, where only the endpoints that a mesh proxy needs
/// are available. A request is passed to the HTTP API if its path is in `PATHS` and all of its
/// query parameters are in `PARAMS`. Any other request gets a 404.
struct ProxyRoutes {
    handle: Arc<ApiHandle>,
}

impl Service for ProxyRoutes {
    /// Returns 0, which means no limit, because the gRPC port limits its connections itself.
    fn connections_per_client_max(&self) -> usize {
        0
    }

    async fn serve(
        self: Arc<Self>,
        transfer: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> Result<Response<ReplyBody>, HangUp> {
        let params = Params::parse(request.uri().query().unwrap_or_default());
        let has_only_proxy_params = params.names().all(|name| PARAMS.contains(&name));
        if PATHS.contains(&request.uri().path()) && has_only_proxy_params {
            return self.handle.api().serve(transfer, request).await;
        }
        let message = "this is the agent's gRPC port: the API is at ports.http or ports.https\n";
        Ok(Reply::text(StatusCode::NOT_FOUND, message).into_response())
    }
}
