//! Keeps the ready endpoints of chosen Kubernetes services in the catalog.
//!
//! Invariants: it changes the instances of a namespace only while it follows that namespace, and it
//! removes only instances with its own mark.

mod catalog;
mod instances;
mod mirror;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tribune_client::Client;
use tribune_mesh::Fields;

use self::catalog::Catalog;
pub use self::instances::Options;
use self::mirror::Mirror;
use crate::client::{Collection, Kubernetes};
use crate::error::KubernetesError;

/// What others have changed in the catalog, for example by a restore, is repaired after this time.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Changes within this time are written together.
const BATCH_TIME: Duration = Duration::from_millis(20);

/// Returns only if Kubernetes refuses the options or the credentials at the start.
pub fn run(
    kubernetes: Kubernetes,
    client: Client,
    options: Options,
) -> BoxFuture<'static, Result<Infallible, KubernetesError>> {
    Box::pin(async move {
        let (owner, changed, all) = (
            options.cluster.clone().map_or_else(|| kubernetes.fingerprint(), Ok)?,
            Notify::new(),
            [String::new()],
        );
        let namespaces = if options.namespaces.is_empty() { &all } else { &*options.namespaces };
        let mirrors = Vec::from_iter(namespaces.iter().map(|namespace| {
            let services = Collection {
                group: "api/v1",
                resource: "services",
                namespace,
                labels: &options.selector,
                fields: "",
            };
            let slices = Collection {
                group: "apis/discovery.k8s.io/v1",
                resource: "endpointslices",
                labels: "",
                ..services
            };
            [services, slices].map(|it| Mirror::new(it, &changed))
        }));
        let following =
            select_all(mirrors.iter().flatten().map(|it| Box::pin(it.follow(&kubernetes))));
        tokio::select! {
            (error, ..) = following => Err(error),
            never = write(Catalog::new(&client, &options, &owner), &mirrors, &changed) => Ok(never),
        }
    })
}

async fn write(
    mut catalog: Catalog<'_>,
    mirrors: &[[Mirror<'_>; 2]],
    changed: &Notify,
) -> Infallible {
    let (mut reported, mut compared) = (BTreeSet::new(), Instant::now());
    loop {
        let _ = timeout(COMPARE_INTERVAL, changed.notified()).await;
        sleep(BATCH_TIME).await;
        let (mut wanted, mut problems) = (BTreeMap::new(), BTreeSet::new());
        let (mut unreadable, mut spared) = (Vec::new(), BTreeSet::new());
        for [services, slices] in mirrors {
            match (&*services.objects(), &*slices.objects()) {
                (Some(services), Some(slices)) => {
                    let Catalog { options, owner, .. } = catalog;
                    wanted.extend(instances::wanted(
                        [services, slices],
                        options,
                        owner,
                        [&mut problems, &mut spared],
                    ));
                }
                _ => unreadable.push(services.collection.namespace),
            }
        }
        if unreadable.len() == mirrors.len() {
            continue;
        }
        if compared.elapsed() >= COMPARE_INTERVAL {
            compared = Instant::now();
            catalog.forget();
        }
        let stays = |id: &str, old: &Value| {
            unreadable.contains(&old.at("Meta").text(instances::NAMESPACE_KEY))
                || id.rsplit_once('-').is_some_and(|(endpoint, _)| spared.contains(endpoint))
        };
        catalog.update(&wanted, &stays, &mut problems).await;
        for why in problems.difference(&reported) {
            tracing::warn!(why, "cannot sync everything: the sync will retry");
        }
        if problems.is_empty() && !reported.is_empty() {
            tracing::info!("the catalog matches Kubernetes again");
        }
        reported = problems;
    }
}
