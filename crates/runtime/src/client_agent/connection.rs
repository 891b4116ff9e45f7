//! One connection of a client agent to a server.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tribune_agent_core::client_agent::ConnectionId;
use tribune_state::codec::{decode_answer, encode_query};
use tribune_state::{Caller, query};
use uuid::Uuid;

use super::Shared;
use crate::clock::whole_ms;
use crate::cluster::{ClusterError, Consistency, Contact};
use crate::rpc::agent_message::{
    self, AgentRead, AgentRequest, AgentWork, AnswerHead, Content, Reply, Welcome,
};
use crate::rpc::{CERTIFICATES, CLIENT_AGENTS, OpenConnection, Stream, frame};
use crate::shared::SharedAnswer;
use crate::tls::built_in::CertificateRequest;

/// The time in which a server must accept a connection and answer the introduction. Usually, the
/// core gives up earlier.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// The bytes after which short requests are sent together.
const WRITE_BYTES: usize = 64 << 10;

/// The answer to a request, for all its callers.
#[derive(Clone, Debug)]
pub(super) enum ReceivedAnswer {
    /// The answer to a read.
    Rows(Arc<ReceivedRows>),
    /// Another answer.
    Reply(Arc<Reply>),
}

impl ReceivedAnswer {
    /// True if the server has not carried out the request.
    pub fn is_failure(&self) -> bool {
        matches!(self, ReceivedAnswer::Reply(reply) if matches!(**reply, Reply::Failed(_)))
    }

    /// The same, or the error of the request. If another server may have carried out the request
    /// too, an error does not say whether it was applied.
    pub fn into_result(self, is_uncertain: bool) -> Result<ReceivedAnswer, ClusterError> {
        match &self {
            ReceivedAnswer::Reply(reply) => match &**reply {
                Reply::Failed(_) if is_uncertain => Err(ClusterError::LeadershipLost),
                Reply::Failed(error) => Err(error.clone()),
                _ => Ok(self),
            },
            _ => Ok(self),
        }
    }
}

/// The answer to a read. The first caller that needs it decodes it.
#[derive(Debug)]
pub(super) struct ReceivedRows {
    bytes: Bytes,
    contact: Contact,
    answer: OnceLock<Option<Arc<SharedAnswer>>>,
}

impl ReceivedRows {
    pub fn new(bytes: Bytes, contact: Contact) -> ReceivedRows {
        ReceivedRows { bytes, contact, answer: OnceLock::new() }
    }

    /// The answer as it was sent.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The contact of the server with the leader.
    pub fn contact(&self) -> Contact {
        self.contact
    }

    /// The answer.
    ///
    /// # Errors
    /// If the server has another version.
    pub fn answer(&self) -> Result<Arc<SharedAnswer>, ClusterError> {
        let decode = || {
            let answer = decode_answer(&self.bytes).ok()?;
            Some(Arc::new(SharedAnswer::of_server(answer, self.contact)))
        };
        self.answer.get_or_init(decode).clone().ok_or(ClusterError::UnknownRequest)
    }
}

/// Connects to a server, and exchanges messages with it until the connection ends.
pub(super) async fn run(
    shared: Arc<Shared>,
    id: ConnectionId,
    address: SocketAddr,
    outgoing: mpsc::UnboundedReceiver<Vec<u8>>,
) {
    let opened = timeout(CONNECT_TIME_MAX, open(&shared, address)).await;
    let error = match opened.map_err(io::Error::from).flatten() {
        Ok(OpenConnection { stream, session, .. }) => {
            shared.connected(id, address, stream.certificates().is_some());
            let (reader, writer) = tokio::io::split(stream);
            let ended = tokio::select! {
                received = receive(&shared, id, reader) => received,
                sent = send(outgoing, writer) => sent,
                error = session.forbidden() => Err(error),
            };
            ended.err().unwrap_or_else(|| io::Error::other("the server closed it"))
        }
        Err(error) => error,
    };
    shared.ended(id, address, &error);
}

async fn open(shared: &Shared, address: SocketAddr) -> io::Result<OpenConnection> {
    let mut open = shared.access.dial(address, CLIENT_AGENTS).await.inspect_err(|why| {
        if why.kind() == ErrorKind::PermissionDenied {
            shared.known().refusal = Some(format!("cannot use the server {address}: {why}"));
        }
    })?;
    frame::write_frame(&mut open.stream, &agent_message::encode(&shared.greeting)).await?;
    let welcome = frame::read_frame(&mut open.stream).await?;
    let welcome: Welcome = agent_message::decode(&welcome).map_err(io::Error::other)?;
    if let Some(why) = welcome.refusal {
        tracing::error!(%address, "the server refuses this agent: {why}");
        shared.known().refusal = Some(format!("the server {address} refuses this agent: {why}"));
        return Err(io::Error::other(why));
    }
    // A server that lost its data has the address and the name of before, so that the pool may not
    // know it yet.
    let knows_cluster = shared.own_cluster.borrow().id().is_some();
    if knows_cluster
        && let Some(cluster) = cluster_of(&mut open.stream).await?
        && !shared.own_cluster.borrow().may_use(cluster)
    {
        let why = format!("the server {address} does not have the data of this agent's cluster");
        shared.known().refusal = Some(why.clone());
        shared.foreign_server.send_replace(Some(address));
        return Err(io::Error::other(why));
    }
    Ok(open)
}

pub(super) async fn request_certificate(
    shared: &Shared,
    request: &CertificateRequest,
) -> Result<String, String> {
    let mut cluster = shared.own_cluster.clone();
    let known = cluster.wait_for(|cluster| !cluster.servers.is_empty()).await;
    let mut servers = Vec::from_iter(known.map_err(|why| why.to_string())?.servers.clone());
    servers.sort_by_cached_key(|_| crate::entropy::random_u64());
    let (mut refusal, mut failure) = (None, String::new());
    for address in servers {
        match ask_for_certificate(shared, address, request).await {
            Ok(Ok(certificate)) => return Ok(certificate),
            Ok(Err(why)) => refusal = Some(format!("the server {address} refuses: {why}")),
            Err(error) => failure = format!("cannot use the server {address}: {error}"),
        }
    }
    let why = refusal.unwrap_or(failure);
    shared.known().refusal = Some(format!("this agent gets no certificate: {why}"));
    Err(why)
}

/// The inner error is the server's reason.
async fn ask_for_certificate(
    shared: &Shared,
    address: SocketAddr,
    request: &CertificateRequest,
) -> io::Result<Result<String, String>> {
    let exchange = async {
        let mut stream = shared.access.dial(address, CERTIFICATES).await?.stream;
        frame::write_frame(&mut stream, &agent_message::encode(request)).await?;
        agent_message::decode(&frame::read_frame(&mut stream).await?).map_err(io::Error::other)
    };
    timeout(CONNECT_TIME_MAX, exchange).await?
}

/// Asks a server to which cluster its data belongs. None if it does not say it.
async fn cluster_of(stream: &mut Stream) -> io::Result<Option<Uuid>> {
    let system = query::system();
    let query = encode_query(&system.query, &Caller::Anonymous);
    let read = AgentRead { query, consistency: Consistency::Stale, after: 0, seen_at: 0 };
    let work = agent_message::encode(&AgentWork::Read(read)).into();
    let remaining_ms = whole_ms(CONNECT_TIME_MAX);
    let request = AgentRequest { number: 0, answered: 0, remaining_ms, work };
    frame::write_frame(stream, &agent_message::encode(&request)).await?;
    let content = frame::read_frame(stream).await?;
    let (head, rows) =
        agent_message::decode_begin::<AnswerHead>(&content).map_err(io::Error::other)?;
    if head.content != Content::Rows {
        return Ok(None);
    }
    let answer = decode_answer(rows).map_err(io::Error::other)?;
    Ok((system.rows)(&answer.body).map(|system| system.cluster_id))
}

async fn receive(
    shared: &Arc<Shared>,
    id: ConnectionId,
    reader: ReadHalf<Stream>,
) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    while let Some(length) = frame::read_length(&mut reader).await? {
        super::receive::receive(shared, id, frame::read_content(&mut reader, length).await?)?;
    }
    Ok(())
}

async fn send(
    mut outgoing: mpsc::UnboundedReceiver<Vec<u8>>,
    mut writer: WriteHalf<Stream>,
) -> io::Result<()> {
    while let Some(mut bytes) = outgoing.recv().await {
        while bytes.len() < WRITE_BYTES
            && let Ok(more) = outgoing.try_recv()
        {
            bytes.extend_from_slice(&more);
        }
        frame::write(&mut writer, &bytes).await?;
    }
    Ok(())
}
