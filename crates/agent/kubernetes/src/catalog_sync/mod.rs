//! Keeps the ready endpoints of chosen Kubernetes services in the catalog.
//!
//! The module `mirror` keeps local copies of Kubernetes objects. Each change to them wakes the one
//! loop that writes. In that loop, `targets` finds the addresses of a service, `wanted` decides
//! which instances should exist, `changes` compares them with the catalog, and `catalog` writes the
//! differences.
//!
//! Invariants: the sync changes the instances of a namespace only while it follows that namespace,
//! and it removes only instances that are marked with its own cluster.

mod annotations;
mod catalog;
mod changes;
mod instance;
mod mirror;
mod problem;
mod targets;
#[cfg(test)]
mod tests;
mod wanted;

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tribune_client::Client;

use self::catalog::Catalog;
use self::mirror::{Mirror, Objects};
use self::problem::ProblemLog;
use self::wanted::DesiredCatalog;
use crate::objects::{EndpointSlice, Node, Service};
use crate::{Kubernetes, KubernetesError, Selection};

/// How often the sync reads the catalog again. That repairs changes that others have made to the
/// catalog, for example by a restore.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// After a change in Kubernetes, the sync waits this long to write further changes in one batch.
const BATCH_TIME: Duration = Duration::from_millis(20);

pub struct Options {
    /// The namespaces to sync. An empty list selects all namespaces.
    pub namespaces: Vec<String>,
    /// The label selector that a Kubernetes service must match.
    pub selector: String,
    /// True if a service is synced even without the annotation `service-sync`.
    pub syncs_by_default: bool,
    /// The catalog node on which the instances are registered.
    pub node: String,
    /// The name of the Kubernetes cluster. It is stored in the metadata of each registered
    /// instance, so that the sync removes only its own. The default is a hash of the cluster's CA.
    pub cluster: Option<String>,
    /// A prefix that is added to the name of a Kubernetes service when it is registered in the
    /// catalog. It is not added to a name that an annotation sets.
    pub name_prefix: String,
    /// True to add the namespace to a service's name in the catalog.
    pub adds_namespace: bool,
    pub addresses: Addresses,
}

/// Selects the addresses and ports under which a Kubernetes service is registered in the catalog:
/// those of its pods, or those under which it is exposed outside the Kubernetes cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addresses {
    /// The user has not chosen which addresses to register, so the pods' addresses are used. A
    /// warning is logged for each service for which Consul's Kubernetes sync would register other
    /// addresses, such as that of a load balancer.
    Unset,
    Pods,
    /// As in Consul's sync, a service that has external IPs, a load balancer or node ports is
    /// registered with those instead of its pods.
    Consul(NodeAddressChoice),
}

/// Which of a Kubernetes node's addresses is registered for a service of type `NodePort`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAddressChoice {
    ExternalFirst,
    ExternalOnly,
    InternalOnly,
}

/// Runs the sync. The future completes only if the options or the credentials turn out to be
/// unusable at startup.
pub fn run(
    kubernetes: Kubernetes,
    client: Client,
    options: Options,
) -> BoxFuture<'static, Result<Infallible, KubernetesError>> {
    Box::pin(async move {
        let cluster = match &options.cluster {
            Some(name) => name.clone(),
            None => kubernetes.cluster.fingerprint()?,
        };
        let changed = Notify::new();
        if options.namespaces.is_empty() {
            kubernetes.warn_about_context_namespace();
        }

        let namespaces = Namespace::all(&options, &changed);
        let followers = namespaces
            .iter()
            .map(|namespace| Box::pin(namespace.follow(&kubernetes)));
        let first_namespace_error = select_all(followers);
        let nodes = Nodes {
            mirror: Mirror::new(Selection::default(), &changed),
            needed: Notify::new(),
        };
        let catalog = Catalog::new(&client, &options.node);
        let writing = keep_current(catalog, &namespaces, &nodes, &options, &cluster, &changed);

        tokio::select! {
            (error, ..) = first_namespace_error => Err(error),
            error = nodes.follow(&kubernetes) => Err(error),
            never = writing => Ok(never),
        }
    })
}

/// Mirrors the services and EndpointSlices of one namespace, or of all if `name` is empty.
struct Namespace<'a> {
    name: &'a str,
    services: Mirror<'a, Service>,
    slices: Mirror<'a, EndpointSlice>,
}

impl<'a> Namespace<'a> {
    /// Creates one `Namespace` for each name in the options, or a single one for all namespaces.
    fn all(options: &'a Options, changed: &'a Notify) -> Vec<Namespace<'a>> {
        if options.namespaces.is_empty() {
            let every_namespace = "";
            return vec![Namespace::new(every_namespace, options, changed)];
        }
        options
            .namespaces
            .iter()
            .map(|name| Namespace::new(name, options, changed))
            .collect()
    }

    fn new(name: &'a str, options: &'a Options, changed: &'a Notify) -> Namespace<'a> {
        let everything = Selection {
            namespace: name,
            ..Selection::default()
        };
        let selected = Selection {
            label_selector: &options.selector,
            ..everything
        };
        Namespace {
            name,
            services: Mirror::new(selected, changed),
            slices: Mirror::new(everything, changed),
        }
    }

    async fn follow(&self, kubernetes: &Kubernetes) -> KubernetesError {
        tokio::select! {
            error = self.services.follow(kubernetes) => error,
            error = self.slices.follow(kubernetes) => error,
        }
    }
}

/// An in-memory copy of the Kubernetes nodes. Their addresses are needed to register a service of
/// type `NodePort`.
///
/// Reading the nodes requires a cluster-wide permission, so the sync does not try until a service
/// needs them. If Kubernetes refuses, the other services are still synced.
struct Nodes<'a> {
    mirror: Mirror<'a, Node>,
    /// Notified when a service needs the addresses of the nodes.
    needed: Notify,
}

impl Nodes<'_> {
    async fn follow(&self, kubernetes: &Kubernetes) -> KubernetesError {
        self.needed.notified().await;
        self.mirror.follow_despite_refusals(kubernetes).await
    }
}

/// Updates the catalog after each change in Kubernetes, and at least once per `COMPARE_INTERVAL`.
async fn keep_current(
    mut catalog: Catalog<'_>,
    namespaces: &[Namespace<'_>],
    nodes: &Nodes<'_>,
    options: &Options,
    cluster: &str,
    changed: &Notify,
) -> Infallible {
    let mut log = ProblemLog::default();
    let mut last_compared = Instant::now();
    loop {
        let _ = timeout(COMPARE_INTERVAL, changed.notified()).await;
        sleep(BATCH_TIME).await;

        let wanted = decide(
            namespaces,
            nodes.mirror.objects().as_ref(),
            options,
            cluster,
        );
        let Some(wanted) = wanted else { continue };
        if !wanted.waiting_for_nodes.is_empty() {
            nodes.needed.notify_one();
        }

        if last_compared.elapsed() >= COMPARE_INTERVAL {
            last_compared = Instant::now();
            // Drop what is known of the catalog, so that `update` reads it again.
            catalog.forget();
        }
        let catalog_problems = catalog.update(&wanted).await;
        log.report(wanted.problems.iter().chain(&catalog_problems));
        log.report_remarks(wanted.remarks);
    }
}

/// Decides which instances the catalog should contain. Returns `None` if no namespace can be read.
fn decide<'a>(
    namespaces: &[Namespace<'_>],
    nodes: Option<&Objects<Node>>,
    options: &'a Options,
    cluster: &'a str,
) -> Option<DesiredCatalog<'a>> {
    let mut wanted = DesiredCatalog::new(options, cluster);
    let mut is_any_readable = false;
    for namespace in namespaces {
        match (&*namespace.services.objects(), &*namespace.slices.objects()) {
            (Some(services), Some(slices)) => {
                wanted.add(services, slices, nodes);
                is_any_readable = true;
            }
            _ => wanted.keep_namespace(namespace.name),
        }
    }
    is_any_readable.then_some(wanted)
}
