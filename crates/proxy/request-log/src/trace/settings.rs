//! The settings for where spans are sent, and which requests are sampled. The types that contain
//! headers do not implement `Debug`, since headers hold credentials.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use hyper::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;
use tribune_balancer_core::matcher::url::Url;
use tribune_client::tls::TlsFiles;

use crate::SetupError;

#[derive(Clone)]
pub struct TraceSettings {
    pub collector: Collector,
    pub sampling: Sampling,
    pub service_name: Option<String>,
    /// The OpenTelemetry resource attributes other than `service.name`. They describe the process
    /// that emits the spans.
    pub resource: Vec<(String, String)>,
}

/// A server that receives spans in the OpenTelemetry protocol (OTLP) over HTTP.
#[derive(Clone)]
pub struct Collector {
    /// The collector's URL. A user and password in it have been moved into `headers`.
    pub(super) url: Uri,
    pub(super) headers: HeaderMap,
    pub tls: TlsFiles,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampling {
    /// The fraction of requests that is recorded, from 0 to 1.
    pub ratio: f64,
    /// True if the sampling decision of a trusted caller overrides `ratio`.
    pub follows_parent: bool,
}

impl Collector {
    /// Creates a collector from a base URL. `/v1/traces` is appended to the path, unless the path
    /// already ends with it.
    ///
    /// # Errors
    /// Fails if `endpoint` is not an HTTP or HTTPS URL.
    pub fn at(endpoint: &str) -> Result<Collector, SetupError> {
        Url::of_server(endpoint).ok_or(SetupError::Endpoint)?;
        let query_start = endpoint.find('?').unwrap_or(endpoint.len());
        let (base, query) = endpoint.split_at(query_start);
        let base = base.trim_end_matches('/').trim_end_matches(TRACES_PATH);
        Collector::at_exactly(&format!("{base}{TRACES_PATH}{query}"))
    }

    /// Creates a collector from a complete URL, without appending a path.
    pub(super) fn at_exactly(url: &str) -> Result<Collector, SetupError> {
        Collector::parse(url).ok_or(SetupError::Endpoint)
    }

    /// Parses a collector's URL, and turns a `user:password` in it into an `Authorization` header.
    fn parse(url: &str) -> Option<Collector> {
        let url = Url::of_server(url)?;
        let mut headers = HeaderMap::new();
        if let Some(login) = url.login.filter(|login| !login.is_empty()) {
            let encoded = STANDARD.encode(percent_decode_str(login).collect::<Vec<u8>>());
            headers.insert(AUTHORIZATION, format!("Basic {encoded}").parse().ok()?);
        }
        let url_without_login = format!("{}://{}{}", url.scheme, url.host, url.target())
            .parse()
            .ok()?;
        Some(Collector {
            url: url_without_login,
            headers,
            tls: TlsFiles::default(),
        })
    }

    /// Sets a header for all requests to the collector.
    ///
    /// # Errors
    /// Fails if the name or the value is not valid in HTTP.
    pub fn set_header(&mut self, name: &str, value: &str) -> Result<(), SetupError> {
        let invalid = || SetupError::Header(name.to_owned());
        let name = HeaderName::try_from(name).map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        self.headers
            .try_insert(name, value)
            .map(drop)
            .map_err(|_| invalid())
    }
}

impl Sampling {
    /// Parses a sampling ratio. Returns `None` unless `text` is a number from 0 to 1.
    pub fn parse_ratio(text: &str) -> Option<f64> {
        text.parse()
            .ok()
            .filter(|ratio| (0.0..=1.0).contains(ratio))
    }
}

const TRACES_PATH: &str = "/v1/traces";
