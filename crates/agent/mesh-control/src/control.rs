//! The handle for all work of an agent in the mesh, and its requests to the servers.
//!
//! `MeshControl` sends calls and reads to the servers, and caches their mesh settings. It also
//! makes the tasks that wait for a change: mesh data is watched with blocking queries, while tokens
//! and permissions are polled.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_client_agent::federation::Federation;
use tribune_cluster::server_call::{CallOutcome, MeshCall, MeshOutcome, ServerCall};
use tribune_cluster::shared_answer::{Rows, SharedAnswer};
use tribune_cluster::{Cluster, ClusterError, Consistency, Read, Wait};
use tribune_local_services::Local;
use tribune_mesh_control_core::AgentFacts;
use tribune_mesh_model::outcomes::ProxyOutcomes;
use tribune_reporting::Outcomes;
use tribune_send_sync::SendSync;
use tribune_state::query::TypedQuery;
use tribune_state::{Caller, Permissions, Query};

use crate::ControlError;
use crate::absence_waits::AbsenceWaits;
use crate::call_outcomes::CallTrackers;
use crate::entry_waits::EntryWaits;
use crate::leaves::Leaves;
use crate::questions::Questions;
use crate::roster::SharedRoster;

/// How long the agent caches the mesh settings that it has fetched from a server (`ServerStatus`).
const STATUS_AGE_MAX: Duration = Duration::from_secs(5);
/// How long to wait for a server's mesh settings before falling back on expired ones in the cache.
const STATUS_WAIT_MAX: Duration = Duration::from_millis(300);
/// The timeout of the blocking queries for mesh data, after which the data is read again. Some
/// changes wake no blocking query, such as a new default intention policy on the servers. They are
/// noticed within this time.
pub(crate) const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause after a failed read, and the interval at which tokens are polled for changes.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often the agent asks the servers whether a proxy's ACL token has been granted a permission
/// that it lacked. A change of permissions wakes no blocking query.
pub(crate) const REFUSAL_PAUSE: Duration = Duration::from_secs(2);
/// How long to wait for a server to send an ACL token's permissions before using the cached ones.
const PERMISSIONS_WAIT_MAX: Duration = Duration::from_millis(500);

/// The new mesh data that a blocking query has delivered. `None` means that the wait ended without
/// data, for example on a timer, so the caller must fetch the data itself.
pub(crate) type NextAnswer = Option<Arc<SharedAnswer>>;

/// The handle for an agent's work in the service mesh. It is cheap to clone.
#[derive(Clone, SendSync)]
pub struct MeshControl {
    pub cluster: Arc<dyn Cluster>,
    /// The connections to other datacenters.
    pub federation: Option<Arc<Federation>>,
    /// The services that are registered with this agent.
    pub local: Option<Local>,
    pub settings: Arc<MeshSettings>,
    /// Returns the agent's own ACL token. The agent uses it to keep reading a proxy's intentions
    /// after the proxy's token is revoked. The proxy may still have open connections, and must
    /// learn if an intention denies them.
    pub own_token: Arc<dyn Fn() -> Caller + Send + Sync>,
    /// Cancelled when the agent stops.
    pub ending: CancellationToken,
    pub memory: Arc<MeshMemory>,
}

/// The agent's configuration, as far as it concerns the mesh.
pub struct MeshSettings {
    pub is_enabled: bool,
    /// True if this agent denies calls that match no intention, even if the servers' default is to
    /// allow them.
    pub denies_by_default: bool,
    pub node: String,
    pub uses_wan_addresses: bool,
    pub facts: AgentFacts,
}

/// The mesh state that an agent keeps between requests.
#[derive(Default)]
pub struct MeshMemory {
    pub(crate) leaves: Leaves,
    pub(crate) entry_waits: EntryWaits,
    pub(crate) absence_waits: AbsenceWaits,
    pub roster: SharedRoster,
    pub questions: Questions,
    calls: CallTrackers,
    status: Mutex<Option<CachedStatus>>,
}

#[derive(Clone, Copy)]
struct CachedStatus {
    status: ServerStatus,
    /// When the agent last asked a server for `status`, even if it got no answer.
    checked_at: Instant,
}

/// The mesh settings of the servers.
#[derive(Clone, Copy)]
pub(crate) struct ServerStatus {
    denies_by_default: bool,
    /// After a root rotation, the agent renews certificates at a random moment within this time.
    pub rotation_spread: Duration,
}

impl MeshControl {
    /// # Errors
    /// Fails if the agent's configuration turns the mesh off.
    pub fn require_enabled(&self) -> Result<(), ControlError> {
        if self.settings.is_enabled {
            Ok(())
        } else {
            Err(ControlError::Disabled)
        }
    }

    /// Sends a mesh request to a server.
    ///
    /// # Errors
    /// Fails if the server refuses the request, is too old to know it, or cannot be reached.
    pub fn call(
        &self,
        caller: &Caller,
        call: MeshCall,
    ) -> BoxFuture<'_, Result<MeshOutcome, ControlError>> {
        let outcome = self
            .cluster
            .call(ServerCall::Mesh(call.into()), caller.clone());
        Box::pin(async {
            match outcome.await {
                Ok(CallOutcome::Mesh(outcome)) => Ok(outcome),
                Ok(CallOutcome::Failed(reason)) => Err(ControlError::decode(reason)),
                Ok(_) | Err(ClusterError::UnknownRequest) => Err(ControlError::OldServers),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Returns whether a call that matches no intention is allowed. The servers decide that, and an
    /// agent may only be stricter.
    ///
    /// # Errors
    /// Fails if no server has ever answered.
    pub async fn allows_by_default(&self) -> Result<bool, ControlError> {
        Ok(!self.settings.denies_by_default && !self.server_status().await?.denies_by_default)
    }

    /// Returns the servers' mesh settings, which are cached for `STATUS_AGE_MAX`. If no server
    /// answers after that time, the cached settings are used for another `STATUS_AGE_MAX`.
    pub(crate) async fn server_status(&self) -> Result<ServerStatus, ControlError> {
        let cached = *self.memory.lock_status();
        if let Some(cached) = cached
            && cached.checked_at.elapsed() < STATUS_AGE_MAX
        {
            return Ok(cached.status);
        }

        // Wait only briefly if there are cached settings to fall back on.
        let time_max = if cached.is_some() {
            STATUS_WAIT_MAX
        } else {
            QUIET_TIME_MAX
        };
        let answer = timeout(time_max, self.call(&Caller::Anonymous, MeshCall::Status)).await;
        let fetched = match answer {
            Ok(Ok(MeshOutcome::Status {
                denies_by_default,
                rotation_spread,
            })) => Ok(ServerStatus {
                denies_by_default,
                rotation_spread,
            }),
            Ok(Err(error)) => Err(error),
            // A timeout or an answer of another kind has no error of its own, and is reported as if
            // the servers had no leader.
            Ok(Ok(_)) | Err(_) => Err(ControlError::from(ClusterError::NoLeader)),
        };
        let status = match (fetched, cached) {
            (Ok(status), _) => status,
            (Err(_), Some(cached)) => cached.status,
            (Err(error), None) => return Err(error),
        };
        *self.memory.lock_status() = Some(CachedStatus {
            status,
            checked_at: Instant::now(),
        });
        Ok(status)
    }

    /// Runs a stale read, which works without a leader.
    pub(crate) async fn read<T>(
        &self,
        caller: &Caller,
        query: TypedQuery<T, impl Into<Query>>,
    ) -> Result<Rows<T>, ClusterError> {
        self.cluster.read(query, Read::stale(caller)).await
    }

    /// Returns a task that completes when the answer to `query` may differ from `known`.
    pub fn change(&self, caller: &Caller, query: Query, known: &Arc<SharedAnswer>) -> Task {
        let next = self.next_answer(caller, query, known);
        boxed(async { drop(next.await) })
    }

    /// Runs `query` as a blocking query, and yields the new result. `known` is the result that the
    /// caller already has. Yields `None` if the query fails, or if it ends without a higher index
    /// than that of `known`.
    ///
    /// To wait for a change without getting the result, use [`MeshControl::change`].
    pub(crate) fn next_answer(
        &self,
        caller: &Caller,
        query: Query,
        known: &Arc<SharedAnswer>,
    ) -> Task<NextAnswer> {
        let index = known.answer().index;
        let read = Read {
            wait: Some(Wait {
                index,
                max: QUIET_TIME_MAX,
            }),
            ..Read::stale(caller)
        };
        let cluster = self.cluster.clone();
        let ending = self.ending.clone();
        let earliest_retry = Instant::now() + RETRY_PAUSE;
        boxed(async move {
            let newer = cluster
                .ask(query, read)
                .await
                .ok()
                .filter(|new| new.answer().index > index);
            // Pause, so that a caller does not loop quickly if the query keeps returning at once.
            if newer.is_none() || ending.is_cancelled() {
                sleep_until(earliest_retry).await;
            }
            newer
        })
    }

    /// Returns the permissions of a caller, from the cache if possible.
    pub(crate) async fn permissions(&self, caller: &Caller) -> Result<Permissions, ClusterError> {
        self.cluster
            .permissions(caller.clone(), Consistency::Stale)
            .await
    }

    /// Like [`MeshControl::permissions`], but asks a server if the cached permissions are not
    /// sufficient. A permission that was just added to the token therefore works at once, without
    /// waiting for `acl.token_ttl` to expire.
    pub(crate) async fn permissions_renewed_unless(
        &self,
        caller: &Caller,
        are_sufficient: impl Fn(&Permissions) -> bool,
    ) -> Result<Permissions, ClusterError> {
        let cached = self.permissions(caller).await?;
        if are_sufficient(&cached) {
            return Ok(cached);
        }
        self.renew_permissions(caller).await;
        self.permissions(caller).await
    }

    /// Refreshes the cached permissions of a caller. The old ones stay if no server answers soon.
    pub async fn renew_permissions(&self, caller: &Caller) {
        let renewal = self
            .cluster
            .permissions(caller.clone(), Consistency::default());
        let _ = timeout(PERMISSIONS_WAIT_MAX, renewal).await;
    }

    /// Waits until the agent's own token differs from `before`.
    pub(crate) async fn own_token_change(&self, before: &Caller) {
        while (self.own_token)() == *before {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns a task that completes when the caller's permissions differ from `before`.
    pub(crate) fn permissions_change(&self, caller: Caller, before: Permissions) -> Task {
        let control = self.clone();
        boxed(async move {
            // `Permissions::All` means that ACLs are disabled, so the permissions cannot change.
            if before == Permissions::All {
                return std::future::pending().await;
            }
            while control.permissions(&caller).await.as_ref() == Ok(&before) {
                sleep(RETRY_PAUSE).await;
            }
        })
    }
}

impl MeshMemory {
    /// Records a proxy's report about itself and its calls. The report is ignored unless its
    /// `version` is that of a connected proxy's configuration. Calls are also ignored if they
    /// belong to a service that the proxy does not act for.
    pub fn record(&self, outcomes: &Outcomes, own_datacenter: &str, report: ProxyOutcomes) {
        let ProxyOutcomes {
            version,
            fault,
            mut calls,
        } = report;
        self.roster.note_fault(version, fault);
        let services = self.roster.services_of(version);
        calls.retain(|calls| services.iter().any(|name| name == calls.own_service()));
        self.calls.record(outcomes, own_datacenter, calls);
    }

    fn lock_status(&self) -> MutexGuard<'_, Option<CachedStatus>> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
