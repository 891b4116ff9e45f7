//! What an agent knows of the mesh: the certificates of its services, and the plans of its proxies.

pub mod cache;
pub mod direct;
pub mod follow;
mod instances;
pub mod leaves;
pub mod port;

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_api::messages;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_cluster::server_call::{CallOutcome, MeshCall, MeshOutcome, ServerCall};
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{ClusterError, Read, Wait};
use tribune_mesh::kind;
use tribune_state::catalog::{Instance, SERVER_SERVICE};
use tribune_state::{Caller, Query};

use self::cache::ServerStatus;
use crate::{Api, HttpError};

/// How long the status of the servers is reused.
const STATUS_AGE_MAX: Duration = Duration::from_secs(5);
/// With an older status at hand, nobody waits longer for a new one.
const STATUS_WAIT_MAX: Duration = Duration::from_millis(300);
/// What no index announces, such as the servers' default policy, is noticed within this time.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause after a read has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub fn require_enabled(api: &Api) -> Result<(), HttpError> {
    if api.config.security.connect_enabled {
        Ok(())
    } else {
        Err(HttpError::internal(messages::CONNECT_DISABLED))
    }
}

/// Lets a server do its part.
///
/// # Errors
/// Its refusal, or the error of the cluster.
pub fn call<'a>(
    api: &'a Api,
    caller: &Caller,
    call: MeshCall,
) -> BoxFuture<'a, Result<MeshOutcome, HttpError>> {
    let outcome = api.cluster.call(ServerCall::Mesh(call.into()), caller.clone());
    Box::pin(async {
        match outcome.await {
            Ok(CallOutcome::Mesh(outcome)) => Ok(outcome),
            Ok(CallOutcome::Failed(why)) => Err(HttpError::internal(why)),
            Ok(_) | Err(ClusterError::UnknownRequest) => {
                Err(HttpError::internal("the service mesh needs this version on all servers"))
            }
            Err(error) => Err(error.into()),
        }
    })
}

async fn status(api: &Api) -> Result<ServerStatus, HttpError> {
    let cache = || api.caches.mesh.status.lock().unwrap_or_else(PoisonError::into_inner);
    let known = *cache();
    if let Some((_, status)) = known.filter(|(at, _)| at.elapsed() < STATUS_AGE_MAX) {
        return Ok(status);
    }
    let time_max = if known.is_some() { STATUS_WAIT_MAX } else { QUIET_TIME_MAX };
    let status =
        match (timeout(time_max, call(api, &Caller::Anonymous, MeshCall::Status)).await, known) {
            (Ok(Ok(MeshOutcome::Status { denies_by_default, rotation_spread })), _) => {
                ServerStatus { denies_by_default, rotation_spread }
            }
            (_, Some((_, status))) => status,
            (Ok(Err(error)), None) => return Err(error),
            (_, None) => return Err(ClusterError::NoLeader.into()),
        };
    *cache() = Some((Instant::now(), status));
    Ok(status)
}

/// The servers decide on calls without an intention. An agent may only be stricter.
pub async fn allows_by_default(api: &Api) -> Result<bool, HttpError> {
    let is_stricter =
        api.config.security.default_intention_policy == "deny" && !api.membership.is_remote;
    Ok(!is_stricter && !status(api).await?.denies_by_default)
}

/// Ends when the answer to a query may have changed.
pub fn change(api: &Api, caller: &Caller, query: Query, known: &Arc<SharedAnswer>) -> Task {
    let wait = Some(Wait { index: known.answer().index, max: QUIET_TIME_MAX });
    let (cluster, read, ending) =
        (api.cluster.clone(), Read { wait, ..Read::stale(caller) }, api.lifecycle.ending.clone());
    let (index, earliest_retry) = (known.answer().index, Instant::now() + RETRY_PAUSE);
    boxed(async move {
        if !cluster.ask(query, read).await.is_ok_and(|it| it.answer().index > index)
            || ending.is_cancelled()
        {
            tokio::time::sleep_until(earliest_retry).await;
        }
    })
}

/// The services that the wildcard of a gateway stands for.
pub fn wildcard(gateway_kind: &str, all: &[Instance]) -> Vec<String> {
    let mut in_mesh = Vec::from_iter(
        all.iter().filter_map(|it| it.service.connect_destination()).map(|it| it.to_string()),
    );
    in_mesh.sort();
    let plain = all
        .iter()
        .map(|it| &it.service)
        .filter(|row| row.kind.is_empty() && row.service.as_str() != SERVER_SERVICE);
    let mut names = Vec::from_iter(plain.map(|row| row.service.to_string()));
    names.sort();
    names.dedup();
    names.retain(|name| {
        in_mesh.binary_search(&name.to_lowercase()).is_ok() == (gateway_kind == kind::INGRESS)
    });
    names
}
