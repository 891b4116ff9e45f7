//! Accepts client agents, up to a limit per IP address and a limit in total. A refused agent is
//! told the reason, and tries another server.
//!
//! `ClientConnections` takes each connection from the queue, and `CountedConnection` counts it
//! against the limits. A `NewAgent` then answers its first message: it signs a certificate, relays
//! the connection to another datacenter, or goes on to serve the agent's requests.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_base::task::{Task, boxed};
use tribune_pki::{PeerRole, built_in};
use tribune_rpc::agent_message::{Greeting, Hop, Welcome};
use tribune_rpc::{ReportedAddresses, Session, agent_message, frame};
use tribune_state::ids::is_same_datacenter;

use super::{AGENTS_MAX, AgentsMemory, serve_agent};
use crate::calls::AgentRefusal;
use crate::peer_connections::{ClientConnection, FirstMessage};
use crate::{Server, calls, datacenter_tunnel};

/// The maximum number of agents from other datacenters that one server serves. The rest of its
/// capacity is reserved for the agents of its own datacenter.
const REMOTE_AGENTS_MAX: usize = 4096;
/// The address under which all connections from other datacenters are counted together. It is
/// 0.0.0.0, which no real peer has.
const ALL_REMOTE_AGENTS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The queue of client agent connections that the server port has accepted.
#[derive(Debug)]
pub struct ClientConnections(pub(crate) mpsc::Receiver<ClientConnection>);

impl ClientConnections {
    /// Serves the client agents until `shutdown`.
    pub fn serve(self, server: Server, shutdown: CancellationToken) -> Task {
        boxed(self.accept(server, shutdown))
    }

    async fn accept(mut self, server: Server, shutdown: CancellationToken) {
        let memory = AgentsMemory::new();
        let counts = ConnectionCounts::default();
        let mut agents = JoinSet::new();
        let logged_refusals = LoggedRefusals::default();
        while let Some(connection) = shutdown.run_until_cancelled(self.0.recv()).await.flatten() {
            // Remove the tasks that have ended, so that `agents.len()` counts only connected
            // agents.
            while agents.try_join_next().is_some() {}
            let Ok(address) = connection.stream.peer_ip() else {
                continue;
            };
            let first = &connection.first;
            let is_server_full = agents.len() >= AGENTS_MAX;
            // Apply the limit on connections from the agent's IP address, and then the limit on the
            // total number of agents.
            let admission = match CountedConnection::admit(&counts, first, address, &server) {
                Ok(_) if is_server_full => Err(AgentRefusal::TooManyAgents(AGENTS_MAX)),
                admission => admission,
            };
            let agent = NewAgent {
                server: server.clone(),
                memory: memory.clone(),
                logged_refusals: logged_refusals.clone(),
                address,
            };
            match admission {
                Ok(counted) => {
                    agents.spawn(boxed(async move {
                        if let Err(error) = agent.serve(connection).await {
                            tracing::debug!(
                                %address,
                                %error,
                                "lost the connection to a client agent"
                            );
                        }
                        drop(counted);
                    }));
                }
                // The refusal fits into the send buffer of a new socket, so one poll writes it.
                Err(refusal) => drop(agent.refuse(connection, refusal).now_or_never()),
            }
        }
    }
}

/// Remembers which refusals were logged for which address, so that retries do not flood the log.
type LoggedRefusals = Arc<Mutex<ReportedAddresses>>;

/// Handles the first message of a newly connected agent: a greeting or a certificate request.
struct NewAgent {
    server: Server,
    memory: AgentsMemory,
    logged_refusals: LoggedRefusals,
    address: IpAddr,
}

impl NewAgent {
    async fn serve(self, mut connection: ClientConnection) -> io::Result<()> {
        // The connection was accepted on a different tokio runtime from the one that runs this
        // task. Move the socket to this task's runtime, so that its I/O does not depend on the
        // other runtime's threads.
        connection.stream.move_here()?;
        let (greeting, hop) = match &connection.first {
            FirstMessage::Greeting(greeting, hop) => (greeting.clone(), *hop),
            FirstMessage::CertificateRequest(request) => {
                let certificate = match calls::sign(&self.server, request).await {
                    Ok(certificate) => certificate,
                    Err(refusal) => return self.refuse(connection, refusal).await,
                };
                let node = &request.node;
                let address = self.address;
                tracing::info!(node, %address, "signed the certificate of a client agent");
                let answer = agent_message::encode(&Ok::<_, String>(certificate));
                return frame::write_frame(&mut connection.stream, &answer).await;
            }
        };
        if let Some(reason) = self.reason_to_refuse(&greeting, hop, &connection.session) {
            return self.refuse(connection, reason.into()).await;
        }

        let process = greeting.process;
        let ClientConnection {
            mut stream,
            session,
            ..
        } = connection;
        let serve = async {
            // The agent may ask this server to relay its connection to another datacenter.
            if let Some(Hop::To(relay_target)) = hop {
                let settings = &self.server.profile.calls;
                return Box::pin(datacenter_tunnel::pass_on(
                    settings,
                    stream,
                    &greeting,
                    relay_target,
                ))
                .await;
            }
            let welcome = agent_message::encode(&Welcome { refusal: None });
            frame::write_frame(&mut stream, &welcome).await?;
            serve_agent(self.server, self.memory, stream, process).await
        };
        // Serve the agent until a change of the TLS settings forbids its connection.
        session.while_allowed(Box::pin(serve)).await
    }

    /// Checks the first message of a connecting agent, which names its node and datacenter. Returns
    /// the reason to refuse the agent, if there is one.
    fn reason_to_refuse(
        &self,
        greeting: &Greeting,
        hop: Option<Hop>,
        session: &Session,
    ) -> Option<String> {
        let Greeting {
            node, datacenter, ..
        } = greeting;
        let server_datacenter = &self.server.profile.datacenter;
        let is_relayed_to_other_datacenter = matches!(hop, Some(Hop::To(_)));
        if !is_relayed_to_other_datacenter && !is_same_datacenter(datacenter, server_datacenter) {
            return Some(format!(
                "its datacenter is {datacenter:?}, but the server's is {server_datacenter:?}"
            ));
        }
        if let Some((_, PeerRole::Node(certificate))) = &session.admitted
            && !built_in::is_of_node(certificate, node)
        {
            return Some(format!("its certificate is not for the node {node:?}"));
        }
        None
    }

    async fn refuse(
        &self,
        mut connection: ClientConnection,
        refusal: AgentRefusal,
    ) -> io::Result<()> {
        let reason = refusal.to_string();
        let (node, answer) = match &connection.first {
            FirstMessage::Greeting(greeting, _) => (
                &greeting.node,
                agent_message::encode(&Welcome {
                    refusal: Some(reason.clone()),
                }),
            ),
            FirstMessage::CertificateRequest(request) => (
                &request.node,
                agent_message::encode(&Err::<String, _>(&reason)),
            ),
        };
        self.log_refusal(node, &refusal, &reason);
        frame::write_frame(&mut connection.stream, &answer).await
    }

    fn log_refusal(&self, node: &str, refusal: &AgentRefusal, message: &str) {
        // An unregistered node is normal for a moment after its agent has joined.
        if *refusal == AgentRefusal::NotRegistered {
            return;
        }
        let address = self.address;
        let should_log = self
            .logged_refusals
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .claim_report(address, message);
        if !should_log {
            return;
        }
        if matches!(refusal, AgentRefusal::NotReady(_)) {
            tracing::info!(node, %address, "a client agent has to wait: {message}");
        } else {
            tracing::warn!(node, %address, "refused a client agent: {message}");
        }
    }
}

/// The number of open connections from each IP address.
type ConnectionCounts = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// A guard that counts one connection against the limit of its IP address until it is dropped.
struct CountedConnection {
    counts: ConnectionCounts,
    address: IpAddr,
}

impl CountedConnection {
    /// Counts a new connection, or refuses it if its IP address has too many.
    ///
    /// Agents of other datacenters are exempt from the limit per address. They connect through the
    /// servers of their own datacenter, so many agents appear to come from one address. Instead,
    /// all of them together may have `REMOTE_AGENTS_MAX` connections.
    fn admit(
        counts: &ConnectionCounts,
        first: &FirstMessage,
        address: IpAddr,
        server: &Server,
    ) -> Result<CountedConnection, AgentRefusal> {
        // `Hop::FromServer` marks a connection from a server of another datacenter. `Hop::To`, by
        // contrast, comes from an agent that asks this server to relay its connection.
        let is_remote = matches!(first, FirstMessage::Greeting(_, Some(Hop::FromServer)));
        if is_remote {
            let limit = REMOTE_AGENTS_MAX;
            return CountedConnection::new(counts, ALL_REMOTE_AGENTS, limit)
                .ok_or(AgentRefusal::TooManyRemoteAgents(limit));
        }
        let limit = server.agents_per_address_max();
        CountedConnection::new(counts, address, limit).ok_or(AgentRefusal::TooManyOfAddress(limit))
    }

    /// Returns `None` if the address already has `max` connections.
    fn new(counts: &ConnectionCounts, address: IpAddr, max: usize) -> Option<CountedConnection> {
        let mut by_address = counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = by_address.entry(address).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(CountedConnection {
            counts: counts.clone(),
            address,
        })
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let remaining = counts
            .get(&self.address)
            .map_or(0, |count| count.saturating_sub(1));
        if remaining == 0 {
            counts.remove(&self.address);
        } else {
            counts.insert(self.address, remaining);
        }
    }
}
