//! A copy of the objects of one kind, kept current by list and watch.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tribune_mesh::Fields;

use crate::client::{Collection, Kubernetes};
use crate::error::KubernetesError;

/// The time between two attempts doubles between these.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The last thing that was logged about a mirror.
#[derive(PartialEq)]
enum Progress {
    Starting,
    Following,
    Failing(String),
}

/// By namespace and name.
pub(super) type Objects = BTreeMap<(String, String), Value>;

pub(super) struct Mirror<'a> {
    pub collection: Collection<'a>,
    objects: Mutex<Option<Objects>>,
    changed: &'a Notify,
}

impl<'a> Mirror<'a> {
    pub fn new(collection: Collection<'a>, changed: &'a Notify) -> Mirror<'a> {
        Mirror { collection, objects: Mutex::default(), changed }
    }

    /// None until a watch follows a complete list, and again after an error.
    pub fn objects(&self) -> MutexGuard<'_, Option<Objects>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns only if the first attempt fails because of the options or the credentials. Later
    /// refusals may pass: an API server that is starting has not loaded its roles yet.
    pub async fn follow(&self, kubernetes: &Kubernetes) -> KubernetesError {
        let (mut pause, mut progress) = (RETRY_PAUSE_MIN, Progress::Starting);
        loop {
            let began = Instant::now();
            let Err(error) = self.list_and_watch(kubernetes, &mut progress).await;
            *self.objects() = None;
            let is_mistake = matches!(
                error,
                KubernetesError::Config(_) | KubernetesError::Refused { status: 400..=404, .. }
            );
            if is_mistake && progress == Progress::Starting {
                return error;
            }
            let failing = Progress::Failing(error.to_string());
            if !error.is_expired() && progress != failing {
                progress = failing;
                let Collection { resource, namespace, .. } = self.collection;
                tracing::warn!(
                    resource, namespace, %error,
                    "cannot follow Kubernetes: the catalog stays as it is until a retry succeeds"
                );
            }
            pause = if began.elapsed() > RETRY_PAUSE_MAX {
                RETRY_PAUSE_MIN
            } else {
                RETRY_PAUSE_MAX.min(pause * 2)
            };
            sleep_until((began + pause).max(Instant::now() + error.retry_after())).await;
        }
    }

    /// After any error there is a new list: the server may have been restored to an older version.
    async fn list_and_watch(
        &self,
        kubernetes: &Kubernetes,
        progress: &mut Progress,
    ) -> Result<std::convert::Infallible, KubernetesError> {
        let mut all = Objects::new();
        let mut version =
            kubernetes.list(self.collection, &mut |it| put(&mut all, it, true)).await?;
        let mut listed = Some(all);
        let mut on_open = || {
            let Some(all) = listed.take() else { return };
            if std::mem::replace(progress, Progress::Following) != Progress::Following {
                let Collection { resource, namespace, .. } = self.collection;
                tracing::info!(resource, namespace, found = all.len(), "following Kubernetes");
            }
            *self.objects() = Some(all);
            self.changed.notify_one();
        };
        let take = |object: &Value, exists| {
            put(self.objects().get_or_insert_default(), object, exists);
            self.changed.notify_one();
        };
        loop {
            let began = Instant::now();
            kubernetes.watch(self.collection, &mut version, &mut on_open, &take).await?;
            sleep_until(began + RETRY_PAUSE_MIN).await;
        }
    }
}

/// Keeps only the fields that the sync reads.
fn put(all: &mut Objects, object: &Value, exists: bool) {
    let about = object.at("metadata");
    let key = (about.text("namespace").to_owned(), about.text("name").to_owned());
    if !exists {
        all.remove(&key);
        return;
    }
    let annotations = about.pairs("annotations").into_iter();
    let annotations = annotations.filter_map(|(key, it)| {
        Some((key.strip_prefix("consul.hashicorp.com/service-")?, it.clone()))
    });
    // An endpoint without the condition is ready. Only its first address has a meaning.
    let ready = object.list("endpoints").iter().filter(|it| it.at("conditions.ready") != false);
    let ready = ready
        .map(|it| json!([it.list("addresses").first(), it.at("targetRef.name"), it.at("zone")]));
    let kept = json!({
        "annotations": Value::from_iter(annotations),
        "service": about.at("labels").get("kubernetes.io/service-name"),
        "ports": object.get("ports").unwrap_or(object.at("spec.ports")),
        "ready": Value::from_iter(ready),
    });
    all.insert(key, kept);
}
