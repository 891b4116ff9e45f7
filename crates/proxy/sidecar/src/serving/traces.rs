//! Records a tracing span for each HTTP request that passes through a mesh proxy.
//!
//! `TracedSession` wraps the handler of a connection, and `TracedExchange` wraps the observer of
//! one forwarded request. A proxy without tracing uses neither wrapper, so it runs none of this
//! code.

use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::Instance;
use tribune_balancer::proxy::Failure;
use tribune_balancer::proxy::router::{
    BodyEncoder, ClientAddress, Decision, Dispatch, Exchange, Handler, MaybePending, ProxyMode,
};
use tribune_client::outside::variable;
use tribune_mesh_model::plan::Role;
use tribune_request_log::{
    Client, Collector, Labels, Record, Recorder, SetupError, SpanKind, TraceSettings, Tracer,
    traces_of_environment,
};

use crate::serving::session::Connection;

/// Handles the requests of one connection like `inner`, and begins a span for each of them.
pub(crate) struct TracedSession {
    pub inner: Rc<Connection>,
    pub recorder: Arc<Recorder>,
    pub role: Role,
    pub client: IpAddr,
    pub service: String,
}

/// Reports a request's progress both to `inner` and to its span, which ends when this is dropped.
struct TracedExchange {
    inner: Rc<dyn Exchange>,
    session: Rc<TracedSession>,
    /// Collects the data of the request's span.
    record: Record,
}

/// Returns the trace settings for sidecars inside an agent. `OTEL_SERVICE_NAME` is ignored, because
/// these sidecars belong to different services.
pub fn of_agent() -> Option<TraceSettings> {
    let settings = of_environment(&variable)?;
    Some(TraceSettings {
        service_name: None,
        ..settings
    })
}

/// Reads the trace settings from the `OTEL_` environment variables. These may be meant for the
/// application, so they apply only if `TRIBUNE_PROXY_TRACES` is true, and an invalid one causes a
/// warning instead of stopping the proxy.
pub fn of_environment(lookup: &dyn Fn(&str) -> Option<String>) -> Option<TraceSettings> {
    let flag = lookup("TRIBUNE_PROXY_TRACES")?;
    if !flag.trim().eq_ignore_ascii_case("true") {
        return None;
    }
    let explicit_collector = None;
    traces_of_environment(lookup, explicit_collector)
        .inspect_err(warn)
        .ok()?
}

/// Returns the settings for sending spans to `endpoint`. All other settings come from the
/// environment.
///
/// # Errors
/// Fails if the endpoint or an environment variable is invalid.
pub fn of_endpoint(
    endpoint: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<TraceSettings>, SetupError> {
    traces_of_environment(lookup, Some(Collector::at(endpoint)?))
}

/// Starts to export the spans of the proxy with the id `proxy`. If that fails, logs a warning and
/// returns `None`.
pub(crate) fn start(mut settings: TraceSettings, proxy: &str) -> Option<Arc<Recorder>> {
    let instance_key = "service.instance.id";
    let has_instance_id = settings.resource.iter().any(|(key, _)| key == instance_key);
    if !has_instance_id {
        settings
            .resource
            .push((instance_key.to_owned(), proxy.to_owned()));
    }
    let tracer = Tracer::start(settings, proxy).inspect_err(warn).ok()?;
    Some(Arc::new(Recorder {
        tracer: Some(tracer),
        ..Recorder::default()
    }))
}

/// True if a listener with this role records spans. Health checks and scrapes of metrics do not.
pub(crate) fn is_traced(role: Role) -> bool {
    matches!(role, Role::Inbound | Role::Upstream) || role.is_ingress()
}

fn warn(error: &SetupError) {
    tracing::warn!(%error, "the proxy sends no spans");
}

impl TracedSession {
    fn end(&self, record: &Record) {
        let kind = if self.role == Role::Upstream {
            SpanKind::Client
        } else {
            SpanKind::Server
        };
        record.end(Labels {
            kind,
            route: "",
            service: &self.service,
            source: &self.inner.caller,
        });
    }

    /// Ends the span of a request that gets its response from the proxy itself.
    fn end_unforwarded(&self, record: &Record, status: StatusCode, problem: &str) {
        // `record.answer` takes the response's headers only in order to add a request id to them. A
        // mesh proxy assigns no request ids, so an empty header map is enough.
        record.answer(status, &mut HeaderMap::new(), problem);
        self.end(record);
    }
}

impl Handler for TracedSession {
    fn mode(&self) -> ProxyMode {
        self.inner.mode()
    }

    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        address: ClientAddress<'_>,
        dispatch: Dispatch<'a>,
    ) -> MaybePending<'a> {
        let origin = address.resolve(&head.headers);
        // Only a trusted front proxy can report a client address other than its own.
        let is_via_trusted_proxy = origin != self.client;
        let client = Client {
            address: origin,
            // Only a trusted peer may dictate whether the request is traced. A sidecar trusts all
            // of its peers, but an ingress gateway faces the public, and trusts only a configured
            // front proxy.
            is_trusted: !self.role.is_ingress() || is_via_trusted_proxy,
            is_tls: matches!(self.role, Role::Inbound | Role::TlsIngress),
        };
        let record = Record::begin(self.recorder.clone(), client, Some(&mut *head));
        let mut decision = self.inner.clone().route_request(head, origin, dispatch);
        match &mut decision {
            Ok(Decision::Forward(forward)) => {
                // Each forwarded request has an exchange that observes its progress. Wrap it, so
                // that the span ends when the request does.
                if let Some(inner) = forward.exchange.take() {
                    forward.exchange = Some(Rc::new(TracedExchange {
                        inner,
                        session: self,
                        record,
                    }));
                }
            }
            Ok(Decision::Respond(reply)) => {
                let no_problem = "";
                self.end_unforwarded(&record, reply.status(), no_problem);
            }
            Err(refusal) => self.end_unforwarded(&record, refusal.status, refusal.text()),
        }
        MaybePending::Ready(decision)
    }

    fn revoked(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        self.inner.clone().until_revoked()
    }
}

#[deny(clippy::missing_trait_methods)]
impl Exchange for TracedExchange {
    fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str) {
        self.inner.answer(status, headers, problem);
        self.record.answer(status, headers, problem);
    }

    fn encoder(
        &self,
        status: StatusCode,
        headers: &mut HeaderMap,
        body_bytes: Option<u64>,
    ) -> Option<Box<dyn BodyEncoder>> {
        self.inner.encoder(status, headers, body_bytes)
    }

    fn fail(&self, failure: Failure) {
        self.inner.fail(failure);
        self.record.fail();
    }

    fn note_departure(&self, since_upload: Option<Duration>) {
        self.inner.note_departure(since_upload);
    }

    fn note_trailers(&self, trailers: &HeaderMap) {
        self.inner.note_trailers(trailers);
    }

    fn note_instance(&self, instance: &Instance) {
        self.inner.note_instance(instance);
        self.record.note_instance(&instance.address);
    }

    fn note_received(&self, bytes: usize) {
        self.inner.note_received(bytes);
        self.record.note_received(bytes);
    }

    fn note_sent(&self, bytes: usize) {
        self.inner.note_sent(bytes);
        self.record.note_sent(bytes);
    }

    fn note_acceptance(&self, is_accepted: bool) {
        self.inner.note_acceptance(is_accepted);
    }

    fn poll_revoked(&self, context: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_revoked(context)
    }
}

impl Drop for TracedExchange {
    fn drop(&mut self) {
        self.session.end(&self.record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_of_an_application_do_not_turn_traces_on() {
        let is_on = |flag: Option<&str>| {
            let lookup = |name: &str| match name {
                "OTEL_EXPORTER_OTLP_ENDPOINT" => Some("http://127.0.0.1:4317".to_owned()),
                "TRIBUNE_PROXY_TRACES" => flag.map(str::to_owned),
                _ => None,
            };
            of_environment(&lookup).is_some()
        };
        assert_eq!(
            [None, Some("false"), Some("true")].map(is_on),
            [false, false, true]
        );
    }
}
