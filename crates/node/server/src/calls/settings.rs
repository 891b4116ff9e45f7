//! The handles and shared state that a server receives at startup in order to carry out calls.
//! A call is a request other than a plain read or write of the state, such as saving a backup.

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
use crate::datacenter_links::DatacenterState;
use crate::federation_driver::CopiesState;
use crate::mesh::MeshState;

#[derive(Clone, Debug, Default)]
pub struct CallSettings {
    /// The encryption keyring of the LAN gossip pool.
    pub lan_keys: Option<PoolKeys>,
    /// The encryption keyring of the WAN gossip pool.
    pub wan_keys: Option<PoolKeys>,
    /// The LAN gossip pool.
    pub lan: Option<PoolHandle>,
    /// The WAN gossip pool, and the credentials for connecting to the ports of its servers.
    pub wan: Option<(PoolHandle, Arc<PortAccess>)>,
    /// The connections to other datacenters. The `Federation` is created after the server and holds
    /// a reference to it, so this reference is set later and is weak.
    pub federation: OnceLock<Weak<Federation>>,
    /// How long the certificates of the CA are valid.
    pub lifetimes: Lifetimes,
    /// The state of the replication between datacenters.
    pub copies: Arc<CopiesState>,
    pub datacenters: Arc<DatacenterState>,
    pub mesh: Arc<MeshState>,
    pub diagnosis: Arc<DiagnosisState>,
    /// The measurements of the cluster and its services over the last hour.
    pub trends: Arc<Trends>,
    /// Sends requests to the task that saves backups, or `None` if the server has no storage.
    pub backups: Option<mpsc::Sender<BackupRequest>>,
}

impl CallSettings {
    /// Returns the connections to other datacenters, or `None` while the agent starts or stops.
    pub(crate) fn federation(&self) -> Option<Arc<Federation>> {
        self.federation.get()?.upgrade()
    }

    /// The datacenter names that more than one cluster in the WAN pool uses.
    pub(crate) fn name_conflicts(&self) -> Vec<NameConflict> {
        self.wan
            .as_ref()
            .map(|(pool, _)| pool.name_conflicts())
            .unwrap_or_default()
    }
}

/// A request to save a backup before a restore, for the task that writes the file. It holds the id
/// of the restore, the server whose state to save, and the channel for the outcome.
pub type BackupRequest = (u64, Server, oneshot::Sender<CallOutcome>);
