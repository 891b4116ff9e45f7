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
use crate::copies::COPY_WAIT_MAX;

const COPY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A check-and-set index that no entry has, so that a write with it is refused.
const UNMATCHABLE_INDEX: u64 = u64::MAX;

/// Sends a write to the primary datacenter. If it deletes an entry that differs from the primary's,
/// also applies it here.
pub(super) async fn write(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let current_route = || entry_route(server.context().context(), write, &|id| server.is_own(id));
    let write_at_primary = send_to_primary(server, write, caller.clone());
    match current_route() {
        // This datacenter became the primary after the caller chose to forward the write. Despite
        // its name, `NotPrimary` is the error that makes the caller retry, and the retry stores the
        // write here.
        EntryRoute::Here => {
            return Err(MeshError::NotPrimary(
                server.mesh().settings.datacenter.clone(),
            ));
        }
        EntryRoute::Primary => return write_at_primary.await,
        // Only this datacenter has the entry, so it is deleted here whatever the primary answers.
        EntryRoute::PrimaryAndHere => {
            let _ = timeout(COPY_WAIT_MAX, write_at_primary).await;
        }
        // The entry here differs from the primary's, so the primary must answer first.
        EntryRoute::PrimaryThenHere => match write_at_primary.await {
            // A refusal means that the primary has no such intention, which may still exist here.
            Ok(_) | Err(MeshError::Refused(_)) => {}
            Err(error) => return Err(error),
        },
    }

    // The primary has been asked to delete the entry. If replication has removed the local entry in
    // the meantime, nothing is left to delete here.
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
        let write = with_index_of(server, &primary, write.clone(), &caller).await?;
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
/// that cannot match if the primary's entry differs.
async fn with_index_of(
    server: &dyn MeshHost,
    primary: &str,
    mut write: EntryWrite,
    caller: &Caller,
) -> Result<EntryWrite, MeshError> {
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
