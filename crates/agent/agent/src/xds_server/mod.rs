//! The agent's gRPC ports. They serve xDS, the protocol that configures Envoy and gRPC clients, and
//! the two HTTP routes with which Tribune's own proxy can take Envoy's place.
//!
//! Invariant: a port that cannot be opened does not stop the agent. These ports are on by default
//! even for agents that never use them, and several such agents may share a machine.

mod connection;
mod requests;
mod status;
mod stream;
mod subject;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use tribune_http_api::ApiHandle;
use tribune_http_server::{Listener, ServerLimits};
use tribune_os::net::tcp::is_client_gone;

use self::connection::Connections;

/// The pause after `accept` fails, usually because no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What all gRPC ports of an agent share.
#[derive(Clone)]
pub struct GrpcServer(Arc<Connections>);

impl GrpcServer {
    pub fn new(handle: Arc<ApiHandle>, limits: ServerLimits) -> GrpcServer {
        GrpcServer(Connections::new(handle, limits).into())
    }

    /// Accepts connections, and never returns. Dropping the future closes all connections, and
    /// their clients keep the configuration that they last received.
    pub async fn serve(self, listener: Listener) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                // Remove the tasks of closed connections from the set.
                Some(_) = tasks.join_next() => {}
                accepted = listener.accept() => match accepted {
                    Ok(client) => {
                        tasks.spawn(self.0.clone().serve(client));
                    }
                    Err(error) if is_client_gone(&error) => {}
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept gRPC connections; will retry");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }
}
