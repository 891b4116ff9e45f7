//! The data of a pool. Each part is changed by the functions of its module.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_sorted::SortedMap;

use crate::broadcasts::{BroadcastId, Broadcasts};
use crate::config::{AllowedNetworks, PoolConfig, TagRules, Timing};
use crate::coordinates::Coordinates;
use crate::effect::{Effect, ExchangeId, JoinId, JoinResult, Notice};
use crate::member::{NodeDescription, NodeName};
use crate::members::Members;
use crate::nodes::Nodes;
use crate::tags::Tags;
use crate::timers::{Timer, Timers};
use crate::wire::envelope::{Envelope, NonceBytes};
use crate::wire::message::{Alive, Versions};

#[derive(Debug)]
pub(crate) struct State {
    /// The time, without the times when this process did not run.
    pub now: Duration,
    pub timing: Timing,
    pub tag_rules: TagRules,
    pub allowed_networks: AllowedNetworks,
    pub envelope: Envelope,
    pub rng: ChaCha12Rng,
    pub local: Local,
    pub nodes: Nodes,
    pub members: Members,
    pub broadcasts: Broadcasts,
    /// The earliest time of the next gossip.
    pub gossip_after: Duration,
    pub probes: Probes,
    pub exchanges: Exchanges,
    pub timers: Timers,
    pub effects: Vec<Effect>,
}

/// This node.
#[derive(Debug)]
pub(crate) struct Local {
    pub name: NodeName,
    pub address: SocketAddr,
    pub tags: Tags,
    pub incarnation: u32,
    /// 0 if this node works well. It rises with failed probes and with claims that it has failed:
    /// both are signs that this node is slow.
    pub awareness: u32,
    pub stage: Stage,
    /// The living node that has this name in the pool, which ignores this one until then.
    pub name_holder: Option<SocketAddr>,
    pub absence: Option<Absence>,
}

impl State {
    pub fn new(config: PoolConfig, seed: [u8; 32]) -> Self {
        let local = Local {
            name: config.name.as_str().into(),
            address: config.address,
            tags: config.tags,
            incarnation: 1,
            awareness: 0,
            stage: Stage::Member,
            name_holder: None,
            absence: None,
        };
        Self {
            now: Duration::ZERO,
            timing: config.timing,
            tag_rules: config.tag_rules,
            allowed_networks: config.allowed_networks,
            envelope: Envelope::new(&config.label, config.keyring),
            rng: ChaCha12Rng::from_seed(seed),
            members: Members::new(&local),
            local,
            nodes: Nodes::default(),
            broadcasts: Broadcasts::default(),
            gossip_after: Duration::ZERO,
            probes: Probes::default(),
            exchanges: Exchanges::default(),
            timers: Timers::default(),
            effects: Vec::new(),
        }
    }

    pub fn start_timer(&mut self, timer: Timer, after: Duration) {
        self.timers.set(timer, self.now + after);
    }

    pub fn notice(&mut self, notice: Notice) {
        self.effects.push(Effect::Notice(notice));
    }

    /// Records who has the name of this node in the pool; none if this node does.
    pub fn set_name_holder(&mut self, holder: Option<SocketAddr>) {
        if self.local.name_holder != holder {
            self.local.name_holder = holder;
            self.effects.push(Effect::NameHolder(holder));
        }
    }

    /// Whether a node with this address may take part. A notice names one that may not.
    pub fn allows(&mut self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let AllowedNetworks {
            networks: allowed,
            setting,
        } = &self.allowed_networks;
        let setting = *setting;
        let is_allowed =
            allowed.is_empty() || allowed.iter().any(|network| network.contains(&address));
        if !is_allowed {
            self.notice(Notice::NotAllowed { address, setting });
        }
        is_allowed
    }

    /// Changes the health of this node, within its limits.
    pub fn change_awareness(&mut self, by: i32) {
        let max = self.timing.awareness_max.saturating_sub(1);
        self.local.awareness = self.local.awareness.saturating_add_signed(by).min(max);
    }

    pub fn nonce(&mut self) -> NonceBytes {
        let mut nonce = NonceBytes::default();
        self.rng.fill_bytes(&mut nonce);
        nonce
    }
}

impl Local {
    pub fn description(&self) -> NodeDescription {
        let name = self.name.clone();
        let tags = self.tags.clone();
        NodeDescription {
            name,
            address: self.address,
            tags,
            versions: VERSIONS,
        }
    }

    pub fn describe(&self) -> Alive<'_> {
        Alive {
            incarnation: self.incarnation,
            node: &self.name,
            address: self.address,
            meta: self.tags.meta(),
            versions: VERSIONS,
        }
    }
}

/// This node lets Consul's agents think that it has failed. It contradicts nobody meanwhile.
#[derive(Debug)]
pub(crate) struct Absence {
    /// It returns with these.
    pub tags: Tags,
    pub reports_left: u8,
}

/// Whether this node is in the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Member,
    /// The intent to leave is being sent.
    SendingIntent(Option<BroadcastId>),
    /// The message that this node has ended is being sent.
    SendingEnd(Option<BroadcastId>),
    /// This node only answers probes.
    Answering,
    Left,
}

impl Stage {
    pub fn is_member(self) -> bool {
        self == Stage::Member
    }

    /// Whether the others should think that this node has left.
    pub fn is_over(self) -> bool {
        !matches!(self, Stage::Member | Stage::SendingIntent(_))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Probes {
    last_sequence: u32,
    pub current: Option<Probe>,
    /// Probes for other nodes, by their sequence numbers here.
    pub forwarded: SortedMap<u32, ForwardedProbe>,
    pub coordinates: Coordinates,
}

impl Probes {
    pub fn next_sequence(&mut self) -> u32 {
        self.last_sequence = self.last_sequence.wrapping_add(1);
        self.last_sequence
    }
}

#[derive(Debug)]
pub(crate) struct Probe {
    pub sequence: u32,
    pub sent_at: Duration,
    pub node: NodeName,
    pub incarnation: u32,
    pub address: SocketAddr,
    /// The helpers that say so if they get no answer either, and those that have.
    pub nacks_expected: i32,
    pub nacks: i32,
    pub has_stream_answer: bool,
}

/// A probe for another node, which waits for the answer.
#[derive(Debug)]
pub(crate) struct ForwardedProbe {
    pub requester: SocketAddr,
    /// The sequence number of the requester.
    pub sequence: u32,
    pub wants_nack: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    /// True once this node has the state of another one.
    pub has_joined: bool,
    pub last_id: u64,
    /// Those without an answer yet.
    pub open: SortedMap<ExchangeId, Purpose>,
    pub joins: SortedMap<JoinId, Join>,
}

#[derive(Debug)]
pub(crate) struct Join {
    pub waiting: usize,
    pub result: JoinResult,
}

#[derive(Debug)]
pub(crate) enum Purpose {
    Join(JoinId, SocketAddr),
    Compare,
    Probe,
    /// Pings one of the two addresses of a conflict.
    CheckConflict(Conflict, SocketAddr),
}

/// A name that this node knows at `address`, and has also heard of at `other`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Conflict {
    pub name: NodeName,
    pub address: SocketAddr,
    pub other: SocketAddr,
}

/// The versions of memberlist and serf that Consul's agents speak.
pub(crate) const VERSIONS: Versions = [1, 5, 2, 2, 5, 4];
