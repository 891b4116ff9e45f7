//! A server of the tests' clusters: a replica with its disk.

use std::time::Duration;

use tribune_replica::*;
use tribune_sim::server::process::config::first_root;
use tribune_state::acl::{AclSettings, Resolver};
use tribune_state::cluster_settings::ServerRow;
use tribune_state::level::{LEVEL_MAX, Level};
use tribune_storage::{Batch, HardState, LogEntry};

use super::snapshot::Snapshot;

/// The longest time of a sync on a good disk, in milliseconds.
pub const SYNC_MS: u64 = 5;

/// One server: its process, and the disk that outlives it.
pub struct Server {
    pub id: u64,
    pub replica: Option<Replica>,
    pub started: Duration,
    /// The number in its name and address. Another id with the same number is a new data directory.
    pub node: u64,
    /// The highest level that its program knows.
    pub level: Level,
    /// Its settings of access control.
    pub acl: AclSettings,
    /// The newest snapshot, and the log after an older one.
    pub snapshot: Option<Snapshot>,
    pub log: Vec<LogEntry>,
    pub hard_state: HardState,
    /// The batch that the disk is writing, and the time when it is durable.
    pub writing: Option<(Duration, Batch)>,
    /// The longest time of a sync in milliseconds.
    pub sync_ms: u64,
    pub inputs: Vec<Input>,
    pub role: Role,
    /// The last entry of any state that clients could read.
    pub published: u64,
    /// The first message on each new connection.
    pub introduction: Option<ServerMessage>,
    /// The process does not run until then.
    pub paused_until: Duration,
}

impl Server {
    /// A server without data.
    pub fn new(id: u64, node: u64) -> Server {
        Server {
            id,
            node,
            replica: None,
            level: LEVEL_MAX,
            acl: AclSettings::default(),
            snapshot: None,
            started: Duration::ZERO,
            log: Vec::new(),
            hard_state: HardState::default(),
            writing: None,
            sync_ms: SYNC_MS,
            inputs: Vec::new(),
            role: Role::default(),
            published: 0,
            introduction: None,
            paused_until: Duration::ZERO,
        }
    }

    /// Starts with fixed members, or with none if the servers must find each other.
    pub fn start(&mut self, now: Duration, servers: u64, finds_others: bool, seed: u64) {
        let server = ServerRow {
            raft_id: self.id,
            node_id: uuid::Uuid::from_u128(u128::from(self.id)),
            name: format!("node{}", self.node).into(),
            address: format!("10.0.0.{}:8300", self.node),
            version: "1".to_owned(),
            level: self.level,
            boot_count: now.as_secs(),
        };
        let hello = Hello {
            server,
            datacenter: "dc1".to_owned(),
            bootstrap_expect: 3,
            ..Hello::default()
        };
        let config = ReplicaConfig {
            id: self.id,
            voters: if finds_others {
                Vec::new()
            } else {
                (1..=servers).collect()
            },
            hello: finds_others.then_some(hello),
            first: finds_others.then(|| (uuid::Uuid::from_u128(u128::from(self.id)), first_root())),
            snapshot_entries: u64::MAX,
            snapshot_bytes: u64::MAX,
            leader_wait: Duration::from_secs(7),
            acl: Resolver::new(self.acl.clone()).into(),
            wall_ms: 1,
            seed,
            ..ReplicaConfig::default()
        };
        if let Some(snapshot) = &self.snapshot {
            // As after a crash between a fetched snapshot and the reset of the log.
            let leads_to_it =
                |entry: &LogEntry| (entry.index, entry.term) == (snapshot.index, snapshot.term);
            let continues = self
                .log
                .first()
                .is_some_and(|first| first.index > snapshot.index);
            if !continues && !self.log.iter().any(leads_to_it) {
                self.log.clear();
                self.hard_state.commit = self.hard_state.commit.max(snapshot.index);
            }
        }
        let restored = self
            .snapshot
            .as_ref()
            .map(Snapshot::load)
            .unwrap_or_default();
        let at = restored.store.at().0;
        let hard_state = self.hard_state;
        let log = self.log.iter();
        let log = log.filter(|entry| entry.index > at).cloned().collect();
        let replica = Replica::new(config, Duration::ZERO, restored, hard_state, log);
        self.replica = Some(replica.expect("starts"));
        self.started = now;
        self.role = Role::default();
    }

    /// What the log of a server does with a batch; it refuses a gap and the loss of committed
    /// entries.
    pub fn persist(&mut self, batch: Batch) {
        if let Some(through) = batch.reset {
            assert!(
                self.snapshot
                    .as_ref()
                    .is_some_and(|snapshot| snapshot.index == through)
            );
            assert!(
                self.hard_state.commit <= through,
                "a committed entry is dropped"
            );
            self.log.clear();
        }
        if let Some(first) = batch.entries.first() {
            let last = self.log.last().map(|entry| entry.index);
            let last = last
                .or(self.snapshot.as_ref().map(|snapshot| snapshot.index))
                .unwrap_or(0);
            assert!(
                first.index <= last + 1,
                "a gap after {last}: {}",
                first.index
            );
            assert!(
                first.index > self.hard_state.commit,
                "a committed entry is replaced"
            );
            let has_gap = |pair: &[LogEntry]| pair[0].index + 1 != pair[1].index;
            assert!(!batch.entries.windows(2).any(has_gap), "a batch with a gap");
            let kept = self.log.partition_point(|entry| entry.index < first.index);
            self.log.truncate(kept);
            self.log.extend(batch.entries);
        }
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
    }
}
