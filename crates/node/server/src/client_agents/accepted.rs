//! Accepts client agents, up to a number for each address and in all. An agent that is refused
//! learns the reason, and tries another server.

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
use crate::connections::{ClientConnection, FirstMessage};
use crate::{Server, calls, datacenter_tunnel};

/// The most agents of other datacenters at one server. The rest of its places stay for its own.
const REMOTE_AGENTS_MAX: usize = 4096;

/// The connections of client agents that were accepted.
#[derive(Debug)]
pub struct ClientConnections(pub(crate) mpsc::Receiver<ClientConnection>);

impl ClientConnections {
    /// Serves the client agents until `shutdown`.
    pub fn serve(self, server: Server, shutdown: CancellationToken) -> Task {
        boxed(self.accept(server, shutdown))
    }

    async fn accept(mut self, server: Server, shutdown: CancellationToken) {
        let memory = AgentsMemory::new();
        let open = ConnectionCounts::default();
        let mut agents = JoinSet::new();
        let reports = Reports::default();
        while let Some(Some(connection)) = shutdown.run_until_cancelled(self.0.recv()).await {
            while agents.try_join_next().is_some() {}
            let Ok(address) = connection.stream.peer_ip() else {
                continue;
            };
            let place = CountedConnection::of(&open, &connection.first, address, &server);
            let place = place.and_then(|place| {
                if agents.len() < AGENTS_MAX {
                    Ok(place)
                } else {
                    Err(AgentRefusal::TooManyAgents(AGENTS_MAX))
                }
            });
            let server = server.clone();
            let memory = memory.clone();
            let reports = reports.clone();
            let visit = Visit {
                server,
                memory,
                reports,
                address,
            };
            match place {
                Ok(place) => drop(agents.spawn(boxed(async move {
                    if let Err(error) = visit.serve(connection).await {
                        tracing::debug!(%address, %error, "lost the connection to a client agent");
                    }
                    drop(place);
                }))),
                // A new connection takes these few bytes at once.
                Err(why) => drop(visit.refuse(connection, why).now_or_never()),
            }
        }
    }
}

type Reports = Arc<Mutex<ReportedAddresses>>;

/// The connection of one agent, until it is welcomed or has its answer.
struct Visit {
    server: Server,
    memory: AgentsMemory,
    reports: Reports,
    address: IpAddr,
}

impl Visit {
    async fn serve(self, mut connection: ClientConnection) -> io::Result<()> {
        connection.stream.move_here()?;
        let (greeting, hop) = match &connection.first {
            FirstMessage::Greeting(greeting, hop) => (greeting.clone(), *hop),
            FirstMessage::CertificateRequest(request) => {
                let certificate = match calls::sign(&self.server, request).await {
                    Ok(certificate) => certificate,
                    Err(why) => return self.refuse(connection, why).await,
                };
                let node = &request.node;
                let address = self.address;
                tracing::info!(node, %address, "signed the certificate of a client agent");
                let answer = agent_message::encode(&Ok::<_, String>(certificate));
                return frame::write_frame(&mut connection.stream, &answer).await;
            }
        };
        if let Some(why) = self.refusal(&greeting, hop, &connection.session) {
            return self.refuse(connection, why.into()).await;
        }
        let (
            process,
            ClientConnection {
                mut stream,
                session,
                ..
            },
        ) = (greeting.process, connection);
        let serve = async {
            if let Some(Hop::To(address)) = hop {
                let settings = &self.server.profile.calls;
                return Box::pin(datacenter_tunnel::pass_on(
                    settings, stream, &greeting, address,
                ))
                .await;
            }
            let welcome = agent_message::encode(&Welcome { refusal: None });
            frame::write_frame(&mut stream, &welcome).await?;
            serve_agent(self.server, self.memory, stream, process).await
        };
        session.while_allowed(Box::pin(serve)).await
    }

    fn refusal(
        &self,
        Greeting {
            node, datacenter, ..
        }: &Greeting,
        hop: Option<Hop>,
        session: &Session,
    ) -> Option<String> {
        let own_datacenter = &self.server.profile.datacenter;
        let is_passed_on = matches!(hop, Some(Hop::To(_)));
        match &session.admitted {
            _ if !is_passed_on && !is_same_datacenter(datacenter, own_datacenter) => Some(format!(
                "its datacenter is {datacenter:?}, but the server's is {own_datacenter:?}"
            )),
            Some((_, PeerRole::Node(certificate))) if !built_in::is_of_node(certificate, node) => {
                Some(format!("its certificate is not for the node {node:?}"))
            }
            _ => None,
        }
    }

    async fn refuse(
        &self,
        mut connection: ClientConnection,
        refusal: AgentRefusal,
    ) -> io::Result<()> {
        let why = refusal.to_string();
        let (node, answer) = match &connection.first {
            FirstMessage::Greeting(greeting, _) => (
                &greeting.node,
                agent_message::encode(&Welcome {
                    refusal: Some(why.clone()),
                }),
            ),
            FirstMessage::CertificateRequest(request) => (
                &request.node,
                agent_message::encode(&Err::<String, _>(&why)),
            ),
        };
        let address = self.address;
        let reports = || self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        match refusal {
            AgentRefusal::NotRegistered => {}
            _ if !reports().claim_report(address, &why) => {}
            AgentRefusal::NotReady(_) => {
                tracing::info!(node, %address, "a client agent waits: {why}")
            }
            _ => tracing::warn!(node, %address, "refused a client agent: {why}"),
        }
        frame::write_frame(&mut connection.stream, &answer).await
    }
}

/// The number of connections of each address.
type ConnectionCounts = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// Counts as a connection of an address until it is dropped.
struct CountedConnection {
    open: ConnectionCounts,
    address: IpAddr,
}

impl CountedConnection {
    /// All agents of another datacenter come from the addresses of its servers, so they have one
    /// limit together.
    fn of(
        open: &ConnectionCounts,
        first: &FirstMessage,
        address: IpAddr,
        server: &Server,
    ) -> Result<CountedConnection, AgentRefusal> {
        if matches!(first, FirstMessage::Greeting(_, Some(Hop::FromServer))) {
            let all = Ipv4Addr::UNSPECIFIED.into();
            let limit = REMOTE_AGENTS_MAX;
            return CountedConnection::new(open, all, limit)
                .ok_or(AgentRefusal::TooManyRemoteAgents(limit));
        }
        let limit = server.agents_per_address_max();
        CountedConnection::new(open, address, limit).ok_or(AgentRefusal::TooManyOfAddress(limit))
    }

    /// None if the address has this number of connections.
    fn new(open: &ConnectionCounts, address: IpAddr, max: usize) -> Option<CountedConnection> {
        let mut counts = open.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(address).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(CountedConnection {
            open: open.clone(),
            address,
        })
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let left = counts
            .get(&self.address)
            .map_or(0, |count| count.saturating_sub(1));
        if left == 0 {
            counts.remove(&self.address)
        } else {
            counts.insert(self.address, left)
        };
    }
}
