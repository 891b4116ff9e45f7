//! Records a tracing span for each HTTP request. The code wraps a connection's session, so a proxy
//! without tracing runs none of it.

use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::Instance;
use tribune_balancer::proxy::router::{Choice, Exchange, Session};
use tribune_balancer::proxy::{Failure, Refusal};
use tribune_client::outside::variable;
use tribune_mesh_model::plan::Role;
use tribune_request_log::{
    Client, Collector, Labels, Record, Recorder, SetupError, SpanKind, TraceSettings, Tracer,
    traces_of_environment,
};

pub(crate) struct TracedSession {
    pub inner: Rc<dyn Session>,
    pub recorder: Arc<Recorder>,
    pub role: Role,
    pub client: IpAddr,
    pub service: String,
    /// The service in the client's certificate; empty without one.
    pub caller: String,
}

struct TracedExchange {
    inner: Rc<dyn Exchange>,
    session: Rc<TracedSession>,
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
    traces_of_environment(lookup, None).inspect_err(warn).ok()?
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

pub(crate) fn start(mut settings: TraceSettings, proxy: &str) -> Option<Arc<Recorder>> {
    let instance = "service.instance.id";
    if settings.resource.iter().all(|(key, _)| key != instance) {
        settings
            .resource
            .push((instance.to_owned(), proxy.to_owned()));
    }
    let tracer = Tracer::start(settings, proxy).inspect_err(warn).ok()?;
    Some(Arc::new(Recorder {
        tracer: Some(tracer),
        ..Recorder::default()
    }))
}

/// Checks and scrapes of metrics are not part of any trace.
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
            source: &self.caller,
        });
    }
}

impl Session for TracedSession {
    fn is_http(&self) -> bool {
        self.inner.is_http()
    }

    fn names_client(&self) -> bool {
        self.inner.names_client()
    }

    fn route(
        self: Rc<Self>,
        mut request: Option<&mut Parts>,
        origin: IpAddr,
    ) -> Result<Choice, Refusal> {
        let client = Client {
            address: origin,
            // At an ingress gateway, a peer is trusted only if it has reported another client as
            // the origin, which only a trusted proxy can do.
            is_trusted: !self.role.is_ingress() || origin != self.client,
            is_tls: matches!(self.role, Role::Inbound | Role::TlsIngress),
        };
        let record = Record::begin(self.recorder.clone(), client, request.as_deref_mut());
        let choice = self
            .inner
            .clone()
            .route(request, origin)
            .inspect_err(|refusal| {
                record.answer(refusal.status, &mut HeaderMap::new(), refusal.text());
                self.end(&record);
            })?;
        let exchange = Rc::new(TracedExchange {
            inner: choice.exchange,
            session: self,
            record,
        });
        Ok(Choice { exchange, ..choice })
    }

    fn revoked(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        self.inner.revoked()
    }
}

#[deny(clippy::missing_trait_methods)]
impl Exchange for TracedExchange {
    fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str) {
        self.inner.answer(status, headers, problem);
        self.record.answer(status, headers, problem);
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
