//! A write of configuration entries in a secondary datacenter. The primary carries it out.
//!
//! Invariant: the secondary itself only deletes, and only in entries that differ from the source.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tribune_mesh::write::{self, EntryWrite};
use tribune_state::config_entry::EntryKey;
use tribune_state::copies::{ConflictKind, RowId};
use tribune_state::{Caller, Rights};

use super::{MeshError, MeshHost, ask_primary, store};
use crate::cluster::{ClusterError, Consistency};
use crate::server::copies::COPY_WAIT_MAX;
use crate::server_call::{MeshCall, MeshOutcome};

const COPY_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn write(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let at_primary = send(server, write, caller.clone());
    let Some(id) = kept_entry(server, write) else { return at_primary.await };
    if server.is_own(&id) {
        let _ = timeout(COPY_WAIT_MAX, at_primary).await;
    } else {
        match at_primary.await {
            // The primary has no such intention.
            Ok(_) | Err(MeshError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    if kept_entry(server, write).is_none() {
        return Ok(MeshOutcome::Written(Vec::new()));
    }
    let rights = server.rights(caller, Consistency::Default).await?;
    store(server, &rights, Arc::new(write.clone())).await
}

/// The entry in which a write deletes something, if this datacenter keeps its own version of it.
fn kept_entry(server: &dyn MeshHost, write: &EntryWrite) -> Option<RowId> {
    let (view, datacenter) = (server.state(), &server.mesh().settings.datacenter);
    let write = Some(write).filter(|write| write.only_deletes())?;
    let command = write::plan(view.entries(), &Rights::All, datacenter, write).ok()??;
    let mut keys = command.put.iter().map(|row| row.key()).chain(command.delete.clone());
    let id = RowId::Entry(keys.next()?);
    let differs = view.copies().conflict(&id).is_some_and(|it| it.kind == ConflictKind::Differs);
    (differs || server.is_own(&id)).then_some(id)
}

/// Waits for the copy too, so that the caller's next request finds it.
async fn send(
    server: &dyn MeshHost,
    write: &EntryWrite,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let (before, primary) = (server.state(), server.site().site().primary().to_owned());
    let outcome = match ask_primary(server, &primary, MeshCall::Write(write.clone()), caller).await
    {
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
