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

/// After old values were purged from the KV history, this is how long to wait for another
/// datacenter to say whether it has erased them too. That datacenter waits up to `COPY_WAIT_MAX`
/// for replication, and connecting to it takes up to `DIAL_LONGEST`.
const ASK_TIME_MAX: Duration = DIAL_LONGEST.saturating_add(COPY_WAIT_MAX);
const EARLIER_VERSION: &str = "a server runs an earlier version. Repeat the command there";

/// Whether another datacenter has erased the old values that were purged from the KV history here.
enum Progress {
    /// The datacenter has none of the purged values.
    Reached,
    /// The datacenter might still hold some of the values that were purged here. The text tells the
    /// operator why.
    Unreached(String),
}

/// After a purge of the KV history under the prefix `keys`, lists the other datacenters that may
/// still have the purged values.
pub(super) async fn unreached(server: &Server, keys: &Key, caller: &Caller) -> Vec<Unreached> {
    let check = |datacenter: String| async {
        let answer = timeout(
            ASK_TIME_MAX,
            ask_progress(server, &datacenter, keys, caller),
        )
        .await;
        let reason = match answer {
            Ok(Ok(Progress::Reached)) => return None,
            Ok(Ok(Progress::Unreached(reason))) => reason,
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

/// Asks the datacenter `name` whether it still has KV values that were purged here under the prefix
/// `keys`.
async fn ask_progress(
    server: &Server,
    name: &str,
    keys: &Key,
    caller: &Caller,
) -> Result<Progress, ClusterError> {
    let remote = link(server, name).await?;
    let view = server.view();
    // A purge has erased old KV values here. To ask whether the remote datacenter has replicated
    // it, we name the purge by its position in our write history. This datacenter keeps that
    // history only once all of its servers are upgraded.
    let are_all_upgraded = view.copies().has_begun();
    if are_all_upgraded {
        let source = server.profile.datacenter.clone();
        let keys = keys.clone();
        let call = CopyCall::AwaitWrite {
            source,
            keys,
            write: view.last_erasure(),
        };
        // Ask the remote datacenter to wait until it has replicated the purge. `AwaitWrite` needs
        // no ACL token, so it is sent anonymously.
        match remote
            .call(ServerCall::Copies(Box::new(call)), Caller::Anonymous)
            .await
        {
            Ok(CallOutcome::Failed(reason)) => return Ok(Progress::Unreached(reason)),
            // The remote server is too old for this call, so use the fallback below.
            Err(ClusterError::UnknownRequest) => {}
            // The only other answer to `AwaitWrite` is `Done`.
            Ok(_) => return Ok(Progress::Reached),
            Err(error) => return Err(error),
        }
    }

    // A server in one of the two datacenters is too old to track the purge. So assume that the
    // remote datacenter still has the purged values if it replicates any key under `keys`.
    let outcome = remote
        .call(ServerCall::Report(keys.to_string()), caller.clone())
        .await?;
    // The remote datacenter's report lists the key prefixes that it replicates. If the report is
    // `incomplete`, ACLs have hidden some of them, so assume that it replicates the purged keys.
    let may_replicate = matches!(outcome, CallOutcome::Report(report)
        if report.incomplete || report.key_copies().next().is_some());
    if may_replicate {
        Ok(Progress::Unreached(EARLIER_VERSION.to_owned()))
    } else {
        Ok(Progress::Reached)
    }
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
    // The write has not arrived in time. Tell the operator the likely cause: replication is
    // lagging, or some of this datacenter's servers are too old to track which writes have arrived.
    let are_all_upgraded = server.view().copies().has_begun();
    Err(if are_all_upgraded {
        "its copy lags behind. It erases them when it has caught up"
    } else {
        EARLIER_VERSION
    })
}

/// True if this datacenter replicates some of the keys in `wanted`, and may lack the `write` that
/// the datacenter `writer` has made to them.
fn is_any_copy_behind(
    server: &Server,
    writer: &str,
    wanted: &CopyScope,
    write: EpochIndex,
) -> bool {
    let current = CurrentContext::of(server);
    let copies = current.view.copies();
    for (scope, fetched_from) in current.context().sources() {
        let Some(CopyScope::Keys(common_prefix)) = scope.shared_with(wanted) else {
            continue;
        };
        let is_behind = if fetched_from == writer {
            // We replicate these keys directly from the datacenter that made `write`, so we have a
            // record of which of its writes have arrived.
            !copies.seen(&scope).knows(&RowId::Key(common_prefix), write)
        } else {
            // We are checking whether a write made in the datacenter `writer` has arrived here.
            // These keys reach us through a third datacenter, so we have no record of that. Report
            // the write as missing only if it has to come this way, and our replication from the
            // third datacenter is not working. Otherwise, assume that it has arrived.
            is_relayed_from(&current, &scope, writer) && !is_replication_working(server, &scope)
        };
        if is_behind {
            return true;
        }
    }
    false
}

/// True if the keys in `scope` are known to pass through the datacenter `writer` before they get to
/// the datacenter from which this one fetches them.
fn is_relayed_from(current: &CurrentContext, scope: &CopyScope, writer: &str) -> bool {
    let stream = current.view.copies().streams().get(scope);
    stream.is_some_and(|stream| stream.upstream.iter().any(|name| name == writer))
}

/// True if the replication of `scope` has started, and is not failing.
fn is_replication_working(server: &Server, scope: &CopyScope) -> bool {
    state(server)
        .status(scope)
        .is_some_and(|status| status.error.is_none())
}
