//! The problems that keep the catalog from matching Kubernetes. None of them stops the sync.

use std::collections::BTreeSet;

use tribune_api::metadata::{META_KEY_BYTES_MAX, META_PAIRS_MAX, META_VALUE_BYTES_MAX};
use tribune_sorted::SortedSet;

use super::mirror::ObjectName;

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("the service {service} gets no new instances: {why}")]
    InvalidService {
        service: ObjectName,
        why: ServiceError,
    },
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
    WriteFailed {
        service: String,
        why: tribune_client::Error,
    },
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

/// A warning that a Kubernetes service was handled differently than its owner may expect, for
/// example because one of its annotations was ignored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Remark {
    #[error("the annotation consul.hashicorp.com/{name} is not one of the sync, and is ignored")]
    UnknownAnnotation { name: String },
    #[error(
        "the annotation service-meta-{key} is ignored: a key has 1 to {META_KEY_BYTES_MAX} \
         letters, digits, - and _, and does not start with consul-; a value has at most \
         {META_VALUE_BYTES_MAX} bytes"
    )]
    InvalidMeta { key: String },
    #[error("the annotation service-meta-{key} is ignored, because the sync sets that key")]
    OwnMeta { key: String },
    #[error(
        "some of its metadata is left out, because an instance has at most {META_PAIRS_MAX} keys"
    )]
    TooMuchMeta,
    #[error(
        "it has the type ExternalName and no endpoints, so it is not registered: register its \
         host in the catalog yourself"
    )]
    ExternalName,
    #[error(
        "it gets the addresses and target ports of its pods, unlike in Consul: choose \
         -addresses=pods or -addresses=consul"
    )]
    DiffersFromConsul,
    #[error("it is not registered until its load balancer has an address")]
    NoLoadBalancer,
    #[error(
        "the node {node:?} of an endpoint is left out: it has no address that fits -node-address \
         and the service's ipFamilies"
    )]
    NoNodeAddress { node: String },
}

/// Logs each `Problem` (a failure that the sync will retry) and each `Remark` (a warning about how
/// a service is registered) when it first appears, and not again while it lasts.
#[derive(Default)]
pub(super) struct ProblemLog {
    /// The messages of the problems in the previous report.
    reported: BTreeSet<String>,
    /// The warnings from the last call of `report_remarks`, each with its Kubernetes service. They
    /// are remembered so that they are not logged again.
    remarks: SortedSet<(ObjectName, Remark)>,
}

impl ProblemLog {
    pub fn report_remarks(&mut self, current: SortedSet<(ObjectName, Remark)>) {
        for entry in current.iter() {
            if !self.remarks.contains(entry) {
                let (service, remark) = entry;
                tracing::warn!(%service, why = %remark, "a Kubernetes service needs attention");
            }
        }
        self.remarks = current;
    }

    pub fn report<'a>(&mut self, problems: impl Iterator<Item = &'a Problem>) {
        let current: BTreeSet<String> = problems.map(Problem::to_string).collect();
        for problem in current.difference(&self.reported) {
            tracing::warn!(why = problem, "cannot sync everything: the sync will retry");
        }
        if current.is_empty() && !self.reported.is_empty() {
            tracing::info!("the catalog matches Kubernetes again");
        }
        self.reported = current;
    }
}
