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
/// Normally the primary applies the write, and replication then copies the change to this
/// datacenter. But replication may leave an entry alone that exists only here, or that conflicts
/// with the primary's, so that an operator can settle the difference. So a write that deletes such
/// an entry is also applied locally.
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
        // The write deletes a configuration entry that exists here but not in the primary
        // datacenter. Other secondaries may have the entry too, for example if the primary has lost
        // it in a restore. So send the write to the primary anyway, which records the deletion for
        // the secondaries to replicate. The local deletion below does not depend on the answer.
        EntryRoute::PrimaryAndHere => {
            let _ = timeout(COPY_WAIT_MAX, write_at_primary).await;
        }
        // The client is deleting a configuration entry whose content differs between this
        // datacenter and the primary. The entry must be deleted in both. Start with the primary,
        // and if the primary is unreachable, fail without deleting the local entry.
        EntryRoute::PrimaryThenHere => match write_at_primary.await {
            // The primary refuses to delete an intention that it does not have, but that intention
            // may exist here and must still be deleted. `Refused` carries only a text, so we cannot
            // recognise this case, and continue after any refusal. That is safe, because the local
            // deletion below checks the write and the caller's permissions itself.
            Ok(_) | Err(MeshError::Refused(_)) => {}
            Err(error) => return Err(error),
        },
    }

    // The deletion has been sent to the primary, but our version of the entry differs from the
    // primary's. Replication may keep such an entry for an operator to review. So delete it here
    // too, unless it has disappeared while we waited for the primary's answer.
    let is_gone_here = current_route() == EntryRoute::Primary;
    if is_gone_here {
        return Ok(MeshOutcome::Written(Vec::new()));
    }
    let permissions = server.permissions(caller, Consistency::Default).await?;
    store(server, &permissions, Arc::new(write.clone())).await
}

/// Sends a write of configuration entries to the primary datacenter. Then waits a limited time
/// until replication has brought the change to this datacenter, so that the client's next read here
/// sees it.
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

/// Translates the check-and-set index (`cas`) of a write before the write is forwarded to the
/// primary datacenter. The client has read that index from this datacenter, but the same
/// configuration entry has a different index in the primary. There are three cases:
///
/// - `cas` matches the local entry, and the entry has the same content in the primary. `cas` is
///   replaced by the primary's index of the entry.
/// - `cas` matches the local entry, but the primary does not have the same content. `cas` is
///   replaced by an index that never matches, so that the write fails.
/// - `cas` does not match the local entry. It is forwarded unchanged, because the client may have
///   read that index from the primary.
async fn with_primary_index(
    server: &dyn MeshHost,
    primary: &str,
    mut write: EntryWrite,
    caller: &Caller,
) -> Result<EntryWrite, MeshError> {
    // A check-and-set write carries the modify index of the entry that the client has read. The
    // same entry has a different index in the primary datacenter, so the code below replaces the
    // index inside `write` through `cas`. Any other write is forwarded unchanged.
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
