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
    pub query: Counter,
    /// Counts the requests that exceed `limits.request_limits`.
    pub exceeded: CounterFamily,
    pub txn_read: Sample,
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
    pub apply: Counter,
    pub commit_time: Sample,
    pub commit_logs: Gauge,
    pub dispatch_time: Sample,
    pub dispatch_logs: Gauge,
    pub fsm_apply: Sample,
    pub saturation: Sample,
    pub fsm_saturation: Sample,
    pub candidate: Counter,
    pub leader: Counter,
    pub follower: Counter,
    pub verify_leader: Counter,
    pub snapshot_persist: Sample,
    pub fsm_persist: Sample,
    pub restore_duration: Gauge,
}

/// The metrics of writes to disk.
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
