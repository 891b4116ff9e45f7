//! An in-memory copy of the Kubernetes objects of one kind, such as services.
//!
//! A mirror lists the objects once, and then watches for changes from the resource version of that
//! list. After any error it discards its copy, pauses, and starts again with a new list.

use std::convert::Infallible;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tribune_sorted::SortedMap;

use crate::events::Event;
use crate::objects::Object;
use crate::{Kubernetes, KubernetesError, Selection};

/// The pause between failed attempts doubles from `RETRY_PAUSE_MIN` up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);

pub(super) type Objects<T> = SortedMap<ObjectName, T>;

pub(super) struct Mirror<'a, T> {
    selection: Selection<'a>,
    /// The objects as last received from the Kubernetes API server. `None` while they may be
    /// outdated: at startup, and after an error until they have been fetched again.
    objects: Mutex<Option<Objects<T>>>,
    /// Notified whenever `objects` is fetched in full from Kubernetes, and whenever one object
    /// changes.
    changed: &'a Notify,
}

impl<'a, T: Object> Mirror<'a, T> {
    pub fn new(selection: Selection<'a>, changed: &'a Notify) -> Mirror<'a, T> {
        Mirror {
            selection,
            objects: Mutex::new(None),
            changed,
        }
    }

    /// Returns the mirrored objects. They are `None` until a list has completed and its watch has
    /// started, and again after an error.
    pub fn objects(&self) -> MutexGuard<'_, Option<Objects<T>>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps this in-memory copy of Kubernetes objects up to date. Returns only if the first
    /// request fails because of wrong options, credentials or permissions. If a later request is
    /// refused, it is retried: an API server that is starting may not have loaded its roles yet.
    pub async fn follow(&self, kubernetes: &Kubernetes) -> KubernetesError {
        self.follow_from(kubernetes, Progress::Starting).await
    }

    /// Keeps this in-memory copy of Kubernetes objects up to date, and retries after every error,
    /// even if the very first request is denied. Use it for objects that are first needed when the
    /// catalog sync is already running, so that a missing permission does not stop the sync.
    ///
    /// This function never returns. Its return type comes from `follow_from`, which does the work.
    pub async fn follow_despite_refusals(&self, kubernetes: &Kubernetes) -> KubernetesError {
        self.follow_from(kubernetes, Progress::StartingLate).await
    }

    async fn follow_from(
        &self,
        kubernetes: &Kubernetes,
        mut progress: Progress,
    ) -> KubernetesError {
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let started = Instant::now();
            let Err(error) = self.list_and_watch(kubernetes, &mut progress).await;
            *self.objects() = None;
            if error.is_misconfiguration() && progress == Progress::Starting {
                return error;
            }

            // An expired resource version is routine: the next list gets a new one.
            let failing = Progress::Failing(error.to_string());
            if !error.is_expired() && progress != failing {
                progress = failing;
                tracing::warn!(
                    resource = T::RESOURCE.name, namespace = self.selection.namespace, %error,
                    "cannot follow Kubernetes: the catalog stays as it is until a retry succeeds"
                );
            }

            let has_run_for_long = started.elapsed() > RETRY_PAUSE_MAX;
            pause = if has_run_for_long {
                RETRY_PAUSE_MIN
            } else {
                RETRY_PAUSE_MAX.min(pause * 2)
            };
            let server_allows_at = Instant::now() + error.retry_after();
            sleep_until((started + pause).max(server_allows_at)).await;
        }
    }

    /// Lists the objects, and then watches them until an error occurs. Every retry starts with a
    /// new list, because the API server may have been restored to an older resource version.
    async fn list_and_watch(
        &self,
        kubernetes: &Kubernetes,
        progress: &mut Progress,
    ) -> Result<Infallible, KubernetesError> {
        let mut listed = Objects::new();
        let keep = |object| {
            listed.insert(ObjectName::of(&object), object);
        };
        let mut version = kubernetes.list::<T>(self.selection, keep).await?;

        let mut watch_started = Instant::now();
        let mut watch = kubernetes.watch::<T>(self.selection, &version).await?;
        if *progress != Progress::Following {
            *progress = Progress::Following;
            tracing::info!(
                resource = T::RESOURCE.name,
                namespace = self.selection.namespace,
                found = listed.len(),
                "following Kubernetes"
            );
        }
        *self.objects() = Some(listed);
        self.changed.notify_one();

        loop {
            let on_event = |event: Event<T>| {
                event.resource_version().clone_into(&mut version);
                self.apply(event);
            };
            watch.read(on_event).await?;
            // The watch has ended without an error. Open the next one, but not in a busy loop.
            sleep_until(watch_started + RETRY_PAUSE_MIN).await;
            watch_started = Instant::now();
            watch = kubernetes.watch::<T>(self.selection, &version).await?;
        }
    }

    fn apply(&self, event: Event<T>) {
        let mut objects = self.objects();
        let Some(objects) = objects.as_mut() else {
            return;
        };
        match event {
            Event::Applied(object) => objects.insert(ObjectName::of(&object), object),
            Event::Deleted(object) => objects.remove(&ObjectName::of(&object)),
            Event::Bookmark(_) => return,
        };
        self.changed.notify_one();
    }
}

/// Whether listing and watching the Kubernetes objects works. This is remembered for two reasons.
///
/// First, it keeps the same message from being logged repeatedly. Second, an error such as a
/// missing permission ends the sync only in the state `Starting`, where it points to a mistake in
/// the setup. In the other states, the request is retried.
#[derive(PartialEq)]
enum Progress {
    Starting,
    /// No watch has started yet, and these objects were first needed when the catalog sync was
    /// already running. If Kubernetes denies access to them, the request is retried, so that a
    /// missing permission does not stop the sync.
    StartingLate,
    Following,
    /// Holds the message of the error that was last logged.
    Failing(String),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectName {
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    pub fn of(object: &impl Object) -> ObjectName {
        let metadata = object.metadata();
        ObjectName {
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.namespace, self.name)
    }
}
