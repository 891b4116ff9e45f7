//! The task that drives the pool: it waits for the next input, steps, and carries out the effects.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::debug;
use tribune_base::task::{TaskSet, boxed};
use tribune_gossip::{
    Asker, Effect, Input, JoinId, JoinResult, KeyAnswer, KeyRequest, Keyring, MemberEvent, Members,
    NodeName, Pool, UserEvent,
};
use tribune_ordering::CollectOrdered as _;
use tribune_os::net::sockets::{canonical, set_receive_buffer};
use tribune_replica::datacenters::PoolCoordinates;
use tribune_sorted::SortedMap;

use super::log::Log;
use super::streams;

/// What the rest of the agent wants from the pool.
#[derive(Debug)]
pub(super) enum Request {
    Join(Vec<SocketAddr>, oneshot::Sender<JoinResult>),
    Leave(oneshot::Sender<()>),
    /// [`Input::SendEvent`]. It is answered with the time of the event.
    SendEvent(Input, oneshot::Sender<u64>),
    /// With the relay factor. The answers come until their receiver is dropped.
    AskKeys(KeyRequest, u8, KeyAnswers),
    /// Asks for this agent's coordinate. With `true`, it asks for the coordinates of all members.
    Coordinates(bool, oneshot::Sender<PoolCoordinates>),
    /// Any other input. It is answered after the step.
    Step(Input, oneshot::Sender<()>),
}

type KeyAnswers = mpsc::Sender<(NodeName, KeyAnswer)>;

struct KeyQueries {
    /// The queries that this agent sent, by their ids.
    sent: HashMap<u32, KeyAnswers>,
    /// Those that this agent has to carry out.
    received: mpsc::Sender<(Asker, KeyRequest)>,
}

/// A request of another agent by TCP. None closes the connection without an answer.
pub(super) struct StreamRequest {
    pub from: SocketAddr,
    pub bytes: Vec<u8>,
    pub answer: oneshot::Sender<Option<Vec<u8>>>,
}

/// What the rest of the agent learns about the pool.
pub(super) struct Published {
    pub members: watch::Sender<Members>,
    pub events: broadcast::Sender<UserEvent>,
    pub name_holder: watch::Sender<Option<SocketAddr>>,
    pub knows_pool: watch::Sender<bool>,
}

pub(super) struct Driver {
    pool: Pool,
    began: Instant,
    receiver: tokio::net::UdpSocket,
    /// The same socket. A packet that cannot be sent at once is lost, as on the network.
    sender: UdpSocket,
    /// The address of both sockets.
    own_ip: IpAddr,
    published: Published,
    /// For the time of the event that is being sent.
    event_answer: Option<oneshot::Sender<u64>>,
    /// The exchanges with other agents. Each one ends with an input.
    exchanges: TaskSet<Input>,
    joins: SortedMap<JoinId, oneshot::Sender<JoinResult>>,
    leaving: Vec<oneshot::Sender<()>>,
    has_left: bool,
    keys: KeyQueries,
    log: Log,
}

impl Driver {
    /// Needs the context of a tokio runtime.
    ///
    /// # Errors
    /// If the system has no file descriptor left.
    pub fn new(
        pool: Pool,
        socket: UdpSocket,
        published: Published,
        key_requests: mpsc::Sender<(Asker, KeyRequest)>,
    ) -> io::Result<Self> {
        set_receive_buffer(&socket, RECEIVE_BUFFER_BYTES)?;
        Ok(Self {
            pool,
            began: Instant::now(),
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
        let (sender, mut stream_requests) = mpsc::channel(streams::CONNECTIONS_MAX);
        let mut server = JoinSet::new();
        server.spawn(boxed(streams::serve(listener, sender)));
        let mut buffer = vec![0; PACKET_BYTES_MAX];
        while !self.has_left {
            let deadline = self.began + self.pool.next_deadline();
            tokio::select! {
                biased;
                // New keys count before their change is confirmed.
                Ok(()) = keyring.changed() => {
                    let keyring = keyring.borrow_and_update().clone();
                    self.step(Input::SetKeyring(keyring));
                }
                // Then packets: one may be the answer for which a deadline waits.
                received = self.receiver.recv_from(&mut buffer) => match received {
                    Ok((len, from)) => {
                        let bytes = buffer.get(..len).unwrap_or_default().to_vec();
                        self.step(Input::Packet { from: canonical(from), bytes });
                    }
                    // The answer to an earlier packet, such as "port unreachable".
                    Err(error) => debug!(%error, "cannot receive a gossip packet"),
                },
                Some(done) = self.exchanges.join_next(), if !self.exchanges.is_empty() => {
                    done.into_iter().for_each(|input| self.step(input));
                }
                Some(request) = stream_requests.recv() => self.answer(request),
                Some(request) = requests.recv() => self.accept(request),
                () = sleep_until(deadline) => self.step(Input::Tick),
            }
        }
        for answer in self.leaving {
            // The caller may be gone.
            let _ = answer.send(());
        }
    }

    fn accept(&mut self, request: Request) {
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
                let id = u32::from_be_bytes(tribune_base::entropy::random_bytes()) >> 1;
                self.keys.sent.retain(|_, answers| !answers.is_closed());
                self.keys.sent.insert(id, answers);
                self.step(Input::AskKeys {
                    id,
                    request,
                    relay_factor,
                });
            }
            Request::Coordinates(of_all, answer) => {
                let others = self
                    .pool
                    .members()
                    .take_while(|_| of_all)
                    .map(|it| &it.name);
                let known = |name: &NodeName| Some((name.clone(), self.pool.coordinate(name)?));
                let names = others.chain([self.pool.name()]);
                let _ = answer.send(names.filter_map(known).collect_map());
            }
            Request::Step(input, answer) => {
                self.step(input);
                let _ = answer.send(());
            }
        }
    }

    fn step(&mut self, input: Input) {
        for effect in self.pool.step(self.began.elapsed(), input) {
            self.perform(effect);
        }
    }

    fn answer(&mut self, request: StreamRequest) {
        let StreamRequest {
            from,
            bytes,
            answer,
        } = request;
        let mut answer = Some(answer);
        for effect in self
            .pool
            .step(self.began.elapsed(), Input::Request { from, bytes })
        {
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

    /// A socket for both families takes an IPv4 address in the form of IPv6.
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
                    Input::Reply(id, reply.map_err(|why| why.to_string()))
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
            // If too many wait, the operator learns that this agent did not answer.
            Effect::KeyRequest(asker, request) => _ = self.keys.received.try_send((asker, request)),
            Effect::KeyAnswer { id, from, answer } => {
                _ = self
                    .keys
                    .sent
                    .get(&id)
                    .map(|answers| answers.try_send((from, answer)));
            }
            Effect::KnowsPool => drop(self.published.knows_pool.send_replace(true)),
            Effect::NameHolder(holder) => drop(self.published.name_holder.send_replace(holder)),
            Effect::Left => self.has_left = true,
            Effect::Notice(notice) => self.log.notice(&notice),
            // Nobody may be interested.
            Effect::Event(event) => _ = self.published.events.send(event),
            Effect::EventSent(time) => {
                if let Some(answer) = self.event_answer.take() {
                    let _ = answer.send(time);
                }
            }
            // Only a request has an answer: see `answer`.
            Effect::Answer(_) => {}
        }
    }
}

/// The largest datagram.
const PACKET_BYTES_MAX: usize = 1 << 16;
/// Packets of a large pool that arrive while this thread does not run.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;
