//! The task that connects the gossip protocol to the network and to the rest of the agent.
//!
//! `Pool` is a state machine without I/O. This task waits for a packet, a request or a timer, and
//! passes it to `Pool::step` as an `Input`. The step returns a list of `Effect`s, such as packets
//! to send, which this task carries out.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::debug;
use tribune_base::task::{TaskSet, boxed};
use tribune_gossip::{
    Effect, Input, JoinId, JoinResult, KeyAnswer, KeyRequest, Keyring, MemberEvent, Members,
    NodeName, Pool, QueryOrigin, UserEvent,
};
use tribune_os::net::sockets::{canonical, set_receive_buffer};
use tribune_replica::datacenters::PoolCoordinates;
use tribune_sorted::SortedMap;

use super::log::Log;
use super::streams;

/// The size of the buffer for one packet, which holds the largest possible UDP datagram.
const PACKET_BYTES_MAX: usize = 1 << 16;
/// The size of the kernel's receive buffer. It must hold the packets that a large pool sends while
/// the gossip thread is not running.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;

/// A request from another part of this agent to the gossip thread.
#[derive(Debug)]
pub(super) enum Request {
    Join(Vec<SocketAddr>, oneshot::Sender<JoinResult>),
    Leave(oneshot::Sender<()>),
    /// Carries an [`Input::SendEvent`]. The reply is the Lamport time of the event.
    SendEvent(Input, oneshot::Sender<u64>),
    /// Sends a key request to all members, with the given relay factor. Their answers are delivered
    /// until the receiver is dropped.
    AskKeys(KeyRequest, u8, KeyAnswers),
    /// Asks for this agent's coordinate. With `true`, it asks for the coordinates of all members.
    Coordinates(bool, oneshot::Sender<PoolCoordinates>),
    /// Passes an `Input` to the gossip state machine, for requests that return no value. The sender
    /// is notified once the input has been handled.
    Step(Input, oneshot::Sender<()>),
}

type KeyAnswers = mpsc::Sender<(NodeName, KeyAnswer)>;

struct KeyQueries {
    /// Where to deliver the answers to each key query that this agent has sent, by query id.
    sent: HashMap<u32, KeyAnswers>,
    /// The queue of key requests that this agent has received and must carry out.
    received: mpsc::Sender<(QueryOrigin, KeyRequest)>,
}

/// A request that another agent has sent over TCP. Sending `None` to `answer` closes the connection
/// without a reply.
pub(super) struct StreamRequest {
    pub from: SocketAddr,
    pub bytes: Vec<u8>,
    pub answer: oneshot::Sender<Option<Vec<u8>>>,
}

/// The channels through which the rest of the agent learns about the pool.
pub(super) struct Published {
    pub members: watch::Sender<Members>,
    pub events: broadcast::Sender<UserEvent>,
    /// The address of another live node that uses this agent's name, if there is one.
    pub name_holder: watch::Sender<Option<SocketAddr>>,
    /// True once this agent has received the full list of members from another one, or knows that
    /// there is no other agent to join.
    pub knows_pool: watch::Sender<bool>,
}

pub(super) struct Driver {
    pool: Pool,
    started_at: Instant,
    receiver: tokio::net::UdpSocket,
    /// A second handle to the UDP socket, for sending without awaiting. A packet that cannot be
    /// sent immediately is dropped, as the network might have done.
    sender: UdpSocket,
    /// The IP address to which the UDP and TCP sockets are bound.
    own_ip: IpAddr,
    published: Published,
    /// Where to report the Lamport time of the user event that is currently being sent.
    event_answer: Option<oneshot::Sender<u64>>,
    /// The TCP exchanges that this agent has opened. Each task returns an `Input::Reply`.
    exchanges: TaskSet<Input>,
    /// Where to report the result of each join that is in progress.
    joins: SortedMap<JoinId, oneshot::Sender<JoinResult>>,
    /// The callers that are waiting until this agent has left the pool.
    leaving: Vec<oneshot::Sender<()>>,
    has_left: bool,
    keys: KeyQueries,
    log: Log,
}

impl Driver {
    /// Creates the driver. This function must be called within the context of a tokio runtime.
    ///
    /// # Errors
    /// Fails if the system has run out of file descriptors.
    pub fn new(
        pool: Pool,
        socket: UdpSocket,
        published: Published,
        key_requests: mpsc::Sender<(QueryOrigin, KeyRequest)>,
    ) -> io::Result<Self> {
        set_receive_buffer(&socket, RECEIVE_BUFFER_BYTES)?;
        Ok(Self {
            pool,
            started_at: Instant::now(),
            sender: socket.try_clone()?,
            own_ip: socket.local_addr()?.ip(),
            receiver: tokio::net::UdpSocket::from_std(socket)?,
            published,
            event_answer: None,
            exchanges: TaskSet::default(),
            joins: SortedMap::new(),
            leaving: Vec::new(),
            has_left: false,
            keys: KeyQueries {
                sent: HashMap::new(),
                received: key_requests,
            },
            log: Log::default(),
        })
    }

    /// Runs until this agent has left the pool.
    pub async fn run(
        mut self,
        listener: TcpListener,
        mut requests: mpsc::Receiver<Request>,
        mut keyring: watch::Receiver<Keyring>,
    ) {
        let (stream_sender, mut stream_requests) = mpsc::channel(streams::CONNECTIONS_MAX);
        // The set holds this one task, and aborts it when this function returns.
        let mut tcp_server = JoinSet::new();
        tcp_server.spawn(boxed(streams::serve(listener, stream_sender)));
        let mut buffer = vec![0; PACKET_BYTES_MAX];
        while !self.has_left {
            let deadline = self.started_at + self.pool.next_deadline();
            tokio::select! {
                biased;
                // Key changes come first, so that a change is in effect before this agent confirms
                // it to the agent that asked.
                Ok(()) = keyring.changed() => {
                    let keyring = keyring.borrow_and_update().clone();
                    self.step(Input::SetKeyring(keyring));
                }
                // Packets come before timers, because one may be the ack that a timer waits for.
                received = self.receiver.recv_from(&mut buffer) => match received {
                    Ok((len, from)) => {
                        let bytes = buffer.get(..len).unwrap_or_default().to_vec();
                        self.step(Input::Packet { from: canonical(from), bytes });
                    }
                    // The error usually reports on an earlier packet, such as "port unreachable".
                    Err(error) => debug!(%error, "cannot receive a gossip packet"),
                },
                Some(finished) = self.exchanges.join_next(), if !self.exchanges.is_empty() => {
                    if let Ok(input) = finished {
                        self.step(input);
                    }
                }
                Some(request) = stream_requests.recv() => self.answer_stream(request),
                Some(request) = requests.recv() => self.handle_request(request),
                () = sleep_until(deadline) => self.step(Input::Tick),
            }
        }
        for answer in self.leaving {
            // The caller of `leave` may have stopped waiting.
            let _ = answer.send(());
        }
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            Request::Join(addresses, answer) => {
                let highest = self.joins.keys().last().map_or(0, |id| id.0);
                let id = JoinId(highest + 1);
                self.joins.insert(id, answer);
                self.step(Input::Join(id, addresses));
            }
            Request::Leave(answer) => {
                self.leaving.push(answer);
                self.step(Input::Leave);
            }
            Request::SendEvent(input, answer) => {
                self.event_answer = Some(answer);
                self.step(input);
            }
            Request::AskKeys(request, relay_factor, answers) => {
                // The id of a key request is a random number of 31 bits.
                let id = u32::from_be_bytes(tribune_base::entropy::random_bytes()) >> 1;
                self.keys.sent.retain(|_, answers| !answers.is_closed());
                self.keys.sent.insert(id, answers);
                self.step(Input::AskKeys {
                    id,
                    request,
                    relay_factor,
                });
            }
            Request::Coordinates(includes_members, answer) => {
                let _ = answer.send(self.coordinates(includes_members));
            }
            Request::Step(input, answer) => {
                self.step(input);
                let _ = answer.send(());
            }
        }
    }

    /// Returns this agent's coordinate, and those of all members if `includes_members` is true.
    fn coordinates(&self, includes_members: bool) -> PoolCoordinates {
        let mut names = vec![self.pool.name()];
        if includes_members {
            names.extend(self.pool.members().map(|member| &member.name));
        }
        let mut coordinates = PoolCoordinates::new();
        for name in names {
            if let Some(coordinate) = self.pool.coordinate(name) {
                coordinates.insert(name.clone(), coordinate);
            }
        }
        coordinates
    }

    /// Passes an input to the pool, and carries out the resulting effects.
    fn step(&mut self, input: Input) {
        for effect in self.pool.step(self.started_at.elapsed(), input) {
            self.perform(effect);
        }
    }

    /// Passes another agent's TCP request to the pool, and sends the pool's reply back.
    fn answer_stream(&mut self, request: StreamRequest) {
        let StreamRequest {
            from,
            bytes,
            answer,
        } = request;
        let mut answer = Some(answer);
        let input = Input::Request { from, bytes };
        for effect in self.pool.step(self.started_at.elapsed(), input) {
            match effect {
                Effect::Answer(reply) => {
                    if let Some(answer) = answer.take() {
                        // The other agent may have closed the connection.
                        let _ = answer.send(reply);
                    }
                }
                effect => self.perform(effect),
            }
        }
    }

    /// Converts a destination to the address family of this agent's socket. A dual-stack socket
    /// needs an IPv4 destination as an IPv4-mapped IPv6 address.
    fn in_own_family(&self, to: SocketAddr) -> SocketAddr {
        match to {
            SocketAddr::V4(to) if self.own_ip.is_ipv6() => {
                (to.ip().to_ipv6_mapped(), to.port()).into()
            }
            _ => to,
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::SendPacket { to, bytes } => {
                if let Err(error) = self.sender.send_to(&bytes, self.in_own_family(to)) {
                    debug!(%to, %error, "cannot send a gossip packet");
                }
            }
            Effect::OpenStream {
                id,
                to,
                request,
                time_max,
            } => {
                let from = self.own_ip;
                self.exchanges.spawn(boxed(async move {
                    let reply = streams::exchange(from, to, &request, time_max).await;
                    Input::Reply(id, reply.map_err(Into::into))
                }));
            }
            Effect::Member(event, member) => {
                self.log.member(event, &member);
                self.published.members.send_modify(|members| {
                    if event == MemberEvent::Reaped {
                        members.remove(&member.name);
                    } else {
                        members.insert(member.name.clone(), member);
                    }
                });
            }
            Effect::Joined(id, result) => {
                if let Some(answer) = self.joins.remove(&id) {
                    let _ = answer.send(result);
                }
            }
            Effect::KeyRequest(asker, request) => {
                // If the queue is full, the request is dropped, and the operator is told that this
                // agent did not answer.
                let _ = self.keys.received.try_send((asker, request));
            }
            Effect::KeyAnswer { id, from, answer } => {
                if let Some(answers) = self.keys.sent.get(&id) {
                    let _ = answers.try_send((from, answer));
                }
            }
            Effect::KnowsPool => {
                self.published.knows_pool.send_replace(true);
            }
            Effect::NameHolder(holder) => {
                self.published.name_holder.send_replace(holder);
            }
            Effect::Left => self.has_left = true,
            Effect::Notice(notice) => self.log.notice(&notice),
            Effect::Event(event) => {
                // Sending fails only if nobody has subscribed to events, which is fine.
                let _ = self.published.events.send(event);
            }
            Effect::EventSent(time) => {
                if let Some(answer) = self.event_answer.take() {
                    let _ = answer.send(time);
                }
            }
            // This effect only follows an `Input::Request`, and `answer_stream` handles it there.
            Effect::Answer(_) => {}
        }
    }
}
