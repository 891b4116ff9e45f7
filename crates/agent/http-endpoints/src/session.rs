//! `/v1/session/`: creates, renews, lists and destroys sessions. Expiry is not handled here.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::{Map, Value};
use tribune_api::decode::parse::parse;
use tribune_api::decode::{DecodeError, Unknown, from_value};
use tribune_api::duration::GoDuration;
use tribune_api::messages;
use tribune_api::session::{SessionCreate as SessionRequest, SessionCreated};
use tribune_http_api::audit_lines::sessions::EndingSessions;
use tribune_http_api::error::undecodable;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, convert, options};
use tribune_http_server::Reply;
use tribune_http_server::body::too_large;
use tribune_http_server::encode::encode;
use tribune_operations::session::{begin, extend, parse_id, refused};
use tribune_state::catalog::SERF_HEALTH;
use tribune_state::session::{
    EndCause, LOCK_DELAY_NS_MAX, SessionCommand, SessionQuery, SessionRow,
};
use tribune_state::{Command, NodeName, Outcome, query};

/// The default check of a session.
const CHECK_DEFAULT: &str = SERF_HEALTH;
/// The limit of a request body: a session has a few names and lists of checks.
const BODY_BYTES_MAX: usize = 1 << 20;
/// A query result can cache several JSON representations of itself, numbered from 0. Sessions need
/// only one.
const VIEW: usize = 0;

pub async fn create(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    let layout = api.layout(&call.params);
    let body = call.body.read(BODY_BYTES_MAX, too_large).await?;
    let request = decode_request(&body, &api.config.node.name).map_err(undecodable)?;
    options::own_datacenter(&call.params, &api.config)?;
    let warning = lock_delay_warning(&request);
    let id = begin(&api, without_overridden_defaults(request), write).await?;
    call.notes.name("session", &id.to_string());
    let reply = Reply::json(&SessionCreated { id: id.to_string() }, layout);
    match warning {
        Some(warning) => Ok(access::with_warning(reply, &warning)),
        None => Ok(reply),
    }
}

/// Returns a warning if the request asks for a longer lock delay than servers allow.
fn lock_delay_warning(request: &SessionRequest) -> Option<String> {
    let delay = request.lock_delay?.0;
    let delay_max = GoDuration::from(Duration::from_nanos(LOCK_DELAY_NS_MAX));
    (delay > delay_max).then(|| format!("LockDelay is {delay}, but servers use {delay_max}"))
}

/// Decodes a request to create a session, and fills in defaults as Consul does: an absent field
/// gets its default, but an empty or `null` list of checks does not.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/session1, random/session5,
/// random/session7.
fn decode_request(body: &[u8], own_node: &str) -> Result<SessionRequest, DecodeError> {
    let mut value = if body.is_empty() {
        Value::Null
    } else {
        parse(body)?
    };
    if value.is_null() {
        value = Value::Object(Map::new());
    }
    if let Value::Object(fields) = &mut value {
        // A `Node` of `null` is treated as absent.
        fields.retain(|name, value| {
            let is_null_node = value.is_null() && name.eq_ignore_ascii_case("Node");
            !is_null_node
        });
        let checks = Value::from(vec![CHECK_DEFAULT]);
        let defaults = [
            ("Node", own_node.into()),
            ("Checks", checks.clone()),
            ("NodeChecks", checks),
        ];
        for (name, default) in defaults {
            if !fields.keys().any(|key| key.eq_ignore_ascii_case(name)) {
                fields.insert(name.to_owned(), default);
            }
        }
    }
    from_value(value, Unknown::Ignore)
}

/// Combines `Checks` and `NodeChecks`, the old and the new field in which a client lists a
/// session's health checks. A field that the client has omitted was filled with the default,
/// `serfHealth`, during decoding.
///
/// A client that knows only one of the fields must be able to override that default. So if either
/// list is empty, both are cleared. Likewise, `Checks` is cleared if it holds only `serfHealth`, so
/// that the default is not added to the client's own `NodeChecks`.
fn without_overridden_defaults(request: SessionRequest) -> SessionRequest {
    let is_checks_empty = request.checks.as_ref().is_none_or(Vec::is_empty);
    let is_node_checks_empty = request.node_checks.as_ref().is_none_or(Vec::is_empty);
    let checks = if is_node_checks_empty {
        None
    } else {
        request
            .checks
            .filter(|checks| checks.as_slice() != [CHECK_DEFAULT])
    };
    let node_checks = if is_checks_empty {
        Some(Vec::new())
    } else {
        request.node_checks
    };
    SessionRequest {
        checks,
        node_checks,
        ..request
    }
}

pub async fn destroy(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // Destroying a session releases or deletes the KV keys that it has locked, and the history of
    // those keys records who changed them. `write_of_keys` adds the client's address and `?reason=`
    // to the write for that record.
    let write = options::write_of_keys(&call, &api.config)?;
    let id = call.rest_or(messages::MISSING_SESSION)?;
    options::own_datacenter(&call.params, &api.config)?;
    // Consul answers success for an invalid id, as for an unknown one.
    if let Some(id) = parse_id(&id) {
        let command = Command::Session(SessionCommand::Destroy(id));
        // The audit log names the keys that are deleted together with the session.
        let cause = || Some(EndCause::Session(id));
        let ending = EndingSessions::before(&api, &call.notes, &call.caller, cause).await;
        let outcome = api.cluster.propose(command, write).await;
        ending.name_keys(&api).await;
        if let Outcome::Refused(refusal) = outcome? {
            return Err(refused(&refusal));
        }
    }
    Ok(Reply::json(&true, api.layout(&call.params)))
}

pub async fn renew(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::refuse_tenancy(&call)?;
    let id = call.rest_or(messages::MISSING_SESSION)?;
    options::own_datacenter(&call.params, &api.config)?;
    let missing = || HttpError::new(StatusCode::NOT_FOUND, messages::session_not_found(&id));
    let row = extend(&api, &id, &call.caller).await?.ok_or_else(missing)?;
    Ok(Reply::json(&sessions_of(&[row]), api.layout(&call.params)))
}

pub async fn info(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let id = call.rest_or(messages::MISSING_SESSION)?;
    let query = parse_id(&id).map_or(SessionQuery::None, SessionQuery::Info);
    list_of(&api, &call, &options, query).await
}

pub async fn of_node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let node = call.rest_or(messages::MISSING_NODE_NAME)?;
    list_of(
        &api,
        &call,
        &options,
        SessionQuery::Node(NodeName::from(node)),
    )
    .await
}

pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    list_of(&api, &call, &options, SessionQuery::List).await
}

async fn list_of(
    api: &Api,
    call: &Call,
    options: &Options,
    query: SessionQuery,
) -> Result<Reply, HttpError> {
    // Errors carry the query metadata headers too. Source: Consul's behaviour, as recorded in
    // transcripts/random/session2.
    let rows = api
        .read(query::sessions(query), options)
        .await
        .map_err(HttpError::with_meta)?;
    let meta = api.meta(rows.shared(), options);
    let layout = api.layout(&call.params);
    let reply = encode(rows.shared(), VIEW, layout, || sessions_of(&rows));
    Ok(meta.put(reply))
}

fn sessions_of(rows: &[Arc<SessionRow>]) -> Vec<tribune_api::session::Session> {
    rows.iter().map(|row| convert::session(row)).collect()
}
