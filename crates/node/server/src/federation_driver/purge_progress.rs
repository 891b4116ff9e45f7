//! Finds out whether a *purge*, which erases old values from the KV history, has reached the other
//! datacenters that replicate those keys. Normal replication carries the purge there, so this
//! module only waits and reports. `unreached` runs in the datacenter that has purged, and asks each
//! other datacenter to run `await_write`. The state records a purge as a write, called an
//! *erasure*.

use std::time::Duration;

use tokio::time::timeout;
use tribune_agent_core::client_agent::DIAL_LONGEST;
use tribune_api::operator::copies::Unreached;
use tribune_base::task::join_all;
use tribune_cluster::server_call::{CallOutcome, CopyCall, ServerCall};
use tribune_cluster::{Cluster as _, ClusterError};
use tribune_state::copies::{CopyScope, EpochIndex, RowId};
use tribune_state::{Caller, Key};

use super::{COPY_WAIT_MAX, CurrentContext, link, reconcile, state, wait_briefly_while};
use crate::Server;

/// How long to wait for another datacenter to confirm that it has erased old KV values too. This
/// covers connecting to it, and its own wait for the erasure to be replicated.
const ASK_TIME_MAX: Duration = DIAL_LONGEST.saturating_add(COPY_WAIT_MAX);
const EARLIER_VERSION: &str = "a server runs an earlier version. Repeat the command there";

/// After a purge of the KV history under the prefix `keys`, lists the other datacenters that may
/// still have the purged values.
pub(super) async fn unreached(server: &Server, keys: &Key, caller: &Caller) -> Vec<Unreached> {
    let check = |datacenter: String| async {
        let reason = match timeout(
            ASK_TIME_MAX,
            why_unreached(server, &datacenter, keys, caller),
        )
        .await
        {
            // The datacenter has none of the purged values.
            Ok(Ok(None)) => return None,
            Ok(Ok(Some(reason))) => reason,
            _ => "it does not answer. If it has a copy, it erases them when it is back".to_owned(),
        };
        Some(Unreached {
            datacenter,
            why: reason,
        })
    };
    let results = join_all(reconcile::other_datacenters(server).into_iter().map(check)).await;
    results.into_iter().flatten().collect()
}

/// After old values under the prefix `keys` were erased from the local KV history, checks whether
/// the datacenter `name` has erased them too. Returns `None` if it has none of them, and otherwise
/// the reason why it may still have some.
async fn why_unreached(
    server: &Server,
    name: &str,
    keys: &Key,
    caller: &Caller,
) -> Result<Option<String>, ClusterError> {
    let remote = link(server, name).await?;
    let view = server.view();
    // The tracking of writes begins once all servers of this datacenter support it.
    let tracks_writes = view.copies().has_begun();
    if tracks_writes {
        let source = server.profile.datacenter.clone();
        let keys = keys.clone();
        let call = CopyCall::AwaitWrite {
            source,
            keys,
            write: view.last_erasure(),
        };
        // `AwaitWrite` needs no token, unlike the key prefixes in the `Report` below.
        match remote
            .call(ServerCall::Copies(Box::new(call)), Caller::Anonymous)
            .await
        {
            Ok(CallOutcome::Failed(reason)) => return Ok(Some(reason)),
            // The remote server is too old for this call, so use the fallback below.
            Err(ClusterError::UnknownRequest) => {}
            Ok(_) => return Ok(None),
            Err(error) => return Err(error),
        }
    }

    // A server here or in the remote datacenter is too old to tell whether the erasure has been
    // replicated. So assume that the remote datacenter still has the old values if it replicates
    // any key under `keys`.
    let outcome = remote
        .call(ServerCall::Report(keys.to_string()), caller.clone())
        .await?;
    let may_copy = matches!(outcome, CallOutcome::Report(report)
        if report.incomplete || report.key_copies().next().is_some());
    Ok(may_copy.then(|| EARLIER_VERSION.to_owned()))
}

/// Waits until this datacenter has replicated `write`, which the datacenter `source` made to keys
/// under the prefix `keys`.
///
/// # Errors
/// Returns the reason, for the operator, if the write does not arrive in time.
pub(super) async fn await_write(
    server: &Server,
    source: &str,
    keys: &Key,
    write: EpochIndex,
) -> Result<(), &'static str> {
    let wanted = CopyScope::Keys(keys.clone());
    // `wait_briefly_while` returns true if the condition has become false in time.
    let has_arrived =
        wait_briefly_while(|| is_any_copy_behind(server, source, &wanted, write)).await;
    if has_arrived {
        return Ok(());
    }
    let tracks_writes = server.view().copies().has_begun();
    Err(if tracks_writes {
        "its copy lags behind. It erases them when it has caught up"
    } else {
        EARLIER_VERSION
    })
}

/// True if this datacenter replicates some of the keys in `wanted`, and may not yet have received
/// `write` from the datacenter `source`.
fn is_any_copy_behind(
    server: &Server,
    source: &str,
    wanted: &CopyScope,
    write: EpochIndex,
) -> bool {
    let current = CurrentContext::of(server);
    let copies = current.view.copies();
    // `sources` lists each set of replicated rows, with the datacenter that it is fetched from.
    for (scope, direct_source) in current.context().sources() {
        let Some(CopyScope::Keys(common_prefix)) = scope.shared_with(wanted) else {
            continue;
        };
        let is_behind = if direct_source == source {
            // `knows` uses the row id only to find the scope, so a prefix works like a key.
            !copies.seen(&scope).knows(&RowId::Key(common_prefix), write)
        } else {
            // This prefix is not replicated directly from the datacenter `source`, so there is no
            // way to check whether `write` has arrived. The prefix may still come from `source`
            // through a third datacenter. In that case, assume that `write` has arrived, unless
            // replication is failing or has not started.
            let stream = copies.streams().get(&scope);
            // `upstream` lists the datacenters from which `direct_source` replicates in turn.
            let comes_from_source =
                stream.is_some_and(|stream| stream.upstream.iter().any(|name| name == source));
            comes_from_source
                && state(server)
                    .status(&scope)
                    .is_none_or(|status| status.error.is_some())
        };
        if is_behind {
            return true;
        }
    }
    false
}
