//! The part of a simulated process in the gossip pool, which runs the production code. The worlds
//! carry out its effects.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tribune_gossip::{
    AllowedNetworks, ContactError, DEFAULT_LABEL, Effect, Input, Members, Pool, PoolConfig, Tags,
    Timing,
};
use tribune_ordering::CollectOrdered;
use tribune_replica::agents;

/// The datacenter of all agents.
pub const DATACENTER: &str = "dc1";
/// The port for gossip.
pub const GOSSIP_PORT: u16 = 8301;
/// The shortest time between two updates of a list of agents, as in production.
pub const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// The part of a process in the pool. `clock` is the time of the process, and `now` that of the
/// world.
#[derive(Debug)]
pub struct Node {
    pool: Pool,
    /// When the process started.
    pub since: Duration,
    /// The time of the next tick.
    tick_at: Option<Duration>,
    /// True while an update of the members is scheduled.
    updates: bool,
    /// True once it knows all members.
    pub knows_pool: bool,
    /// The addresses of the servers, until a member changes.
    servers: Option<Arc<BTreeSet<String>>>,
}

/// What the pool knows of a process.
pub struct Description {
    pub name: String,
    pub address: SocketAddr,
    pub tags: Tags,
}

/// The tags of an agent. `extra_tags` are those that not all have.
pub fn tags(
    role: &str,
    id: u128,
    extra_tags: impl IntoIterator<Item = (&'static str, String)>,
) -> Tags {
    let id = uuid::Uuid::from_u128(id).to_string();
    let common = [
        ("dc", DATACENTER.to_owned()),
        (agents::ROLE, role.to_owned()),
        ("id", id),
    ];
    let all = common.into_iter().chain(extra_tags);
    let all = all
        .map(|(name, value)| (name.to_owned(), value))
        .collect_map();
    Tags::new(&all).unwrap_or_default()
}

impl Node {
    /// The part of a process that starts; none if its name or address is invalid.
    pub fn start(
        description: Description,
        clock: Duration,
        now: Duration,
        seed: [u8; 32],
    ) -> Option<Node> {
        let Description {
            name,
            address,
            tags,
        } = description;
        let label = DEFAULT_LABEL.to_owned();
        let timing = Timing::default();
        let tag_rules = agents::TAG_RULES;
        let keyring = Default::default();
        let allowed_networks = AllowedNetworks::default();
        let config = PoolConfig {
            name,
            address,
            tags,
            label,
            keyring,
            tag_rules,
            allowed_networks,
            timing,
        };
        let pool = Pool::new(config, clock, seed).ok()?;
        Some(Node {
            pool,
            since: now,
            tick_at: None,
            updates: false,
            knows_pool: false,
            servers: None,
        })
    }

    /// Passes an input to the pool.
    pub fn step(&mut self, clock: Duration, input: Input) -> Vec<Effect> {
        let effects = self.pool.step(clock, input);
        self.knows_pool |= effects.contains(&Effect::KnowsPool);
        self.servers.take_if(|_| {
            effects
                .iter()
                .any(|effect| matches!(effect, Effect::Member(..)))
        });
        effects
    }

    /// Answers a request by TCP, and returns the other effects too.
    pub fn answer(
        &mut self,
        clock: Duration,
        from: SocketAddr,
        bytes: Vec<u8>,
    ) -> (Result<Vec<u8>, ContactError>, Vec<Effect>) {
        let mut effects = self.step(clock, Input::Request { from, bytes });
        let is_answer = |effect: &mut Effect| matches!(effect, Effect::Answer(_));
        let answer = effects.extract_if(.., is_answer).next();
        let answer = match answer {
            Some(Effect::Answer(answer)) => answer,
            _ => None,
        };
        (
            answer.ok_or_else(|| ContactError::other("the connection was closed")),
            effects,
        )
    }

    /// True if a tick is due, and no earlier one has replaced it.
    pub fn begin_tick(&mut self, now: Duration) -> bool {
        let is_due = self.tick_at.is_none_or(|at| at <= now);
        if is_due {
            self.tick_at = None;
        }
        is_due
    }

    /// The time of the process at which it needs a tick.
    pub fn next_deadline(&self) -> Duration {
        self.pool.next_deadline()
    }

    /// Records a tick at this time. False if an earlier one is already scheduled.
    pub fn schedule_tick(&mut self, at: Duration) -> bool {
        let is_earlier = self.tick_at.is_none_or(|known| known > at);
        if is_earlier {
            self.tick_at = Some(at);
        }
        is_earlier
    }

    /// Records that an update of the members is scheduled. False if one already was.
    pub fn schedule_update(&mut self) -> bool {
        !std::mem::replace(&mut self.updates, true)
    }

    /// Begins an update of the members.
    pub fn begin_update(&mut self) -> Members {
        self.updates = false;
        self.members()
    }

    /// The addresses of all servers in the pool, as this process knows them.
    pub fn servers(&mut self) -> Arc<BTreeSet<String>> {
        let servers = self.servers.take().unwrap_or_else(|| {
            let servers = agents::servers(&self.members(), DATACENTER);
            Arc::new(servers.iter().map(ToString::to_string).collect())
        });
        self.servers.insert(servers).clone()
    }

    /// The members, as this process knows them.
    pub fn members(&self) -> Members {
        self.pool
            .members()
            .map(|member| (member.name.clone(), member.clone()))
            .collect()
    }
}
