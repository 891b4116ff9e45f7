//! Login and logout. A server checks the credential: see `tribune_auth::login`.
//!
//! A login with a bearer token takes one request. Single sign-on (OIDC) takes two: `begin` returns
//! the identity provider's login page, and `finish` exchanges the provider's code for a token.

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
    run_step(&api, call, |sent| LoginStep::Bearer(sent.bearer_token)).await
}

/// Lists the auth methods for single sign-on. A login page needs them before it has a token.
pub async fn methods(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let methods = lookup::ask(&api, &Caller::Anonymous, query::sign_on_methods()).await?;
    Ok(Reply::json(&*methods, api.layout(&call.params)))
}

pub async fn begin(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run_step(&api, call, |sent| LoginStep::Begin {
        redirect_uri: sent.redirect_uri,
        client_nonce: sent.client_nonce,
    })
    .await
}

pub async fn finish(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run_step(&api, call, |sent| LoginStep::Finish {
        state: sent.state,
        code: sent.code,
        client_nonce: sent.client_nonce,
    })
    .await
}

/// Has a server carry out one step of a login. `to_step` builds that step from the request's body.
async fn run_step(
    api: &Api,
    call: Call,
    to_step: fn(wire::Login) -> LoginStep,
) -> Result<Reply, HttpError> {
    options::refuse_tenancy(&call)?;
    options::own_datacenter(&call.params, &api.config)?;
    let sent: wire::Login = json_body(call.body, LOGIN_BYTES_MAX).await?;
    let login = Login {
        method: sent.auth_method.clone(),
        meta: sent.meta.clone(),
        step: to_step(sent),
    };
    let answer = match api.cluster.login(login).await? {
        LoginOutcome::Token { row, logout_url } if logout_url.is_empty() => Value::from(&*row),
        LoginOutcome::Token { row, logout_url } => {
            merged(Value::from(&*row), json!({ "IDPLogoutURL": logout_url }))
        }
        LoginOutcome::Page(url) => json!({ "AuthURL": url }),
        LoginOutcome::Denied(message) => {
            return Err(HttpError::new(StatusCode::FORBIDDEN, message));
        }
        LoginOutcome::Failed(message) => return Err(HttpError::rejected(message)),
    };
    Ok(Reply::json(&answer, api.layout(&call.params)))
}

/// Deletes the caller's own token, provided that a login created it.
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
    let is_from_login = !token.method().is_empty();
    if !is_from_login {
        let message = "Permission denied: the token was not created by a login";
        return Err(HttpError::new(StatusCode::FORBIDDEN, message));
    }
    propose(&api, AclCommand::Delete(AclKind::Token, token.id), write).await?;
    Ok(Reply::json(&true, api.layout(&call.params)))
}
