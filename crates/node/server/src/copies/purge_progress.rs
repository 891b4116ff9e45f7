//! Finds out whether a purge of the history has reached the copies of its keys. Their streams carry
//! it, so this only waits and reports.

use std::time::Duration;

use tokio::time::timeout;
use tribune_agent_core::client_agent::DIAL_LONGEST;
use tribune_api::operator::copies::Unreached;
use tribune_base::task::join_all;
use tribune_cluster::server_call::{CallOutcome, CopyCall, ServerCall};
use tribune_cluster::{Cluster as _, ClusterError};
use tribune_state::copies::{CopyScope, EpochIndex, RowId};
use tribune_state::{Caller, Key};

use super::{COPY_WAIT_MAX, SiteNow, arrange, await_end_of, link, state};
use crate::Server;

const ASK_TIME_MAX: Duration = DIAL_LONGEST.saturating_add(COPY_WAIT_MAX);
const EARLIER_VERSION: &str = "a server runs an earlier version. Repeat the command there";

/// The datacenters that may still have old values of the keys that begin with `keys`.
pub(super) async fn unreached(server: &Server, keys: &Key, caller: &Caller) -> Vec<Unreached> {
    let check = |datacenter: String| async {
        let why = match timeout(ASK_TIME_MAX, ask(server, &datacenter, keys, caller)).await {
            Ok(Ok(why)) => why?,
            _ => "it does not answer. If it has a copy, it erases them when it is back".to_owned(),
        };
        Some(Unreached { datacenter, why })
    };
    let all = join_all(arrange::other_datacenters(server).into_iter().map(check)).await;
    all.into_iter().flatten().collect()
}

/// Why a datacenter may still have them; none if it has not.
async fn ask(
    server: &Server,
    name: &str,
    keys: &Key,
    caller: &Caller,
) -> Result<Option<String>, ClusterError> {
    let there = link(server, name).await?;
    let view = server.view();
    if view.copies().has_begun() {
        let source = server.profile.datacenter.clone();
        let keys = keys.clone();
        let call = CopyCall::AwaitWrite {
            source,
            keys,
            write: view.last_erasure(),
        };
        match there
            .call(ServerCall::Copies(Box::new(call)), Caller::Anonymous)
            .await
        {
            Ok(CallOutcome::Failed(why)) => return Ok(Some(why)),
            Err(ClusterError::UnknownRequest) => {}
            outcome => return outcome.map(|_| None),
        }
    }
    let report = there
        .call(ServerCall::Report(keys.to_string()), caller.clone())
        .await?;
    let may_copy = matches!(report, CallOutcome::Report(report)
        if report.incomplete || report.key_copies().next().is_some());
    Ok(may_copy.then(|| EARLIER_VERSION.to_owned()))
}

/// Waits until the copies of these keys have seen a write of their source.
///
/// # Errors
/// Why they have not.
pub(super) async fn await_write(
    server: &Server,
    source: &str,
    keys: &Key,
    write: EpochIndex,
) -> Result<(), &'static str> {
    let wanted = CopyScope::Keys(keys.clone());
    let is_behind = || {
        let now = SiteNow::of(server);
        let copies = now.view.copies();
        now.site().sources().into_iter().any(|(scope, from)| {
            let Some(CopyScope::Keys(shared)) = scope.shared_with(&wanted) else {
                return false;
            };
            let upstream = copies.streams().get(&scope).map(|stream| &stream.upstream);
            match from == source {
                true => !copies.seen(&scope).knows(&RowId::Key(shared), write),
                // It gets the purge from another copy.
                false => {
                    upstream.is_some_and(|all| all.iter().any(|name| name == source))
                        && state(server)
                            .status(&scope)
                            .is_none_or(|it| it.error.is_some())
                }
            }
        })
    };
    if await_end_of(is_behind).await {
        return Ok(());
    }
    Err(if server.view().copies().has_begun() {
        "its copy lags behind. It erases them when it has caught up"
    } else {
        EARLIER_VERSION
    })
}
