//! A cluster of replicas with a bad network, bad disks and crashes, drawn from a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_replica::blocking_reads::ClusterError;
use tribune_replica::blocking_reads::local::LocalServer;
use tribune_replica::*;
use tribune_state::kv::{KvBody, KvCommand, KvQuery, KvSet};
use tribune_state::{Body, Caller, Command, Key, Outcome, Query, Source, codec};
use tribune_storage::LogEvent;

use super::server::{SYNC_MS, Server};
use super::snapshot::{Snapshot, records};

/// The time between two rounds of the test.
const ROUND: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Counts {
    /// Confirmed reads.
    pub confirmed: u64,
    /// Those that the leader has answered.
    pub answered: u64,
    /// Reads that ended with an error.
    pub failed_reads: u64,
    /// Snapshots that followers fetched.
    pub fetched: u64,
    /// The answers to operators.
    pub answers: BTreeMap<RequestId, Answer>,
    /// The servers that know that an operator has removed them.
    pub removed: BTreeSet<u64>,
    /// The servers that ended their cluster, and returned without data.
    pub gave_way: Vec<u64>,
    /// Why leaders let another server lead.
    pub hand_overs: Vec<HandOver>,
}

/// The answer to a request of an operator.
#[derive(Clone, Debug)]
pub enum Answer {
    Write(Result<Outcome, ClusterError>),
    Signal(Result<SignalOutcome, ClusterError>),
}

/// The requests of operators have this id or a later one.
pub const OPERATOR: RequestId = RequestId(1 << 40);

pub struct Cluster {
    pub rng: ChaCha8Rng,
    pub now: Duration,
    pub servers: Vec<Server>,
    pub network: Vec<(Duration, ServerMessage)>,
    /// Faults in parts of a thousand: of messages lost, and of rounds with a crash.
    pub lost: u64,
    pub crashes: u64,
    /// A server, those that it cannot exchange messages with, and the end of that.
    pub partition: Option<(u64, Vec<u64>, Duration)>,
    /// A server that can send, but receives nothing.
    pub deaf: Option<u64>,
    /// True if fetching a snapshot never ends.
    pub has_endless_fetches: bool,
    pub is_writing: bool,
    /// True if the servers begin without members.
    pub finds_others: bool,
    pub next: u64,
    pub acknowledged: BTreeSet<u64>,
    /// The writes that the cluster has surely not done.
    pub refused: BTreeSet<u64>,
    /// The waiting reads, each with the last write that was acknowledged before it.
    pub reads: BTreeMap<RequestId, Option<u64>>,
    pub counts: Counts,
    /// The leader of each term.
    pub leaders: BTreeMap<u64, u64>,
}

impl Cluster {
    pub fn new(seed: u64, servers: u64, finds_others: bool) -> Cluster {
        let mut cluster = Cluster {
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: Duration::ZERO,
            servers: (1..=servers).map(|id| Server::new(id, id)).collect(),
            network: Vec::new(),
            lost: 0,
            crashes: 0,
            partition: None,
            deaf: None,
            has_endless_fetches: false,
            is_writing: true,
            finds_others,
            next: 0,
            acknowledged: BTreeSet::new(),
            refused: BTreeSet::new(),
            reads: BTreeMap::new(),
            counts: Counts::default(),
            leaders: BTreeMap::new(),
        };
        for server in &mut cluster.servers {
            server.start(
                Duration::ZERO,
                servers,
                finds_others,
                seed * servers + server.id,
            );
        }
        cluster
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.rng.next_u64() % end
    }

    pub fn any_server(&mut self) -> u64 {
        let at = self.below(self.servers.len() as u64);
        self.servers[usize::try_from(at).expect("small")].id
    }

    pub fn server(&mut self, id: u64) -> &mut Server {
        self.servers
            .iter_mut()
            .find(|server| server.id == id)
            .expect("a server")
    }

    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += ROUND;
            self.connect();
            self.deliver();
            if self.below(1000) < self.crashes {
                let victim = self.any_server();
                let server = self.server(victim);
                server.replica = None;
                server.writing = None;
                server.inputs.clear();
            }
            if self.below(1000) < self.crashes {
                let victim = self.any_server();
                let ms = self.below(3_000);
                self.server(victim).paused_until = self.now + Duration::from_millis(ms);
            }
            self.partition.take_if(|(_, _, until)| *until <= self.now);
            if self.partition.is_none() && self.lost > 0 && self.below(500) == 0 {
                let others = (0..self.servers.len()).map(|_| self.any_server()).collect();
                let time = Duration::from_millis(self.below(5_000));
                self.partition = Some((self.any_server(), others, self.now + time));
            }
            for at in 0..self.servers.len() {
                if self.servers[at].paused_until <= self.now {
                    self.step(at);
                }
            }
            self.check_leases();
        }
    }

    /// While a leader may answer default reads, no other server leads a later term.
    pub fn check_leases(&self) {
        let holds = |server: &&Server| server.replica.is_some() && server.role.is_leader;
        for server in self.servers.iter().filter(holds) {
            let has_lease = self.now - server.started < server.role.lease_until;
            let is_replaced = |other: &Server| holds(&other) && other.role.term > server.role.term;
            assert!(
                !has_lease || !self.servers.iter().any(is_replaced),
                "{} is replaced",
                server.id
            );
        }
    }

    /// Servers connect to each other and introduce themselves.
    pub fn connect(&mut self) {
        let from = self.any_server();
        let to = self.any_server();
        if from != to && self.below(10) == 0 {
            let now = self.now;
            let server = self.server(from);
            let introduction = server
                .introduction
                .clone()
                .filter(|_| server.paused_until <= now);
            let arrival = self.now + Duration::from_millis(1);
            let message = introduction.map(|hello| ServerMessage { to, ..hello });
            self.network
                .extend(message.map(|message| (arrival, message)));
        }
    }

    pub fn deliver(&mut self) {
        let now = self.now;
        let partition = self.partition.take();
        let is_cut = |one, other| {
            let cuts = |(isolated, others, _): &(u64, Vec<u64>, Duration)| {
                *isolated == one && others.contains(&other)
            };
            partition.as_ref().is_some_and(cuts)
        };
        for (_, message) in self.network.extract_if(.., |(at, _)| *at <= now) {
            let server = self
                .servers
                .iter_mut()
                .find(|server| server.id == message.to);
            // The data of a server may have been deleted.
            let Some(server) = server else { continue };
            let from = message.from;
            let to = message.to;
            let is_lost = is_cut(from, to) || is_cut(to, from) || self.deaf == Some(to);
            if server.replica.is_some() && !is_lost {
                server.inputs.push(Input::Message(message));
            }
        }
        self.partition = partition;
    }

    pub fn step(&mut self, at: usize) {
        if self.servers[at].replica.is_none() {
            if self.below(20) == 0 {
                let seed = self.rng.next_u64();
                let servers = self.servers.len() as u64;
                let finds_others = self.finds_others;
                self.servers[at].start(self.now, servers, finds_others, seed);
            }
            return;
        }
        if let Some((_, batch)) = self.servers[at]
            .writing
            .take_if(|(done, _)| *done <= self.now)
        {
            self.servers[at].persist(batch);
            self.servers[at].inputs.push(Input::Log(LogEvent::Appended {
                is_space_low: false,
            }));
        }
        self.request(at);
        let server = &mut self.servers[at];
        let inputs = std::mem::take(&mut server.inputs);
        let now = self.now - server.started;
        let replica = server.replica.as_mut().expect("runs");
        let is_fetched = |input: &Input| matches!(input, Input::SnapshotFetched(Some(_)));
        let known = server.role.leader;
        let keeps_leader = inputs.iter().any(is_fetched) && known != 0;
        let effects = replica.step(now, 1, inputs);
        let sent = effects
            .iter()
            .position(|effect| matches!(effect, Effect::Send(_)));
        let shown = |effect: &Effect| matches!(effect, Effect::Publish(_) | Effect::Role(_));
        let is_late = |sent: usize| effects[sent..].iter().any(shown);
        assert!(
            !sent.is_some_and(is_late),
            "others learn of a state before it is published"
        );
        for effect in effects {
            match effect {
                Effect::Reply { request, result } if request >= OPERATOR => {
                    self.counts.answers.insert(request, Answer::Write(result));
                }
                Effect::Signalled { request, result } => {
                    self.counts.answers.insert(request, Answer::Signal(result));
                }
                Effect::Notice(Notice::CannotJoin(Refusal::Removed)) => {
                    self.counts.removed.insert(self.servers[at].id);
                }
                Effect::Notice(Notice::HandsOver(why)) => self.counts.hand_overs.push(why),
                effect => self.carry_out(at, effect),
            }
        }
        assert!(
            !keeps_leader || self.servers[at].role.leader == known,
            "the leader is forgotten"
        );
    }

    /// The server that leads.
    pub fn leader(&self) -> u64 {
        self.servers
            .iter()
            .find(|server| server.role.is_leader)
            .expect("a leader")
            .id
    }

    /// A client creates a new key at any server, and reads at it.
    pub fn request(&mut self, at: usize) {
        if self.is_writing && self.below(6) == 0 {
            self.write(at);
        }
        if self.below(20) == 0 {
            self.next += 1;
            let request = RequestId(self.next);
            self.reads
                .insert(request, self.acknowledged.last().copied());
            let query = Query::Kv(KvQuery::List(Key::default()));
            let query = codec::encode_query(&query, &Caller::Anonymous);
            self.servers[at].inputs.push(Input::Read { request, query });
        }
    }

    /// A client creates a new key.
    pub fn write(&mut self, at: usize) {
        self.next += 1;
        let set = KvSet {
            key: key(self.next),
            value: vec![b'v'; 100].into(),
            flags: 0,
        };
        let command = Command::Kv(KvCommand::Cas(set, tribune_state::Index(0)));
        let request = RequestId(self.next);
        let proposal = Proposal {
            request,
            command,
            write: Source::Http.into(),
            origin: None,
        };
        self.servers[at].inputs.push(Input::Propose(proposal));
    }

    pub fn carry_out(&mut self, at: usize, effect: Effect) {
        match effect {
            Effect::Append(batch) => {
                let sync_ms = self.servers[at].sync_ms;
                let time = sync_ms / 2 + self.below(sync_ms / 2);
                let done = self.now + Duration::from_millis(time);
                let before = self.servers[at].writing.replace((done, batch));
                assert!(before.is_none(), "one append at a time");
            }
            Effect::Send(messages) => {
                for message in messages {
                    let copies = if self.below(1000) < self.lost {
                        self.below(3)
                    } else {
                        1
                    };
                    for _ in 0..copies {
                        let delay = self.below(if self.lost > 0 { 60 } else { 2 });
                        let arrival = self.now + Duration::from_millis(delay);
                        self.network.push((arrival, message.clone()));
                    }
                }
            }
            Effect::Reply {
                request,
                result: Ok(outcome),
            } => {
                assert_eq!(
                    outcome,
                    Outcome::Flag(true),
                    "{} was written twice",
                    request.0
                );
                let is_applied = self.has(at, request.0);
                // Otherwise a read at this server asks the leader.
                let Server {
                    role, published, ..
                } = &self.servers[at];
                let asks = role.answered_at > *published && self.written(request.0);
                assert!(is_applied || asks, "the client cannot read its write");
                self.acknowledged.insert(request.0);
            }
            Effect::Reply {
                request,
                result: Err(ClusterError::NoLeader),
            } => {
                self.refused.insert(request.0);
            }
            Effect::Reply {
                result: Err(error), ..
            } => {
                assert_eq!(error, ClusterError::LeadershipLost);
            }
            Effect::ReadReady { request, result } => {
                self.read_ready(at, request, result);
            }
            Effect::AnswerQuery(query) => self.answer_query(at, query),
            Effect::Role(role) => self.set_role(at, role),
            Effect::Publish(update) => {
                let server = &mut self.servers[at];
                server.published = server.published.max(update.view.at().0);
            }
            Effect::Introduce(message) => self.servers[at].introduction = Some(message),
            Effect::Snapshot(order) => {
                let SnapshotOrder {
                    view,
                    index,
                    term,
                    members,
                } = order;
                let records = records(&view);
                let server = &mut self.servers[at];
                let bytes = records.len() as u64;
                server.snapshot = Some(Snapshot {
                    index,
                    term,
                    members,
                    records,
                });
                server.inputs.push(Input::SnapshotSaved { index, bytes });
            }
            Effect::FetchSnapshot { .. } if self.has_endless_fetches => self.counts.fetched += 1,
            Effect::FetchSnapshot { from, index, .. } => {
                let found = self
                    .server(from)
                    .snapshot
                    .clone()
                    .filter(|file| file.index == index);
                let server = &mut self.servers[at];
                let restored = found.as_ref().map(|found| Box::new(found.load()));
                server.snapshot = found.or(server.snapshot.take());
                server.inputs.push(Input::SnapshotFetched(restored));
                self.counts.fetched += 1;
            }
            Effect::Stop(Fatal::GivesWay { .. }) => {
                let Server { id, node, .. } = self.servers[at];
                self.counts.gave_way.push(id);
                self.servers[at] = Server::new(id + 100, node);
            }
            Effect::Stop(fatal) => panic!("stopped: {fatal}"),
            _ => {}
        }
    }

    fn set_role(&mut self, at: usize, role: Role) {
        if role.is_leader {
            let leader = *self.leaders.entry(role.term).or_insert(self.servers[at].id);
            assert_eq!(
                leader, self.servers[at].id,
                "two leaders in term {}",
                role.term
            );
        }
        let server = &mut self.servers[at];
        let applied = server
            .replica
            .as_ref()
            .map_or(0, |replica| replica.view().at().0);
        assert!(
            !role.caught_up || applied >= server.published,
            "{at} went back"
        );
        server.role = role;
    }

    fn read_ready(
        &mut self,
        at: usize,
        request: RequestId,
        result: Result<ConfirmedRead, ClusterError>,
    ) {
        let written = self.reads.remove(&request).expect("a read");
        let Ok(confirmed) = result else {
            self.counts.failed_reads += 1;
            return;
        };
        self.counts.confirmed += 1;
        let is_seen = |number: u64| match &confirmed {
            ConfirmedRead::State(_) => self.has(at, number),
            ConfirmedRead::NoAnswer => panic!("the answers are short"),
            ConfirmedRead::Answer(answer) => {
                let answer = codec::decode_answer(answer).expect("an answer");
                let Body::Kv(KvBody::Rows(rows)) = answer.body else {
                    panic!("no rows")
                };
                rows.iter().any(|row| row.key_owned() == key(number))
            }
        };
        assert!(written.is_none_or(is_seen), "an old state was read");
        self.counts.answered += u64::from(matches!(confirmed, ConfirmedRead::Answer(_)));
    }

    fn answer_query(&mut self, at: usize, query: RemoteQuery) {
        let view = self.servers[at]
            .replica
            .as_ref()
            .expect("runs")
            .view()
            .clone();
        let answer = blocking_reads::answer_query(&LocalServer::<RequestId>::new(view), query);
        self.network
            .push((self.now + Duration::from_millis(1), answer));
    }

    /// Ends all faults, and checks that the servers agree and have every acknowledged write.
    pub fn heal_and_check(&mut self) {
        self.lost = 0;
        self.crashes = 0;
        self.servers
            .iter_mut()
            .for_each(|server| server.sync_ms = SYNC_MS);
        self.run(Duration::from_secs(20));
        self.is_writing = false;
        self.run(Duration::from_secs(2));
        let view = |server: &Server| server.replica.as_ref().expect("runs").view().clone();
        let first = view(&self.servers[0]);
        for at in 0..self.servers.len() {
            let state = view(&self.servers[at]);
            assert_eq!(
                (state.at(), state.chain()),
                (first.at(), first.chain()),
                "the states differ"
            );
            let lost = self.acknowledged.iter().find(|key| !self.has(at, **key));
            assert_eq!(lost, None, "an acknowledged write is lost");
            let done = self.refused.iter().find(|key| self.has(at, **key));
            assert_eq!(done, None, "a refused write was done");
        }
    }

    /// True if any server has applied a write.
    fn written(&self, number: u64) -> bool {
        let runs = |at: &usize| self.servers[*at].replica.is_some();
        (0..self.servers.len())
            .filter(runs)
            .any(|at| self.has(at, number))
    }

    pub fn has(&self, at: usize, number: u64) -> bool {
        let replica = self.servers[at].replica.as_ref().expect("runs");
        replica.view().kv().get(&key(number)).is_some()
    }
}

pub fn key(number: u64) -> Key {
    Key::from(number.to_string().as_str())
}
