//! The other servers: the connections that this server dials, and on which it sends.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashMap;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::boxed;
use tribune_metrics::{Counter, Registry};
use tribune_replica::{MessageBody, ServerMessage};
use tribune_rpc::dial::{HANDSHAKE_TIME_MAX, RETRY_DELAY_MAX, Retry, connect};
use tribune_rpc::{OpenConnection, PortAccess, frame};

use super::inbox::{Channel, Inbox};
use super::outbox::Outbox;

pub(super) struct Peers {
    /// The Raft id of this server.
    pub id: u64,
    pub access: Arc<PortAccess>,
    pub runtime: Handle,
    pub inbox: Inbox,
    /// The introduction of this server; none until the core gives the first one.
    introduction: watch::Sender<Option<Vec<u8>>>,
    /// The servers to which messages can be sent, by their Raft ids.
    by_id: Mutex<HashMap<u64, Peer>>,
    dropped_messages: Counter,
}

impl Peers {
    pub fn new(
        id: u64,
        access: Arc<PortAccess>,
        runtime: Handle,
        inbox: Inbox,
        registry: &Registry,
    ) -> Peers {
        let (introduction, by_id) = Default::default();
        let dropped_messages = registry.counter("rpc.dropped_messages", Vec::new());
        Peers {
            id,
            access,
            runtime,
            inbox,
            introduction,
            by_id,
            dropped_messages,
        }
    }

    pub fn send(&self, messages: &[ServerMessage]) {
        let peers = self.by_id();
        let outbox = |message: &ServerMessage| {
            peers
                .get(&message.to)
                .map(|peer| peer.outbox(Channel::of(&message.body)))
        };
        for message in messages {
            if matches!(message.body, MessageBody::SnapshotOffer(_)) {
                self.access.snapshot_readers().insert(message.to);
            }
            if !outbox(message).is_some_and(|outbox| outbox.push(&message.encode())) {
                self.dropped_messages.incr();
            }
        }
        // One write sends all messages to a server.
        messages.iter().filter_map(outbox).for_each(Outbox::flush);
    }

    pub fn address_of(&self, id: u64) -> Option<String> {
        self.by_id().get(&id).map(|peer| peer.address.clone())
    }

    pub fn set_introduction(&self, message: &ServerMessage) {
        self.introduction.send_replace(Some(message.encode()));
    }

    /// The bytes that introduce this server, once the core has given them.
    pub async fn introduction(&self) -> Vec<u8> {
        let mut introduction = self.introduction.subscribe();
        let known = introduction.wait_for(Option::is_some).await;
        known
            .ok()
            .and_then(|known| known.clone())
            .unwrap_or_default()
    }

    /// Connects and exchanges introductions. Returns the Raft id of the other server.
    pub async fn introduce(
        &self,
        address: &str,
        channel: Channel,
    ) -> io::Result<(u64, OpenConnection)> {
        let greeting = self.introduction().await;
        let exchange = async {
            let mut open = connect(&self.access, address, channel as u8).await?;
            frame::write_frame(&mut open.stream, &greeting).await?;
            let received = self
                .inbox
                .read_introduction(channel, &mut open.stream)
                .await?;
            let id = received.message.from;
            self.inbox.deliver(received);
            Ok((id, open))
        };
        timeout(HANDSHAKE_TIME_MAX, exchange).await?
    }

    /// Keeps connections to these servers, and to those in the gossip pool. Closes all others.
    pub fn keep_listed(self: &Arc<Self>, servers: &[(u64, String)]) {
        let mut peers = self.by_id();
        let mut earlier = std::mem::take(&mut *peers);
        for (id, address) in servers {
            let known = earlier.remove(id);
            let is_found = known.as_ref().is_some_and(|peer| peer.is_found);
            let known = known.filter(|peer| peer.address == *address);
            let mut peer = known.unwrap_or_else(|| Peer::dial(self, *id, address));
            peer.is_listed = true;
            peer.is_found = is_found;
            peers.insert(*id, peer);
        }
        self.access
            .snapshot_readers()
            .retain(|id| peers.contains_key(id));
        for (id, mut peer) in earlier.into_iter().filter(|(_, peer)| peer.is_found) {
            if peer.is_listed {
                // The core has forgotten it. New connections introduce both servers again.
                peer = Peer::dial(self, id, &peer.address);
                peer.is_found = true;
            }
            peers.insert(id, peer);
        }
    }

    /// Closes the connections to the servers that are at none of these addresses, unless the core
    /// lists them.
    pub fn keep_found(&self, addresses: &BTreeSet<SocketAddr>) {
        let mut peers = self.by_id();
        for peer in peers.values_mut().filter(|peer| peer.is_found) {
            let address = peer.address.parse();
            peer.is_found = address.is_ok_and(|address| addresses.contains(&address));
        }
        peers.retain(|_, peer| peer.is_listed || peer.is_found);
    }

    /// Adds a server that has answered at an address. Another one that answered there before is
    /// gone, unless the core still lists it.
    pub fn add_found(self: &Arc<Self>, id: u64, address: &str) {
        let mut peers = self.by_id();
        for (_, peer) in peers.iter_mut().filter(|(known, _)| **known != id) {
            peer.is_found &= peer.address != address;
        }
        peers.retain(|_, peer| peer.is_listed || peer.is_found);
        if id != self.id {
            peers
                .entry(id)
                .or_insert_with(|| Peer::dial(self, id, address))
                .is_found = true;
        }
    }

    fn by_id(&self) -> MutexGuard<'_, HashMap<u64, Peer>> {
        // The map is consistent even after a panic.
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Another server, with a connection for each channel. Dropping it ends them.
struct Peer {
    address: String,
    /// True if the core lists it.
    is_listed: bool,
    /// True if it answered at the address of a server in the gossip pool.
    is_found: bool,
    consensus: Arc<Outbox>,
    requests: Arc<Outbox>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Peer {
    /// Dials a server until it is dropped.
    fn dial(peers: &Arc<Peers>, id: u64, address: &str) -> Peer {
        let consensus = Arc::<Outbox>::default();
        let requests = Arc::<Outbox>::default();
        let dial = |channel, outbox: &Arc<Outbox>| {
            let address = address.to_owned();
            let outbox = outbox.clone();
            let dialler = Dialler {
                peers: peers.clone(),
                id,
                address,
                channel,
                outbox,
            };
            AbortOnDropHandle::new(peers.runtime.spawn(boxed(dialler.run())))
        };
        let tasks = [
            dial(Channel::Consensus, &consensus),
            dial(Channel::Requests, &requests),
        ];
        let address = address.to_owned();
        let is_listed = false;
        let is_found = false;
        Peer {
            address,
            is_listed,
            is_found,
            consensus,
            requests,
            _tasks: tasks,
        }
    }

    fn outbox(&self, channel: Channel) -> &Outbox {
        match channel {
            Channel::Consensus => &self.consensus,
            Channel::Requests => &self.requests,
        }
    }
}

/// Keeps one connection.
struct Dialler {
    peers: Arc<Peers>,
    id: u64,
    address: String,
    channel: Channel,
    outbox: Arc<Outbox>,
}

impl Dialler {
    async fn run(self) {
        let address = self.address.as_str();
        let is_reported = self.channel == Channel::Consensus;
        let mut retry = Retry::new(RETRY_DELAY_MAX);
        loop {
            let error = match self.peers.introduce(address, self.channel).await {
                Ok((id, open)) if id == self.id => {
                    if is_reported {
                        let tls = open.stream.certificates().map(|_| true);
                        tracing::info!(address, tls, "connected to a server");
                    }
                    let began = Instant::now();
                    let error = self.send(open).await;
                    if began.elapsed() > RETRY_DELAY_MAX {
                        retry = Retry::new(RETRY_DELAY_MAX);
                    }
                    if is_reported {
                        tracing::info!(address, %error, "lost the connection to a server");
                    }
                    error
                }
                Ok((id, _)) => {
                    self.peers.add_found(id, address);
                    io::Error::other("another server answers there now")
                }
                Err(error) => error,
            };
            sleep(retry.failed(address, &error, is_reported)).await;
        }
    }

    /// Sends until the connection ends. Returns the reason.
    async fn send(&self, open: OpenConnection) -> io::Error {
        let (socket, tls) = open.stream.into_parts();
        let socket = Arc::new(socket);
        tokio::select! {
            error = self.outbox.send(&socket, tls) => error,
            error = end(&socket) => error,
            error = open.session.forbidden() => error,
        }
    }
}

/// Waits for the end of a connection on which the other server sends nothing.
async fn end(stream: &TcpStream) -> io::Error {
    loop {
        match stream
            .readable()
            .await
            .and_then(|()| stream.try_read(&mut [0]))
        {
            Ok(0) => return io::Error::other("it closed the connection"),
            Ok(_) => return io::Error::other("it violated the protocol"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return error,
        }
    }
}
