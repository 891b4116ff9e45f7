//! Exports a server's state as a backup, both to its own clients and, in parts, to client agents.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep};
use tribune_cluster::export::Export;
use tribune_cluster::{Cluster as _, ClusterError, Read};
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_rpc::agent_message::{ExportStep, Reply};
use tribune_state::Query;
use tribune_state::acl::{Caller, Resource};

use super::Server;

/// The maximum number of concurrent backups on one server. Each backup holds on to the state from
/// when it started, so rows that were replaced since then cannot be freed.
pub(crate) const EXPORTS_MAX: usize = 8;
/// Before a backup, a lagging server waits until it has applied the log entries that the backup
/// must include. This is how often it checks.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);

/// Starts a backup of this server's state. If this server lags behind, first waits until its state
/// is as recent as the consistency mode of `read` requires, and fails if that takes too long.
pub(super) async fn begin(server: &Server, read: Read) -> Result<Export, ClusterError> {
    let shared = &server.shared;
    server
        .permissions(read.caller.clone(), read.consistency)
        .await?
        .require(Resource::Acl.write(""))?;

    // Find out up to which log position this server must have applied entries before it takes the
    // backup. To do so, run a cheap query with the requested consistency, and keep only the log
    // position of its answer.
    let required_position = server
        .ask(Query::ConnectRoots, Read { wait: None, ..read })
        .await?
        .answer()
        .at;
    let is_behind = || shared.view().at() < required_position;
    catch_up(is_behind, shared.leader_wait()).await?;

    let view = server.view();
    // Decide whether the backup includes secrets, such as the CA's private keys.
    //
    // With ACLs enabled, only privileged callers can take a backup, so the secrets are always
    // included. With ACLs disabled, anybody can take one, so the secrets are normally left out. A
    // cluster that uses the service mesh accepts the risk and includes them, because the mesh could
    // not work after a restore without the CA's keys.
    let config_entry_count = view.entries().count();
    let has_mesh =
        view.mesh_endpoint_count() + config_entry_count > 0 || view.mesh_ca().config.is_some();
    // If the state holds ACL data although ACLs are disabled, then ACLs were enabled in the past.
    // The CA's private keys and the tokens were protected at that time, and switching ACLs off must
    // not let anybody download them. So leave them out of the backup, even if the cluster uses the
    // mesh.
    let has_acl_data = || view.acl().all().next().is_some();
    let has_unprotected_mesh = has_mesh && !has_acl_data();
    let has_secrets = shared.acl().settings.is_enabled || has_unprotected_mesh;

    let permit = server.export_permits.clone().try_acquire_owned();
    let permit = permit.map_err(|_| ClusterError::Overloaded)?;
    Export::of(view, shared.role().term, has_secrets, permit).await
}

/// Waits until this server is no longer behind the leader, for at most `wait_max`. A timeout is
/// reported as `NoLeader`, like that of a read, so that clients try again.
async fn catch_up(is_behind: impl Fn() -> bool, wait_max: Duration) -> Result<(), ClusterError> {
    let deadline = Instant::now() + wait_max;
    while is_behind() {
        if Instant::now() >= deadline {
            return Err(ClusterError::NoLeader);
        }
        sleep(CATCH_UP_INTERVAL).await;
    }
    Ok(())
}

/// The backups that one client agent is downloading from this server. The agent fetches a backup in
/// parts, with one request per part, so the server keeps the backup here between requests. The most
/// recently requested backup comes first.
#[derive(Default)]
pub(super) struct AgentExports(Mutex<VecDeque<UnfinishedExport>>);

struct UnfinishedExport {
    id: u64,
    /// The offset at which the next part starts.
    next_offset: u64,
    export: Export,
}

impl AgentExports {
    /// Begins the backup `id`, or returns its next part. The part is `None` if the backup is
    /// unknown, or has no part at the requested offset.
    pub async fn answer(
        &self,
        server: &Server,
        id: u64,
        step: ExportStep,
        caller: &Caller,
    ) -> Result<Reply, ClusterError> {
        let (reply, next_offset, export) = match step {
            ExportStep::Begin(consistency) => {
                let read = Read {
                    consistency,
                    ..Read::of(caller)
                };
                let export = begin(server, read).await?;
                (Reply::ExportHead(export.head), 0, export)
            }
            ExportStep::Part(offset) => {
                let Some(mut export) = self.take(id, offset) else {
                    return Ok(Reply::ExportPart(None));
                };
                let Some(part) = export.parts.next().await.transpose()? else {
                    return Ok(Reply::ExportPart(None));
                };
                let next_offset = offset + part.len() as u64;
                (Reply::ExportPart(Some(part)), next_offset, export)
            }
        };

        if next_offset < export.head.bytes {
            let mut unfinished = self.lock();
            unfinished.push_front(UnfinishedExport {
                id,
                next_offset,
                export,
            });
            unfinished.truncate(EXPORTS_MAX);
        }
        Ok(reply)
    }

    /// Removes and returns the unfinished backup `id`, which the agent is downloading in chunks.
    /// Returns `None` if there is none, or if its next chunk does not start at `offset`.
    fn take(&self, id: u64, offset: u64) -> Option<Export> {
        let mut unfinished = self.lock();
        let position = unfinished
            .iter()
            .position(|backup| backup.id == id && backup.next_offset == offset)?;
        Some(unfinished.remove(position)?.export)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<UnfinishedExport>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_server_that_stays_behind_fails_with_an_error_that_clients_retry() {
        let wait_max = Duration::from_secs(7);
        assert_eq!(catch_up(|| false, wait_max).await, Ok(()));
        assert_eq!(
            catch_up(|| true, wait_max).await,
            Err(ClusterError::NoLeader)
        );
    }
}
