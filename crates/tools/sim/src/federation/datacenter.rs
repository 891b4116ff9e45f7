//! One datacenter: its state, and the processes of its servers.

use std::time::Duration;

use tribune_federation::{Follower, OwnershipReconciler, ServerContext, Settings};
use tribune_sorted::SortedMap;
use tribune_state::acl::{AclSettings, Denial, Resolver};
use tribune_state::replication::CopyScope;
use tribune_state::stamp::Origin;
use tribune_state::{
    AppliedEntry, Caller, Command, Entry, LogIndex, Permissions, Restore, Stamp, Store, View,
};

use super::calls::ParkedRead;
use super::rows::{self, COPIED};
use crate::rng::Rng;
use crate::violation::{RuleResult, Violation, hold};

pub const NAMES: [&str; 3] = ["east", "west", "north"];

/// The position of a datacenter that a setting or a claim names.
pub fn place_of(name: &str) -> usize {
    NAMES
        .iter()
        .position(|known| *known == name)
        .unwrap_or_default()
}

/// One start of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub datacenter: usize,
    pub server: usize,
    starts: u64,
}

pub struct Datacenter {
    place: usize,
    pub store: Store,
    pub view: View,
    pub servers: Vec<Server>,
    pub leader: usize,
    pub parked: Vec<ParkedRead>,
    /// When it last restarted, got other data, or changed whom it follows.
    pub disturbed_at: Duration,
    /// True if its servers are about to see its new state.
    pub is_looking: bool,
    resolver: Resolver,
}

pub struct Server {
    pub settings: Settings,
    pub reconciler: OwnershipReconciler,
    /// True while a step of the reconciler is under way.
    pub is_reconciling: bool,
    /// The datacenters that it saw in the pool at the last step of the reconciler.
    pub pool: [bool; 3],
    pub followers: SortedMap<CopyScope, RunningFollower>,
    started_at: Duration,
    starts: u64,
}

impl Server {
    fn new(settings: Settings, started_at: Duration, starts: u64) -> Server {
        Server {
            settings,
            reconciler: OwnershipReconciler::default(),
            is_reconciling: false,
            pool: [false; 3],
            followers: SortedMap::new(),
            started_at,
            starts,
        }
    }
}

impl Datacenter {
    /// The first one is the primary, and owns the keys. The last may copy them from the second.
    pub fn new(place: usize, rng: &mut Rng) -> Datacenter {
        let is_secondary = place > 0;
        let key_source = is_secondary.then(|| (COPIED.into(), NAMES[rng.place(place)].to_owned()));
        let settings = Settings {
            datacenter: NAMES[place].to_owned(),
            primary: NAMES[0].to_owned(),
            has_acl: true,
            has_mesh: true,
            has_all_tokens: is_secondary && !rng.chance(200),
            replication_token: if is_secondary {
                rows::replication_token(place)
            } else {
                Caller::Anonymous
            },
            initial_management: match rng.place(3) {
                0 if is_secondary => Caller::Anonymous,
                1 => rows::management_token(place),
                _ => rows::management_token(0),
            },
            key_sources: key_source.into_iter().collect(),
        };
        let server = |_| Server::new(settings.clone(), Duration::ZERO, 0);
        let access = AclSettings {
            is_enabled: true,
            denies_by_default: true,
            ..AclSettings::default()
        };
        Datacenter {
            place,
            store: Store::default(),
            view: Store::default().view(),
            servers: (0..2 + usize::from(rng.chance(300))).map(server).collect(),
            leader: 0,
            parked: Vec::new(),
            disturbed_at: Duration::ZERO,
            is_looking: false,
            resolver: Resolver::new(access),
        }
    }

    pub fn process(&self, server: usize) -> Process {
        Process {
            datacenter: self.place,
            server,
            starts: self.servers[server].starts,
        }
    }

    pub fn context(&self, server: usize, now: Duration, random: u64) -> ServerContext<'_> {
        let Server {
            settings,
            started_at,
            ..
        } = &self.servers[server];
        let view = &self.view;
        let raft_id = raft_id(server);
        let is_leader = server == self.leader;
        let (now, wall_ms) = (now - *started_at, wall_ms(now));
        ServerContext {
            settings,
            view,
            raft_id,
            is_leader,
            now,
            wall_ms,
            random,
        }
    }

    /// A server's site, with its reconciler and its followers.
    pub fn split(
        &mut self,
        server: usize,
        now: Duration,
        random: u64,
    ) -> (ServerContext<'_>, Machines<'_>) {
        let Server {
            settings,
            reconciler,
            followers,
            started_at,
            ..
        } = &mut self.servers[server];
        let view = &self.view;
        let raft_id = raft_id(server);
        let is_leader = server == self.leader;
        let (now, wall_ms) = (now - *started_at, wall_ms(now));
        let context = ServerContext {
            settings,
            view,
            raft_id,
            is_leader,
            now,
            wall_ms,
            random,
        };
        (
            context,
            Machines {
                reconciler,
                followers,
            },
        )
    }

    /// The site of its leader, for questions that need no clock.
    pub fn lead(&self) -> ServerContext<'_> {
        self.context(self.leader, self.servers[self.leader].started_at, 0)
    }

    pub fn apply(
        &mut self,
        now: Duration,
        command: Command,
        origin: Option<Origin>,
    ) -> AppliedEntry {
        let at = LogIndex(self.store.at().0 + 1);
        let stamp = Stamp {
            wall_ms: wall_ms(now),
            origin,
            ..Stamp::default()
        };
        let applied = self.store.apply(&Entry { at, stamp, command });
        self.view = self.store.view();
        applied
    }

    pub fn permissions(&self, caller: &Caller) -> Result<Permissions, Denial> {
        self.resolver.permissions(&self.view, caller, || 0)
    }

    pub fn access(&self) -> &AclSettings {
        &self.resolver.settings
    }

    pub fn restart(&mut self, server: usize, now: Duration) {
        let Server {
            settings, starts, ..
        } = &self.servers[server];
        self.servers[server] = Server::new(settings.clone(), now, starts + 1);
        self.disturbed_at = now;
    }

    /// All its servers start with this state.
    pub fn restart_with(&mut self, store: Store, now: Duration) {
        self.view = store.view();
        self.store = store;
        self.resolver = Resolver::new(self.resolver.settings.clone());
        (0..self.servers.len()).for_each(|server| self.restart(server, now));
    }

    /// All its servers start from a snapshot.
    pub fn restart_from_snapshot(&mut self, now: Duration) -> RuleResult {
        const RULE: &str = "a snapshot has the whole state";
        let bytes = |view: &View| {
            let mut bytes = Vec::new();
            view.records().for_each(|record| record.put(&mut bytes));
            bytes
        };
        let saved = bytes(&self.view);
        let mut restore = Restore::default();
        let store = restore.load(&saved).and_then(|()| restore.finish());
        let store = store.map_err(|why| Violation {
            rule: RULE,
            what: why.to_string(),
        })?;
        let [before, after] = [&self.view, &store.view()].map(|it| format!("{:?}", it.copies()));
        hold(RULE, before == after, || {
            format!("{before} has become {after}")
        })?;
        hold(RULE, saved == bytes(&store.view()), || {
            "its next snapshot differs".to_owned()
        })?;
        self.restart_with(store, now);
        Ok(())
    }
}

pub struct RunningFollower {
    pub follower: Follower,
    /// If its status is good, the copy has what its source had at this time.
    pub current_as_of: Duration,
    /// Identifies the step under way, so that the end of an earlier one is ignored.
    pub step: u64,
    pub wait: Wait,
}

/// Whether a change of the server ends a step.
#[derive(Clone, Copy, PartialEq)]
pub enum Wait {
    Busy,
    Pause,
    /// With the number of its call.
    Read(usize),
}

/// The state machines of one server.
pub struct Machines<'a> {
    pub reconciler: &'a mut OwnershipReconciler,
    pub followers: &'a mut SortedMap<CopyScope, RunningFollower>,
}

pub fn raft_id(server: usize) -> u64 {
    server as u64 + 1
}

fn wall_ms(now: Duration) -> u64 {
    1 + u64::try_from(now.as_millis()).unwrap_or_default()
}
