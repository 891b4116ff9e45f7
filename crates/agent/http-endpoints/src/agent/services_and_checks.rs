//! `/v1/agent/`: this agent's own services and checks. Their rules are in the `agent-core` crate.
//!
//! The handlers that read come first. Those that write each build a `Request`, and pass it to
//! `apply_change`. The last ones report the health of a service as an HTTP status, for load
//! balancers.
//!
//! Invariant: nothing here needs the cluster, so an agent without a leader answers too.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderName};
use serde::{Serialize, Serializer};
use tokio::time::Instant;
use tribune_agent_core::{Request, TtlUpdate};
use tribune_api::agent::{
    AgentCheck, AgentService, AgentServiceHealth, CheckRegistration, CheckUpdate, ServiceDefinition,
};
use tribune_api::flags::parse_bool;
use tribune_api::health::{
    HealthCheck, STATUS_CRITICAL, STATUS_MAINTENANCE, STATUS_PASSING, STATUS_WARNING,
};
use tribune_api::messages;
use tribune_config::validation::ignored_shell;
use tribune_dns::names;
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::audit_lines::sessions::EndingSessions;
use tribune_http_api::convert::content_hash::content_hash;
use tribune_http_api::filter::{filter, filter_of_checks, matching};
use tribune_http_api::meta::mark_filtered;
use tribune_http_api::options::wait_time;
use tribune_http_api::{Api, Call, HttpError, access, convert, json_body, options};
use tribune_http_server::Reply;
use tribune_http_server::reply::{TYPE_PLAIN, TYPE_TEXT};
use tribune_local_services::Local;
use tribune_state::Caller;
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::catalog::{CheckRow, CheckStatus, ServiceRow, agent_service};
use tribune_state::filter::NODE_SERVICE;
use tribune_state::ids::ServiceId;
use tribune_state::session::EndCause;

use crate::mesh::proxy;

/// The size limit of a registration. A service with its checks takes a few KiB, but scripts and
/// proxy settings can make it much larger.
const BODY_BYTES_MAX: usize = 2 << 20;

const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");
pub const REASON: HeaderName = HeaderName::from_static("x-consul-reason");

/// Returns the agent's own services and checks. Fails if the call uses a namespace or partition.
fn local<'a>(api: &'a Api, call: &Call) -> Result<&'a Local, HttpError> {
    options::refuse_tenancy(call)?;
    api.local
        .as_ref()
        .ok_or_else(|| HttpError::not_yet("the agent's own services and checks"))
}

/// Refreshes the caller's cached permissions if the request has `consistent`, so that a change to
/// the token takes effect at once instead of after `acl.token_ttl`.
async fn renew_permissions_if_asked(api: &Api, call: &Call) {
    if call.params.has("consistent") {
        api.mesh().renew_permissions(&call.caller).await;
    }
}

pub async fn services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    renew_permissions_if_asked(&api, &call).await;
    let permissions = access::permissions(&api, &call.caller).await?;
    let services = local(&api, &call)?.services();
    let acl_filter = RowFilter::new(&permissions);
    let services = services
        .into_iter()
        .filter(|(_, row)| acl_filter.uses(Resource::Service, &row.service));
    let to_api = |row: &ServiceRow| agent_service(row, &api.config.node.datacenter);
    let rows = matching(filter(&call, &NODE_SERVICE)?, services, |(_, row)| {
        to_api(row)
    })?;
    let reply = Reply::json(
        &ById {
            rows,
            convert: to_api,
        },
        api.layout(&call.params),
    );
    Ok(mark_filtered(reply, acl_filter.is_filtered()))
}

pub async fn checks(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let permissions = access::permissions(&api, &call.caller).await?;
    let checks = local(&api, &call)?.checks();
    let acl_filter = RowFilter::new(&permissions);
    let checks = checks
        .into_iter()
        .filter(|(_, row)| acl_filter.uses_check(row));
    let rows = matching(filter_of_checks(&call)?, checks, |(_, row)| {
        convert::check(row)
    })?;
    let reply = Reply::json(
        &ById {
            rows,
            convert: convert::check,
        },
        api.layout(&call.params),
    );
    Ok(mark_filtered(reply, acl_filter.is_filtered()))
}

/// Serializes rows as a JSON object keyed by id. `convert` gets one row at a time, because
/// converting all of them first would take more memory than the JSON itself.
struct ById<R, F> {
    rows: Vec<(String, Arc<R>)>,
    convert: F,
}

impl<R, T: Serialize, F: Fn(&R) -> T> Serialize for ById<R, F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ById { rows, convert } = self;
        serializer.collect_map(rows.iter().map(|(id, row)| (id, convert(row))))
    }
}

/// Returns one local service. With the `hash` parameter, blocks until the service's content hash
/// differs from it.
pub async fn service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let id = call.rest_text();
    let limits = &api.config.limits;
    let deadline = Instant::now() + wait_time(&call.params, limits, limits.query_time_max)?;
    renew_permissions_if_asked(&api, &call).await;
    let mut changes = local.changed();
    loop {
        changes.mark_unchanged();
        let permissions = access::permissions(&api, &call.caller).await?;
        let found = local.service(&id);
        let found = found.ok_or_else(|| {
            HttpError::new(StatusCode::NOT_FOUND, messages::unknown_local_service(&id))
        })?;
        permissions.require(Resource::Service.read(&found.service))?;
        let mut response = agent_service(&found, &api.config.node.datacenter);
        // Merge the central proxy defaults into `response` now. The returned task is awaited only
        // below, and completes when those defaults may have changed.
        let defaults_change =
            proxy::add_defaults(&api, &call.caller, &permissions, &mut response).await;
        let hash = content_hash(&response);
        let is_unchanged = hash == call.params.get("hash");
        let permissions_change = Box::pin(access::permissions_change(
            api.clone(),
            call.caller.clone(),
            permissions,
        ));
        // A blocking query waits for a change of the agent's services. It must also wake up if the
        // caller's permissions or the central proxy defaults change, since they affect the
        // response.
        let other_change =
            async { drop(futures_util::future::select(permissions_change, defaults_change).await) };
        if is_unchanged {
            let has_changed = api
                .lifecycle
                .changed(deadline, &mut changes, other_change)
                .await;
            if has_changed {
                continue;
            }
        }
        let response = AgentService {
            content_hash: hash,
            ..response
        };
        let reply = Reply::json(&response, api.layout(&call.params));
        return Ok(reply.with_text(CONTENT_HASH, &response.content_hash));
    }
}

pub async fn register_service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let replace = matches!(
        call.params.find("replace-existing-checks"),
        Some("" | "true")
    );
    let mut definition: ServiceDefinition = json_body(call.body, BODY_BYTES_MAX).await?;
    call.notes.name("service", &definition.name);
    definition.token = catalog_token(&api, &call.caller, &definition.token)
        .expose()
        .to_owned();
    let name = definition.name.clone();
    let tags = definition.tags.clone();
    let mut warnings = tribune_mesh_rules::warnings::of_service(&definition);
    warnings.extend(ignored_shell::of_service(&definition));
    let definition = Box::new(definition);
    let request = Request::RegisterService {
        definition,
        replace_existing_checks: replace,
    };
    apply_change(&api, &call.caller, &call.notes, local, request).await?;
    names::warn_of_service(&name, &tags.unwrap_or_default());
    Ok(done_with_warnings(&name, &warnings))
}

/// Returns the response to a successful registration, with the warnings about its settings. The
/// warnings are logged too, because most clients do not show the headers of a response.
fn done_with_warnings(name: &str, warnings: &[String]) -> Reply {
    if warnings.is_empty() {
        return Reply::done();
    }
    let text = warnings.join("; ");
    tracing::warn!(name, "registered with a warning: {text}");
    access::with_warning(Reply::done(), &text)
}

/// Applies a change to the agent's services or checks, and returns an empty response.
async fn apply_change(
    api: &Api,
    caller: &Caller,
    notes: &AuditNotes,
    local: &Local,
    request: Request,
) -> Result<Reply, HttpError> {
    let permissions = access::permissions(api, caller).await?;
    // A session ends if a check that it depends on becomes critical or is removed. Registering can
    // do that too, because it may replace existing checks. Maintenance mode only adds or removes
    // its own check.
    let may_end_sessions = match &request {
        Request::UpdateTtl(update) => update.status == CheckStatus::Critical,
        Request::Maintain { .. } => false,
        _ => true,
    };
    // This request may invalidate sessions on this node, which can delete the KV keys that they
    // have locked. Track those keys for the audit log.
    let cause =
        || may_end_sessions.then(|| EndCause::Nodes(vec![api.config.node.name.as_str().into()]));
    let ending_sessions = EndingSessions::before(api, notes, caller, cause).await;
    let outcome = local.request_with(request, permissions).await;
    ending_sessions.name_keys(api).await;
    outcome?;
    Ok(Reply::done())
}

/// Chooses the ACL token with which the agent writes a registered service or check to the catalog:
/// normally the caller's.
///
/// If the request had no token, `caller` is the agent's default token, which may change later and
/// must not be stored. The result is then `in_body`, the registration's own `Token` field, which
/// may be empty.
fn catalog_token(api: &Api, caller: &Caller, in_body: &str) -> Caller {
    if *caller == api.security.access.default_token() {
        in_body.into()
    } else {
        caller.clone()
    }
}

pub async fn deregister_service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let id = call.rest_text().into();
    let request = Request::DeregisterService(id);
    apply_change(
        &api,
        &call.caller,
        &call.notes,
        local(&api, &call)?,
        request,
    )
    .await
}

pub async fn register_check(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let mut check: CheckRegistration = json_body(call.body, BODY_BYTES_MAX).await?;
    call.notes.name("check", &check.name);
    check.token = catalog_token(&api, &call.caller, &check.token)
        .expose()
        .to_owned();
    let name = check.name.clone();
    let warning = ignored_shell::of_check(&check);
    let request = Request::RegisterCheck(Box::new(check));
    apply_change(&api, &call.caller, &call.notes, local, request).await?;
    Ok(done_with_warnings(&name, warning.as_slice()))
}

pub async fn deregister_check(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let id = call.rest_text().into();
    let request = Request::DeregisterCheck(id);
    apply_change(
        &api,
        &call.caller,
        &call.notes,
        local(&api, &call)?,
        request,
    )
    .await
}

pub async fn pass(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    set_ttl_status(&api, &call, CheckStatus::Passing).await
}

pub async fn warn(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    set_ttl_status(&api, &call, CheckStatus::Warning).await
}

pub async fn fail(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    set_ttl_status(&api, &call, CheckStatus::Critical).await
}

async fn set_ttl_status(api: &Api, call: &Call, status: CheckStatus) -> Result<Reply, HttpError> {
    let check = call.rest_text().into();
    let output = call.params.get("note").to_owned();
    let request = Request::UpdateTtl(TtlUpdate {
        check,
        status,
        output,
    });
    apply_change(api, &call.caller, &call.notes, local(api, call)?, request).await
}

pub async fn update(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let check = call.rest_text().into();
    let CheckUpdate { status, output } = json_body(call.body, BODY_BYTES_MAX).await?;
    let status = status.as_str().into();
    let request = Request::UpdateTtl(TtlUpdate {
        check,
        status,
        output,
    });
    apply_change(&api, &call.caller, &call.notes, local, request).await
}

pub async fn maintain_node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    maintain(&api, local(&api, &call)?, &call, None).await
}

pub async fn maintain_service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let id = call.rest_or(messages::MISSING_SERVICE_ID)?;
    maintain(&api, local, &call, Some(id.into())).await
}

/// Turns maintenance mode on or off for `service`, or for the whole node if that is `None`.
async fn maintain(
    api: &Api,
    local: &Local,
    call: &Call,
    service: Option<ServiceId>,
) -> Result<Reply, HttpError> {
    let enable = enable(call)?;
    let reason = call.params.public("reason").to_owned();
    let token_in_body = "";
    let token = catalog_token(api, &call.caller, token_in_body);
    let request = Request::Maintain {
        service,
        enable,
        reason,
        token,
    };
    apply_change(api, &call.caller, &call.notes, local, request).await
}

/// Parses the required `enable` parameter of a maintenance or drain request.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/maintenance.txt.
pub fn enable(call: &Call) -> Result<bool, HttpError> {
    let text = call.params.find("enable");
    let text = text.ok_or_else(|| HttpError::bad(messages::MISSING_ENABLE))?;
    parse_bool(text).ok_or_else(|| HttpError::bad(format!("Invalid value for enable: {text:?}")))
}

/// The health of a service as an HTTP status, for load balancers.
pub async fn health_by_id(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let id = call.rest_text();
    let permissions = access::permissions(&api, &call.caller).await?;
    if let Some(service) = local.service(&id) {
        permissions.require(Resource::Service.read(&service.service))?;
        let checks = local.checks_by_service().concerning(&id);
        let found = instance_health(&api, &checks, &service);
        return Ok(health_reply(
            &api,
            &call,
            Ok(&found.aggregated_status),
            &found,
        ));
    }
    let aggregated_status = STATUS_CRITICAL.to_owned();
    let missing = AgentServiceHealth {
        aggregated_status,
        ..AgentServiceHealth::default()
    };
    Ok(health_reply(
        &api,
        &call,
        Err(format!("ServiceId {id} not found")),
        &missing,
    ))
}

/// Reports the health of all local instances of a service. The worst one determines the HTTP
/// status. Each instance repeats the node's checks, so the response can be much larger than the
/// registrations, and memory is reserved for it.
pub async fn health_by_name(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let local = local(&api, &call)?;
    let name = call.rest_text();
    let services = local
        .services_where(|service| service.service.as_str() == name)
        .into_iter();
    let local_checks = local.checks_by_service();
    let with_checks =
        services.map(|service| (local_checks.concerning(service.id.as_str()), service));
    let instances: Vec<(Vec<Arc<CheckRow>>, Arc<ServiceRow>)> = with_checks.collect();
    let checks = instances.iter().flat_map(|(checks, _)| checks);
    let bytes = checks
        .map(|check| check_bytes(&check.output, &check.notes))
        .sum();
    // `build_reply` takes `api` and `call`, so keep what is needed to run it.
    let outer_api = api.clone();
    let transfer = call.transfer.clone();
    let build_reply = async move {
        let found = instances
            .iter()
            .map(|(checks, service)| instance_health(&api, checks, service));
        let found: Vec<AgentServiceHealth> = found.collect();
        let states = found.iter().map(|health| health.aggregated_status.as_str());
        let worst = states.max_by_key(|status| severity(status));
        let worst = worst.ok_or_else(|| format!("ServiceName {name} Not Found"));
        Ok(health_reply(&api, &call, worst, &found))
    };
    outer_api.make_answer(&transfer, bytes, build_reply).await
}

/// Estimates the memory that one check takes in a response: once as a struct, and once as JSON.
pub fn check_bytes(output: &str, notes: &str) -> usize {
    const OTHER_FIELDS_BYTES: usize = 512;
    2 * (OTHER_FIELDS_BYTES + output.len() + notes.len())
}

fn instance_health(
    api: &Api,
    checks: &[Arc<CheckRow>],
    service: &ServiceRow,
) -> AgentServiceHealth {
    let worst = checks
        .iter()
        .map(|check| status_of(check))
        .max_by_key(|status| severity(status));
    AgentServiceHealth {
        aggregated_status: worst.unwrap_or(STATUS_PASSING).to_owned(),
        service: Some(agent_service(service, &api.config.node.datacenter)),
        checks: Some(
            checks
                .iter()
                .map(|check| AgentCheck::from(HealthCheck::from(&**check)))
                .collect(),
        ),
    }
}

/// Returns the status of a check, reporting a maintenance check as `maintenance`.
fn status_of(check: &CheckRow) -> &str {
    let id = check.id.as_str();
    if id == messages::NODE_MAINTENANCE_CHECK || id.starts_with(messages::SERVICE_MAINTENANCE_CHECK)
    {
        return STATUS_MAINTENANCE;
    }
    check.status.as_str()
}

/// Ranks a status, so that a worse one has a higher number. An unknown status counts as critical.
fn severity(status: &str) -> u8 {
    match status {
        STATUS_PASSING => 0,
        STATUS_WARNING => 1,
        STATUS_MAINTENANCE => 3,
        _ => 2,
    }
}

/// Maps the health status of a service to the HTTP status code that `/v1/agent/health/service/`
/// responds with.
///
/// Source: Consul 2.1 documentation, "Agent HTTP API".
fn status_code(status: &str) -> StatusCode {
    match status {
        STATUS_PASSING => StatusCode::OK,
        STATUS_WARNING => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Builds a health response. The status, or the message that the service was not found, goes into
/// the `X-Consul-Reason` header. It also replaces the JSON body if the client asks for plain text.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/service, random/agent1.
fn health_reply<T: Serialize>(
    api: &Api,
    call: &Call,
    status: Result<&str, String>,
    found: &T,
) -> Reply {
    // Use the same content types as Consul. It sends a health status as `text/plain`
    // (`TYPE_PLAIN`), but its "not found" message as `text/plain; charset=utf-8` (`TYPE_TEXT`).
    let (code, reason, text_type) = match &status {
        Ok(status) => (status_code(status), *status, TYPE_PLAIN),
        Err(missing) => (StatusCode::NOT_FOUND, missing.as_str(), TYPE_TEXT),
    };
    let accepts_text = call
        .headers
        .get(ACCEPT)
        .is_some_and(|accept| accept == "text/plain");
    let mut reply = if call.params.get("format") == "text" || accepts_text {
        Reply::bytes(code, text_type, reason.to_owned().into())
    } else {
        Reply::json(found, api.layout(&call.params))
    };
    reply.status = code;
    reply.with_text(REASON, reason)
}
