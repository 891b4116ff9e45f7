//! Keeps the load balancer's lists of instances up to date, for configured backends and backends in
//! the service mesh. The proxy asks for each list with a `CatalogWatch`, and gets a task that runs
//! a catalog query for it. All other backends get their instances together with their routing tags.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_api::health::CheckServiceNode;
use tribune_base::task::boxed;
use tribune_edge::{CatalogWatch, Edge};

use crate::agent_api::AgentApi;
use crate::identity::Identity;
use crate::instances::{self, InstanceSink, Source};
use crate::mesh_instances;
use crate::saved::SavedCatalog;
use crate::update_failures::UpdateFailures;

/// The load balancer's current identity in the service mesh, or `None` if it has none.
type Identities = watch::Receiver<Option<Arc<Identity>>>;

/// Starts a task for each backend service whose instances the proxy (`edge`) needs. Each task
/// watches the instances until the proxy stops using that backend. Never returns.
pub(crate) async fn follow_all(
    edge: Edge,
    api: Arc<dyn AgentApi>,
    identities: Identities,
    failures: UpdateFailures,
    saved: Option<SavedCatalog>,
) {
    let mut followers = JoinSet::new();
    loop {
        let catalog_watch = edge.next_catalog_watch().await;
        let api = api.clone();
        let identities = identities.clone();
        let failures = failures.clone();
        let saved = saved.clone();
        // Discard the results of finished tasks, so that they do not pile up.
        while followers.try_join_next().is_some() {}
        followers.spawn(boxed(async move {
            tokio::select! {
                () = catalog_watch.unused() => {}
                () = follow(&catalog_watch, &*api, identities, &failures, saved.as_ref()) => {}
            }
        }));
    }
}

async fn follow(
    catalog_watch: &CatalogWatch,
    api: &dyn AgentApi,
    identities: Identities,
    failures: &UpdateFailures,
    saved: Option<&SavedCatalog>,
) {
    let source = catalog_watch.source();
    if source.is_mesh {
        // Wait until the load balancer has its own mesh certificate. Without it, the TLS handshakes
        // with the backend would fail, and healthy instances would be ejected.
        wait_for_certificate(identities).await;
        mesh_instances::follow(source, api, catalog_watch, failures).await;
    } else if let Some(saved) = saved {
        let sink = saved.recording_sink(source, catalog_watch);
        let following = follow_outside_mesh(source, api, &sink, failures);
        tokio::join!(following, sink.restore_if_unanswered());
    } else {
        follow_outside_mesh(source, api, catalog_watch, failures).await;
    }
}

async fn follow_outside_mesh(
    source: &Source,
    api: &dyn AgentApi,
    sink: &dyn InstanceSink,
    failures: &UpdateFailures,
) {
    api.wait_for_own_services().await;
    instances::follow(source, api, sink, failures).await;
}

/// Waits until the load balancer's current mesh identity has a certificate, or until there is no
/// such identity.
async fn wait_for_certificate(mut identities: Identities) {
    loop {
        let Some(identity) = identities.borrow_and_update().clone() else {
            return;
        };
        tokio::select! {
            () = identity.caller.ready() => return,
            Ok(()) = identities.changed() => {}
        }
    }
}

impl InstanceSink for CatalogWatch {
    fn missing_nodes(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        CatalogWatch::missing_nodes(self, rows)
    }

    fn set_rows(&self, rows: Vec<CheckServiceNode>, departed_nodes: &BTreeSet<String>) -> bool {
        CatalogWatch::set_rows(self, rows, departed_nodes)
    }

    fn hide(&self) -> bool {
        CatalogWatch::hide(self)
    }
}
