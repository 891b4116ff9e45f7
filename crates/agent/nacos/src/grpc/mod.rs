//! The gRPC protocol of Nacos 2 and 3.
//!
//! It has two methods, whose messages are JSON inside a `payload`. Through the first, a client
//! makes its `calls`. The second is a stream, on which the server pushes changes. Only the TCP
//! `connection` ties the two together, and its state is a `session`. An ephemeral instance lives as
//! long as its session: see `held`.

mod calls;
mod concurrently;
mod connection;
mod held;
mod messages;
mod payload;
mod pushes;
mod renewals;
mod session;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use tribune_base::task::{Task, boxed};
use tribune_http_server::clients::Clients;
use tribune_http_server::{Listener, LostConnection, ServerLimits, Service as _};
use tribune_os::net::tcp::is_client_gone;

pub(crate) use self::renewals::keep_renewing;
pub(crate) use self::session::Sessions;
use crate::Nacos;

/// Limits the connections from one address. A Dubbo application opens up to eight, and a proxy in
/// front of the agents opens one for each of its clients.
const CONNECTIONS_PER_CLIENT_MAX: usize = 4096;
/// The pause after `accept` fails, usually because no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What all gRPC ports for Nacos' clients share.
#[derive(Clone)]
pub struct GrpcPorts {
    nacos: Arc<Nacos>,
    limits: ServerLimits,
    clients: Arc<Clients>,
}

impl GrpcPorts {
    pub fn new(nacos: Arc<Nacos>, limits: ServerLimits) -> GrpcPorts {
        GrpcPorts {
            nacos,
            limits,
            clients: Arc::default(),
        }
    }

    /// Returns a task that accepts connections, and never ends. Dropping it closes the connections,
    /// but leaves their instances registered, so that the clients can move to another agent.
    pub fn serve(self, listener: Listener) -> Task {
        boxed(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    Some(_) = connections.join_next() => {}
                    accepted = self.accept(&listener) => connections.extend(accepted),
                }
            }
        })
    }

    /// Returns the task for the next connection, or `None` if that connection is not served.
    async fn accept(&self, listener: &Listener) -> Option<Task> {
        let handle = &self.nacos.handle;
        let (socket, tls, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) if is_client_gone(&error) => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections of Nacos' clients; will retry");
                handle.note_lost_connection(&LostConnection::NotAccepted(error));
                sleep(ACCEPT_PAUSE).await;
                return None;
            }
        };
        let per_client_max = match handle.connections_per_client_max() {
            0 => 0,
            configured => configured.max(CONNECTIONS_PER_CLIENT_MAX),
        };
        let slot = self
            .clients
            .take(client.ip(), per_client_max, &self.limits.connections)
            .map_err(|limit| {
                handle.note_lost_connection(&LostConnection::OverLimit { limit, client });
            })
            .ok()?;
        let nacos = self.nacos.clone();
        Some(boxed(async move {
            connection::serve(nacos, socket, tls, client).await;
            drop(slot);
        }))
    }
}
