//! What the process of a server holds in memory, and loses when it ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tribune_replica::blocking_reads::local::LocalServer;
use tribune_replica::blocking_reads::{ReadRequest, ServerAccess as _};
use tribune_replica::{Input, Replica, RequestId, ServerMessage};
use tribune_sorted::SortedMap;
use tribune_storage::crash_disk::CrashDisk;
use tribune_storage::{LogJob, LogWriter, SegmentPlan, SnapshotDownload, SnapshotError, Wal};

use crate::stepped_disk::SteppedThread;

/// A running process.
pub struct Process {
    pub replica: Replica,
    pub disk: DiskThread,
    pub snapshot: Option<RunningSnapshot>,
    pub download: Option<RunningDownload>,
    /// The server that the last snapshot was copied from.
    pub copied_from: Option<usize>,
    /// The data that requests use.
    pub access: LocalServer<RequestId>,
    /// The pending reads.
    pub reads: BTreeMap<RequestId, ReadRequest>,
    /// The requests that wait for a role.
    pub waiting_for_role: Vec<RequestId>,
    pub connections: Connections,
    /// The inputs for the next step of the replica, and the bytes of the messages among them.
    pub inbox: Vec<Input>,
    pub inbox_bytes: usize,
    /// The time of the next step.
    pub step_at: Option<Duration>,
    /// The time of the last step on the clock of the process.
    pub stepped_at: Option<Duration>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process")
            .field("role", &self.access.role)
            .finish_non_exhaustive()
    }
}

impl Process {
    /// The last entry of the published state.
    pub fn published_at(&self) -> u64 {
        self.access.view().at().0
    }
}

/// The connections of a process.
#[derive(Debug, Default)]
pub struct Connections {
    /// The first message on each new connection.
    pub introduction: Option<ServerMessage>,
    /// The Raft ids of the servers that the core lists.
    listed: BTreeSet<u64>,
    /// The open connections by machine.
    pub open: SortedMap<usize, Connection>,
}

impl Connections {
    /// The core has a new introduction.
    pub fn introduce(&mut self, message: ServerMessage) {
        self.introduction = Some(message);
    }

    /// The core lists these servers. The connections to those that it has forgotten end, so that
    /// new ones introduce both servers again.
    pub fn keep(&mut self, servers: &[(u64, String)]) {
        let listed: BTreeSet<u64> = servers.iter().map(|(id, _)| *id).collect();
        let is_forgotten = |id| self.listed.contains(&id) && !listed.contains(&id);
        self.open
            .retain(|_, connection| !is_forgotten(connection.raft_id));
        self.listed = listed;
    }

    /// True if a message to the server with this Raft id can be sent.
    pub fn reaches(&self, raft_id: u64) -> bool {
        self.listed.contains(&raft_id)
            || self
                .open
                .values()
                .any(|connection| connection.raft_id == raft_id)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The Raft id of the other server.
    pub raft_id: u64,
    /// Its process.
    pub epoch: u64,
}

/// The disk's thread and its log.
#[derive(Debug)]
pub struct DiskThread {
    pub writer: LogWriter<CrashDisk>,
    pub jobs: VecDeque<LogJob>,
    /// The segment that another thread prefills.
    pub prefill: Option<SegmentPlan>,
    /// The number of jobs and timeouts so far. A timeout is valid only if the number has not
    /// changed.
    pub round: u64,
}

impl DiskThread {
    pub fn new(wal: Wal<CrashDisk>) -> DiskThread {
        let writer = LogWriter::new(wal);
        let jobs = VecDeque::new();
        DiskThread {
            writer,
            jobs,
            prefill: None,
            round: 0,
        }
    }

    /// True while a job is running.
    pub fn busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// The process dies during the job, after some of its calls.
    pub fn interrupt(&mut self) {
        if let Some(job) = self.jobs.pop_front() {
            // The disk fails after some calls, so the job cannot complete.
            let _ = self.writer.run(job, Duration::ZERO, &mut |_| {});
        }
    }

    /// Closes the log when the process stops.
    pub fn close(&mut self) {
        let _ = self.writer.close();
    }
}

/// A snapshot that is being copied.
#[derive(Debug)]
pub struct RunningDownload {
    /// The server that has it.
    pub from: usize,
    pub index: u64,
    pub term: u64,
    /// The file, once its first part is here.
    pub begun: Option<SnapshotDownload>,
    /// The failed attempts since the last part.
    pub attempts: u32,
}

/// A snapshot that is being written.
#[derive(Debug)]
pub struct RunningSnapshot {
    pub thread: SteppedThread<Written>,
    pub index: u64,
}

/// The result of the thread.
type Written = Result<(Input, Option<SnapshotError>), SnapshotError>;
