//! Login and logout. A server checks the credential: see `tribune_auth::login`.

use std::sync::Arc;

use hyper::StatusCode;
use serde_json::{Value, json};
use tribune_api::acl as wire;
use tribune_cluster::login::{Login, LoginOutcome, LoginStep};
use tribune_http_api::{Api, Call, HttpError, json_body, lookup, options};
use tribune_http_server::Reply;
use tribune_state::acl::{AclCommand, AclKind, AclQuery, Denial};
use tribune_state::{Caller, query};

use super::{merged, propose, rows};

/// The size limit of a login request. It is small because logins need no token, but a JWT with
/// hundreds of groups still fits.
const LOGIN_BYTES_MAX: usize = 64 << 10;

pub async fn login(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, call, |sent| LoginStep::Bearer(sent.bearer_token)).await
}

/// Lists the auth methods for single sign-on. A login page needs them before it has a token.
pub async fn methods(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let methods = lookup::ask(&api, &Caller::Anonymous, query::sign_on_methods()).await?;
    Ok(Reply::json(&*methods, api.layout(&call.params)))
}

pub async fn begin(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, call, |sent| LoginStep::Begin {
        redirect_uri: sent.redirect_uri,
        client_nonce: sent.client_nonce,
    })
    .await
}

pub async fn finish(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, call, |sent| LoginStep::Finish {
        state: sent.state,
        code: sent.code,
        client_nonce: sent.client_nonce,
    })
    .await
}

async fn run(
    api: &Api,
    call: Call,
    step: fn(wire::Login) -> LoginStep,
) -> Result<Reply, HttpError> {
    options::refuse_tenancy(&call)?;
    options::own_datacenter(&call.params, &api.config)?;
    let sent: wire::Login = json_body(call.body, LOGIN_BYTES_MAX).await?;
    let login = Login {
        method: sent.auth_method.clone(),
        meta: sent.meta.clone(),
        step: step(sent),
    };
    let shown = match api.cluster.login(login).await? {
        LoginOutcome::Token { row, logout_url } if logout_url.is_empty() => Value::from(&*row),
        LoginOutcome::Token { row, logout_url } => {
            merged(Value::from(&*row), json!({ "IDPLogoutURL": logout_url }))
        }
        LoginOutcome::Page(url) => json!({ "AuthURL": url }),
        LoginOutcome::Denied(message) => {
            return Err(HttpError::new(StatusCode::FORBIDDEN, message));
        }
        LoginOutcome::Failed(message) => return Err(HttpError::internal(message)),
    };
    Ok(Reply::json(&shown, api.layout(&call.params)))
}

pub async fn logout(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    if call.caller.is_anonymous() {
        return Err(HttpError::new(
            StatusCode::UNAUTHORIZED,
            "Supplied token does not exist",
        ));
    }
    let token = rows(&api, &call.caller, AclQuery::OwnToken)
        .await?
        .pop()
        .ok_or(Denial::UnknownToken)?;
    if token.method().is_empty() {
        let message = "Permission denied: the token was not created by a login";
        return Err(HttpError::new(StatusCode::FORBIDDEN, message));
    }
    propose(&api, AclCommand::Delete(AclKind::Token, token.id), write).await?;
    Ok(Reply::json(&true, api.layout(&call.params)))
}
