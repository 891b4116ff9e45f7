//! The handle of a server for the HTTP API and DNS. It never blocks a thread.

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
use tribune_replica::clusters::ClusterTag;
use tribune_replica::consul_members::{Duty, Rivals, needs_current_data};
use tribune_replica::disk_health::DiskHealth;
use tribune_replica::requests::{
    Priority, RateVerdict, ReadRequest, ReadStep, RequestLimits, RequestSender, ServerAccess,
    Wakeup, check_datacenter,
};
use tribune_replica::{Input, Role};
use tribune_send_sync::SendSync;
use tribune_sorted::SortedMap;
use tribune_state::stamp::Origin;
use tribune_state::system::{LeaveReason, SystemCommand};
use tribune_state::{Caller, Command, Outcome, Query, Source, View};

use super::access;
use crate::job_queue::{JobSender, ReplicaJob, Responder};
use crate::metrics::RequestMetrics;
use crate::shared_state::Shared;

/// A server that stops waits no longer than this for another one to lead.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// A server that leaves waits no longer than this until the others have removed it.
///
/// Source: Consul 2.1 documentation, "Leave a datacenter".
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// Why a cluster that has a leader fails requests as if it had none.
const SUPERSEDED: &str = "this cluster is in standby, and Consul's servers may have newer data, \
    so it answers only stale reads. Run `tribune status` to see why";

/// Why a server in standby fails requests, if standby is not the cause.
const LEADER_SILENT: &str =
    "no leader answers this server in time. Run `tribune status` on the other servers";

/// How long an explanation waits for the leader. A client agent waits a second for the explanation.
const LEADER_PROBE_MAX: Duration = Duration::from_millis(500);

/// A running server.
#[derive(Clone, SendSync)]
pub struct Server {
    pub(crate) shared: Arc<Shared>,
    pub(crate) jobs: JobSender,
    pub(crate) profile: Arc<Profile>,
    pub(crate) metrics: Arc<RequestMetrics>,
    /// True while Consul's servers in the pool could elect a leader. It mirrors the pool's duty,
    /// which is behind a lock, because reads and DNS queries check it.
    pub(crate) has_rivals: Arc<AtomicBool>,
    /// Each running backup holds one of these permits.
    pub(crate) export_permits: Arc<Semaphore>,
}

/// The address and other properties of a server.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub datacenter: String,
    pub rpc_address: String,
    pub raft_id: u64,
    /// Identifies this start of the server.
    pub process: u64,
    pub calls: super::CallSettings,
}

/// A read that stops waiting when its client disconnects.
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
    /// Counts a request against the limits of the configuration.
    fn check_rate(
        &self,
        is_write: bool,
        caller: &Caller,
        address: Option<IpAddr>,
    ) -> Result<(), ClusterError> {
        let Some(limits) = &*self.shared.limits.load() else {
            return Ok(());
        };
        let now = self.shared.now();
        let rights = access::known_rights(self, caller);
        let rights = rights.filter(|rights| rights.caller().is_some_and(|it| !it.is_anonymous()));
        let accessor = rights.map(|rights| rights.accessor().to_owned());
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

    /// The same for a write. What keeps services and locks correct has no limit.
    fn check_write_rate(&self, command: &Command, write: &Write) -> Result<(), ClusterError> {
        match Priority::of_write(command, write.source) {
            Priority::Essential => Ok(()),
            _ => self.check_rate(true, &write.caller, write.client),
        }
    }

    /// Counts a request that has failed before it became a command or a query.
    pub fn count_unreadable_request(&self) {
        self.metrics.request.incr();
        self.metrics.request_error.incr();
    }

    /// The most connections of client agents with one address.
    pub(super) fn agents_per_address_max(&self) -> usize {
        match self.shared.agents.per_address_max.load(Ordering::Relaxed) {
            0 => usize::MAX,
            max => max,
        }
    }

    /// Waits for a condition of the role; false if the time is over.
    async fn await_role(
        &self,
        until: Duration,
        condition: impl FnMut(&Role) -> bool,
    ) -> Result<bool, ClusterError> {
        let mut role = self.shared.role.subscribe();
        let met = role.wait_for(condition);
        match tokio::time::timeout(until.saturating_sub(self.shared.now()), met).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(_)) => Err(ClusterError::Stopping),
            Err(_) => Ok(false),
        }
    }

    async fn send<T>(
        &self,
        priority: Priority,
        job: impl FnOnce(Responder<T>) -> ReplicaJob,
    ) -> Result<T, ClusterError> {
        let (responder, answer) = oneshot::channel();
        self.jobs.request(job(responder), priority)?;
        answer.await.unwrap_or(Err(ClusterError::Stopping))
    }

    /// Refuses a read for another datacenter, or above the limits of the configuration.
    pub(super) fn admit_read(&self, read: &Read) -> Result<(), ClusterError> {
        check_datacenter(read.datacenter.as_deref(), &self.profile.datacenter)?;
        match read.source {
            Source::Agent => Ok(()),
            _ => self.check_rate(false, &read.caller, read.client),
        }
    }

    pub(super) async fn ask_here(
        &self,
        query: Query,
        read: Read,
    ) -> Result<Arc<SharedAnswer>, ClusterError> {
        let shared = &*self.shared;
        let priority = Priority::of_read(&query, &read);
        self.jobs.admit(priority)?;
        let needs_current_data = needs_current_data(&query, &read);
        let request = ReadRequest::new(query, read);
        let mut reading = ActiveRead { shared, request };
        let mut wakeup = None;
        let mut step = reading.request.begin(shared);
        loop {
            step = match step {
                // A waiting query is registered by now, so it is woken if this changes later.
                ReadStep::Done(Ok(_)) | ReadStep::Wait(_)
                    if needs_current_data && self.is_superseded() =>
                {
                    return Err(ClusterError::NoLeader);
                }
                ReadStep::Done(result) => return result,
                ReadStep::AwaitCaughtUp(until) => {
                    self.await_role(until, |role| role.caught_up).await?;
                    reading.request.caught_up(shared)
                }
                ReadStep::Confirm(query) => {
                    let job = |responder| ReplicaJob::Read(query, responder);
                    let result = self.send(priority, job).await;
                    reading.request.confirmed(shared, result)
                }
                ReadStep::Park => {
                    let (waker, woken) = oneshot::channel();
                    wakeup = Some(woken);
                    reading.request.park(shared, waker, random_u64())
                }
                ReadStep::Wait(until) => {
                    let woken = self.await_wakeup(wakeup.take(), until).await?;
                    reading.request.woken(shared, woken)
                }
            };
        }
    }

    /// Waits for a change; none if the time is over or the server is about to stop.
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
                // A caller that asks again at once must not keep its thread from stopping it.
                tokio::task::yield_now().await;
                Ok(None)
            }
        }
    }

    /// Queues a write at once, so that the future is small: it does not hold the command.
    pub(super) fn write_here(
        &self,
        command: Command,
        write: Write,
        origin: Option<Origin>,
    ) -> impl Future<Output = Result<Outcome, ClusterError>> {
        let began = self.shared.now();
        let sample = self.metrics.write(&command);
        let reader = matches!(command, Command::Txn(_)).then(|| write.caller.clone());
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
            if let Some(sample) = sample {
                sample.record_time(self.shared.now().saturating_sub(began));
            }
            if matches!(outcome, Ok(Outcome::Refused(_))) {
                self.metrics.request_error.incr();
            }
            match (outcome?, reader) {
                (Outcome::Txn(outcome), Some(caller)) => {
                    Ok(Box::pin(access::filtered(self, caller, outcome)).await)
                }
                (outcome, _) => Ok(outcome),
            }
        })
    }

    pub(super) async fn signal_here(
        &self,
        signal: Signal,
        caller: Caller,
    ) -> Result<SignalOutcome, ClusterError> {
        if !access::check_signal(self, &signal, caller.clone()).await? {
            return Ok(SignalOutcome::NotFound);
        }
        let began = self.shared.now();
        let is_renewal = matches!(signal, Signal::SessionRenew(_));
        let priority = Priority::of_signal(&signal);
        let mut outcome = self
            .send(priority, |it| ReplicaJob::Signal(signal, it))
            .await;
        if let Ok(
            reports @ (SignalOutcome::Reports(..)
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

    /// Counts a request, and its error if it fails. An `async fn` would hold the request twice.
    pub(super) fn count<T>(
        &self,
        request: impl Future<Output = Result<T, ClusterError>>,
    ) -> impl Future<Output = Result<T, ClusterError>> {
        self.metrics.request.incr();
        request.inspect_err(|_| self.metrics.request_error.incr())
    }

    /// Ends all blocking queries, which then return the current answer, and lets no other wait. To
    /// be called before the server stops.
    pub fn end_blocking_queries(&self) {
        self.shared.ending.cancel();
    }

    /// Mirrors the rivals of the pool's duty. Only the task that sets that duty may call it.
    pub fn set_rivals(&self, rivals: Rivals) {
        let has_rivals = rivals == Rivals::Electable;
        let had_rivals = self.has_rivals.swap(has_rivals, Ordering::SeqCst);
        if has_rivals && !had_rivals {
            self.shared.restart_waiting_queries();
        }
    }

    /// Lets another server lead, if there is one, so that clients need not wait for an election. To
    /// be called before this server stops.
    pub async fn hand_over(&self) {
        if self.shared.view().servers().nth(1).is_some() {
            self.jobs.send(ReplicaJob::Input(Input::HandOver));
            let until = self.shared.now() + HAND_OVER_MAX;
            let _ = self.await_role(until, |role| !role.is_leader).await;
        }
    }

    async fn leave_inner(&self) {
        if self.shared.view().servers().nth(1).is_none() {
            return;
        }
        access::await_level(self, tribune_state::level::LEVEL_OPERATOR).await;
        let Profile {
            raft_id, process, ..
        } = *self.profile;
        let reason = LeaveReason::Stopped { process };
        let command = Command::System(SystemCommand::Leave { raft_id, reason });
        let why = match self.propose(command, Write::of_server()).await {
            Ok(Outcome::Refused(why)) => why.to_string(),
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
            why,
            "this server is stopping but remains a member of its cluster: start it again, or run \
             force-leave on another server"
        );
    }

    /// The cluster of this server, and each change of it.
    pub fn watch_cluster(&self) -> watch::Receiver<ClusterTag> {
        self.shared.cluster.subscribe()
    }

    /// The health of this server's disk, and each change of it.
    pub fn watch_disk(&self) -> watch::Receiver<DiskHealth> {
        self.shared.disk.subscribe()
    }

    /// The seconds by which this server's clock is ahead of the leader's; 0 if they agree.
    pub fn watch_clock_offset(&self) -> watch::Receiver<i64> {
        self.profile.calls.diagnosis.clock_offset_s.subscribe()
    }

    /// Changes when another server leads, or none.
    pub fn watch_leader(&self) -> watch::Receiver<()> {
        self.shared.agents.news.subscribe()
    }

    /// The newest state of this server.
    pub fn view(&self) -> View {
        View::clone(&self.shared.view())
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

    /// The number of waiting queries.
    pub fn waiting(&self) -> usize {
        self.shared.with_waiters(|waiters| waiters.count())
    }

    /// Waits until the cluster has a leader, which accepts writes.
    ///
    /// # Errors
    /// If it has none in time, or this server is stopping.
    pub async fn await_writable(&self) -> Result<(), ClusterError> {
        let until = self.shared.now() + self.shared.leader_wait;
        let has_leader = self.await_role(until, |role| role.leader != 0).await?;
        if has_leader {
            Ok(())
        } else {
            Err(ClusterError::NoLeader)
        }
    }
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
            // Standby allows this read, so only a missing leader fails it.
            let read = Box::pin(self.ask_here(Query::System, Read::of(&Caller::Server)));
            let cause = match tokio::time::timeout(LEADER_PROBE_MAX, read).await {
                Ok(Err(ClusterError::NoLeader | ClusterError::LeadershipLost)) | Err(_) => {
                    LEADER_SILENT
                }
                Ok(_) => SUPERSEDED,
            };
            Some(cause.to_owned())
        })
    }

    fn is_superseded(&self) -> bool {
        let has_rivals = self.has_rivals.load(Ordering::SeqCst);
        let rivals = if has_rivals {
            Rivals::Electable
        } else {
            Rivals::None
        };
        Duty {
            mode: self.shared.view().mode(),
            rivals,
        }
        .is_superseded()
    }

    fn contact(&self) -> Contact {
        let role = self.shared.role();
        let silence = self.shared.now().saturating_sub(role.heard_at);
        let last_contact_ms = if role.is_leader { 0 } else { whole_ms(silence) };
        Contact {
            known_leader: role.leader != 0,
            last_contact_ms,
        }
    }

    fn status(&self) -> Status {
        let role = self.shared.role();
        let view = self.shared.view();
        let own_address = &self.profile.rpc_address;
        let address = |id| view.server(id).map(|row| row.address.clone());
        let peers: Vec<String> = view
            .current_servers()
            .map(|row| row.address.clone())
            .collect();
        Status {
            leader: if role.is_leader {
                Some(own_address.clone())
            } else {
                address(role.leader)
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
        Box::pin(self.leave_inner())
    }

    fn memory_use(&self) -> Vec<MemoryUse> {
        let mut tables: SortedMap<&str, usize> = SortedMap::default();
        for row in self.view().backup_rows() {
            *tables.entry(row.table()).or_default() += row.bytes();
        }
        let others = [
            (
                "answers",
                "caches",
                self.shared.with_answers(|cache| cache.bytes()),
            ),
            ("journal of the feed", "caches", self.view().journal_bytes()),
            (
                "blocking queries",
                "queues",
                self.shared.with_waiters(|all| all.query_bytes()),
            ),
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
        let requests = requests
            .is_enabled()
            .then(|| Arc::new(Mutex::new(requests)));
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
            has_rivals: Arc::default(),
            export_permits: Arc::new(Semaphore::new(1)),
        };
        server.set_rivals(Rivals::Electable);
        let cause = server.why_no_leader().await.expect("a cause");
        assert!(cause.contains("no leader answers"), "{cause}");
    }
}
