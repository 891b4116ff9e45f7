//! The errors that stop a running server.

use tribune_replica::Fatal;
use tribune_replica::boot::BootError;
use tribune_replica::cluster_identity::ClusterId;
use tribune_storage::{AppendError, SnapshotError};

/// An error that stops a running server, because continuing could lose or corrupt data.
#[derive(Debug, thiserror::Error)]
pub enum ServerFailure {
    /// An entry cannot be applied, or consensus failed.
    #[error(transparent)]
    Replica(#[from] Fatal),
    /// Writing the log failed in a way that cannot be retried.
    #[error(transparent)]
    Log(#[from] AppendError),
    /// The disk failed while a snapshot was written, and earlier writes may be lost.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the leader's snapshot cannot be loaded: {0}")]
    LeaderSnapshot(#[from] BootError),
    /// A thread panicked.
    #[error("the {0} thread of the server stopped because of a bug")]
    Thread(&'static str),
}

impl ServerFailure {
    /// If the server stopped only to leave its new, empty cluster for an established one, returns
    /// the id of the cluster to join. Returns `None` for a real failure.
    pub fn successor(&self) -> Option<ClusterId> {
        match self {
            ServerFailure::Replica(Fatal::GivesWay { cluster, .. }) => Some(*cluster),
            _ => None,
        }
    }
}
