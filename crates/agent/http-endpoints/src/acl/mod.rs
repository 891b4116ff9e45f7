//! `/v1/acl/`: tokens, policies, roles, auth methods and binding rules, and the endpoints that
//! explain permissions.
//!
//! Source: recordings acl/*; Consul 2.1 documentation, "ACL HTTP API".

pub mod insight;
pub mod login;
pub mod read;
pub mod templates;
pub mod write;

use std::sync::Arc;

use hyper::StatusCode;
use serde_json::{Value, json};
use tribune_api::acl as wire;
use tribune_api::decode::{Unknown, decode};
use tribune_api::time::{GoTime, ZERO_TIME};
use tribune_auth::agent_tokens::{TokenKind, new_id};
use tribune_auth::token_tasks;
use tribune_cluster::server_call::{CallOutcome, ReplicationStatus, ServerCall};
use tribune_cluster::{ClusterError, Read, Write};
use tribune_http_api::error::undecodable;
use tribune_http_api::{Api, Call, HttpError, json_body, options};
use tribune_http_server::Reply;
use tribune_http_server::body::{BODY_BYTES_FREE, too_large};
use tribune_http_server::reply::ErrorCause;
use tribune_state::acl::{AclCommand, AclKind, AclQuery, AclRow, AclTables};
use tribune_state::{Caller, Command, Outcome, Refusal, query};

/// The size limit of an ACL request body. It is large enough for a policy with thousands of rules.
const BODY_BYTES_MAX: usize = 512 << 10;

/// Creates the first management token.
pub async fn bootstrap(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // A caller can choose the secret of the bootstrap token, and may already be sending that secret
    // as the request's token. The token does not exist yet, so make the write anonymously.
    let write = Write {
        caller: Caller::Anonymous,
        ..options::write(&call, &api.config)?
    };
    let body = call.body.read(BODY_BYTES_FREE, too_large).await?;
    let sent: wire::Bootstrap = if body.is_empty() {
        wire::Bootstrap::default()
    } else {
        decode(&body, Unknown::Refuse).map_err(undecodable)?
    };
    let secret = if sent.bootstrap_secret.is_empty() {
        new_id().as_str().into()
    } else {
        sent.bootstrap_secret
    };
    // As in Consul, the response has the secret in the field `ID` as well as in `SecretID`.
    let secret_json = json!(secret);
    // If an operator has put a reset file on this server, apply it now to allow a new bootstrap.
    token_tasks::allow_bootstrap(&api.config, &*api.cluster).await;
    let command = AclCommand::Bootstrap {
        accessor: new_id(),
        secret,
    };
    let mut outcome = propose(&api, command.clone(), write.clone()).await;
    let is_forbidden = outcome
        .as_ref()
        .is_err_and(|error| error.status == StatusCode::FORBIDDEN);
    if !api.config.dev && is_forbidden {
        // An operator can allow a second bootstrap by putting a reset file in any server's data
        // directory. Servers look for that file periodically, so wait for their next check and try
        // once more.
        tokio::time::sleep(2 * token_tasks::REPORT_INTERVAL).await;
        outcome = propose(&api, command, write).await;
    }
    let token = written(outcome?);
    tracing::info!(client = %call.transfer.client, "created the first management token");
    Ok(Reply::json(
        &merged(json!({ "ID": secret_json }), token),
        api.layout(&call.params),
    ))
}

/// Reports how far this datacenter has copied the ACL rows of the primary datacenter.
pub async fn replication(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let status = match api
        .cluster
        .call(ServerCall::Replication, call.caller.clone())
        .await
    {
        Ok(CallOutcome::Replication(status)) => status,
        // An older server does not replicate ACLs.
        Ok(_) | Err(ClusterError::UnknownRequest) => ReplicationStatus::default(),
        Err(error) => return Err(error.into()),
    };
    let is_enabled = !status.primary.is_empty();
    let replication_type = if !is_enabled {
        ""
    } else if status.has_all_tokens {
        "tokens"
    } else {
        "policies"
    };
    let answer = json!({
        "Enabled": is_enabled,
        "Running": status.is_running(),
        "SourceDatacenter": status.primary,
        "ReplicationType": replication_type,
        "ReplicatedIndex": status.policy_index,
        "ReplicatedRoleIndex": status.role_index,
        "ReplicatedTokenIndex": status.token_index,
        "LastSuccess": time_json(status.last_success_ms),
        "LastError": time_json(status.last_error_ms),
        "LastErrorMessage": status.error,
    });
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

/// Converts a Unix time in milliseconds to JSON. 0 means "not yet", and becomes Go's zero time.
fn time_json(unix_ms: u64) -> Value {
    if unix_ms == 0 {
        json!(ZERO_TIME)
    } else {
        json!(GoTime::from_unix_ms(unix_ms))
    }
}

/// Replaces one of this agent's own tokens. The path names which one.
pub async fn set_agent_token(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = call.rest_text();
    let unknown = || HttpError::new(StatusCode::NOT_FOUND, format!("Token {name:?} is unknown"));
    let kind = TokenKind::parse(&name).ok_or_else(unknown)?;
    let sent: wire::AgentToken = json_body(call.body, BODY_BYTES_FREE).await?;
    let access = api.security.access.clone();
    api.long_work
        .run(async move { access.set(kind, sent.token) })
        .await??;
    tracing::info!(kind = name, "a token of this agent was replaced");
    Ok(Reply::done())
}

/// Writes an ACL command, and converts a refusal to an HTTP error.
async fn propose(api: &Api, command: AclCommand, write: Write) -> Result<Outcome, HttpError> {
    match api.cluster.propose(Command::Acl(command), write).await? {
        Outcome::Refused(refusal @ Refusal::Bootstrapped(_)) => {
            Err(HttpError::new(StatusCode::FORBIDDEN, refusal.to_string()))
        }
        // The cluster has not yet enabled the data format that this command needs. Enabling a
        // format requires a leader, so report a missing leader first.
        Outcome::Refused(Refusal::Level { .. }) if !api.cluster.contact().known_leader => {
            Err(ClusterError::NoLeader.into())
        }
        Outcome::Refused(Refusal::Level { .. }) => Err(HttpError::internal(
            "access control is not ready: the cluster is still starting, or a server runs an \
             older version",
        )),
        Outcome::Refused(refusal) => Err(refusal.into()),
        outcome => Ok(outcome),
    }
}

/// Converts the row that an ACL command has written to JSON. Returns `null` if the command wrote no
/// row.
fn written(outcome: Outcome) -> Value {
    if let Outcome::Acl(row) = outcome {
        Value::from(&*row)
    } else {
        Value::Null
    }
}

/// Adds the fields of the JSON object `second` to the JSON object `first`.
fn merged(mut first: Value, second: Value) -> Value {
    if let (Value::Object(first), Value::Object(second)) = (&mut first, second) {
        first.extend(second);
    }
    first
}

/// Reads the current ACL rows that match a query, leaving out expired tokens.
async fn rows(api: &Api, caller: &Caller, which: AclQuery) -> Result<Vec<AclRow>, HttpError> {
    let rows = api
        .cluster
        .read(query::acl(which), Read::of(caller))
        .await?;
    Ok(read::unexpired(&rows).cloned().collect())
}

/// Reads one ACL row by its id. An expired token counts as missing.
async fn find(
    api: &Api,
    caller: &Caller,
    kind: AclKind,
    id: &str,
) -> Result<Option<AclRow>, HttpError> {
    Ok(rows(api, caller, AclQuery::Get(kind, id.to_owned()))
        .await?
        .pop())
}

/// Reads all policies and roles, which are the rows that a token can link to.
async fn linked_rows(api: &Api, caller: &Caller) -> Result<AclTables, HttpError> {
    let mut tables = AclTables::default();
    for kind in [AclKind::Policy, AclKind::Role] {
        for row in rows(api, caller, AclQuery::List(kind)).await? {
            tables.put(Arc::new(row));
        }
    }
    Ok(tables)
}

/// Returns the id in the request's path. It must be a UUID, except for an auth method, whose id is
/// its name.
fn id_of(call: &Call, kind: AclKind) -> Result<String, HttpError> {
    let id = call.rest_or(&format!("Missing {} ID", kind.noun()))?;
    if kind == AclKind::Method || tribune_state::acl::is_uuid(&id) {
        return Ok(id);
    }
    let message = format!(
        "failed acl {} lookup: the ID is not a UUID of 36 characters",
        kind.noun()
    );
    Err(HttpError::rejected(message))
}

fn not_found(kind: AclKind) -> HttpError {
    match kind {
        AclKind::Token => {
            HttpError::new(StatusCode::FORBIDDEN, "token does not exist: ACL not found")
                .because(ErrorCause::MissingToken)
                .with_meta()
        }
        _ => HttpError::new(
            StatusCode::NOT_FOUND,
            format!("Requested {} does not exist: ACL not found", kind.noun()),
        ),
    }
}
