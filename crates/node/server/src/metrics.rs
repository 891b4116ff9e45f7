//! The metrics of a server: reads and writes through its handle, consensus and the disk.
//!
//! Source: Consul 2.1 documentation, "Agent telemetry reference".

use tribune_metrics::{Counter, CounterFamily, Gauge, Registry, Sample};
use tribune_state::Command;
use tribune_state::catalog::CatalogCommand;

/// The metrics of a server. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ServerMetrics {
    pub requests: RequestMetrics,
    pub raft: RaftMetrics,
    pub wal: WalMetrics,
}

/// The metrics of the reads and writes that arrive through the `Server` handle.
#[derive(Clone, Debug)]
pub(crate) struct RequestMetrics {
    pub request: Counter,
    pub request_error: Counter,
    /// Counts the reads.
    pub query: Counter,
    /// Counts the requests that exceed `limits.request_limits`.
    pub exceeded: CounterFamily,
    pub txn_read: Sample,
    /// The durations of KV writes. The next four fields measure the other kinds of writes.
    kvs: Sample,
    session: Sample,
    txn: Sample,
    register: Sample,
    deregister: Sample,
    pub session_renew: Sample,
}

/// The metrics of consensus.
#[derive(Clone, Debug)]
pub(crate) struct RaftMetrics {
    /// Counts the entries that are sent to the log.
    pub apply: Counter,
    /// The time from sending a batch of entries to the log until readers can see its effect.
    pub commit_time: Sample,
    /// The number of entries in the batch that was applied last.
    pub commit_logs: Gauge,
    /// The time from sending a batch of entries to the log until it is durable.
    pub dispatch_time: Sample,
    /// The number of entries in the batch that was last sent to the log.
    pub dispatch_logs: Gauge,
    /// The time to apply one entry to the state, which Consul calls the FSM.
    pub fsm_apply: Sample,
    /// The share of time, from 0 to 1, in which consensus or the state machine was busy.
    pub saturation: Sample,
    /// The share of time, from 0 to 1, that was spent on applying entries.
    pub fsm_saturation: Sample,
    /// Counts the elections that this server has started. A failed pre-vote starts none.
    pub candidate: Counter,
    /// Counts the elections that this server has won.
    pub leader: Counter,
    /// Counts how often this server has started to follow a new leader.
    pub follower: Counter,
    /// Counts the reads for which the leadership had to be confirmed.
    pub verify_leader: Counter,
    /// `snapshot_persist` and `fsm_persist` both record the time to write a snapshot.
    pub snapshot_persist: Sample,
    pub fsm_persist: Sample,
    /// The milliseconds that this server took to load its state when it started.
    pub restore_duration: Gauge,
}

/// The metrics of the write-ahead log (WAL) on disk.
#[derive(Clone, Debug)]
pub(crate) struct WalMetrics {
    pub appends: Counter,
    pub entries: Counter,
    pub bytes: Counter,
}

impl ServerMetrics {
    pub fn new(registry: &Registry) -> ServerMetrics {
        let counter = |name| registry.counter(name, Vec::new());
        let sample = |name| registry.sample(name, Vec::new());
        let gauge = |name| registry.gauge(name, Vec::new());
        ServerMetrics {
            requests: RequestMetrics {
                request: counter("rpc.request"),
                request_error: counter("rpc.request_error"),
                query: counter("rpc.query"),
                exceeded: registry.family("rpc.rate_limit.exceeded", "limit_type"),
                txn_read: sample("txn.read"),
                kvs: sample("kvs.apply"),
                session: sample("session.apply"),
                txn: sample("txn.apply"),
                register: sample("catalog.register"),
                deregister: sample("catalog.deregister"),
                session_renew: sample("session.renew"),
            },
            raft: RaftMetrics {
                apply: counter("raft.apply"),
                commit_time: sample("raft.commitTime"),
                commit_logs: gauge("raft.commitNumLogs"),
                dispatch_time: sample("raft.leader.dispatchLog"),
                dispatch_logs: gauge("raft.leader.dispatchNumLogs"),
                fsm_apply: sample("raft.fsm.apply"),
                saturation: sample("raft.thread.main.saturation"),
                fsm_saturation: sample("raft.thread.fsm.saturation"),
                candidate: counter("raft.state.candidate"),
                leader: counter("raft.state.leader"),
                follower: counter("raft.state.follower"),
                verify_leader: counter("raft.verify_leader"),
                snapshot_persist: sample("raft.snapshot.persist"),
                fsm_persist: sample("fsm.persist"),
                restore_duration: gauge("raft.fsm.lastRestoreDuration"),
            },
            wal: WalMetrics {
                appends: counter("raft.wal.log_appends"),
                entries: counter("raft.wal.log_entries_written"),
                bytes: counter("raft.wal.log_entry_bytes_written"),
            },
        }
    }
}

impl RequestMetrics {
    /// The sample that records the duration of this kind of write, or `None` if it is not timed.
    pub fn write(&self, command: &Command) -> Option<&Sample> {
        Some(match command {
            Command::Kv(_) | Command::History(_) | Command::Push(_) => &self.kvs,
            Command::Session(_) => &self.session,
            Command::Txn(_) => &self.txn,
            Command::Catalog(CatalogCommand::Deregister(_)) => &self.deregister,
            Command::Catalog(_) => &self.register,
            Command::Connect(_)
            | Command::System(_)
            | Command::Backup(_)
            | Command::Acl(_)
            | Command::Prepared(_)
            | Command::Entries(_)
            | Command::Copies(_)
            | Command::Coordinate(_) => return None,
        })
    }
}
