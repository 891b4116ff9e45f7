//! Finds out whether a *purge*, which erases old values from the KV history, has reached the other
//! datacenters that replicate those keys. Normal replication carries the purge there, so this
//! module only waits and reports. `unreached` runs in the datacenter that has purged, and asks each
//! other datacenter to run `await_write`. The state records a purge as a write, called an
//! *erasure*.

use std::time::Duration;

use tokio::time::timeout;
use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_api::operator::copies::Unreached;
use tribune_base::task::join_all;
use tribune_cluster::server_call::{CallOutcome, CopyCall, ServerCall};
use tribune_cluster::{Cluster as _, ClusterError};
use tribune_state::replication::{CopyScope, EpochIndex, RowId};
use tribune_state::{Caller, Key};

use super::{COPY_WAIT_MAX, CurrentContext, link, reconcile, state, wait_briefly_while};
use crate::Server;

/// After an operator has purged old values from the KV history, this server asks the other
/// datacenters whether the purge has reached them. This is how long it waits for each answer. The
/// other datacenter waits up to `COPY_WAIT_MAX` for replication before it answers, and connecting
/// to it takes up to `DIAL_LONGEST`.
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
            // The remote datacenter has none of the purged KV values. Leave it out of the
            // function's result, which lists the datacenters that may still have some.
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

/// An operator has purged the old values of the keys under the prefix `keys` from this datacenter's
/// KV history. This function checks whether the datacenter `name` still has any of those values.
/// Returns `None` if it has none, and otherwise the reason why it may still have some.
async fn why_unreached(
    server: &Server,
    name: &str,
    keys: &Key,
    caller: &Caller,
) -> Result<Option<String>, ClusterError> {
    let remote = link(server, name).await?;
    let view = server.view();
    // The code below asks another datacenter whether it has replicated one of our writes. To
    // identify that write, this datacenter must keep a record of its writes, which is part of the
    // replication tables (`copies`). The record is kept only once all of our servers run a version
    // of Tribune that supports it.
    let tracks_writes = view.copies().has_begun();
    if tracks_writes {
        let source = server.profile.datacenter.clone();
        let keys = keys.clone();
        let call = CopyCall::AwaitWrite {
            source,
            keys,
            write: view.last_erasure(),
        };
        // An operator has erased old values from our KV history. Ask the remote datacenter to wait
        // until it has replicated that erasure. The call `AwaitWrite` needs no ACL token, so it is
        // sent anonymously.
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

    // A server here or in the remote datacenter runs an older version of Tribune, so we cannot find
    // out whether our purge of the KV history has been replicated there. Ask the remote datacenter
    // which key prefixes it replicates instead. If it replicates any key under `keys`, assume that
    // it still has the purged values.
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

/// The datacenter `source` has made a write (`write`) to the KV keys that `wanted` selects. Returns
/// true if this datacenter replicates any of those keys, and may not have received that write yet.
fn is_any_copy_behind(
    server: &Server,
    source: &str,
    wanted: &CopyScope,
    write: EpochIndex,
) -> bool {
    let current = CurrentContext::of(server);
    let copies = current.view.copies();
    // Go through everything that this datacenter replicates. `scope` says what is replicated, such
    // as the keys under one prefix, and `direct_source` is the datacenter from which it is fetched.
    for (scope, direct_source) in current.context().sources() {
        let Some(CopyScope::Keys(common_prefix)) = scope.shared_with(wanted) else {
            continue;
        };
        let is_behind = if direct_source == source {
            // We replicate these keys straight from the datacenter that made `write`. For each
            // replicated key prefix, we record which of that datacenter's writes have arrived. So
            // look `write` up in the record for the affected keys, which are those under
            // `common_prefix`.
            !copies.seen(&scope).knows(&RowId::Key(common_prefix), write)
        } else {
            // This function must tell whether `write`, made in the datacenter `source`, has arrived
            // here. But we replicate the affected keys from a third datacenter, so we cannot check
            // for that particular write, and have to estimate.
            //
            // If the third datacenter does not get these keys from `source`, the write does not
            // concern us. If it does, assume that the write has arrived, unless our replication is
            // failing or has not started.
            let stream = copies.streams().get(&scope);
            // Check whether writes from the datacenter `source` reach us indirectly. `upstream`
            // lists the datacenters that the keys pass through before they get to the datacenter
            // from which we replicate them.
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
