//! The events of a world of the feed: writes, reads, messages and faults. At the end all faults
//! stop, and every view and keeper must catch up.

use std::time::Duration;

use bytes::Bytes;
use tribune_agent_core::cache::DownPolicy::{Allow, AsyncCache, Deny, ExtendCache};
use tribune_agent_core::streamed_views::keepers::holders;
use tribune_agent_core::streamed_views::{Confirmation, StreamId, ViewEffect};
use tribune_sorted::SortedMap;
use tribune_state::feed::{FeedQuery, FeedTopic};
use tribune_state::{Caller, ServiceName, Store};

use super::agent::Agent;
use super::history::{History, SERVICES, TOKENS, any_of, any_topic, bytes};
use super::reader::Reader;
use super::server::{Message, Server};
use super::stale_read::StaleRead;
use crate::queue::Queue;
use crate::rng::{Rng, Stream};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::{RuleResult, hold};
use crate::workload::Scale;

const SERVERS: usize = 3;
/// All are keepers.
const AGENTS: usize = 4;
const READERS: usize = 4;
/// The time without faults and writes at the end.
const CALM_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
enum Event {
    /// A write or a read.
    Operation,
    Fault,
    Apply(usize),
    StartServer(usize),
    RenewSeals,
    /// An agent connects, starts its streams, and takes its share of the services.
    Maintain(usize),
    Arrive(u64, Message),
}

pub struct World {
    scale: Scale,
    rng: Rng,
    queue: Queue<Event>,
    history: History,
    /// The state with which the last server started.
    replayed: Store,
    servers: Vec<Option<Server>>,
    agents: Vec<Agent>,
    readers: Vec<Reader>,
    /// The agent of each stream, by its number.
    streams: SortedMap<u64, (usize, StreamId)>,
    last_stream: u64,
    stats: Stats,
    trace: Trace,
}

impl World {
    pub fn new(seed: u64, scale: Scale) -> World {
        let mut rng = Rng::new(seed, Stream::Clients);
        let history = History::new();
        let mut queue = Queue::default();
        let maintenance = (0..AGENTS)
            .map(Event::Maintain)
            .chain((0..SERVERS).map(Event::Apply));
        maintenance
            .chain([Event::Operation, Event::Fault])
            .for_each(|it| queue.after(Duration::ZERO, it));
        queue.after(
            scale.duration + CALM_TIME - Duration::from_secs(2),
            Event::RenewSeals,
        );
        let mut replayed = Store::default();
        let start = |_| Some(Server::start(&history.entries, &mut replayed));
        World {
            servers: (0..SERVERS).map(start).collect(),
            replayed,
            agents: (0..AGENTS)
                .map(|number| any_agent(number, &mut rng))
                .collect(),
            readers: (0..READERS).map(|_| Reader::new(&mut rng)).collect(),
            streams: SortedMap::new(),
            last_stream: 0,
            stats: Stats::default(),
            trace: Trace::default(),
            scale,
            rng,
            queue,
            history,
        }
    }

    fn is_calm(&self) -> bool {
        self.queue.now() > self.scale.duration
    }

    fn uptime(&self, agent: usize) -> Duration {
        self.queue.now() - self.agents[agent].started_at
    }

    fn again(&mut self, mean: Duration, event: Event) {
        self.queue.after(self.rng.around(mean), event);
    }

    fn handle(&mut self, event: Event) -> RuleResult {
        match event {
            Event::Operation | Event::Fault if self.is_calm() => {}
            Event::Operation => {
                let operations = u32::try_from(self.scale.operations.max(1)).unwrap_or(u32::MAX);
                self.again(self.scale.duration / operations, event);
                return self.operate();
            }
            Event::Fault => {
                self.again(Duration::from_secs(4), event);
                self.fault();
            }
            Event::Apply(number) => {
                let lags = !self.is_calm() && self.rng.chance(10);
                self.again(Duration::from_millis(if lags { 3000 } else { 100 }), event);
                if let Some(server) = &mut self.servers[number] {
                    server.apply(&self.history.entries[server.applied()..]);
                }
            }
            Event::StartServer(number) => {
                let lost = self.rng.place(5);
                let entries = self
                    .history
                    .entries
                    .len()
                    .saturating_sub(lost)
                    .max(2 * TOKENS.len() + 1);
                self.servers[number] = Some(Server::start(
                    &self.history.entries[..entries],
                    &mut self.replayed,
                ));
            }
            Event::RenewSeals => self
                .servers
                .iter_mut()
                .flatten()
                .for_each(Server::renew_seals),
            Event::Maintain(number) => {
                self.again(Duration::from_millis(300), event);
                self.maintain(number);
            }
            Event::Arrive(stream, message) => self.arrive(stream, message),
        }
        Ok(())
    }

    fn operate(&mut self) -> RuleResult {
        let agent = self.rng.place(AGENTS);
        let server = self.rng.place(SERVERS);
        match self.rng.below(10) {
            0..2 => {
                self.history.write(&mut self.rng);
                self.stats.done("write");
            }
            2..4 => {
                let Some(server) = &self.servers[server] else {
                    return Ok(());
                };
                let reader = &mut self.readers[self.rng.place(READERS)];
                reader.read(server, &self.history, &mut self.rng, &mut self.stats)?;
                self.stats.done("read of the feed");
            }
            4 => {
                let service = any_of(&mut self.rng, &SERVICES).into();
                if self.agents[agent].check_keeper(&self.history, &service)? {
                    self.stats.done("answer of a keeper");
                }
            }
            5..8 => return self.read_view(agent),
            _ => return self.read_stale(agent),
        }
        Ok(())
    }

    fn read_view(&mut self, number: usize) -> RuleResult {
        let topic = any_topic(&mut self.rng);
        let now = self.uptime(number);
        let caller = Caller::from(any_of(&mut self.rng, &TOKENS));
        let agent = &mut self.agents[number];
        let found = agent.cache.views.find(now, 0, &topic, &caller.digest());
        if let Some(found) = &found {
            agent.check_view(&self.history, &topic, &caller, found)?;
            self.stats.done(if found.age.is_none() {
                "read of a view"
            } else {
                "read of an old view"
            });
        }
        let Some(server) = agent.server.and_then(|it| self.servers[it].as_ref()) else {
            return Ok(());
        };
        let after = found.as_ref().map(|found| found.content.position);
        let query = FeedQuery {
            topics: vec![topic.clone()],
            after,
            is_for_view: true,
        };
        // This answer overtakes the stream's answers.
        if found.is_none_or(|it| !it.is_followed || self.rng.chance(200))
            && let Some((batch, at)) = server.read(&query, &caller)
        {
            agent
                .cache
                .views
                .confirm(confirmation(now), (&query, &caller), &batch, at);
            agent.cache.views.want(now, topic, &caller);
        }
        self.carry_out(number);
        Ok(())
    }

    fn read_stale(&mut self, number: usize) -> RuleResult {
        // Most decisions are made without a server.
        let cut_off = self.agents.iter().position(|agent| agent.server.is_none());
        let number = cut_off.filter(|_| self.rng.chance(700)).unwrap_or(number);
        let topic = any_topic(&mut self.rng);
        let keeper = &self.agents[self.rng.place(AGENTS)];
        let views = &keeper.cache.views;
        let keepers = keeper.keepers.iter().map(String::as_str);
        let list = match &topic {
            FeedTopic::Service(service) => views.hand_out(service, &keeper.name, keepers).cloned(),
            _ => None,
        };
        let agent = &mut self.agents[number];
        let caller = any_of(&mut self.rng, &TOKENS).into();
        let server = agent.server.and_then(|it| self.servers[it].as_ref());
        let history = &self.history;
        let now = self.queue.now();
        let read = StaleRead {
            agent,
            server,
            history,
            now,
            topic,
            caller,
        };
        self.stats.done(read.run(list, self.rng.chance(200))?);
        self.carry_out(number);
        Ok(())
    }

    fn fault(&mut self) {
        let agent = self.rng.place(AGENTS);
        let server = self.rng.place(SERVERS);
        let now = self.queue.now();
        let name = match self.rng.below(10) {
            0..2 => {
                self.kill(server);
                "server killed"
            }
            2 => {
                (0..SERVERS).for_each(|server| self.kill(server));
                "all servers killed"
            }
            3..5 => {
                self.disconnect(agent);
                self.agents[agent].restart(now);
                "agent restarted"
            }
            5..7 => {
                let all = self.agents.iter().map(|agent| agent.name.clone());
                let all: Vec<_> = all.filter(|_| self.rng.chance(700)).collect();
                self.agents
                    .iter_mut()
                    .for_each(|agent| agent.keepers.clone_from(&all));
                "keepers came or went"
            }
            _ => {
                self.disconnect(agent);
                self.agents[agent].cut_until = now + self.rng.around(Duration::from_secs(4));
                "link cut"
            }
        };
        self.stats.count_fault(name, false);
    }

    fn kill(&mut self, server: usize) {
        let users = (0..AGENTS).filter(|agent| self.agents[*agent].server == Some(server));
        Vec::from_iter(users)
            .into_iter()
            .for_each(|agent| self.disconnect(agent));
        if self.servers[server].take().is_some() {
            self.again(Duration::from_secs(2), Event::StartServer(server));
        }
    }

    fn disconnect(&mut self, number: usize) {
        for id in self.agents[number]
            .streams
            .keys()
            .cloned()
            .collect::<Vec<_>>()
        {
            self.end_stream(number, &id);
        }
        if self.agents[number].server.take().is_some() {
            self.agents[number].heard_at = self.queue.now();
        }
    }

    fn end_stream(&mut self, number: usize, id: &StreamId) {
        let agent = &mut self.agents[number];
        agent
            .cache
            .views
            .lose(id, confirmation(self.queue.now() - agent.started_at));
        if let Some((stream, _)) = agent.streams.get_mut(id).and_then(Option::take) {
            self.streams.remove(&stream);
            self.servers
                .iter_mut()
                .flatten()
                .for_each(|server| server.cancel(stream));
        }
    }

    fn maintain(&mut self, number: usize) {
        let now = self.uptime(number);
        let other = self.rng.place(SERVERS);
        let is_calm = self.is_calm();
        let all: Vec<_> = self.agents.iter().map(|agent| agent.name.clone()).collect();
        let agent = &mut self.agents[number];
        if is_calm {
            agent.keepers = all;
        } else if self.queue.now() < agent.cut_until {
            return;
        }
        agent.server = agent.server.or(self.servers[other].as_ref().map(|_| other));
        let Some(server) = agent.server.and_then(|it| self.servers[it].as_mut()) else {
            return;
        };
        for service in SERVICES.map(ServiceName::from) {
            if holders(&service, agent.keepers.iter().map(String::as_str)).contains(&&*agent.name) {
                agent
                    .cache
                    .views
                    .want(now, FeedTopic::Service(service), &TOKENS[0].into());
            }
        }
        for (id, stream) in agent
            .streams
            .iter_mut()
            .filter(|(_, stream)| stream.is_none())
        {
            if let Some((query, caller)) = agent.cache.views.subscription(id) {
                self.last_stream += 1;
                self.streams.insert(self.last_stream, (number, id.clone()));
                *stream = Some((self.last_stream, caller.clone()));
                server.follow(self.last_stream, query, caller);
            }
        }
        self.carry_out(number);
    }

    fn arrive(&mut self, stream: u64, message: Message) {
        let Some((number, id)) = self.streams.get(&stream).cloned() else {
            return;
        };
        let agent = &mut self.agents[number];
        let Some(Some((_, caller))) = &agent.streams.get(&id).cloned() else {
            return;
        };
        let now = self.queue.now();
        agent.heard_at = now;
        let goes_on = match (message, &id) {
            (Message::Batch(batch, at), _) => {
                // A server that lags only repeats the position of the agent.
                if batch.end.index.0 <= at.0 {
                    let streamed = agent.told.streamed.entry(id.clone()).or_default();
                    *streamed = batch.end.index.max(*streamed);
                }
                if agent.cache.forget_changed_permissions(caller, &batch) {
                    let server = agent.server.and_then(|it| self.servers[it].as_ref());
                    agent.permissions(now, &self.history, server, caller);
                }
                agent
                    .cache
                    .views
                    .receive(now - agent.started_at, &id, caller, &batch, at)
            }
            (Message::Seal(mut seal), _) => {
                seal.at_ms = agent.context(now).wall_ms;
                agent.cache.views.seal(&id, seal, Bytes::new());
                true
            }
            (Message::Denied, StreamId::View(topic, _)) => {
                agent.cache.revoke(Some(topic), caller);
                false
            }
            (Message::Denied, StreamId::Token(_)) => false,
        };
        if !goes_on {
            self.end_stream(number, &id);
        }
        self.carry_out(number);
    }

    fn carry_out(&mut self, number: usize) {
        for effect in self.agents[number].cache.views.take_effects() {
            match effect {
                ViewEffect::Start(id) => drop(self.agents[number].streams.insert(id, None)),
                ViewEffect::Stop(id) => {
                    self.end_stream(number, &id);
                    self.agents[number].streams.remove(&id);
                    self.agents[number].told.streamed.remove(&id);
                    if let StreamId::View(topic, scope) = id {
                        self.agents[number].positions.remove(&(topic, Some(scope)));
                    }
                }
                ViewEffect::Changed(_) => {}
            }
        }
    }

    fn send(&mut self) {
        let outboxes = self
            .servers
            .iter_mut()
            .flatten()
            .map(|it| std::mem::take(&mut it.outbox));
        for (stream, message) in outboxes.flatten() {
            let Some((agent, _)) = self.streams.get(&stream) else {
                continue;
            };
            let arrival = self.queue.now() + self.rng.around(Duration::from_millis(50));
            let last = &mut self.agents[*agent].last_arrival;
            *last = arrival.max(*last);
            self.queue.at(*last, Event::Arrive(stream, message));
        }
    }

    /// Every followed view has the newest rows that its token may read now, and every service has
    /// its keepers.
    fn check_end(&mut self) -> RuleResult {
        let newest = self.history.newest();
        let now = self.queue.now();
        for _ in 0..200 {
            let topic = any_topic(&mut self.rng);
            let agent = &mut self.agents[self.rng.place(AGENTS)];
            let caller = Caller::from(any_of(&mut self.rng, &TOKENS));
            let query = topic.query();
            let found = agent.cache.views.find(now, 0, &topic, &caller.digest());
            let Some(found) = found.filter(|found| found.is_followed) else {
                continue;
            };
            let truth = self
                .history
                .state(newest)
                .body(&query, &self.history.permissions(newest, &caller));
            let is_current = found
                .content
                .rows
                .answer(&query)
                .is_some_and(|it| bytes(&it) == bytes(&truth));
            hold("views catch up", is_current && found.age.is_none(), || {
                format!("{found:?} for {truth:?}")
            })?;
        }
        for service in SERVICES.map(ServiceName::from) {
            let query = FeedTopic::Service(service.clone()).query();
            let truth = bytes(&self.history.state(newest).body(&query, &Default::default()));
            let is_current = |agent: &&Agent| {
                let sealed = agent.cache.views.hand_out(
                    &service,
                    &agent.name,
                    agent.keepers.iter().map(String::as_str),
                );
                sealed
                    .and_then(|it| it.rows.answer(&query))
                    .is_some_and(|it| bytes(&it) == truth)
            };
            let count = self.agents.iter().filter(is_current).count();
            hold("keepers catch up", count == 2, || {
                format!("{count} have {service}")
            })?;
        }
        Ok(())
    }
}

fn any_agent(number: usize, rng: &mut Rng) -> Agent {
    let down_policy = [ExtendCache, ExtendCache, AsyncCache, Deny, Allow][rng.place(5)];
    let age_max = Duration::from_secs([1, 4, u64::MAX][rng.place(3)]);
    Agent::new(format!("k{number}"), down_policy, age_max)
}

fn confirmation(at: Duration) -> Confirmation {
    Confirmation {
        at,
        age: Duration::ZERO,
    }
}

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        while self.queue.now() < self.scale.duration + CALM_TIME
            && let Some(event) = self.queue.pop()
        {
            self.trace.note(
                self.queue.now(),
                "event",
                self.history.newest().0,
                format_args!("{event:?}"),
            );
            self.handle(event)?;
            self.send();
        }
        self.check_end()
    }

    fn now(&self) -> Duration {
        self.queue.now()
    }

    fn stats(&mut self) -> &mut Stats {
        &mut self.stats
    }

    fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    fn files(&self) -> Vec<(String, u64)> {
        Vec::new()
    }
}
