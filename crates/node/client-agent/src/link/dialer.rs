//! Opens the connections of a client agent to its servers.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tribune_cluster::{Cluster, Consistency};
use tribune_ordering::Order as _;
use tribune_pki::built_in::CertificateRequest;
use tribune_replica::clusters::OwnCluster;
use tribune_rpc::agent_message::{AgentRead, AgentWork, Content, Greeting, Hop};
use tribune_rpc::{
    CERTIFICATES, CLIENT_AGENTS, OpenConnection, PortAccess, Stream, agent_message, ask_once,
    frame, greet,
};
use tribune_state::codec::{decode_answer, encode_query};
use tribune_state::{Caller, query};
use uuid::Uuid;

use super::lock;

/// The time in which a server must accept a connection and answer the introduction. Usually, the
/// core gives up earlier.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// The time for a server of this datacenter that is to pass a connection on, and between tries.
const HOME_TIME_MAX: Duration = Duration::from_secs(1);
const HOME_RETRY_TIME: Duration = Duration::from_millis(100);
const NO_WAY_OUT: &str = "no server of this agent's own datacenter answers, and only they reach it";

/// Why this agent got no certificate.
#[derive(Debug, thiserror::Error)]
pub enum NoCertificate {
    #[error("the server {0} refuses: {1}")]
    Refused(SocketAddr, String),
    #[error("cannot use the server {0}: {1}")]
    Unusable(SocketAddr, String),
    #[error("{0}")]
    Other(String),
}

/// The start of a server's refusal that ends once a new cluster is set up.
pub const CLUSTER_NOT_READY: &str = "the cluster is not ready yet";

impl NoCertificate {
    pub fn is_cluster_not_ready(&self) -> bool {
        matches!(self, Self::Refused(_, why) if why.starts_with(CLUSTER_NOT_READY))
    }

    /// The reason without the server's address.
    pub fn reason(&self) -> &str {
        let (Self::Refused(_, why) | Self::Unusable(_, why) | Self::Other(why)) = self;
        why
    }
}

pub struct Dialer {
    pub access: Arc<PortAccess>,
    pub greeting: Greeting,
    /// The cluster of this agent, and its servers.
    pub own_cluster: watch::Receiver<OwnCluster>,
    /// Why a server does not accept this agent.
    pub refusal: Mutex<Option<String>>,
    /// The last server that had the data of another cluster.
    pub foreign_server: watch::Sender<Option<SocketAddr>>,
    /// None for the agent's own datacenter.
    pub remote: Option<Remote>,
}

/// How an agent uses another datacenter.
pub struct Remote {
    /// On a client agent: its own datacenter, whose current server passes the connection on.
    pub through: Option<Arc<dyn Cluster>>,
    /// Ends all waiting queries.
    pub ending: CancellationToken,
}

impl Dialer {
    pub async fn open(&self, address: SocketAddr) -> io::Result<OpenConnection> {
        if let Some(remote) = &self.remote {
            return Box::pin(self.open_remote(remote, address))
                .await
                .inspect_err(|why| {
                    *lock(&self.refusal) = Some(format!("cannot use the server {address}: {why}"));
                });
        }
        let mut open = self
            .access
            .dial(address, CLIENT_AGENTS)
            .await
            .inspect_err(|why| {
                if why.kind() == ErrorKind::PermissionDenied {
                    *lock(&self.refusal) = Some(format!("cannot use the server {address}: {why}"));
                }
            })?;
        if let Some(why) = greet(&mut open.stream, &self.greeting, None).await? {
            tracing::error!(%address, "the server refuses this agent: {why}");
            *lock(&self.refusal) = Some(format!("the server {address} refuses this agent: {why}"));
            return Err(io::Error::other(why));
        }
        // A server that lost its data keeps its address and name, so the pool may not know yet.
        let knows_cluster = self.own_cluster.borrow().id().is_some();
        if knows_cluster
            && let Some(cluster) = cluster_of(&mut open.stream).await?
            && !self.own_cluster.borrow().may_use(cluster)
        {
            let why =
                format!("the server {address} does not have the data of this agent's cluster");
            *lock(&self.refusal) = Some(why.clone());
            self.foreign_server.send_replace(Some(address));
            return Err(io::Error::other(why));
        }
        Ok(open)
    }

    async fn open_remote(
        &self,
        remote: &Remote,
        address: SocketAddr,
    ) -> io::Result<OpenConnection> {
        let datacenter = &self.greeting.datacenter;
        let (mut open, hop) = match &remote.through {
            Some(home) => (self.dial_current_server(&**home).await, Hop::To(address)),
            None => (
                self.access.dial_in(datacenter, address).await?,
                Hop::FromServer,
            ),
        };
        let refusal = greet(&mut open.stream, &self.greeting, Some(hop)).await?;
        refusal.map_or(Ok(open), |why| Err(io::Error::other(why)))
    }

    /// Tries until the caller gives up: the agent may be moving to another one of its servers.
    async fn dial_current_server(&self, home: &dyn Cluster) -> OpenConnection {
        loop {
            if let Some(server) = home.current_server()
                && let Ok(Ok(open)) =
                    timeout(HOME_TIME_MAX, self.access.dial(server, CLIENT_AGENTS)).await
            {
                return open;
            }
            *lock(&self.refusal) = Some(NO_WAY_OUT.to_owned());
            sleep(HOME_RETRY_TIME).await;
        }
    }

    pub async fn request_certificate(
        &self,
        request: &CertificateRequest,
    ) -> Result<String, NoCertificate> {
        let mut cluster = self.own_cluster.clone();
        let known = cluster
            .wait_for(|cluster| !cluster.servers.is_empty())
            .await;
        let mut servers = Vec::from_iter(
            known
                .map_err(|why| NoCertificate::Other(why.to_string()))?
                .servers
                .clone(),
        );
        servers.order_by_cached_key(|_| tribune_base::entropy::random_u64());
        let mut refusal = None;
        let mut failure = NoCertificate::Other(String::new());
        for address in servers {
            match self.ask_for_certificate(address, request).await {
                Ok(Ok(certificate)) => return Ok(certificate),
                Ok(Err(why)) => refusal = Some(NoCertificate::Refused(address, why)),
                Err(error) => failure = NoCertificate::Unusable(address, error.to_string()),
            }
        }
        let why = refusal.unwrap_or(failure);
        *lock(&self.refusal) = Some(format!("this agent cannot get a certificate: {why}"));
        Err(why)
    }

    /// The inner error is the server's reason.
    async fn ask_for_certificate(
        &self,
        address: SocketAddr,
        request: &CertificateRequest,
    ) -> io::Result<Result<String, String>> {
        let exchange = async {
            let mut stream = self.access.dial(address, CERTIFICATES).await?.stream;
            frame::write_frame(&mut stream, &agent_message::encode(request)).await?;
            agent_message::decode(&frame::read_frame(&mut stream).await?).map_err(io::Error::other)
        };
        timeout(CONNECT_TIME_MAX, exchange).await?
    }
}

/// Asks a server to which cluster its data belongs. None if it does not say it.
async fn cluster_of(stream: &mut Stream) -> io::Result<Option<Uuid>> {
    let system = query::system();
    let query = encode_query(&system.query, &Caller::Anonymous);
    let read = AgentRead {
        query,
        consistency: Consistency::Stale,
        after: 0,
        seen_at: 0,
    };
    let (head, rows) = ask_once(stream, &AgentWork::Read(read), CONNECT_TIME_MAX).await?;
    if head.content != Content::Rows {
        return Ok(None);
    }
    let answer = decode_answer(&rows).map_err(io::Error::other)?;
    Ok((system.rows)(&answer.body).map(|system| system.cluster_id))
}
