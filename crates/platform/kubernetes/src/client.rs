//! Lists and watches the objects of one kind.
//!
//! Source: Kubernetes 1.34 documentation, "Kubernetes API concepts".

use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tribune_client::outside::{self, Exchange, Route, encoded, query};
use tribune_client::tls::Credentials;
use tribune_mesh::Fields;

use crate::error::KubernetesError;
use crate::kubeconfig::Context;
use crate::login::Login;

/// As kubectl asks for.
const PAGE_ITEMS: &str = "500";
/// Kubernetes supports 150,000 pods. With a selector, a page may have few items.
const PAGES_MAX: usize = 10_000;
/// For a page, or one event.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);
/// The server ends a watch after this time. One that lasts much longer has lost its connection.
const WATCH_TIME: Duration = Duration::from_secs(60);

pub struct Kubernetes {
    context: Context,
    /// Locked while the plugin runs, so that concurrent requests share one run.
    plugin_status: Mutex<Value>,
}

/// Objects of one kind. An empty namespace or selector stands for all.
#[derive(Clone, Copy, Default)]
pub struct Collection<'a> {
    /// Such as `api/v1`.
    pub group: &'a str,
    pub resource: &'a str,
    pub namespace: &'a str,
    pub labels: &'a str,
    pub fields: &'a str,
}

impl Kubernetes {
    /// # Errors
    /// If there is neither a usable kubeconfig nor a service account.
    pub fn new(kubeconfig: Option<&str>) -> Result<Kubernetes, KubernetesError> {
        Ok(Kubernetes { context: Context::load(kubeconfig)?, plugin_status: Mutex::default() })
    }

    /// Tells clusters apart, at whichever address they are reached.
    pub(crate) fn fingerprint(&self) -> Result<String, KubernetesError> {
        let ca =
            self.context.cluster.content("certificate-authority")?.replace(char::is_whitespace, "");
        let own = if ca.is_empty() { self.context.cluster.fields.text("server") } else { &ca };
        Ok(format!("{:.12x}", Sha256::digest(own)))
    }

    /// Passes each object to `take`, and returns the resource version of the list.
    ///
    /// # Errors
    /// If any page is missing.
    pub async fn list(
        &self,
        of: Collection<'_>,
        take: &mut (dyn FnMut(&Value) + Send),
    ) -> Result<String, KubernetesError> {
        let mut next = String::new();
        for _ in 0..PAGES_MAX {
            let page =
                read(self.open(of, &[("limit", PAGE_ITEMS), ("continue", &next)]).await?).await?;
            if !page.text("kind").ends_with("List") {
                return Err(KubernetesError::unreachable("the response is not a list"));
            }
            page.list("items").iter().for_each(&mut *take);
            next = page.text("metadata.continue").to_owned();
            if next.is_empty() {
                return Ok(page.text("metadata.resourceVersion").to_owned());
            }
        }
        Err(KubernetesError::unreachable(format!("the list has more than {PAGES_MAX} pages")))
    }

    /// Passes each change after `version` to `take`, with whether the object still exists, until
    /// the server ends the watch.
    pub(crate) async fn watch(
        &self,
        of: Collection<'_>,
        version: &mut String,
        on_open: &mut (dyn FnMut() + Send),
        take: &(dyn Fn(&Value, bool) + Sync),
    ) -> Result<(), KubernetesError> {
        let seconds = WATCH_TIME.as_secs().to_string();
        let params = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", version),
            ("timeoutSeconds", &seconds),
        ];
        let (mut exchange, mut line) = (self.open(of, &params).await?, Vec::new());
        on_open();
        let (body, deadline) = (exchange.response.body_mut(), Instant::now() + WATCH_TIME * 3 / 2);
        while let Some(frame) =
            timeout_at(deadline, body.frame()).await.map_err(KubernetesError::unreachable)?
        {
            let bytes =
                frame.map_err(KubernetesError::unreachable)?.into_data().unwrap_or_default();
            for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if !line.ends_with(b"\n") && line.len() < RESPONSE_BYTES_MAX {
                    continue;
                }
                let event: Value = serde_json::from_slice(&std::mem::take(&mut line))
                    .map_err(KubernetesError::unreachable)?;
                let object = event.at("object");
                match event.text("type") {
                    "ADDED" | "MODIFIED" => take(object, true),
                    "DELETED" => take(object, false),
                    "BOOKMARK" => {}
                    _ => {
                        return Err(refusal(
                            object.number("code").try_into().unwrap_or(0),
                            object,
                            Duration::ZERO,
                        ));
                    }
                }
                object.text("metadata.resourceVersion").clone_into(version);
            }
        }
        Ok(())
    }

    async fn open(
        &self,
        of: Collection<'_>,
        params: &[(&str, &str)],
    ) -> Result<Exchange, KubernetesError> {
        let login = Login::of(&self.context, &mut *self.plugin_status.lock().await).await?;
        let result = self.send(of, &login, params).await;
        if result.is_err() {
            self.plugin_status.lock().await.take();
        }
        result
    }

    async fn send(
        &self,
        of: Collection<'_>,
        login: &Login,
        params: &[(&str, &str)],
    ) -> Result<Exchange, KubernetesError> {
        let cluster = &self.context.cluster;
        let tls = Credentials::trusting(&cluster.content("certificate-authority")?)
            .and_then(|it| it.with_pem_identity(&login.pem));
        let tls =
            tls.ok_or_else(|| KubernetesError::config("its CA, certificate or key is invalid"))?;
        let scope = if of.namespace.is_empty() {
            String::new()
        } else {
            format!("namespaces/{}/", encoded(of.namespace))
        };
        let query = query(
            &[params, &[("labelSelector", of.labels), ("fieldSelector", of.fields)]].concat(),
        );
        let server = cluster.fields.text("server").trim_end_matches('/');
        let server = if server.contains("://") { server } else { &format!("https://{server}") };
        let route = Route {
            server_name: cluster.fields.text("tls-server-name").to_owned(),
            ..Route::default()
        };
        let mut request =
            Request::get(format!("{server}/{}/{scope}{}?{query}", of.group, of.resource))
                .extension(route);
        if !login.token.is_empty() {
            request = request.header(AUTHORIZATION, format!("Bearer {}", login.token));
        }
        let (request, verifies) = (
            request.body(Full::default()).map_err(KubernetesError::config)?,
            cluster.fields.text("insecure-skip-tls-verify") != "true",
        );
        let opened = timeout(
            RESPONSE_TIME_MAX,
            outside::open(request, || tls.client_config(verifies).0.into()),
        )
        .await;
        let exchange =
            opened.map_err(KubernetesError::unreachable)?.map_err(KubernetesError::unreachable)?;
        let (status, pause) =
            (exchange.response.status(), outside::retry_after(exchange.response.headers()));
        if status.is_success() {
            return Ok(exchange);
        }
        Err(refusal(status.as_u16(), &read(exchange).await.unwrap_or_default(), pause))
    }
}

async fn read(Exchange { response, driver: _driver }: Exchange) -> Result<Value, KubernetesError> {
    let body = timeout(
        RESPONSE_TIME_MAX,
        Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect(),
    )
    .await;
    let body = body.map_err(KubernetesError::unreachable)?.map_err(KubernetesError::unreachable)?;
    serde_json::from_slice(&body.to_bytes()).map_err(KubernetesError::unreachable)
}

fn refusal(status: u16, body: &Value, retry_after: Duration) -> KubernetesError {
    KubernetesError::Refused { status, message: body.text("message").to_owned(), retry_after }
}
