//! The handle for all work of an agent in the mesh, and its requests to the servers.

use std::sync::{Arc, Mutex, PoisonError};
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
use tribune_send_sync::SendSync;
use tribune_state::query::TypedQuery;
use tribune_state::{Caller, Query, Rights};

use crate::ControlError;
use crate::entry_waits::EntryWaits;
use crate::leaves::Leaves;
use crate::roster::SharedRoster;

/// How long the status of the servers is reused.
const STATUS_AGE_MAX: Duration = Duration::from_secs(5);
/// With an older status at hand, nobody waits longer for a new one.
const STATUS_WAIT_MAX: Duration = Duration::from_millis(300);
/// What no index announces, such as the servers' default policy, is noticed within this time.
pub(crate) const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause after a read has failed, and between two looks at a token.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often the agent asks the servers again while they refuse or hide something from a proxy.
pub(crate) const REFUSAL_PAUSE: Duration = Duration::from_secs(2);
/// With cached permissions at hand, nobody waits longer for current ones.
const RIGHTS_WAIT_MAX: Duration = Duration::from_millis(500);

/// What a wait ends with. Without an answer, the caller must read again.
pub(crate) type NextAnswer = Option<Arc<SharedAnswer>>;

/// A clone is cheap.
#[derive(Clone, SendSync)]
pub struct MeshControl {
    pub cluster: Arc<dyn Cluster>,
    /// The way to other datacenters.
    pub federation: Option<Arc<Federation>>,
    pub local: Option<Local>,
    pub settings: Arc<MeshSettings>,
    /// Returns the token with which the agent reads for a proxy that has lost its own.
    pub own_token: Arc<dyn Fn() -> Caller + Send + Sync>,
    /// Cancelled when the agent stops.
    pub ending: CancellationToken,
    pub memory: Arc<MeshMemory>,
}

/// The agent's configuration, as far as it concerns the mesh.
pub struct MeshSettings {
    pub is_enabled: bool,
    /// True if the agent denies calls without an intention, whatever the servers do.
    pub denies_by_default: bool,
    pub node: String,
    pub uses_wan_addresses: bool,
    pub facts: AgentFacts,
}

/// What an agent keeps of the mesh between requests.
#[derive(Default)]
pub struct MeshMemory {
    pub(crate) leaves: Leaves,
    pub(crate) entry_waits: EntryWaits,
    pub roster: SharedRoster,
    status: Mutex<Option<(Instant, ServerStatus)>>,
}

#[derive(Clone, Copy)]
pub(crate) struct ServerStatus {
    denies_by_default: bool,
    pub rotation_spread: Duration,
}

impl MeshControl {
    /// # Errors
    /// If the agent's configuration turns the mesh off.
    pub fn require_enabled(&self) -> Result<(), ControlError> {
        if self.settings.is_enabled {
            Ok(())
        } else {
            Err(ControlError::Disabled)
        }
    }

    /// Lets a server do its part.
    ///
    /// # Errors
    /// Its refusal, or the error of the cluster.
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
                Ok(CallOutcome::Failed(why)) => Err(ControlError::Failed(why)),
                Ok(_) | Err(ClusterError::UnknownRequest) => Err(ControlError::OldServers),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// The servers decide on calls without an intention. An agent may only be stricter.
    ///
    /// # Errors
    /// If no server has ever answered.
    pub async fn allows_by_default(&self) -> Result<bool, ControlError> {
        Ok(!self.settings.denies_by_default && !self.server_status().await?.denies_by_default)
    }

    pub(crate) async fn server_status(&self) -> Result<ServerStatus, ControlError> {
        let cache = || {
            self.memory
                .status
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let known = *cache();
        if let Some((_, status)) = known.filter(|(at, _)| at.elapsed() < STATUS_AGE_MAX) {
            return Ok(status);
        }
        let time_max = if known.is_some() {
            STATUS_WAIT_MAX
        } else {
            QUIET_TIME_MAX
        };
        let answer = timeout(time_max, self.call(&Caller::Anonymous, MeshCall::Status)).await;
        let status = match (answer, known) {
            (
                Ok(Ok(MeshOutcome::Status {
                    denies_by_default,
                    rotation_spread,
                })),
                _,
            ) => ServerStatus {
                denies_by_default,
                rotation_spread,
            },
            (_, Some((_, status))) => status,
            (Ok(Err(error)), None) => return Err(error),
            (_, None) => return Err(ClusterError::NoLeader.into()),
        };
        *cache() = Some((Instant::now(), status));
        Ok(status)
    }

    /// The newest answer that needs no leader.
    pub(crate) async fn read<T>(
        &self,
        caller: &Caller,
        query: TypedQuery<T, impl Into<Query>>,
    ) -> Result<Rows<T>, ClusterError> {
        self.cluster.read(query, Read::stale(caller)).await
    }

    /// Ends when the answer to a query may have changed.
    pub fn change(&self, caller: &Caller, query: Query, known: &Arc<SharedAnswer>) -> Task {
        let next = self.next_answer(caller, query, known);
        boxed(async { drop(next.await) })
    }

    /// Like [`MeshControl::change`], but returns the answer if it has a higher index.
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
            if newer.is_none() || ending.is_cancelled() {
                sleep_until(earliest_retry).await;
            }
            newer
        })
    }

    /// The permissions of a caller, from a cache if it has them.
    pub(crate) async fn rights(&self, caller: &Caller) -> Result<Rights, ClusterError> {
        self.cluster
            .rights(caller.clone(), Consistency::Stale)
            .await
    }

    /// Like [`MeshControl::rights`], but asks a server if the cached permissions are not
    /// sufficient. So a token that was just repaired works at once, and not after `acl.token_ttl`.
    pub(crate) async fn rights_renewed_unless(
        &self,
        caller: &Caller,
        are_sufficient: impl Fn(&Rights) -> bool,
    ) -> Result<Rights, ClusterError> {
        let cached = self.rights(caller).await?;
        if are_sufficient(&cached) {
            return Ok(cached);
        }
        self.renew_rights(caller).await;
        self.rights(caller).await
    }

    /// Replaces the cached permissions of a caller. They stay if no server answers soon.
    pub async fn renew_rights(&self, caller: &Caller) {
        let renewal = self.cluster.rights(caller.clone(), Consistency::default());
        let _ = timeout(RIGHTS_WAIT_MAX, renewal).await;
    }

    /// Ends when the agent has another token than this one.
    pub(crate) async fn own_token_change(&self, before: &Caller) {
        while (self.own_token)() == *before {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Ends when a caller has other permissions than these.
    pub(crate) fn rights_change(&self, caller: Caller, before: Rights) -> Task {
        let control = self.clone();
        boxed(async move {
            if before == Rights::All {
                return std::future::pending().await;
            }
            while control.rights(&caller).await.as_ref() == Ok(&before) {
                sleep(RETRY_PAUSE).await;
            }
        })
    }
}
