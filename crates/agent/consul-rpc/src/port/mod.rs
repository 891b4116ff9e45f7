//! Serves the connections from Consul's agents that the server port has admitted.
//!
//! Invariants: they run on the threads for requests, never on the thread for consensus. A
//! connection ends when a reload forbids it, and its calls end with it.

mod calls;
mod multiplex;
mod snapshot;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tribune_base::task::{Task, boxed};
use tribune_consul_wire::streams::StreamLimits;
use tribune_consul_wire::warnings::{Warning, Warnings};
use tribune_http_api::ApiHandle;
use tribune_http_server::memory::MemoryBudget;
use tribune_metrics::count_as_f64;
use tribune_rpc::{ConsulConnection, ConsulProtocol, consul_node_at};
use tribune_server::Server;

use crate::Peer;

/// The most connections of Consul's agents to one server. Others must use another server.
const CONSUL_CONNECTIONS_MAX: usize = 8192;
/// The time for the whole connection of an agent that has shown no certificate.
const AUTO_ENCRYPT_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a server that stops lets calls finish.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);

/// What all connections share.
struct Port {
    handle: Arc<ApiHandle>,
    server: Server,
    streams: StreamLimits,
    /// The memory of long replies.
    answers: Arc<MemoryBudget>,
    warnings: Mutex<Warnings>,
    /// Cancelled when the agent stops.
    ending: CancellationToken,
}

/// Serves the connections until the agent stops.
pub fn serve(
    connections: mpsc::Receiver<ConsulConnection>,
    server: Server,
    handle: Arc<ApiHandle>,
) -> Task {
    let api = handle.api();
    let port = Port {
        handle,
        server,
        streams: StreamLimits::default(),
        answers: api.budgets.answers.clone(),
        warnings: Mutex::default(),
        ending: api.lifecycle.ending.clone(),
    };
    boxed(Arc::new(port).accept(connections))
}

impl Port {
    async fn accept(self: Arc<Self>, mut connections: mpsc::Receiver<ConsulConnection>) {
        let registry = self.handle.api().monitoring.telemetry.registry().clone();
        let gauge = registry.gauge("rpc.consul_connections", Vec::new());
        let mut tasks = JoinSet::new();
        let mut counts = HashMap::<IpAddr, u32>::new();
        loop {
            gauge.set(count_as_f64(tasks.len()));
            let connection = tokio::select! {
                biased;
                () = self.ending.cancelled() => break,
                Some(Ok(address)) = tasks.join_next() => {
                    if let Some(count @ 2..) = counts.remove(&address) {
                        counts.insert(address, count - 1);
                    }
                    continue;
                }
                Some(connection) = connections.recv() => connection,
            };
            let Ok(address) = connection.stream.peer_ip() else {
                continue;
            };
            let of_address = counts.get(&address).copied().unwrap_or_default();
            if let Some(why) = self.refusal(tasks.len(), of_address) {
                self.warn(
                    Warning::Connections,
                    address,
                    &format!("refused a Consul agent: {why}"),
                );
                continue;
            }
            counts.insert(address, of_address + 1);
            let port = self.clone();
            tasks.spawn(boxed(async move {
                if let Err(error) = port.serve(connection).await {
                    tracing::debug!(%address, %error, "lost the connection to a Consul agent");
                }
                address
            }));
        }
        drop(connections);
        let _ = timeout(DRAIN_TIME_MAX, async {
            while tasks.join_next().await.is_some() {}
        })
        .await;
    }

    /// Why one more connection is too many.
    fn refusal(&self, open: usize, of_address: u32) -> Option<String> {
        let address_max = self.handle.api().config.limits.agents_per_address_max;
        if open >= CONSUL_CONNECTIONS_MAX {
            Some(format!(
                "this server has {open} such connections; add servers"
            ))
        } else if address_max > 0 && of_address >= address_max {
            Some(format!(
                "its address has {address_max} connections; raise limits.rpc_max_conns_per_client"
            ))
        } else {
            None
        }
    }

    async fn serve(self: Arc<Self>, connection: ConsulConnection) -> io::Result<()> {
        let ConsulConnection {
            mut stream,
            protocol,
            session,
        } = connection;
        stream.move_here()?;
        let mut address = stream.socket().peer_addr()?;
        address.set_ip(address.ip().to_canonical());
        let peer = Arc::new(Peer {
            address,
            purpose: protocol.purpose(),
        });
        let work = match protocol {
            ConsulProtocol::Calls => {
                self.handle
                    .api()
                    .membership
                    .lan
                    .refused
                    .note_connected(address.ip());
                boxed(multiplex::serve(self, peer, stream))
            }
            ConsulProtocol::Snapshot => boxed(snapshot::serve(self, peer, stream)),
            ConsulProtocol::AutoEncrypt => boxed(async move {
                timeout(
                    AUTO_ENCRYPT_TIME_MAX,
                    calls::serve_one(&self, &peer, stream),
                )
                .await?
            }),
            ConsulProtocol::Streaming => {
                self.handle
                    .api()
                    .membership
                    .lan
                    .refused
                    .note_streaming(address.ip());
                self.warn(Warning::Streaming, address.ip(), CANNOT_STREAM);
                return Ok(());
            }
        };
        tokio::select! {
            ended = work => ended,
            error = session.forbidden() => Err(error),
        }
    }

    /// Logs a line about an agent, but not each time.
    fn warn(&self, warning: Warning, address: IpAddr, text: &str) {
        if self
            .warnings
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .claim_report(warning, address)
        {
            let node = consul_node_at(&self.handle.api().membership.lan.watch().borrow(), address);
            tracing::warn!(node, %address, "{text}");
        }
    }
}

const CANNOT_STREAM: &str = "a Consul agent wants to stream the health of services, which Tribune \
    does not serve, so its blocking health queries fail: set use_streaming_backend = false on that \
    agent, and restart it";
