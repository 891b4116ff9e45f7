//! What keeps the catalog from matching Kubernetes. None of it stops the sync.

use std::collections::BTreeSet;

use super::mirror::ObjectName;

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("the service {service} gets no new instances: {why}")]
    InvalidService { service: ObjectName, why: ServiceError },
    #[error("the service-weight of {0} is not a number from 1 to 65535")]
    InvalidWeight(ObjectName),
    #[error(
        "{service:?} has instances from another cluster or namespace, which stay: give each sync \
         its own -node-name, or deregister them"
    )]
    ForeignInstances { service: String },
    #[error("cannot use Tribune's catalog: {0}")]
    CatalogUnreadable(#[from] tribune_client::Error),
    #[error(
        "cannot use Tribune's catalog: the agent of {node:?} would remove the instances: choose \
         another -node-name"
    )]
    NodeHasAgent { node: String },
    #[error("cannot update {service:?}: {why}")]
    WriteFailed { service: String, why: tribune_client::Error },
}

/// A mistake in the annotations or the name of a service.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServiceError {
    #[error("its annotation service-sync is neither true nor false")]
    SyncNotBoolean,
    #[error("its endpoints lack the chosen port; check its annotation service-port")]
    NoSuchPort,
    #[error("the name consul is reserved for the servers")]
    ReservedName,
}

/// Logs a problem when it appears, and not again while it lasts.
#[derive(Default)]
pub(super) struct ProblemLog {
    reported: BTreeSet<String>,
}

impl ProblemLog {
    pub fn report<'a>(&mut self, problems: impl Iterator<Item = &'a Problem>) {
        let current: BTreeSet<String> = problems.map(Problem::to_string).collect();
        for why in current.difference(&self.reported) {
            tracing::warn!(why, "cannot sync everything: the sync will retry");
        }
        if current.is_empty() && !self.reported.is_empty() {
            tracing::info!("the catalog matches Kubernetes again");
        }
        self.reported = current;
    }
}
