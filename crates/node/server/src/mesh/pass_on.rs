//! A write of configuration entries in a secondary datacenter. The primary carries it out.
//!
//! Invariant: the secondary itself only deletes, and only in entries that differ from the source.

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

pub(super) async fn write(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let route = || entry_route(server.site().site(), write, &|id| server.is_own(id));
    let at_primary = send(server, write, caller.clone());
    match route() {
        // The primary has moved here a moment ago.
        EntryRoute::Here => {
            return Err(MeshError::NotPrimary(
                server.mesh().settings.datacenter.clone(),
            ));
        }
        EntryRoute::Primary => return at_primary.await,
        EntryRoute::PrimaryAndHere => _ = timeout(COPY_WAIT_MAX, at_primary).await,
        EntryRoute::PrimaryThenHere => match at_primary.await {
            // The primary has no such intention.
            Ok(_) | Err(MeshError::Refused(_)) => {}
            Err(error) => return Err(error),
        },
    }
    // The primary's deletion may have arrived meanwhile.
    if route() == EntryRoute::Primary {
        return Ok(MeshOutcome::Written(Vec::new()));
    }
    let rights = server.rights(caller, Consistency::Default).await?;
    store(server, &rights, Arc::new(write.clone())).await
}

/// Waits for the copy too, so that the caller's next request finds it.
async fn send(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let before = server.state();
    let primary = server.site().site().primary().to_owned();
    let ask = async {
        let write = with_index_of(server, &primary, write.clone(), &caller).await?;
        ask_primary(server, &primary, MeshCall::Write(write), caller.clone()).await
    };
    let outcome = match ask.await {
        Err(MeshError::Cluster(why)) if !matches!(why, ClusterError::Denied(_)) => {
            return Err(MeshError::Unreachable(primary, why));
        }
        outcome => outcome?,
    };
    let is_old = |EntryKey { kind, name }: &EntryKey| {
        server.state().entries().get(kind, name) == before.entries().get(kind, name)
    };
    let until = Instant::now() + COPY_WAIT_MAX;
    while matches!(&outcome, MeshOutcome::Written(keys) if keys.iter().any(is_old))
        && Instant::now() < until
    {
        sleep(COPY_POLL_INTERVAL).await;
    }
    Ok(outcome)
}

/// Each datacenter has indexes of its own. A `cas` that holds here gets the primary's index, if the
/// entry is the same there.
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
    if let Some(held) = view
        .entries()
        .get(&kind, &name)
        .filter(|row| row.modify_index.0 == *cas)
    {
        let query = query::entries(EntryQuery::Get { kind, name });
        let theirs = server
            .link(primary)
            .await?
            .read(query, Read::of(caller))
            .await?;
        let same = theirs.first().filter(|theirs| theirs.json == held.json);
        *cas = same.map_or(u64::MAX, |theirs| theirs.modify_index.0);
    }
    Ok(write)
}
