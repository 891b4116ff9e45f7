//! The backups of a server: for its own clients, and part by part for client agents.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use tribune_cluster::export::Export;
use tribune_cluster::{Cluster as _, ClusterError, Read};
use tribune_replica::requests::ServerAccess as _;
use tribune_rpc::agent_message::{ExportStep, Reply};
use tribune_state::Query;
use tribune_state::acl::{Caller, Resource};

use super::Server;

/// The most backups of a server at a time. Each keeps the rows that were replaced since its start.
pub(crate) const EXPORTS_MAX: usize = 8;
/// How often a server that is behind compares its state with that of the leader's answer.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn begin(server: &Server, read: Read) -> Result<Export, ClusterError> {
    let shared = &server.shared;
    server
        .rights(read.caller.clone(), read.consistency)
        .await?
        .require(Resource::Acl.write(""))?;
    let at = server
        .ask(Query::ConnectRoots, Read { wait: None, ..read })
        .await?
        .answer()
        .at;
    let until = shared.now() + shared.leader_wait();
    while shared.view().at() < at {
        if shared.now() >= until {
            return Err(ClusterError::AnswerTooLong);
        }
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
    }
    let view = server.view();
    // Without access control anybody may save a backup, so it has the CA only if a mesh needs it.
    // Tokens show that the data is from a closed cluster, whose secrets stay hidden.
    let has_mesh =
        view.mesh_endpoint_count() + view.entries().count() > 0 || view.mesh_ca().config.is_some();
    let needs_ca = has_mesh && view.acl().all().next().is_none();
    let has_secrets = shared.acl().settings.is_enabled || needs_ca;
    let permit = server.export_permits.clone().try_acquire_owned();
    let permit = permit.map_err(|_| ClusterError::Overloaded)?;
    Export::of(view, shared.role().term, has_secrets, permit).await
}

/// The backups of one client agent, each with its id and the offset of its next part.
#[derive(Default)]
pub(super) struct AgentExports(Mutex<VecDeque<((u64, u64), Export)>>);

impl AgentExports {
    pub async fn answer(
        &self,
        server: &Server,
        id: u64,
        step: ExportStep,
        caller: &Caller,
    ) -> Result<Reply, ClusterError> {
        let open = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (reply, offset, export) = match step {
            ExportStep::Begin(consistency) => {
                let export = begin(
                    server,
                    Read {
                        consistency,
                        ..Read::of(caller)
                    },
                )
                .await?;
                (Reply::ExportHead(export.head), 0, export)
            }
            ExportStep::Part(offset) => {
                let found = {
                    let mut open = open();
                    let at = open.iter().position(|(next, _)| *next == (id, offset));
                    at.and_then(|at| open.remove(at))
                };
                let Some((_, mut export)) = found else {
                    return Ok(Reply::ExportPart(None));
                };
                let Some(part) = export.parts.next().await.transpose()? else {
                    return Ok(Reply::ExportPart(None));
                };
                let next = offset + part.len() as u64;
                (Reply::ExportPart(Some(part)), next, export)
            }
        };
        if offset < export.head.bytes {
            let mut open = open();
            open.push_front(((id, offset), export));
            open.truncate(EXPORTS_MAX);
        }
        Ok(reply)
    }
}
