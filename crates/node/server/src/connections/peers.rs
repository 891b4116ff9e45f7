//! Tracks the other servers, and keeps the connections that this server dials and sends on.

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
    /// The encoded introduction of this server, or `None` until the replica has supplied one.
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
        let dropped_messages = registry.counter("rpc.dropped_messages", Vec::new());
        Peers {
            id,
            access,
            runtime,
            inbox,
            introduction: watch::Sender::default(),
            by_id: Mutex::default(),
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
            let is_queued = match outbox(message) {
                Some(outbox) => outbox.push(&message.encode()),
                None => false,
            };
            if !is_queued {
                self.dropped_messages.incr();
            }
        }
        // Flush only after queuing everything, so that one write carries all messages for a server.
        messages.iter().filter_map(outbox).for_each(Outbox::flush);
    }

    pub fn address_of(&self, id: u64) -> Option<String> {
        self.by_id().get(&id).map(|peer| peer.address.clone())
    }

    pub fn set_introduction(&self, message: &ServerMessage) {
        self.introduction.send_replace(Some(message.encode()));
    }

    /// Returns the encoded introduction of this server, and waits until the replica has supplied
    /// one.
    pub async fn introduction(&self) -> Vec<u8> {
        let mut introduction = self.introduction.subscribe();
        // The wait cannot fail, because `self` holds the sender.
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

    /// Keeps connections to the servers that the replica lists, and to those found in the gossip
    /// pool. Closes all others.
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
                // The replica no longer lists this server and has forgotten it. Reconnect, so that
                // the two servers introduce themselves again.
                peer = Peer::dial(self, id, &peer.address);
                peer.is_found = true;
            }
            peers.insert(id, peer);
        }
    }

    /// Closes the connections to the servers that are no longer at one of these addresses from the
    /// gossip pool, unless the replica lists them.
    pub fn keep_found(&self, addresses: &BTreeSet<SocketAddr>) {
        let mut peers = self.by_id();
        for peer in peers.values_mut().filter(|peer| peer.is_found) {
            let address = peer.address.parse();
            peer.is_found = address.is_ok_and(|address| addresses.contains(&address));
        }
        peers.retain(|_, peer| peer.is_listed || peer.is_found);
    }

    /// Adds a server that has answered at an address. Any other server that answered there before
    /// is removed, unless the replica still lists it.
    pub fn add_found(self: &Arc<Self>, id: u64, address: &str) {
        let mut peers = self.by_id();
        for (known_id, peer) in peers.iter_mut() {
            if *known_id != id && peer.address == address {
                peer.is_found = false;
            }
        }
        peers.retain(|_, peer| peer.is_listed || peer.is_found);
        if id != self.id {
            let peer = peers
                .entry(id)
                .or_insert_with(|| Peer::dial(self, id, address));
            peer.is_found = true;
        }
    }

    fn by_id(&self) -> MutexGuard<'_, HashMap<u64, Peer>> {
        // A poisoned lock is ignored, because the map stays consistent even after a panic.
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Another server, with one connection for each channel. Dropping the `Peer` closes both.
struct Peer {
    address: String,
    /// True if the replica has asked for connections to this server.
    is_listed: bool,
    /// True if this server answered at the address of a server in the gossip pool.
    is_found: bool,
    consensus: Arc<Outbox>,
    requests: Arc<Outbox>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Peer {
    /// Starts the tasks that keep a server's connections open until the `Peer` is dropped.
    fn dial(peers: &Arc<Peers>, id: u64, address: &str) -> Peer {
        let consensus = Arc::<Outbox>::default();
        let requests = Arc::<Outbox>::default();
        let tasks = [
            Dialler::spawn(peers, id, address, Channel::Consensus, &consensus),
            Dialler::spawn(peers, id, address, Channel::Requests, &requests),
        ];
        Peer {
            address: address.to_owned(),
            is_listed: false,
            is_found: false,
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

/// Keeps the connection for one channel of one server open, and redials it after a failure.
struct Dialler {
    peers: Arc<Peers>,
    id: u64,
    address: String,
    channel: Channel,
    outbox: Arc<Outbox>,
}

impl Dialler {
    fn spawn(
        peers: &Arc<Peers>,
        id: u64,
        address: &str,
        channel: Channel,
        outbox: &Arc<Outbox>,
    ) -> AbortOnDropHandle<()> {
        let dialler = Dialler {
            peers: peers.clone(),
            id,
            address: address.to_owned(),
            channel,
            outbox: outbox.clone(),
        };
        AbortOnDropHandle::new(peers.runtime.spawn(boxed(dialler.run())))
    }

    async fn run(self) {
        let address = self.address.as_str();
        // Only one of the two channels is logged, so that each event appears once.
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

    /// Sends the outbox's frames until the connection fails, and returns the error.
    async fn send(&self, open: OpenConnection) -> io::Error {
        let (socket, tls) = open.stream.into_parts();
        let socket = Arc::new(socket);
        tokio::select! {
            error = self.outbox.send(&socket, tls) => error,
            error = wait_for_close(&socket) => error,
            error = open.session.forbidden() => error,
        }
    }
}

/// Waits until a dialled connection closes. The other server must not send anything on it.
async fn wait_for_close(stream: &TcpStream) -> io::Error {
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
