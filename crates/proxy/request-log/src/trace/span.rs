//! Converts the summary of a finished HTTP request to an OpenTelemetry span.
//!
//! Source: OpenTelemetry semantic conventions 1.30, "HTTP spans".

use std::time::Duration;

use hyper::Version;
use hyper::http::uri::Authority;

use super::otlp::{Attribute, KIND_CLIENT, KIND_SERVER, STATUS_ERROR, Span, Status};
use crate::query_redaction::redact;
use crate::record::{RequestHead, Summary, bytes_of, truncate};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SpanKind {
    #[default]
    Server,
    /// The span of a sidecar that forwards an outgoing call from its own application.
    Client,
}

#[derive(Default)]
struct Attributes(Vec<Attribute>);

/// Builds the span for a request. Returns `None` for a TCP connection or an unsampled request.
pub(super) fn of(summary: &Summary<'_>) -> Option<Span> {
    let request = summary.request?;
    let context = request
        .span
        .as_ref()
        .filter(|context| context.is_sampled())?;
    let standard_method = Some(request.method.as_str()).filter(|method| METHODS.contains(method));
    let mut attributes = Attributes::default();
    attributes.text("http.request.method", standard_method.unwrap_or("_OTHER"));
    if standard_method.is_none() {
        attributes.text("http.request.method_original", request.method.as_str());
    }
    attributes.add_request(summary, request);
    attributes.add_outcome(summary);
    let error_type = error_type(summary);
    attributes.text("error.type", error_type.as_deref().unwrap_or_default());
    let nanoseconds = |time: Duration| time.as_nanos().try_into().unwrap_or(u64::MAX);
    Some(Span {
        trace_id: context.trace_id.to_be_bytes().into(),
        span_id: context.span_id.to_be_bytes().into(),
        trace_state: context.state.clone(),
        parent_span_id: context
            .parent_id
            .map(|id| id.to_be_bytes().into())
            .unwrap_or_default(),
        name: standard_method.unwrap_or("HTTP").to_owned(),
        kind: if summary.labels.kind == SpanKind::Server {
            KIND_SERVER
        } else {
            KIND_CLIENT
        },
        start_ns: nanoseconds(summary.end.saturating_sub(summary.duration)),
        end_ns: nanoseconds(summary.end),
        attributes: attributes.0,
        status: error_type.map(|_| Status {
            message: summary.problem.into(),
            code: STATUS_ERROR,
        }),
        flags: context.flags.into(),
    })
}

/// Returns the span's `error.type`, or `None` if the request did not fail. A status from 400 to 499
/// counts as an error only in a client span.
fn error_type(summary: &Summary<'_>) -> Option<String> {
    let (status, _) = summary.response?;
    let code = status.as_u16();
    let is_client_span = summary.labels.kind == SpanKind::Client;
    if code >= 500 || (code >= 400 && is_client_span) {
        return Some(status.as_str().to_owned());
    }
    // `summary.problem` holds the proxy's error message, if anything went wrong. If there is such a
    // message although the status is below 400, the instance's response was cut short.
    let has_tried_instance = !summary.instance.is_empty();
    if code < 400 && has_tried_instance && !summary.problem.is_empty() {
        return Some("incomplete_response".to_owned());
    }
    None
}

impl Attributes {
    fn add_request(&mut self, summary: &Summary<'_>, request: &RequestHead) {
        let (scheme, usual_port) = if summary.client.is_tls {
            ("https", 443)
        } else {
            ("http", 80)
        };
        let authority = Authority::try_from(bytes_of(&request.host)).ok();
        let port = authority
            .as_ref()
            .and_then(Authority::port_u16)
            .unwrap_or(usual_port);
        let host = authority.as_ref().map_or("", Authority::host);
        self.text("server.address", host.trim_matches(['[', ']']));
        self.number("server.port", port.into());
        let mut redacted = Vec::new();
        redact(truncate(request.target().as_bytes()), &mut |piece| {
            redacted.extend_from_slice(piece)
        });
        let target = String::from_utf8_lossy(&redacted);
        match summary.labels.kind {
            SpanKind::Server => {
                let (path, query) = target.split_once('?').unwrap_or((&target, ""));
                self.text("url.scheme", scheme);
                self.text("url.path", path);
                self.text("url.query", query);
                self.text(
                    "client.address",
                    summary.client.address.to_canonical().to_string(),
                );
            }
            SpanKind::Client => {
                self.text("url.full", format!("{scheme}://{host}:{port}{target}"));
                self.text("peer.service", summary.labels.service);
            }
        }
        let version = match request.version {
            Version::HTTP_10 => "1.0",
            Version::HTTP_2 => "2",
            _ => "1.1",
        };
        self.text("network.protocol.version", version);
        self.text("user_agent.original", bytes_of(&request.user_agent));
        self.text("tribune.request_id", bytes_of(&request.id));
    }

    fn add_outcome(&mut self, summary: &Summary<'_>) {
        if let Some((status, _)) = summary.response {
            self.number("http.response.status_code", status.as_u16().into());
        }
        self.number("http.request.body.size", summary.received_bytes);
        self.number("http.response.body.size", summary.sent_bytes);
        self.text("tribune.route", summary.labels.route);
        self.text("tribune.service", summary.labels.service);
        self.text("tribune.source", summary.labels.source);
        self.text("tribune.instance", summary.instance);
    }

    /// Adds a string attribute, unless its value is empty.
    fn text(&mut self, key: &str, text: impl AsRef<[u8]>) {
        let text = String::from_utf8_lossy(truncate(text.as_ref()));
        if !text.is_empty() {
            self.0.push(Attribute::text(key, text.into_owned()));
        }
    }

    fn number(&mut self, key: &str, number: u64) {
        self.0.push(Attribute::number(key, number));
    }
}

/// The methods that a span may name. Any other is reported as `_OTHER`.
const METHODS: [&str; 9] = [
    "GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE",
];
