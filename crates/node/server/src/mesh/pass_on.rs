//! Forwards a write of configuration entries from a secondary datacenter to the primary.
//!
//! Invariant: a secondary applies only deletions itself, and only to entries that differ from the
//! primary's.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_cluster::{ClusterError, Consistency, Read};
use tribune_federation::route::{EntryRoute, entry_route};
use tribune_mesh_rules::write::EntryWrite;
use tribune_state::config_entry::{EntryKey, EntryQuery};
use tribune_state::{Caller, query};

use super::{MeshError, MeshHost, ask_primary, store};
use crate::federation_driver::COPY_WAIT_MAX;

const COPY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A check-and-set index that no entry has. A write is forwarded with this index if the primary's
/// entry differs from the local one that the client saw, so that the check-and-set fails.
const UNMATCHABLE_INDEX: u64 = u64::MAX;

/// Forwards a write of configuration entries from this secondary datacenter to the primary.
///
/// Replication normally brings the result back. It may not do so for the deletion of an entry that
/// exists only here, or that conflicts with the primary's version. So such a deletion is also
/// applied locally.
pub(super) async fn write(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let current_route = || entry_route(server.context().context(), write, &|id| server.is_own(id));
    let write_at_primary = send_to_primary(server, write, caller.clone());
    match current_route() {
        // This datacenter has just become the primary, so there is nowhere to forward the write to.
        // Return `NotPrimary` only because that error makes the caller retry. The retry then stores
        // the write locally.
        EntryRoute::Here => {
            return Err(super::not_primary_error(server));
        }
        EntryRoute::Primary => return write_at_primary.await,
        // The write deletes a configuration entry that the primary never had. Tell the primary
        // anyway, so that other secondaries with this entry delete it too. The local deletion below
        // does not depend on the answer.
        EntryRoute::PrimaryAndHere => {
            let _ = timeout(COPY_WAIT_MAX, write_at_primary).await;
        }
        // The write deletes an entry that has different content here and in the primary. Delete it
        // in the primary first, and keep the local entry if the primary cannot be asked.
        EntryRoute::PrimaryThenHere => match write_at_primary.await {
            // The primary refuses to delete an intention (a part of a `service-intentions` entry)
            // that it does not have. The intention may exist here, so go on. A refusal is only a
            // message, so other refusals are ignored too.
            Ok(_) | Err(MeshError::Refused(_)) => {}
            Err(error) => return Err(error),
        },
    }

    // While we waited for the primary, replication may have removed the local entry. The route then
    // changes to `Primary`, which means that nothing is left to delete here.
    if current_route() == EntryRoute::Primary {
        return Ok(MeshOutcome::Written(Vec::new()));
    }
    let permissions = server.permissions(caller, Consistency::Default).await?;
    store(server, &permissions, Arc::new(write.clone())).await
}

/// Sends a write to the primary, and then waits until the change is copied back, so that the
/// caller's next request sees it.
async fn send_to_primary(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let state_before = server.state();
    let primary = server.context().context().primary().to_owned();
    let ask = async {
        let write = with_primary_index(server, &primary, write.clone(), &caller).await?;
        ask_primary(server, &primary, MeshCall::Write(write), caller.clone()).await
    };
    let outcome = match ask.await {
        Err(MeshError::Cluster(error)) if !matches!(error, ClusterError::Denied(_)) => {
            return Err(MeshError::Unreachable(primary, error));
        }
        outcome => outcome?,
    };

    if let MeshOutcome::Written(keys) = &outcome {
        let is_unchanged = |EntryKey { kind, name }: &EntryKey| {
            server.state().entries().get(kind, name) == state_before.entries().get(kind, name)
        };
        let deadline = Instant::now() + COPY_WAIT_MAX;
        while keys.iter().any(is_unchanged) && Instant::now() < deadline {
            sleep(COPY_POLL_INTERVAL).await;
        }
    }
    Ok(outcome)
}

/// Translates the `cas` index of a write, because each datacenter has its own indexes. If `cas`
/// matches the local entry, it is replaced by the primary's index of that entry, or by an index
/// that cannot match if the primary's entry differs. A `cas` that does not match locally is
/// forwarded unchanged, and the primary compares it with its own index.
async fn with_primary_index(
    server: &dyn MeshHost,
    primary: &str,
    mut write: EntryWrite,
    caller: &Caller,
) -> Result<EntryWrite, MeshError> {
    // `cas` is a mutable reference into `write`.
    let Some((EntryKey { kind, name }, cas)) = write.condition() else {
        return Ok(write);
    };
    let view = server.state();
    if let Some(local) = view
        .entries()
        .get(&kind, &name)
        .filter(|row| row.modify_index.0 == *cas)
    {
        let query = query::entries(EntryQuery::Get { kind, name });
        let remote_rows = server
            .link(primary)
            .await?
            .read(query, Read::of(caller))
            .await?;
        let identical = remote_rows
            .first()
            .filter(|remote| remote.json == local.json);
        *cas = identical.map_or(UNMATCHABLE_INDEX, |remote| remote.modify_index.0);
    }
    Ok(write)
}
