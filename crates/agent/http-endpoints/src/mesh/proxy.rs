//! What proxies get from their agent, and what they report to it. Consul has no such routes.
//!
//! A proxy keeps a request to `updates` open, which streams its configuration. It sends its state
//! and its traffic statistics to `report`, which decodes each report and passes it to `accept`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use hyper::header::HeaderValue;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tribune_agent_core::Request;
use tribune_api::agent::AgentService;
use tribune_api::json::recode;
use tribune_api::proxy::ConnectProxy;
use tribune_api::service::NodeService;
use tribune_base::task::{Task, boxed};
use tribune_cluster::{ClusterError, Signal};
use tribune_http_api::{Api, Call, HttpError, access, lookup};
use tribune_http_server::Reply;
use tribune_mesh_control::updater::{self, CurrentToken, ProxyRequest};
use tribune_mesh_model::stream::{FORMAT_WITH_QUESTIONS, HEARTBEAT_INTERVAL, Report};
use tribune_mesh_model::{EntryTables, ProxyKind, Registration};
use tribune_mesh_rules::proxy_plan;
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryQuery;
use tribune_state::mesh_traffic::CallReport;
use tribune_state::{Caller, Permissions, query};

use super::{DECODE_FAILED, body};

const JSON_LINES_TYPE: HeaderValue = HeaderValue::from_static("application/x-ndjson");
/// A proxy's registration is shown without the central defaults if no server answers in this time.
const DEFAULTS_WAIT_MAX: Duration = Duration::from_secs(2);
/// The version of the update format for a proxy that names none.
const FORMAT_DEFAULT: u32 = 1;
/// The first version of the update format in which a proxy confirms each configuration.
const FORMAT_WITH_CONFIRMATIONS: u32 = 3;

/// Streams configuration updates to a proxy, as one JSON object per line.
///
/// The parameter `id` selects a registered proxy, or `service` describes one as JSON. `format` is
/// the newest version of the update format that the proxy understands. `running` means that the
/// proxy is reconnecting.
pub async fn updates(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // This route sends the proxy its service's certificate and private key. So refuse the request
    // if the operator has blocked the usual route for certificates with `block_endpoints`.
    access::refuse_blocked(&api, "/v1/agent/connect/ca/leaf/")?;
    let format = call.params.get("format").parse().unwrap_or(FORMAT_DEFAULT);
    let uses_default_token = call.caller == api.security.access.default_token();
    let request = ProxyRequest {
        caller: call.caller,
        next_caller: uses_default_token.then(|| default_token(&api)),
        is_running: call.params.has("running"),
        confirms_plans: format >= FORMAT_WITH_CONFIRMATIONS,
        answers_questions: format >= FORMAT_WITH_QUESTIONS,
    };
    let updates = match call.params.find("service") {
        Some(json) => updater::of_described(api.mesh(), parse_sidecar(json)?, request).await?,
        None => {
            updater::of_registered(api.mesh(), call.params.get("id").to_owned(), request).await?
        }
    };
    let lines = stream::unfold(updates, move |mut updates| async move {
        let line = match timeout(HEARTBEAT_INTERVAL, updates.recv()).await {
            Ok(update) => update?.adapted_to(format).to_line(),
            // An empty line serves as a heartbeat.
            Err(_) => "\n".to_owned(),
        };
        Some((Bytes::from(line), updates))
    });
    Ok(Reply::streaming(JSON_LINES_TYPE, lines))
}

/// Returns a function that yields the agent's current default token, for a proxy that has no token
/// of its own.
pub fn default_token(api: &Api) -> CurrentToken {
    let access = api.security.access.clone();
    Arc::new(move || access.default_token())
}

/// Parses the JSON with which an unregistered sidecar describes itself.
fn parse_sidecar(json: &str) -> Result<Registration, HttpError> {
    let service = tribune_api::decode::decode::<NodeService>(
        json.as_bytes(),
        tribune_api::decode::Unknown::Ignore,
    );
    let proxy = service
        .ok()
        .and_then(|service| Registration::try_from(service).ok());
    let sidecar = proxy.filter(|proxy| proxy.kind == ProxyKind::Sidecar);
    sidecar.ok_or(HttpError::bad(
        "the parameter service is not a sidecar in JSON",
    ))
}

/// Lists the Envoy proxies and gRPC clients that get their configuration from this agent.
pub async fn xds_clients(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::json(
        &api.monitoring.xds.status(),
        api.layout(&call.params),
    ))
}

/// Handles the report that a proxy has sent as the body of the request.
pub async fn report(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let report = Report::deserialize(&body(&mut call, DECODE_FAILED).await?);
    let report = report.map_err(|error| HttpError::bad(error.to_string()))?;
    accept(api, call.caller, report).await?;
    Ok(Reply::done())
}

/// Handles a report from a proxy: records it on this agent, or forwards it to the leader.
///
/// # Errors
/// Fails if the caller may not report for the proxy's services, or if there is no leader.
pub fn accept(api: Arc<Api>, caller: Caller, report: Report) -> Task<Result<(), HttpError>> {
    boxed(async move {
        match report {
            Report::Listening(id) => {
                // The proxy's port has just opened, so run its health checks now.
                if let Some(local) = &api.local {
                    let permissions = access::permissions(&api, &caller).await?;
                    local
                        .request_with(Request::ProbeNow(id.into()), permissions)
                        .await?;
                }
            }
            // This report holds only the numbers of calls, without details such as latencies.
            // Forward them to the leader with `ReportTraffic`, the older signal for such numbers.
            // Despite its name, `Signal::ReportCalls` carries the detailed statistics of
            // `Report::Traffic`.
            Report::Calls(service, sources) => {
                api.cluster
                    .signal(Signal::ReportTraffic(service, sources), caller)
                    .await?;
            }
            Report::Traffic(statistics) => send_statistics(&api, caller, statistics).await?,
            Report::Applied(version) => {
                let no_fault = None;
                api.caches.mesh.roster.confirm(version, no_fault)
            }
            Report::AppliedInPart(version, fault) => {
                api.caches.mesh.roster.confirm(version, Some(&fault))
            }
            Report::Alive(version) => api.caches.mesh.roster.note_alive(version),
            Report::Outcomes(report) => {
                let datacenter = &api.config.node.datacenter;
                api.caches
                    .mesh
                    .record(&api.monitoring.outcomes, datacenter, *report);
            }
            Report::Answer(answer) => api.caches.mesh.questions.deliver(answer),
        }
        Ok(())
    })
}

/// Sends a proxy's call statistics, such as counts and latencies, to the leader. If a server is too
/// old to understand this report, falls back to an older format with only the numbers of calls.
async fn send_statistics(
    api: &Api,
    caller: Caller,
    mut calls: Box<CallReport>,
) -> Result<(), ClusterError> {
    // An empty name stands for this datacenter.
    for sent in &mut calls.sent {
        if sent
            .datacenter
            .eq_ignore_ascii_case(&api.config.node.datacenter)
        {
            sent.datacenter.clear();
        }
    }
    let counts_only = Signal::ReportTraffic(calls.service.clone(), calls.counts());
    match api
        .cluster
        .signal(Signal::ReportCalls(calls), caller.clone())
        .await
    {
        Err(ClusterError::UnknownRequest) => {
            api.cluster.signal(counts_only, caller).await.map(drop)
        }
        outcome => outcome.map(drop),
    }
}

/// Merges the central defaults from configuration entries into a proxy's registration. The returned
/// task completes when those defaults may have changed.
pub(crate) async fn add_defaults(
    api: &Api,
    caller: &Caller,
    permissions: &Permissions,
    service: &mut AgentService,
) -> Task {
    let is_proxy = !service.kind.is_empty();
    if !is_proxy || !api.config.security.has_central_service_config {
        return boxed(std::future::pending());
    }
    let proxy: ConnectProxy = recode(&service.proxy);
    let mut related_services = proxy_plan::related_services(&proxy);
    related_services.retain(|name| permissions.allows(Resource::Service.read(name)));
    let entries_query = query::entries(EntryQuery::Related {
        chains: related_services,
        destinations: Vec::new(),
    });
    let Ok(Ok(entries)) = timeout(
        DEFAULTS_WAIT_MAX,
        lookup::ask(api, caller, entries_query.clone()),
    )
    .await
    else {
        // The configuration entries with the proxy's defaults could not be read. The caller reads
        // them again when the returned task completes, so return a task that completes after a
        // pause.
        return boxed(sleep(DEFAULTS_WAIT_MAX));
    };
    if !entries.is_empty() {
        service.proxy = recode(&proxy_plan::with_defaults(
            &proxy,
            &EntryTables::of(&entries),
        ));
    }
    api.mesh()
        .change(caller, entries_query.query, entries.shared())
}
