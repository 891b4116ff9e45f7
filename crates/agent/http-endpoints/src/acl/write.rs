//! The HTTP endpoints that write tokens, policies, roles, auth methods and binding rules. Each of
//! these is stored as a *row* (`AclRow`). This module validates the fields that need a parser, such
//! as a policy's rules. The `state` crate validates the rest.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::acl as wire;
use tribune_api::decode::{Unknown, decode};
use tribune_auth::agent_tokens::new_id;
use tribune_auth::login::{Method, check_rule};
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::error::undecodable;
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_http_server::body::{RequestBody, too_large};
use tribune_http_server::params::Params;
use tribune_state::acl::{AclCommand, AclKind, AclQuery, AclRow, Details};
use tribune_state::{Caller, Outcome};

use super::{BODY_BYTES_MAX, find, id_of, not_found, propose, rows, written};

pub async fn create(api: Arc<Api>, call: Call, kind: AclKind) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    let mut row = decode_row(call.body, kind).await?;
    prepare_new_row(&mut row, kind)?;
    let command = AclCommand::Create(validate(&api, &call.caller, row).await?);
    let outcome = propose(&api, command, write).await?;
    Ok(audited_reply(&api, &call.notes, &call.params, outcome))
}

/// Refuses the fields that a client may not set in a new row. Generates the row's id and a token's
/// secret if they are missing.
fn prepare_new_row(row: &mut AclRow, kind: AclKind) -> Result<(), HttpError> {
    match &mut row.details {
        Details::Token(token) if !token.method.is_empty() => {
            return Err(HttpError::rejected(
                "AuthMethod field is disallowed outside of login",
            ));
        }
        Details::Token(token) if token.secret.is_empty() => token.secret = new_id().as_str().into(),
        _ => {}
    }
    // A client may choose a token's accessor id, and an auth method's id is the name that the
    // client has given it. Other rows get a generated id.
    let may_choose_id = matches!(row.details, Details::Token(_) | Details::Method(_));
    if row.id.is_empty() {
        row.id = new_id();
    } else if !may_choose_id {
        let message = format!("Cannot specify the ID when creating a new {}", kind.noun());
        return Err(HttpError::bad(message));
    }
    Ok(())
}

/// Handles a `PUT` by the rest of its path: `ID` updates a row, `ID/clone` clones a token, and an
/// empty rest creates a row.
pub async fn update(api: Arc<Api>, mut call: Call, kind: AclKind) -> Result<Reply, HttpError> {
    if let (AclKind::Token, Some(id)) = (kind, call.rest.strip_suffix(b"/clone")) {
        call.rest = id.to_vec();
        return clone_token(&api, call).await;
    }
    if call.rest.is_empty() {
        return create(api, call, kind).await;
    }
    let write = options::write(&call, &api.config)?;
    let id = id_of(&call, kind)?;
    let mut row = decode_row(call.body, kind).await?;
    if !row.id.is_empty() && row.id != id {
        let field = match kind {
            AclKind::Method => "AuthMethod Name".to_owned(),
            AclKind::Token => "Token Accessor ID".to_owned(),
            _ => format!("{kind:?} ID"),
        };
        return Err(HttpError::bad(format!(
            "{field} in URL and payload do not match"
        )));
    }
    if kind == AclKind::Method {
        row.name.clone_from(&id);
    }
    let command = AclCommand::Update(validate(&api, &call.caller, AclRow { id, ..row }).await?);
    let outcome = propose(&api, command, write).await?;
    Ok(audited_reply(&api, &call.notes, &call.params, outcome))
}

/// Creates a copy of a token, with a new id and a new secret.
async fn clone_token(api: &Api, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    let id = id_of(&call, AclKind::Token)?;
    let sent = decode_row(call.body, AclKind::Token).await?;
    let found = find(api, &call.caller, AclKind::Token, &id).await?;
    let mut row = found.ok_or_else(|| not_found(AclKind::Token))?;
    if !row.method().is_empty() {
        return Err(HttpError::rejected(
            "Cannot clone a token created from an auth method",
        ));
    }
    if let Details::Token(token) = &mut row.details {
        row.id = new_id();
        token.secret = new_id().as_str().into();
    }
    if !sent.description.is_empty() {
        row.description = sent.description;
    }
    let outcome = propose(api, AclCommand::Create(Box::new(row)), write).await?;
    Ok(audited_reply(api, &call.notes, &call.params, outcome))
}

pub async fn delete(api: Arc<Api>, call: Call, kind: AclKind) -> Result<Reply, HttpError> {
    let mut id = id_of(&call, kind)?;
    // Some clients identify the token to delete by its secret. If `id` is not an accessor id,
    // authenticate with it, and ask which token it belongs to.
    let may_be_secret =
        kind == AclKind::Token && matches!(find(&api, &call.caller, kind, &id).await, Ok(None));
    if may_be_secret
        && let Ok(tokens_with_secret) = rows(&api, &id.as_str().into(), AclQuery::OwnToken).await
    {
        id = tokens_with_secret
            .first()
            .map_or(id, |token| token.id.clone());
    }
    let command = AclCommand::Delete(kind, id.clone());
    let write = options::write(&call, &api.config)?;
    match propose(&api, command, write).await? {
        Outcome::Flag(was_deleted) if was_deleted => {
            call.notes.name(kind.noun(), &id);
            Ok(Reply::json(&true, api.layout(&call.params)))
        }
        _ => Err(HttpError::new(
            StatusCode::NOT_FOUND,
            format!("Cannot find {} to delete", kind.noun()),
        )),
    }
}

/// Replies with the written row, and records its id for the audit log. The id is taken from the
/// stored row, because an id that the client sent could be a secret.
fn audited_reply(api: &Api, notes: &AuditNotes, params: &Params, outcome: Outcome) -> Reply {
    if let Outcome::Acl(row) = &outcome {
        notes.name(
            row.kind().noun(),
            format!("{} {}", row.id, row.name).trim_end(),
        );
    }
    Reply::json(&written(outcome), api.layout(params))
}

async fn decode_row(body: RequestBody, kind: AclKind) -> Result<AclRow, HttpError> {
    let body = body.read(BODY_BYTES_MAX, too_large).await?;
    let unknown_fields = Unknown::Refuse;
    let body: &[u8] = if body.is_empty() { b"{}" } else { &body };
    let row = match kind {
        AclKind::Policy => decode::<wire::Policy>(body, unknown_fields).map(Into::into),
        AclKind::Role => decode::<wire::Role>(body, unknown_fields).map(Into::into),
        AclKind::Method => decode::<wire::AuthMethod>(body, unknown_fields).map(Into::into),
        AclKind::BindingRule => decode::<wire::BindingRule>(body, unknown_fields).map(Into::into),
        AclKind::Token => decode::<wire::Token>(body, unknown_fields).map(Into::into),
    };
    row.map_err(undecodable)
}

/// Parses the rules of a policy, the settings of an auth method, or the selector of a binding rule.
/// Returns the row with the compiled rules, and with the immutable fields of its stored version.
async fn validate(api: &Api, caller: &Caller, mut row: AclRow) -> Result<Box<AclRow>, HttpError> {
    tribune_config::acl_policy_parser::compile(&mut row)?;
    match &mut row.details {
        Details::Method(method) => {
            if let Some(Details::Method(old)) = find(api, caller, AclKind::Method, &row.id)
                .await?
                .map(|old| old.details)
            {
                keep_immutable(&mut method.kind, &old.kind, "Type field of an Auth Method")?;
            }
            if let Some(limit) = Method::of(&row).map_err(invalid)?.ignored_limit() {
                let message =
                    format!("Invalid Auth Method: Config.{limit} has no effect with this type");
                return Err(HttpError::rejected(message));
            }
        }
        Details::BindingRule(rule) => {
            if let Some(old) = find(api, caller, AclKind::BindingRule, &row.id).await? {
                keep_immutable(
                    &mut rule.method,
                    old.method(),
                    "AuthMethod field of an Binding Rule",
                )?;
            }
            let Some(method_row) = find(api, caller, AclKind::Method, &rule.method).await? else {
                let message = format!("cannot find auth method with name {:?}", rule.method);
                return Err(HttpError::rejected(message));
            };
            let method = Method::of(&method_row).map_err(invalid)?;
            check_rule(&method, rule).map_err(invalid)?;
        }
        Details::Policy(_) | Details::Role(_) | Details::Token(_) => {}
    }
    Ok(Box::new(row))
}

/// Consul answers an invalid auth method or binding rule with the status 500.
fn invalid(error: impl std::error::Error) -> HttpError {
    HttpError::rejected(error.to_string())
}

/// Carries an immutable field over from the stored row. Fails if the update gives it another value.
fn keep_immutable(new: &mut String, old: &str, field: &str) -> Result<(), HttpError> {
    if !new.is_empty() && new != old {
        return Err(HttpError::rejected(format!("the {field} is immutable")));
    }
    old.clone_into(new);
    Ok(())
}
