//! What a server is given for calls when it starts.

use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::{mpsc, oneshot};
use tribune_client_agent::federation::{Federation, NameConflict};
use tribune_cluster::server_call::CallOutcome;
use tribune_gossip_driver::PoolHandle;
use tribune_gossip_driver::keys::PoolKeys;
use tribune_metrics::Trends;
use tribune_pki::built_in::Lifetimes;
use tribune_rpc::PortAccess;

use super::diagnosis::state::DiagnosisState;
use crate::Server;
use crate::copies::CopiesState;
use crate::datacenters::DatacenterState;
use crate::mesh::MeshState;

#[derive(Clone, Debug, Default)]
pub struct CallSettings {
    pub lan_keys: Option<PoolKeys>,
    pub wan_keys: Option<PoolKeys>,
    pub lan: Option<PoolHandle>,
    /// The pool of all servers, and the way to their ports.
    pub wan: Option<(PoolHandle, Arc<PortAccess>)>,
    /// The way to other datacenters. It is made after the server, and holds it.
    pub federation: OnceLock<Weak<Federation>>,
    pub lifetimes: Lifetimes,
    pub copies: Arc<CopiesState>,
    pub datacenters: Arc<DatacenterState>,
    pub mesh: Arc<MeshState>,
    pub diagnosis: Arc<DiagnosisState>,
    pub trends: Arc<Trends>,
    /// None if the server stores nothing.
    pub backups: Option<mpsc::Sender<BackupRequest>>,
}

impl CallSettings {
    /// None until the agent has started, and once it stops.
    pub(crate) fn federation(&self) -> Option<Arc<Federation>> {
        self.federation.get()?.upgrade()
    }

    /// The names of datacenters that several clusters in the WAN pool use.
    pub(crate) fn name_conflicts(&self) -> Vec<NameConflict> {
        self.wan
            .as_ref()
            .map(|(pool, _)| pool.name_conflicts())
            .unwrap_or_default()
    }
}

/// A request to save a backup, for the task that writes the file.
pub type BackupRequest = (u64, Server, oneshot::Sender<CallOutcome>);
