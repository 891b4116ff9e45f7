//! One request to a cloud or to its metadata service, repeated while the cloud throttles it.
//!
//! Source: Amazon EC2 Developer Guide on request throttling; "Compute Engine rate quotas".

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request, Response};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tribune_client::outside::{self, Limits, Route, query};
use tribune_client::tls::Credentials;
use tribune_mesh::Fields;

use crate::error::CloudError;

/// A page of 1,000 machines has about 10 MB.
const LIMITS: Limits = Limits { time: Duration::from_secs(60), bytes: 64 << 20 };
/// Outside a cloud, nothing answers at the metadata address.
const METADATA_TIME_MAX: Duration = Duration::from_secs(10);
/// After these pauses, the search fails and starts again later.
const THROTTLE_PAUSES_MS: [u64; 4] = [500, 1000, 2000, 4000];
/// A shorter string is no credential, and hiding it would garble a message.
const SECRET_BYTES_MIN: usize = 6;
pub(crate) const PAGES_MAX: usize = 1000;
pub(crate) const FORM: &str = "application/x-www-form-urlencoded";

#[derive(Default)]
pub(crate) struct Call {
    /// For errors, such as "list the instances".
    pub action: &'static str,
    /// What the cloud calls the permission for it, if it needs one.
    pub permission: &'static str,
    pub method: Method,
    pub url: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
    /// A metadata service is never reached through a proxy.
    pub is_metadata: bool,
    /// Clouds quote parts of a request in their errors.
    pub secrets: Vec<String>,
}

impl Call {
    pub fn metadata(
        action: &'static str,
        url: String,
        (name, value): (&'static str, &str),
    ) -> Call {
        let headers = Vec::from_iter((!value.is_empty()).then(|| (name, value.to_owned())));
        Call { action, url, headers, is_metadata: true, ..Call::default() }
    }

    /// A form with one secret among its fields.
    pub fn login(url: String, fields: &[(&str, &str)], secret: &str) -> Call {
        let (headers, secrets) = (vec![("content-type", FORM.to_owned())], vec![secret.to_owned()]);
        Call {
            action: "log in",
            method: Method::POST,
            url,
            headers,
            body: query(fields),
            secrets,
            ..Call::default()
        }
    }

    pub fn list(permission: &'static str, url: String, token: &str) -> Call {
        let (headers, secrets) =
            (vec![("authorization", format!("Bearer {token}"))], vec![token.to_owned()]);
        Call { action: "list the machines", permission, url, headers, secrets, ..Call::default() }
    }

    pub fn text(&self) -> Pin<Box<dyn Future<Output = Result<String, CloudError>> + Send + '_>> {
        Box::pin(async move {
            let mut pauses = THROTTLE_PAUSES_MS.into_iter().map(Duration::from_millis);
            loop {
                match (self.judge(&self.send().await?), pauses.next()) {
                    (Err(CloudError::Throttled { retry_after, .. }), Some(pause)) => {
                        sleep(pause.max(retry_after)).await
                    }
                    (result, _) => return result,
                }
            }
        })
    }

    pub async fn json(&self) -> Result<Value, CloudError> {
        self.text().await?.parse().map_err(|_| self.failed("the response is not JSON"))
    }

    /// The result of an OAuth 2.0 token request.
    pub async fn access_token(&self) -> Result<String, CloudError> {
        let token = self.json().await?.at("access_token").as_str().map(str::to_owned);
        token.ok_or_else(|| self.failed("the response contains no access token"))
    }

    pub fn failed(&self, why: impl ToString) -> CloudError {
        CloudError::Failed { action: self.action, why: why.to_string() }
    }

    async fn send(&self) -> Result<Response<Bytes>, CloudError> {
        let route = Route { skips_proxy: self.is_metadata, ..Route::default() };
        let request = Request::builder().method(&self.method).uri(&self.url).extension(route);
        let request =
            self.headers.iter().fold(request, |it, (name, value)| it.header(*name, value));
        let request = request.body(self.body.clone().into()).map_err(|why| self.failed(why))?;
        let time_max = if self.is_metadata { METADATA_TIME_MAX } else { LIMITS.time };
        let sent = timeout(time_max, outside::send(request, &Credentials::default(), LIMITS)).await;
        sent.map_err(|_| self.failed(format!("no answer within {time_max:?}")))?
            .map_err(|why| self.failed(why))
    }

    fn judge(&self, response: &Response<Bytes>) -> Result<String, CloudError> {
        let (status, body) = (response.status().as_u16(), String::from_utf8_lossy(response.body()));
        if response.status().is_success() {
            return Ok(body.into_owned());
        }
        let secrets = self.secrets.iter().filter(|it| it.len() >= SECRET_BYTES_MIN);
        let why = format!(
            "status {status} {:.400}",
            secrets.fold(reason(&body), |text, it| text.replace(it, "hidden"))
        );
        let says = |words: &[&str]| words.iter().any(|it| body.contains(it));
        Err(
            if [429, 503].contains(&status)
                || says(&["RequestLimitExceeded", "Throttling", "ateLimitExceeded"])
            {
                CloudError::Throttled { why, retry_after: outside::retry_after(response.headers()) }
            } else if !self.permission.is_empty()
                && ([401, 403].contains(&status) || says(&["AccessDenied", "Unauthorized"]))
            {
                CloudError::Denied { permission: self.permission, why }
            } else {
                self.failed(why)
            },
        )
    }
}

/// The code and the first line of the message in an error of any of the clouds.
fn reason(body: &str) -> String {
    let json: Value = body.parse().unwrap_or_default();
    let fields = [
        "error",
        "error.code",
        "__type",
        "error.message",
        "error_description",
        "message",
        "Message",
    ];
    let parts = [
        &["Code", "Message"].map(|it| xml_text(body, it))[..],
        &fields.map(|it| json.text(it).to_owned()),
    ]
    .concat();
    Vec::from_iter(parts.iter().filter_map(|it| it.lines().next())).join(": ")
}

/// The text of the first element with this name; empty without one.
pub(crate) fn xml_text(xml: &str, name: &str) -> String {
    let Ok(document) = roxmltree::Document::parse(xml.trim_start()) else { return String::new() };
    document
        .descendants()
        .find(|it| it.has_tag_name(name))
        .and_then(|it| it.text())
        .unwrap_or("")
        .to_owned()
}

/// An endpoint as people write it, with a scheme and without a last slash.
pub(crate) fn base_url(endpoint: &str) -> String {
    format!(
        "{}{}",
        if endpoint.contains("://") { "" } else { "https://" },
        endpoint.trim_end_matches('/')
    )
}

pub(crate) fn too_many_pages() -> CloudError {
    CloudError::settings(format!("the list has more than {PAGES_MAX} pages: narrow the search"))
}

pub(crate) fn read_file(path: &str) -> Result<String, CloudError> {
    outside::read_text(path.as_ref()).map(|it| it.trim().to_owned()).map_err(CloudError::settings)
}
