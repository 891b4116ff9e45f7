//! A client of the Kubernetes API, which lists and watches the objects of one kind. A list returns
//! a *resource version*, and a watch streams the changes after that version.
//!
//! Source: Kubernetes 1.34 documentation, "Kubernetes API concepts".

use std::time::Duration;

use http_body_util::BodyExt as _;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};
use tribune_client::outside::Exchange;

use crate::error::{KubernetesError, ResponseError};
use crate::events::{Event, LineBuffer};
use crate::json;
use crate::kubeconfig::{Cluster, Context, Warning};
use crate::log::KubeconfigLog;
use crate::login::{Authenticator, Login};
use crate::objects::Object;
use crate::request::{self, Selection};

/// The page size that kubectl uses.
const PAGE_ITEMS: &str = "500";
/// The maximum number of pages in one list. It is generous, because Kubernetes supports 150,000
/// pods, and with a selector a page may contain only a few items.
const PAGES_MAX: usize = 10_000;
/// The API server is asked to close each watch after this time.
const WATCH_TIME: Duration = Duration::from_secs(60);
/// A watch that is still open after this time is assumed to have lost its connection.
const WATCH_TIME_MAX: Duration = Duration::from_secs(90);

/// A client of one cluster's API server.
pub struct Kubernetes {
    pub(crate) cluster: Cluster,
    authenticator: Authenticator,
    /// The namespace that the kubeconfig's current context names.
    context_namespace: String,
    /// The warnings about the kubeconfig. They are logged with the first list request, because a
    /// command sets up its logging only after it has created this client.
    warnings: Vec<Warning>,
    log: KubeconfigLog,
}

impl Kubernetes {
    /// Creates a client from the kubeconfig at the given path, or else from the environment.
    ///
    /// # Errors
    /// Fails if there is neither a usable kubeconfig nor a service account.
    pub fn new(kubeconfig: Option<&str>) -> Result<Kubernetes, KubernetesError> {
        Kubernetes::with_log(kubeconfig, KubeconfigLog::default())
    }

    /// Creates a client that logs its kubeconfig warnings through `log`. Clients that share a `log`
    /// do not repeat each other's warnings.
    ///
    /// # Errors
    /// Fails in the same cases as [`Kubernetes::new`].
    pub fn with_log(
        kubeconfig: Option<&str>,
        log: KubeconfigLog,
    ) -> Result<Kubernetes, KubernetesError> {
        let Context {
            cluster,
            user,
            namespace,
            warnings,
        } = Context::load(kubeconfig)?;
        Ok(Kubernetes {
            cluster,
            authenticator: Authenticator::new(user, log.clone()),
            context_namespace: namespace,
            warnings,
            log,
        })
    }

    /// Warns that the namespace of the kubeconfig's context is ignored. Call this if the user has
    /// chosen no namespace, and may therefore expect the context's namespace to apply.
    pub fn warn_about_context_namespace(&self) {
        if !["", "default"].contains(&self.context_namespace.as_str()) {
            self.log
                .warn(&Warning::NamespaceIgnored(self.context_namespace.clone()));
        }
    }

    /// Lists the selected objects and passes each to `on_object`. Returns the list's resource
    /// version.
    ///
    /// # Errors
    /// Fails if any page of the list cannot be read.
    pub async fn list<T: Object>(
        &self,
        selection: Selection<'_>,
        mut on_object: impl FnMut(T) + Send,
    ) -> Result<String, KubernetesError> {
        for warning in &self.warnings {
            self.log.warn(warning);
        }

        let mut next_page = String::new();
        for _ in 0..PAGES_MAX {
            let parameters = [("limit", PAGE_ITEMS), ("continue", &next_page)];
            let exchange = self
                .open(&selection.target(T::RESOURCE, &parameters))
                .await?;
            let page: Page<T> = json::decode(&request::read_body(exchange).await?)?;
            // Without this check, any JSON object would decode as an empty list, and the sync would
            // remove all its instances from the catalog.
            if !page.kind.ends_with("List") {
                return Err(ResponseError::NotAList.into());
            }
            page.items.into_iter().for_each(&mut on_object);
            next_page = page.metadata.next_page;
            if next_page.is_empty() {
                return Ok(page.metadata.resource_version);
            }
        }
        Err(ResponseError::TooManyPages(PAGES_MAX).into())
    }

    /// Starts to watch for the changes after a resource version.
    pub(crate) async fn watch<T: Object>(
        &self,
        selection: Selection<'_>,
        resource_version: &str,
    ) -> Result<Watch, KubernetesError> {
        let seconds = WATCH_TIME.as_secs().to_string();
        let parameters = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", resource_version),
            ("timeoutSeconds", &seconds),
        ];
        let exchange = self
            .open(&selection.target(T::RESOURCE, &parameters))
            .await?;
        Ok(Watch(exchange))
    }

    /// Obtains credentials, and sends a request for `target`, a path with its query string. If the
    /// request fails for any reason, cached credentials are discarded, in case they were the cause.
    async fn open(&self, target: &str) -> Result<Exchange, KubernetesError> {
        let login = match self.authenticator.login(&self.cluster).await {
            // No credentials could be obtained. An API server without TLS is usually `kubectl
            // proxy`, which needs none. So only log a warning, and send the request without
            // credentials.
            Err(error) if !self.cluster.uses_tls() => {
                self.log.warn(&Warning::Anonymous(error.to_string()));
                Login::default()
            }
            login => login?,
        };
        let impersonation = &self.authenticator.user.impersonation;
        let result = request::send(&self.cluster, &login, impersonation, target).await;
        if result.is_err() {
            self.authenticator.forget().await;
        }
        result
    }
}

/// A watch that the server has accepted.
pub(crate) struct Watch(Exchange);

impl Watch {
    /// Passes each event to `on_event`, until the server ends the watch.
    pub async fn read<T: Object>(
        mut self,
        mut on_event: impl FnMut(Event<T>) + Send,
    ) -> Result<(), KubernetesError> {
        let deadline = Instant::now() + WATCH_TIME_MAX;
        let body = self.0.response.body_mut();
        let mut buffer = LineBuffer::default();
        loop {
            let next_frame = timeout_at(deadline, body.frame())
                .await
                .map_err(ResponseError::Timeout)?;
            let Some(frame) = next_frame else {
                return Ok(());
            };
            let frame = frame.map_err(|error| ResponseError::Connection(error.into()))?;
            for line in buffer.push(&frame.into_data().unwrap_or_default()) {
                on_event(Event::decode(&line)?);
            }
        }
    }
}

/// One page of the response to a list request.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Page<T> {
    /// The kind of the list, such as `PodList`.
    kind: String,
    metadata: PageMetadata,
    items: Vec<T>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PageMetadata {
    resource_version: String,
    /// The token with which to request the next page. It is empty on the last page.
    #[serde(rename = "continue")]
    next_page: String,
}

#[cfg(test)]
mod tests;
