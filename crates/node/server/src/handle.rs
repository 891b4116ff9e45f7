//! The handle through which the HTTP API and DNS use a server. None of its calls blocks a thread.
//!
//! The *replica* is the core of the server, which runs Raft and owns the state. The handle sends it
//! writes and other requests as jobs through a queue, and awaits each answer on a one-shot channel.
//! Reads use the state that the replica has published in `Shared`.
//!
//! During a migration, this cluster is *superseded* (in standby) while Consul's servers may be in
//! charge and have newer data. It then refuses the reads that need current data with a "no leader"
//! error, even if it has a leader.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use tokio::sync::{Semaphore, oneshot, watch};
use tribune_base::clock::whole_ms;
use tribune_base::entropy::random_u64;
use tribune_client_agent::federation::Federation;
use tribune_cluster::login::Authenticator;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{
    Cluster as _, ClusterError, ClusterLimits, ClusterStatus, Contact, MemoryUse, Pending, Read,
    Signal, SignalOutcome, Status, Upkeep, Write,
};
use tribune_replica::blocking_reads::{
    Priority, ReadRequest, ReadStep, ServerAccess, Wakeup, check_datacenter,
};
use tribune_replica::cluster_identity::ClusterTag;
use tribune_replica::consul_members::{ConsulQuorum, ServingPolicy, needs_current_data};
use tribune_replica::disk_health::DiskHealth;
use tribune_replica::rate_limits::{RateVerdict, RequestLimits, RequestSender};
use tribune_replica::{Input, NO_LEADER, Role};
use tribune_send_sync::SendSync;
use tribune_sorted::SortedMap;
use tribune_state::cluster_settings::{LeaveReason, SystemCommand};
use tribune_state::stamp::Origin;
use tribune_state::{Caller, Command, Outcome, Permissions, Query, Source, View};

use super::access;
use crate::job_queue::{JobSender, ReplicaJob, Responder};
use crate::metrics::RequestMetrics;
use crate::shared_state::Shared;

/// The longest time that a stopping leader waits for another server to take over.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// The longest time that a leaving server waits for the others to remove it from the cluster.
///
/// Source: Consul 2.1 documentation, "Leave a datacenter".
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// The explanation that is added to a "no leader" error if the real reason for refusing a read is
/// that Consul's servers may have newer data.
const SUPERSEDED: &str = "this cluster is in standby, and Consul's servers may have newer data, \
    so it answers only stale reads. Run `tribune status` to see why";

/// The explanation that is added to a "no leader" error if this server has sent the leader a test
/// query, and got no answer in time.
const LEADER_SILENT: &str =
    "no leader answers this server in time. Run `tribune status` on the other servers";

/// How long `why_no_leader` waits for the leader. This must stay below the one second that a client
/// agent waits for the explanation.
const LEADER_PROBE_MAX: Duration = Duration::from_millis(500);

/// A running server.
#[derive(Clone, SendSync)]
pub struct Server {
    pub(crate) shared: Arc<Shared>,
    pub(crate) jobs: JobSender,
    pub(crate) profile: Arc<Profile>,
    pub(crate) metrics: Arc<RequestMetrics>,
    /// True while enough of Consul's servers are alive in the gossip pool to elect a leader. This
    /// is copied from the pool's `ServingPolicy`, so that reads can check it without a lock.
    pub(crate) consul_can_elect: Arc<AtomicBool>,
    /// Each running backup holds one of these permits.
    pub(crate) export_permits: Arc<Semaphore>,
}

/// The address and other properties of a server.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub datacenter: String,
    pub rpc_address: String,
    pub raft_id: u64,
    /// Distinguishes this run of the server from earlier runs with the same Raft id.
    pub process: u64,
    pub calls: super::CallSettings,
}

/// Selects which of the two rate limits a request counts against.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Read,
    Write,
}

/// A read in progress. Dropping it, as when the client disconnects, unregisters a blocking query.
struct ActiveRead<'a> {
    shared: &'a Shared,
    request: ReadRequest,
}

impl Drop for ActiveRead<'_> {
    fn drop(&mut self) {
        self.request.leave(self.shared);
    }
}

impl Server {
    /// Counts a request against `limits.request_limits`, and fails if the limit refuses it.
    fn check_rate(
        &self,
        kind: RequestKind,
        caller: &Caller,
        address: Option<IpAddr>,
    ) -> Result<(), ClusterError> {
        let Some(limits) = &*self.shared.limits.load() else {
            return Ok(());
        };
        let is_write = kind == RequestKind::Write;
        let now = self.shared.now();
        let permissions = access::known_permissions(self, caller);
        let accessor = permissions
            .filter(has_own_token)
            .map(|permissions| permissions.accessor().to_owned());
        let sender = RequestSender { accessor, address };
        let verdict = limits
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .check(is_write, sender, now);
        if verdict == RateVerdict::Within {
            return Ok(());
        }

        let limit = if is_write {
            "global/write"
        } else {
            "global/read"
        };
        self.metrics.exceeded.incr(limit);
        let is_refused = verdict == RateVerdict::Refused;
        tracing::debug!(limit, is_refused, "a request exceeds limits.request_limits");
        if is_refused {
            Err(ClusterError::RateLimited)
        } else {
            Ok(())
        }
    }

    /// Counts a write against the rate limits. Essential writes are exempt, such as destroying a
    /// session, deregistering a service, or an agent's anti-entropy updates.
    fn check_write_rate(&self, command: &Command, write: &Write) -> Result<(), ClusterError> {
        match Priority::of_write(command, write.source) {
            Priority::Essential => Ok(()),
            _ => self.check_rate(RequestKind::Write, &write.caller, write.client),
        }
    }

    /// Counts a request that was rejected before it could be executed, for example because it could
    /// not be decoded.
    pub fn count_unreadable_request(&self) {
        self.metrics.request.incr();
        self.metrics.request_error.incr();
    }

    /// The maximum number of client agent connections from one IP address. A setting of 0 means
    /// that there is no limit.
    pub(super) fn agents_per_address_max(&self) -> usize {
        match self.shared.agents.per_address_max.load(Ordering::Relaxed) {
            0 => usize::MAX,
            max => max,
        }
    }

    /// Waits until this server's Raft role meets `condition`. Returns false if `until` passes
    /// first.
    async fn await_role(
        &self,
        until: Duration,
        condition: impl FnMut(&Role) -> bool,
    ) -> Result<bool, ClusterError> {
        let mut role = self.shared.role.subscribe();
        let met = role.wait_for(condition);
        match tokio::time::timeout(until.saturating_sub(self.shared.now()), met).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(_closed)) => Err(ClusterError::Stopping),
            Err(_timed_out) => Ok(false),
        }
    }

    /// Queues a job for the replica, and waits for its answer.
    async fn send<T>(
        &self,
        priority: Priority,
        job: impl FnOnce(Responder<T>) -> ReplicaJob,
    ) -> Result<T, ClusterError> {
        let (responder, answer) = oneshot::channel();
        self.jobs.request(job(responder), priority)?;
        answer.await.unwrap_or(Err(ClusterError::Stopping))
    }

    /// Refuses a read that is meant for another datacenter, or that exceeds the rate limits.
    pub(super) fn admit_read(&self, read: &Read) -> Result<(), ClusterError> {
        check_datacenter(read.datacenter.as_deref(), &self.profile.datacenter)?;
        match read.source {
            Source::Agent => Ok(()),
            _ => self.check_rate(RequestKind::Read, &read.caller, read.client),
        }
    }

    /// Answers a query in this datacenter.
    ///
    /// This is not an `async fn`, because the future of one would hold the query twice.
    pub(super) fn ask_here(
        &self,
        query: Query,
        read: Read,
    ) -> impl Future<Output = Result<Arc<SharedAnswer>, ClusterError>> {
        let priority = Priority::of_read(&query, &read);
        let needs_current_data = needs_current_data(&query, &read);
        let mut reading = ActiveRead {
            shared: &self.shared,
            request: ReadRequest::new(query, read),
        };
        async move {
            self.jobs.admit(priority)?;
            self.run_read(&mut reading, priority, needs_current_data)
                .await
        }
    }

    /// Carries out the steps that a `ReadRequest` asks for.
    async fn run_read(
        &self,
        reading: &mut ActiveRead<'_>,
        priority: Priority,
        needs_current_data: bool,
    ) -> Result<Arc<SharedAnswer>, ClusterError> {
        let shared = &*self.shared;
        // The channel that wakes a blocking query. `ReadStep::Park` creates it when it registers
        // the query, and `ReadStep::Wait` then waits on it.
        let mut wakeup = None;
        let mut step = reading.request.begin(shared);
        loop {
            step = match step {
                // During a migration, Consul's servers may take over from this cluster and accept
                // writes that it never sees. Reads that need current data must then fail.
                //
                // The takeover wakes the blocking queries, so test for it at `Wait`, when the query
                // is already registered for wake-ups. A takeover between an earlier test and the
                // registration would go unnoticed.
                ReadStep::Done(Ok(_)) | ReadStep::Wait(_)
                    if needs_current_data && self.is_superseded() =>
                {
                    return Err(ClusterError::NoLeader);
                }
                ReadStep::Done(result) => return result,
                ReadStep::AwaitCaughtUp(until) => {
                    Box::pin(self.await_role(until, |role| role.caught_up)).await?;
                    reading.request.caught_up(shared)
                }
                ReadStep::Confirm(query) => {
                    let job = |responder| ReplicaJob::Read(query, responder);
                    let result = self.send(priority, job).await;
                    reading.request.confirmed(shared, result)
                }
                ReadStep::Park => {
                    let (waker, receiver) = oneshot::channel();
                    wakeup = Some(receiver);
                    reading.request.park(shared, waker, random_u64())
                }
                ReadStep::Wait(until) => {
                    let woken = self.await_wakeup(wakeup.take(), until).await?;
                    reading.request.woken(shared, woken)
                }
            };
        }
    }

    /// Waits for a blocking query to be woken. Returns `None` if `until` passes first, or if the
    /// server is about to stop.
    async fn await_wakeup(
        &self,
        wakeup: Option<oneshot::Receiver<Wakeup<SharedAnswer>>>,
        until: Duration,
    ) -> Result<Option<Wakeup<SharedAnswer>>, ClusterError> {
        let Some(wakeup) = wakeup else {
            return Ok(None);
        };
        tokio::select! {
            woken = wakeup => woken.map(Some).map_err(|_| ClusterError::Stopping),
            () = tokio::time::sleep(until.saturating_sub(self.shared.now())) => Ok(None),
            () = self.shared.ending.cancelled() => {
                // Yield, so that a caller that repeats its query at once cannot monopolise the
                // thread and keep the shutdown from stopping it.
                tokio::task::yield_now().await;
                Ok(None)
            }
        }
    }

    /// Proposes a write in this datacenter. The write is queued before this function returns, so
    /// that the future does not hold the command and stays small.
    pub(super) fn write_here(
        &self,
        command: Command,
        write: Write,
        origin: Option<Origin>,
    ) -> impl Future<Output = Result<Outcome, ClusterError>> {
        let began = self.shared.now();
        let latency = self.metrics.write(&command);
        // The results of a transaction are filtered by its caller's permissions afterwards.
        let txn_caller = if matches!(command, Command::Txn(_)) {
            Some(write.caller.clone())
        } else {
            None
        };
        let priority = Priority::of_write(&command, write.source);
        let (responder, answer) = oneshot::channel();
        let queued = check_datacenter(write.datacenter.as_deref(), &self.profile.datacenter)
            .and_then(|()| self.check_write_rate(&command, &write))
            .and_then(|()| {
                self.jobs.request(
                    ReplicaJob::Write(command, write, origin, responder),
                    priority,
                )
            });

        self.count(async move {
            queued?;
            let outcome = answer.await.unwrap_or(Err(ClusterError::Stopping));
            if let Some(latency) = latency {
                latency.record_time(self.shared.now().saturating_sub(began));
            }
            if matches!(outcome, Ok(Outcome::Refused(_))) {
                self.metrics.request_error.incr();
            }
            match (outcome?, txn_caller) {
                (Outcome::Txn(outcome), Some(caller)) => {
                    Ok(Box::pin(access::filter_txn_results(self, caller, outcome)).await)
                }
                (outcome, _) => Ok(outcome),
            }
        })
    }

    /// Sends this datacenter's leader a request that it handles in memory without the Raft log,
    /// such as renewing a session. Filters the outcome by the caller's permissions.
    pub(super) async fn signal_here(
        &self,
        signal: Signal,
        caller: Caller,
    ) -> Result<SignalOutcome, ClusterError> {
        // `check_signal` returns false for the renewal of a session that does not exist.
        let is_found = access::check_signal(self, &signal, caller.clone()).await?;
        if !is_found {
            return Ok(SignalOutcome::NotFound);
        }
        let began = self.shared.now();
        let is_renewal = matches!(signal, Signal::SessionRenew(_));
        let priority = Priority::of_signal(&signal);
        let mut outcome = self
            .send(priority, |responder| ReplicaJob::Signal(signal, responder))
            .await;
        if let Ok(
            reports @ (SignalOutcome::Reports(..)
            | SignalOutcome::Applications(_)
            | SignalOutcome::Traffic(_)
            | SignalOutcome::Calls(_)),
        ) = &mut outcome
        {
            access::filter_reports(self, caller, reports).await?;
        }
        if is_renewal {
            self.metrics
                .session_renew
                .record_time(self.shared.now().saturating_sub(began));
        }
        outcome
    }

    /// Counts a request in the metrics, and its error if it fails. This is not an `async fn`,
    /// because the future of one would store `request` twice.
    pub(super) fn count<T>(
        &self,
        request: impl Future<Output = Result<T, ClusterError>>,
    ) -> impl Future<Output = Result<T, ClusterError>> {
        self.metrics.request.incr();
        request.inspect_err(|_| self.metrics.request_error.incr())
    }

    /// Makes all blocking queries return their current answer, and keeps new ones from waiting.
    /// Call this before the server stops.
    pub fn end_blocking_queries(&self) {
        self.shared.ending.cancel();
    }

    /// Records whether Consul's servers in the gossip pool could elect a leader.
    ///
    /// Call this only from the task that updates the pool's `ServingPolicy::consul_quorum`, so that
    /// the two copies of the value cannot diverge.
    pub fn set_consul_quorum(&self, consul_quorum: ConsulQuorum) {
        let can_elect = consul_quorum == ConsulQuorum::Electable;
        let could_elect = self.consul_can_elect.swap(can_elect, Ordering::SeqCst);
        if can_elect && !could_elect {
            self.shared.restart_waiting_queries();
        }
    }

    /// Transfers leadership to another server, if there is one, so that clients need not wait for
    /// an election. Call this before this server stops.
    pub async fn hand_over(&self) {
        if self.has_other_servers() {
            self.jobs.send(ReplicaJob::Input(Input::HandOver));
            let until = self.shared.now() + HAND_OVER_MAX;
            let _ = self.await_role(until, |role| !role.is_leader).await;
        }
    }

    fn has_other_servers(&self) -> bool {
        self.shared.view().servers().nth(1).is_some()
    }

    /// Asks the cluster to remove this server, and waits briefly for that. A single server stays.
    async fn leave_cluster(&self) {
        if !self.has_other_servers() {
            return;
        }
        // Older versions of Tribune do not understand `SystemCommand::Leave`, so wait briefly until
        // all servers do. After a timeout the proposal is refused, which is logged below.
        access::await_level(self, tribune_state::level::LEVEL_OPERATOR).await;
        let Profile {
            raft_id, process, ..
        } = *self.profile;
        let reason = LeaveReason::Stopped { process };
        let command = Command::System(SystemCommand::Leave { raft_id, reason });
        let failure = match self.propose(command, Write::of_server()).await {
            Ok(Outcome::Refused(refusal)) => refusal.to_string(),
            Err(error) => error.to_string(),
            Ok(_) => {
                let until = self.shared.now() + LEAVE_MAX;
                let _ = self.await_role(until, |role| !role.is_member).await;
                tracing::info!(
                    "this server is leaving the cluster; it will rejoin at its next start"
                );
                return;
            }
        };
        tracing::warn!(
            why = failure,
            "this server is stopping but remains a member of its cluster: start it again, or run \
             force-leave on another server"
        );
    }

    /// Watches which cluster this server belongs to.
    pub fn watch_cluster(&self) -> watch::Receiver<ClusterTag> {
        self.shared.cluster.subscribe()
    }

    /// Watches the health of this server's disk.
    pub fn watch_disk(&self) -> watch::Receiver<DiskHealth> {
        self.shared.disk.subscribe()
    }

    /// Watches how many seconds this server's clock is ahead of the leader's; 0 if they agree.
    pub fn watch_clock_offset(&self) -> watch::Receiver<i64> {
        self.profile.calls.diagnosis.clock_offset_s.subscribe()
    }

    /// Returns a receiver that is notified when the leader changes or is lost, and when this server
    /// catches up with the leader or falls behind.
    pub fn watch_leader(&self) -> watch::Receiver<()> {
        self.shared.agents.news.subscribe()
    }

    /// The newest state of this server.
    pub fn view(&self) -> Arc<View> {
        self.shared.view()
    }

    /// Accepts logins from now on.
    pub fn set_authenticator(&self, authenticator: impl Authenticator) {
        let _ = self.shared.authenticator.set(Box::new(authenticator));
    }

    /// Lets prepared queries fail over to other datacenters.
    pub fn set_federation(&self, federation: &Arc<Federation>) {
        let _ = self
            .profile
            .calls
            .federation
            .set(Arc::downgrade(federation));
    }

    /// The number of blocking queries that are currently waiting.
    pub fn waiting(&self) -> usize {
        self.shared.with_waiters(|waiters| waiters.count())
    }

    /// Waits until the cluster has a leader, which accepts writes.
    ///
    /// # Errors
    /// Fails if no leader is elected in time, or if this server is stopping.
    pub async fn await_writable(&self) -> Result<(), ClusterError> {
        let until = self.shared.now() + self.shared.leader_wait;
        let has_leader = self
            .await_role(until, |role| role.leader != NO_LEADER)
            .await?;
        if has_leader {
            Ok(())
        } else {
            Err(ClusterError::NoLeader)
        }
    }
}

/// Returns true if `permissions` belong to a token other than the anonymous one.
fn has_own_token(permissions: &Permissions) -> bool {
    permissions
        .caller()
        .is_some_and(|caller| !caller.is_anonymous())
}

impl ClusterStatus for Server {
    fn position(&self) -> u64 {
        self.shared.view().at().0
    }

    fn why_no_leader(&self) -> Pending<'_, Option<String>> {
        Box::pin(async move {
            let cause = self.shared.no_leader();
            if cause.is_some() || !self.is_superseded() {
                return cause;
            }
            // A migration is under way, and this cluster refuses most reads with "no leader"
            // because Consul's servers may have newer data. To find out whether the leader is also
            // really unreachable, send a `Query::System`, which is exempt from that refusal.
            let probe = Box::pin(self.ask_here(Query::System, Read::of(&Caller::Server)));
            let cause = match tokio::time::timeout(LEADER_PROBE_MAX, probe).await {
                Ok(Err(ClusterError::NoLeader | ClusterError::LeadershipLost)) | Err(_) => {
                    LEADER_SILENT
                }
                // `probe` has succeeded, or has failed with an error that is not about the leader.
                // So the leader is not the problem. The client got "no leader" because this cluster
                // refuses most reads during a migration, while Consul's servers may have newer
                // data.
                Ok(_) => SUPERSEDED,
            };
            Some(cause.to_owned())
        })
    }

    fn is_superseded(&self) -> bool {
        let consul_quorum = if self.consul_can_elect.load(Ordering::SeqCst) {
            ConsulQuorum::Electable
        } else {
            ConsulQuorum::None
        };
        ServingPolicy {
            mode: self.shared.view().mode(),
            consul_quorum,
        }
        .is_superseded()
    }

    fn contact(&self) -> Contact {
        let role = self.shared.role();
        let last_contact_ms = if role.is_leader {
            0
        } else {
            whole_ms(self.shared.now().saturating_sub(role.heard_at))
        };
        Contact {
            known_leader: role.leader != NO_LEADER,
            last_contact_ms,
        }
    }

    fn status(&self) -> Status {
        let role = self.shared.role();
        let view = self.shared.view();
        let own_address = &self.profile.rpc_address;
        let address_of = |id| view.server(id).map(|row| row.address.clone());
        let peers: Vec<String> = view
            .current_servers()
            .map(|row| row.address.clone())
            .collect();
        Status {
            leader: if role.is_leader {
                Some(own_address.clone())
            } else {
                address_of(role.leader)
            },
            peers: if peers.is_empty() {
                vec![own_address.clone()]
            } else {
                peers
            },
            is_leader: role.is_leader,
            term: role.term,
            applied: view.at().0,
            committed: role.committed,
            last: role.last,
            last_contact_ms: self.contact().last_contact_ms,
            newest_snapshot: (role.snapshot_index, role.snapshot_term),
        }
    }
}

impl Upkeep for Server {
    fn leave(&self) -> Pending<'_, ()> {
        Box::pin(self.leave_cluster())
    }

    fn memory_use(&self) -> Vec<MemoryUse> {
        let mut tables: SortedMap<&str, usize> = SortedMap::default();
        for row in self.view().backup_rows() {
            *tables.entry(row.table()).or_default() += row.bytes();
        }
        let answer_bytes = self.shared.with_answers(|cache| cache.bytes());
        let journal_bytes = self.view().journal_bytes();
        let query_bytes = self.shared.with_waiters(|waiters| waiters.query_bytes());
        // Each item is a name, a group and a size.
        let others = [
            ("answers", "caches", answer_bytes),
            ("journal of the feed", "caches", journal_bytes),
            ("blocking queries", "queues", query_bytes),
            ("writes", "queues", self.jobs.bytes()),
        ];
        tables
            .into_iter()
            .map(|(name, bytes)| (name, "tables", bytes))
            .chain(others)
            .collect()
    }

    fn set_limits(&self, limits: &ClusterLimits) {
        let requests = RequestLimits::new(limits.mode, limits.reads_per_s, limits.writes_per_s);
        let requests = if requests.is_enabled() {
            Some(Arc::new(Mutex::new(requests)))
        } else {
            None
        };
        self.shared.limits.store(requests);
        let agents = limits.agents_per_address_max;
        self.shared
            .agents
            .per_address_max
            .store(agents, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tribune_base::clock::Clock;
    use tribune_metrics::Registry;
    use tribune_state::Store;

    use super::*;
    use crate::job_queue::queue;
    use crate::metrics::ServerMetrics;

    #[tokio::test(start_paused = true)]
    async fn standby_is_not_the_cause_of_a_failure_while_no_leader_answers() {
        // This handle has no replica, so it gets neither a report of a missing leader nor an answer
        // to a read. A server that hears a leader but cannot reach it is in the same position.
        let (jobs, _unanswered) = queue();
        let view = Store::default().view();
        let leader_wait = Duration::from_secs(7);
        let profile = Profile {
            datacenter: "dc1".to_owned(),
            rpc_address: "127.0.0.1:8300".to_owned(),
            raft_id: 1,
            process: 1,
            calls: Default::default(),
        };
        let server = Server {
            shared: Arc::new(Shared::new(
                view,
                Clock::start(),
                leader_wait,
                Arc::default(),
            )),
            jobs,
            profile: Arc::new(profile),
            metrics: Arc::new(ServerMetrics::new(&Registry::new()).requests),
            consul_can_elect: Arc::default(),
            export_permits: Arc::new(Semaphore::new(1)),
        };
        server.set_consul_quorum(ConsulQuorum::Electable);
        let cause = server.why_no_leader().await.expect("a cause");
        assert!(cause.contains("no leader answers"), "{cause}");
    }
}
