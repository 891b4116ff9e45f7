//! Many pools in one process, with a simulated network and clock. The same seed gives the same run.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

use crate::wire::message::Alive;
use crate::wire::stream::{NodeState, PushPull, State, StreamMessage};
use crate::{ContactError, *};

pub struct World {
    seed: u64,
    pub now: Duration,
    pub nodes: Vec<Node>,
    pub network: Network,
    /// The last process at each address.
    addresses: BTreeMap<SocketAddr, usize>,
    /// What is under way, by the time of its arrival.
    events: BTreeMap<(Duration, u64), Event>,
    deadlines: BTreeSet<(Duration, usize)>,
    last_event: u64,
    /// How many events of each kind all nodes together have reported.
    counts: BTreeMap<u8, usize>,
    rng: ChaCha8Rng,
}

pub struct Network {
    /// Of 100 packets, so many are lost. Streams are reliable.
    pub loss: u64,
    pub delay_ms_max: u64,
    /// Whether two nodes, by their numbers, can reach each other by UDP and by TCP.
    pub is_open: fn(usize, usize) -> (bool, bool),
}

pub struct Node {
    pub pool: Pool,
    pub address: SocketAddr,
    pub is_up: bool,
    /// The members that it took for failed.
    pub failures: Vec<NodeName>,
    pub notices: Vec<Notice>,
    pub joins: Vec<JoinResult>,
    pub knows_pool: bool,
    pub user_events: Vec<UserEvent>,
    pub key_requests: Vec<(QueryOrigin, KeyRequest)>,
    /// The members that have answered its requests.
    pub key_answers: BTreeSet<NodeName>,
    pub has_left: bool,
    /// Until then the process does not run, but its packets wait.
    paused_until: Duration,
    deadline: Duration,
    /// The bytes of all packets that it sent.
    pub sent_bytes: usize,
}

enum Event {
    Packet {
        to: SocketAddr,
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    Request {
        to: SocketAddr,
        from: usize,
        id: ExchangeId,
        bytes: Vec<u8>,
    },
    Reply {
        to: usize,
        id: ExchangeId,
        reply: Result<Vec<u8>, ContactError>,
    },
}

pub fn address(number: usize) -> SocketAddr {
    let [.., high, low] = number.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 8301))
}

pub fn name(number: usize) -> String {
    format!("n{number}")
}

pub fn config(number: usize) -> PoolConfig {
    PoolConfig {
        name: name(number),
        address: address(number),
        tags: Tags::new(&BTreeMap::from([("role".into(), "node".into())])).unwrap(),
        label: DEFAULT_LABEL.into(),
        keyring: Keyring::default(),
        tag_rules: TagRules::default(),
        allowed_networks: AllowedNetworks::default(),
        timing: Timing::default(),
    }
}

pub fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            now: Duration::from_secs(1000),
            nodes: Vec::new(),
            network: Network {
                loss: 0,
                delay_ms_max: 2,
                is_open: |_, _| (true, true),
            },
            addresses: BTreeMap::new(),
            events: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last_event: 0,
            counts: BTreeMap::new(),
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    /// A pool whose nodes already know each other.
    pub fn converged(seed: u64, count: usize, config: fn(usize) -> PoolConfig) -> Self {
        let mut world = World::new(seed);
        let configs: Vec<PoolConfig> = (0..count).map(config).collect();
        let nodes = configs.iter().map(
            |PoolConfig {
                 name,
                 address,
                 tags,
                 ..
             }| {
                let meta = tags.meta();
                let versions = state::VERSIONS;
                let node = Alive {
                    incarnation: 1,
                    node: name,
                    address: *address,
                    meta,
                    versions,
                };
                NodeState {
                    node,
                    state: State::Alive,
                }
            },
        );
        let exchange = PushPull {
            is_join: true,
            nodes: nodes.collect(),
            user_state: &[],
        };
        let state = StreamMessage::PushPull(exchange).encode();
        // One more node learns of all, and the others copy that.
        let mut observer = world.pool(config(count));
        let bytes = observer.state.envelope.seal_stream(state, [0; 12], true);
        observer.step(
            world.now,
            Input::Request {
                from: address(0),
                bytes,
            },
        );
        for (number, config) in configs.into_iter().enumerate() {
            let mut pool = world.pool(config);
            let state = &mut pool.state;
            state
                .nodes
                .copy(&observer.state.nodes, &state.local.name, &mut state.rng);
            state
                .members
                .copy(&observer.state.members, &observer.state.local.name);
            assert_eq!(state.members.iter().count(), count);
            state.broadcasts = Default::default();
            // As after a long time, not all exchange their states at once.
            let interval = exchanges::push_pull_interval(state).as_micros();
            let after = world
                .random(interval.try_into().unwrap())
                .try_into()
                .unwrap();
            state.start_timer(timers::Timer::PushPull, Duration::from_micros(after));
            world.add(pool, address(number));
        }
        world
    }

    /// A random number below `end`.
    pub fn random(&mut self, end: u64) -> usize {
        usize::try_from(self.rng.next_u64() % end).unwrap()
    }

    pub fn pool(&mut self, config: PoolConfig) -> Pool {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        Pool::new(config, self.now, seed).unwrap()
    }

    /// Starts one more process. Returns its number.
    pub fn add(&mut self, pool: Pool, address: SocketAddr) -> usize {
        let deadline = pool.next_deadline();
        self.deadlines.insert((deadline, self.nodes.len()));
        self.addresses.insert(address, self.nodes.len());
        self.nodes.push(Node {
            pool,
            address,
            is_up: true,
            failures: Vec::new(),
            notices: Vec::new(),
            joins: Vec::new(),
            knows_pool: false,
            user_events: Vec::new(),
            key_requests: Vec::new(),
            key_answers: BTreeSet::new(),
            has_left: false,
            paused_until: Duration::ZERO,
            deadline,
            sent_bytes: 0,
        });
        self.nodes.len() - 1
    }

    /// Starts `count` nodes that join the first one.
    pub fn start(&mut self, count: usize) {
        for number in 0..count {
            let pool = self.pool(config(number));
            self.add(pool, address(number));
            self.join(number, 0);
        }
    }

    pub fn join(&mut self, node: usize, seed: usize) {
        let to = self.nodes[seed].address;
        self.step(node, Input::Join(JoinId(0), vec![to]));
    }

    /// Ends a process, which tells nobody.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].is_up = false;
    }

    pub fn pause(&mut self, node: usize, time: Duration) {
        self.nodes[node].paused_until = self.now + time;
    }

    pub fn step(&mut self, at: usize, input: Input) {
        let effects = self.nodes[at].pool.step(self.now, input);
        for effect in effects {
            self.carry_out(at, effect, None);
        }
        self.deadlines.remove(&(self.nodes[at].deadline, at));
        self.nodes[at].deadline = self.nodes[at].pool.next_deadline();
        self.deadlines.insert((self.nodes[at].deadline, at));
    }

    fn carry_out(&mut self, at: usize, effect: Effect, asker: Option<(usize, ExchangeId)>) {
        let node = &mut self.nodes[at];
        match effect {
            Effect::SendPacket { to, bytes } => {
                node.sent_bytes += bytes.len();
                let from = node.address;
                let is_lost = self.rng.next_u64() % 100 < self.network.loss;
                if !is_lost && self.is_open(at, to).0 {
                    self.schedule(Event::Packet { to, from, bytes });
                }
            }
            Effect::OpenStream {
                id,
                to,
                request: bytes,
                time_max,
            } => {
                node.sent_bytes += bytes.len();
                if self.is_open(at, to).1 {
                    self.schedule(Event::Request {
                        to,
                        from: at,
                        id,
                        bytes,
                    });
                } else {
                    let reply = Err(ContactError::other("no connection"));
                    self.schedule_after(time_max, Event::Reply { to: at, id, reply });
                }
            }
            Effect::Answer(answer) => {
                let (to, id) = asker.unwrap();
                node.sent_bytes += answer.as_ref().map_or(0, Vec::len);
                let reply = answer.ok_or_else(|| ContactError::other("closed"));
                self.schedule(Event::Reply { to, id, reply });
            }
            Effect::Member(event, member) => {
                *self.counts.entry(event as u8).or_default() += 1;
                if event == MemberEvent::Failed {
                    node.failures.push(member.name.clone());
                }
            }
            Effect::Joined(_, result) => node.joins.push(result),
            Effect::Event(event) => node.user_events.push(event),
            Effect::KnowsPool => node.knows_pool = true,
            Effect::EventSent(_) | Effect::NameHolder(_) => {}
            Effect::KeyRequest(asker, request) => node.key_requests.push((asker, request)),
            Effect::KeyAnswer { from, .. } => drop(node.key_answers.insert(from)),
            Effect::Left => node.has_left = true,
            Effect::Notice(notice) => node.notices.push(notice),
        }
    }

    fn is_open(&self, from: usize, to: SocketAddr) -> (bool, bool) {
        self.find(to)
            .map_or((false, false), |to| (self.network.is_open)(from, to))
    }

    /// The running process with an address.
    fn find(&self, address: SocketAddr) -> Option<usize> {
        self.addresses
            .get(&address)
            .copied()
            .filter(|at| self.nodes[*at].is_up)
    }

    fn schedule(&mut self, event: Event) {
        let delay = self.rng.next_u64() % (self.network.delay_ms_max * 1000) + 50;
        self.schedule_after(Duration::from_micros(delay), event);
    }

    fn schedule_after(&mut self, delay: Duration, event: Event) {
        self.last_event += 1;
        self.events
            .insert((self.now + delay, self.last_event), event);
    }

    /// Runs for some time.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let event = self
                .events
                .first_key_value()
                .map_or(Duration::MAX, |(key, _)| key.0);
            let deadline = self.deadlines.first().copied();
            let due = deadline.map_or(Duration::MAX, |(at, _)| at);
            if event.min(due) > end {
                break;
            }
            self.now = self.now.max(event.min(due));
            if event <= due {
                let event = self.events.pop_first().unwrap().1;
                self.deliver(event);
            } else if let Some((_, at)) = self.deadlines.pop_first() {
                self.on_deadline(at);
            }
        }
        self.now = end;
    }

    /// Runs until a condition holds. Returns the time that it took.
    pub fn run_until(&mut self, time_max: Duration, is_met: impl Fn(&World) -> bool) -> Duration {
        let began = self.now;
        while !is_met(self) {
            assert!(
                self.now < began + time_max,
                "SEED={}: not in time\n{}",
                self.seed,
                self.describe()
            );
            self.run(Duration::from_millis(20));
        }
        self.now - began
    }

    fn on_deadline(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.is_up {
            return;
        }
        if node.paused_until > self.now {
            node.deadline = node.paused_until;
            self.deadlines.insert((node.deadline, at));
            return;
        }
        self.step(at, Input::Tick);
    }

    fn deliver(&mut self, event: Event) {
        let target = match &event {
            Event::Packet { to, .. } | Event::Request { to, .. } => self.find(*to),
            Event::Reply { to, .. } => Some(*to).filter(|to| self.nodes[*to].is_up),
        };
        let Some(at) = target else { return };
        if self.nodes[at].paused_until > self.now {
            let delay = self.nodes[at].paused_until - self.now;
            return self.schedule_after(delay, event);
        }
        match event {
            Event::Packet { from, bytes, .. } => self.step(at, Input::Packet { from, bytes }),
            Event::Reply { id, reply, .. } => self.step(at, Input::Reply(id, reply)),
            Event::Request {
                from, id, bytes, ..
            } => {
                let address = self.nodes[from].address;
                let request = Input::Request {
                    from: address,
                    bytes,
                };
                for effect in self.nodes[at].pool.step(self.now, request) {
                    self.carry_out(at, effect, Some((from, id)));
                }
                self.step(at, Input::Tick);
            }
        }
    }

    /// How one node sees another.
    pub fn status(&self, at: usize, name: &str) -> Option<MemberStatus> {
        let mut members = self.nodes[at].pool.members();
        members
            .find(|member| *member.name == *name)
            .map(|member| member.status)
    }

    /// Whether all running nodes see a member so.
    pub fn all_see(&self, name: &str, status: Option<MemberStatus>) -> bool {
        let mut running = (0..self.nodes.len()).filter(|at| self.nodes[*at].is_up);
        running.all(|at| self.status(at, name) == status)
    }

    pub fn is_converged(&self, count: usize) -> bool {
        let alive = |node: &Node| {
            node.pool
                .members()
                .filter(|member| member.status == MemberStatus::Alive)
                .count()
        };
        self.nodes
            .iter()
            .filter(|node| node.is_up)
            .all(|node| alive(node) == count)
    }

    /// All events of a kind, on all nodes.
    pub fn count(&self, event: MemberEvent) -> usize {
        self.counts.get(&(event as u8)).copied().unwrap_or_default()
    }

    fn describe(&self) -> String {
        let running = self.nodes.iter().filter(|node| node.is_up).take(10);
        let describe = |node: &Node| {
            let members = node.pool.members().take(10);
            let members = members.map(|member| format!("{}={:?}", member.name, member.status));
            format!(
                "{}: {}\n",
                node.address,
                members.collect::<Vec<_>>().join(" ")
            )
        };
        running.map(describe).collect()
    }
}
