//! The agent's shell: it admits proxies, carries out the effects of their updaters, and reads from
//! the servers. Each subscription reads at its own pace, so readings arrive in any order.

use std::time::Duration;

use tribune_mesh_control_core::{
    AgentFacts, ConnectingProxy, ConnectionId, Effect, FailoverRank, Input, ProxyRecord,
    ProxyUpdater, ReadError, Reader, Reading, Renewal, Roster, Subject, Subscription,
    SubscriptionId, Topic,
};
use tribune_mesh_model::outcomes::Cause;
use tribune_mesh_model::stream::{Certificate, Instances};
use tribune_sorted::SortedMap;
use tribune_state::acl::{Denial, Resource};
use tribune_state::{Permissions, Secret};

use super::rules;
use super::servers::{DATACENTER, WEST};
use super::world::{Event, World};
use crate::simulated::Simulated as _;
use crate::violation::RuleResult;

const CERTIFICATE_LIFE_S: u64 = 150;
const READ_INTERVAL_MAX: Duration = Duration::from_secs(1);
const READ_TIME_MAX: Duration = Duration::from_millis(200);

/// One run of the agent.
pub struct Agent {
    pub roster: Roster,
    pub started_at: Duration,
    /// By the position of the proxy.
    pub streams: SortedMap<usize, Stream>,
    leaves: SortedMap<String, Leaf>,
}

pub struct Stream {
    pub id: StreamId,
    connection: ConnectionId,
    updater: ProxyUpdater,
    subscriptions: SortedMap<SubscriptionId, Subscription>,
    pub opened_at: Duration,
}

/// The events of a stream that has ended are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamId {
    pub proxy: usize,
    number: u64,
}

#[derive(Default)]
struct Leaf {
    renewal: Renewal,
    end_s: u64,
}

impl Agent {
    pub fn start(records: Vec<ProxyRecord>, now: Duration) -> Agent {
        let roster = Roster::restore(records, now.as_secs());
        Agent {
            roster,
            started_at: now,
            streams: SortedMap::new(),
            leaves: SortedMap::new(),
        }
    }

    pub fn close(&mut self, proxy: usize, now: Duration) {
        let Some(stream) = self.streams.remove(&proxy) else {
            return;
        };
        let id = stream
            .updater
            .registration()
            .map_or("", |registration| &registration.id);
        self.roster.disconnect(id, stream.connection, now.as_secs());
    }

    fn stream(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.streams
            .get_mut(&id.proxy)
            .filter(|stream| stream.id == id)
    }
}

/// A proxy without a stream asks for one.
pub fn connect(world: &mut World, place: usize) -> RuleResult {
    let now = world.now();
    let proxy = &world.proxies[place];
    let can_ask = now >= proxy.cut_until.max(world.servers_cut_until);
    let Some(agent) = world.agent.as_mut().filter(|_| can_ask) else {
        return Ok(());
    };
    if agent.streams.contains_key(&place) {
        return Ok(());
    }
    let applicant = ConnectingProxy {
        id: proxy.registration.id.clone(),
        registration: proxy.is_registered.then(|| proxy.registration.clone()),
        permissions: world.servers.permissions(&proxy.token.secret),
        token: proxy.token.secret.digest(),
        is_running: proxy.process.is_running,
        confirms_plans: true,
    };
    let number = world.rng.any();
    let Ok(admission) = agent.roster.admit(applicant, now.as_secs(), number) else {
        return Ok(());
    };
    let facts = AgentFacts {
        datacenter: DATACENTER.into(),
        dns_domain: "consul".into(),
        merges_defaults: true,
        advertises_ipv6: false,
        memory_bytes: 1 << 30,
    };
    let id = StreamId {
        proxy: place,
        number,
    };
    let stream = Stream {
        id,
        connection: admission.connection,
        updater: ProxyUpdater::new(
            Subject::Proxy(admission.registration.into()),
            facts,
            admission.status,
        ),
        subscriptions: SortedMap::new(),
        opened_at: now,
    };
    agent.streams.insert(place, stream);
    world.proxies[place].process.is_running = true;
    world.note("connect", place, format_args!(""));
    step(world, id, Input::Wake)
}

pub fn step(world: &mut World, id: StreamId, input: Input) -> RuleResult {
    let now = world.now();
    let Some(agent) = &mut world.agent else {
        return Ok(());
    };
    let Some(stream) = agent
        .streams
        .get_mut(&id.proxy)
        .filter(|stream| stream.id == id)
    else {
        return Ok(());
    };
    let deadline_s = stream.updater.deadline_s();
    let effects = stream.updater.step(input, now.as_secs());
    if let Some(registration) = stream.updater.registration() {
        agent.roster.update(
            stream.connection,
            registration,
            stream.updater.status(),
            now.as_secs(),
        );
    }
    if let Some(new_s) = stream
        .updater
        .deadline_s()
        .filter(|new_s| Some(*new_s) != deadline_s)
    {
        world
            .queue
            .at(Duration::from_secs(new_s), Event::Step(id, Input::Wake));
    }
    effects
        .into_iter()
        .try_for_each(|effect| carry_out(world, id, effect))
}

fn carry_out(world: &mut World, id: StreamId, effect: Effect) -> RuleResult {
    let now = world.now();
    if let Effect::Send(update) = &effect {
        world.note(
            "send",
            id.proxy,
            format_args!("{:.100}", format!("{update:?}")),
        );
        rules::check_update(world, id.proxy, update)?;
    }
    let Some(agent) = &mut world.agent else {
        return Ok(());
    };
    let Some(stream) = agent.stream(id) else {
        return Ok(());
    };
    match effect {
        Effect::Subscribe(subscription, what) => {
            stream.subscriptions.insert(subscription, what);
            world
                .queue
                .after(Duration::ZERO, Event::Read(id, subscription));
        }
        Effect::Unsubscribe(subscription) => drop(stream.subscriptions.remove(&subscription)),
        Effect::Send(update) => {
            world.proxies[id.proxy].process.unread.push(update);
            deliver(world, id.proxy);
        }
        Effect::End => agent.close(id.proxy, now),
    }
    Ok(())
}

/// Lets a proxy take its updates, and confirm its plan.
pub fn deliver(world: &mut World, place: usize) {
    let now = world.now();
    if now >= world.proxies[place].stalled_until
        && let Some(version) = world.proxies[place].process.read_updates()
        && let Some(agent) = &mut world.agent
    {
        agent.roster.confirm(version, None, now.as_secs());
    }
}

/// Reads for a subscription, and plans its next read.
pub fn read(world: &mut World, id: StreamId, subscription: SubscriptionId) {
    let stream = world.agent.as_mut().and_then(|agent| agent.stream(id));
    let Some(what) = stream.and_then(|stream| stream.subscriptions.get(&subscription).cloned())
    else {
        return;
    };
    let result = reading(world, id.proxy, what);
    let time = world.rng.between(Duration::ZERO, READ_TIME_MAX);
    let pause = world.rng.between(Duration::ZERO, READ_INTERVAL_MAX);
    world
        .queue
        .after(time, Event::Step(id, Input::Read(subscription, result)));
    world
        .queue
        .after(time + pause, Event::Read(id, subscription));
}

fn reading(world: &mut World, place: usize, what: Subscription) -> Result<Reading, ReadError> {
    if world.now() < world.servers_cut_until {
        return Err(ReadError {
            cause: Cause::Unknown,
            text: "No known Consul servers".to_owned(),
        });
    }
    let token = match what.reader {
        Reader::Proxy => &world.proxies[place].token,
        Reader::Agent => &world.agent_token,
    };
    let permissions = world.servers.permissions(&token.secret).map_err(denied);
    Ok(match what.topic {
        Topic::Permissions => Reading::Permissions(permissions?),
        Topic::Entries(query) => Reading::Entries(world.servers.entries(&query, &permissions?)),
        Topic::Wildcard(_) => Reading::Wildcard(Vec::new()),
        Topic::DefaultPolicy => Reading::DefaultPolicy { allows: false },
        Topic::TrustDomain => Reading::TrustDomain(String::new()),
        Topic::Certificate { service, .. } => certificate(world, service, &permissions?)?,
        Topic::Instances(source) => {
            permissions?;
            if source.datacenter == WEST && world.west_cut.contains(&world.now()) {
                return Err(ReadError {
                    cause: Cause::Unknown,
                    text: "No cluster leader".to_owned(),
                });
            }
            // The list changes every few seconds.
            let rows = (world.now().as_secs() / 4).to_string();
            let instances = Instances {
                service: source.name.clone(),
                source,
                rows,
                left: Vec::new(),
            };
            Reading::Instances {
                instances,
                hidden_by: None,
                rank: FailoverRank::Normal,
                has_leader: true,
            }
        }
    })
}

fn certificate(
    world: &mut World,
    service: String,
    permissions: &Permissions,
) -> Result<Reading, ReadError> {
    permissions
        .require(Resource::Service.write(&service))
        .map_err(denied)?;
    let now_ms = u64::try_from(world.now().as_millis()).unwrap_or_default();
    let mut end_s = 0;
    if let Some(agent) = &mut world.agent {
        let leaf = agent.leaves.entry(service.clone()).or_default();
        if leaf.renewal.due_ms() <= now_ms {
            leaf.end_s = now_ms / 1000 + CERTIFICATE_LIFE_S;
            leaf.renewal = Renewal::after_signing("root", leaf.end_s, now_ms, world.rng.any());
            world.stats.count("certificates signed", 1);
        }
        end_s = leaf.end_s;
    }
    let certificate = Certificate {
        service,
        chain: end_s.to_string(),
        key: Secret::new(String::new()),
        trust_domain: String::new(),
        roots: String::new(),
    };
    Ok(Reading::Certificate {
        certificate,
        end_s,
        renewal_error: None,
    })
}

fn denied(denial: Denial) -> ReadError {
    ReadError::denied(&denial)
}
