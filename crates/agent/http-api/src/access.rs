//! Access control at the edge. Servers decide on replicated data, so most requests pass untouched.
//! This checks what the route table says of the agent's own data, refuses a hopeless request before
//! its long body is read, and adds the reason to each refusal.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use tribune_api::acl::REASON_HEADER;
use tribune_cluster::Consistency;
use tribune_http_server::Reply;
use tribune_http_server::mux::clean;
use tribune_http_server::params::Params;
use tribune_state::acl::{
    ANONYMOUS_ID, Access, Caller, Denial, MissingRight, Need, Resource, Rights, SECRET_BYTES_MAX,
    op_denials,
};
use tribune_state::catalog::CatalogTables;
use tribune_state::txn::{TxnOp, TxnOutcome};

use crate::route::{Action, EVENT_PATTERN, Permission, Route};
use crate::{Api, Call, HttpError};

/// A longer reason is cut: clients limit the size of headers.
const REASON_CHARS_MAX: usize = 512;
/// How often a stream, or a query that waits for the agent's own data, checks its permissions.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// These say only "Permission denied". Source: recording acl/denied.
const BRIEF: [&str; 4] = [
    EVENT_PATTERN,
    "/v1/health/connect/",
    "/v1/health/ingress/",
    "/v1/connect/intentions/exact",
];

/// The token of a request.
///
/// Source: recording acl/denied.
pub fn caller(params: &Params, headers: &HeaderMap) -> Caller {
    const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
    let header = |name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
    let mut words = header(AUTHORIZATION)
        .split(|byte| *byte == b' ')
        .filter(|word| !word.is_empty());
    let bearer = words
        .next()
        .filter(|scheme| scheme.eq_ignore_ascii_case(b"bearer"))
        .and(words.next());
    let places = [
        params.get("token").as_bytes(),
        header(TOKEN),
        bearer.unwrap_or_default(),
    ];
    let secret = places
        .into_iter()
        .find(|secret| !secret.is_empty())
        .unwrap_or_default();
    Caller::from(&*String::from_utf8_lossy(
        secret.get(..SECRET_BYTES_MAX).unwrap_or(secret),
    ))
}

/// The permissions of a caller on the agent's own data.
///
/// # Errors
/// If its token is unknown, or no server can say.
pub fn rights(
    api: &Api,
    caller: &Caller,
) -> impl Future<Output = Result<Rights, HttpError>> + Send {
    async move {
        match api
            .security
            .access
            .recovery_rights(caller, &api.config.node.name)
        {
            Some(rights) => Ok(rights),
            None => Ok(api
                .cluster
                .rights(caller.clone(), Consistency::Stale)
                .await?),
        }
    }
}

/// Returns once a caller has other permissions than these.
pub async fn rights_change(api: Arc<Api>, caller: Caller, before: Rights) {
    if before == Rights::All {
        return pending().await;
    }
    while rights(&api, &caller).await.as_ref() == Ok(&before) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

/// Returns once a caller may not read the agent's log and metrics.
pub async fn stream_denied(api: Arc<Api>, caller: Caller) {
    while let Ok(now) = rights(&api, &caller).await
        && now.allows(Resource::Agent.read(&api.config.node.name))
    {
        rights_change(api.clone(), caller.clone(), now).await;
    }
}

/// For a route of Tribune's own that does the same as this path of Consul's API.
///
/// # Errors
/// 403 if `block_endpoints` has that path, or one below it.
pub fn refuse_blocked(api: &Api, path: &str) -> Result<(), HttpError> {
    let overlaps = |ban: &&String| {
        path.starts_with(ban.as_str()) || path.ends_with('/') && ban.starts_with(path)
    };
    api.config
        .http
        .block_endpoints
        .iter()
        .find(overlaps)
        .map_or(Ok(()), |ban| {
            let text = format!(
                "http_config.block_endpoints contains {ban:?}, and this route does the same"
            );
            Err(HttpError::new(StatusCode::FORBIDDEN, text))
        })
}

/// Runs a handler while access control is on.
pub async fn run(
    api: &Arc<Api>,
    route: &Route,
    action: &Action,
    mut call: Call,
) -> Result<Reply, HttpError> {
    let has_token = !call.caller.is_anonymous();
    let is_read = call.method == Method::GET;
    if !has_token {
        call.caller = api.security.access.default_token();
    }
    if call.caller.is_anonymous() {
        note_anonymous(api, action.permission, &call);
    }
    let checked = match action.permission {
        Permission::Open => Ok(()),
        Permission::Rows(_) | Permission::Named(..) | Permission::Token if call.body.is_short() => {
            Ok(())
        }
        permission => Box::pin(check(api, permission, &call)).await,
    };
    let notes = call.notes.clone();
    let answer = match checked {
        Ok(()) => route.run(api, action, call).await,
        Err(error) => Err(error),
    };
    let Err(mut error) = answer else {
        return answer;
    };
    let Some(denial) = error.denial.take() else {
        return Err(error);
    };
    notes.denied();
    error.has_meta = is_read
        && !["/v1/kv/", "/v1/agent/"]
            .iter()
            .any(|path| route.pattern.starts_with(path));
    tracing::debug!(route = route.pattern, %denial, "access control refused a request");
    let Denial::Missing(missing) = denial else {
        // Source: recording random/acl4.
        let is_event = route.pattern == EVENT_PATTERN;
        return Err(HttpError {
            status: if is_event {
                StatusCode::INTERNAL_SERVER_ERROR
            } else {
                error.status
            },
            ..error
        });
    };
    if BRIEF.contains(&route.pattern) {
        error.text = Denial::ServersOnly.to_string().into();
    }
    if !has_token {
        return Err(error);
    }
    Ok(with_reason(error.into(), &missing))
}

/// Adds the reason to the reply for a transaction that a server has refused. That sends only texts,
/// so this finds the rule by the agent's copy of the permissions.
pub async fn with_txn_reason(
    api: &Api,
    caller: &Caller,
    ops: &[TxnOp],
    outcome: &TxnOutcome,
    reply: Reply,
) -> Reply {
    let has_token = !caller.is_anonymous() && *caller != api.security.access.default_token();
    let is_denied = outcome
        .errors
        .iter()
        .any(|(_, text)| text.starts_with("Permission denied"));
    if !has_token || !is_denied {
        return reply;
    }
    let Ok(rights) = rights(api, caller).await else {
        return reply;
    };
    let mut denials = op_denials(&CatalogTables::default(), &rights, ops).into_iter();
    match denials.find(|(number, why)| outcome.errors.contains(&(*number, why.to_string()))) {
        Some((_, Denial::Missing(missing))) => with_reason(reply, &missing),
        _ => reply,
    }
}

fn with_reason(reply: Reply, missing: &MissingRight) -> Reply {
    let reason = format!("needs {}; {}", missing.permission(), missing.reason);
    reply.with_text(HeaderName::from_static(REASON_HEADER), &ascii(&reason))
}

/// Says that a request has succeeded, but may not do what its sender wants.
pub fn with_warning(reply: Reply, text: &str) -> Reply {
    reply.with_text(HeaderName::from_static("x-tribune-warning"), &ascii(text))
}

fn ascii(text: &str) -> String {
    let shown = |sign: char| {
        if matches!(sign, ' '..='~') {
            sign.to_string()
        } else {
            format!("\\u{:04x}", u32::from(sign))
        }
    };
    text.chars().take(REASON_CHARS_MAX).map(shown).collect()
}

async fn check(api: &Api, permission: Permission, call: &Call) -> Result<(), HttpError> {
    let Err(denial) = decide(api, permission, call, &rights(api, &call.caller).await?) else {
        return Ok(());
    };
    // The right may be newer than what this agent knows.
    if api.cluster.contact().known_leader
        && let Ok(newest) = api
            .cluster
            .rights(call.caller.clone(), Consistency::Default)
            .await
    {
        return Ok(decide(api, permission, call, &newest)?);
    }
    Err(denial.into())
}

fn decide(api: &Api, permission: Permission, call: &Call, rights: &Rights) -> Result<(), Denial> {
    let key = clean(&call.rest);
    match permission {
        Permission::Needs(resource, access) => {
            rights.require(resource.need(access, &api.config.node.name))
        }
        // The handler refuses a path without a name.
        Permission::OfPath(resource, access) if !call.rest.is_empty() => {
            rights.require(resource.need(access, &call.rest_text()))
        }
        Permission::Named([Resource::Key], access) => {
            rights.require(Resource::Key.need(access, &*key))
        }
        Permission::Named(all @ [first, ..], access)
            if !all.iter().any(|kind| rights.allows_any(*kind, access)) =>
        {
            Err(rights.denial(first.need(access, "")))
        }
        _ => Ok(()),
    }
}

/// Notes who sends requests without a token, for the report before `deny`.
fn note_anonymous(api: &Api, permission: Permission, call: &Call) {
    let need = match permission {
        Permission::Open | Permission::Token | Permission::Named([], _) => return,
        Permission::Needs(resource, access) => resource.need(access, &api.config.node.name),
        // The path has the id of a session, and the rule needs the name of its node.
        Permission::Named([Resource::Session], access) => {
            Resource::Session.need(access, &api.config.node.name)
        }
        Permission::Rows(resource) => resource.need(Access::Read, &call.rest),
        Permission::OfPath(resource, access) | Permission::Named(&[resource, ..], access) => {
            resource.need(access, &call.rest)
        }
    };
    let need: Need<'_> = if need.name.is_empty() {
        need.and_below()
    } else {
        need
    };
    api.security
        .access
        .resolver
        .usage
        .count(ANONYMOUS_ID, Some(call.transfer.client), need);
}
