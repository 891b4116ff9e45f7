//! The RPC methods `ACL.*`, which Consul's client agents call on a server. Most of them pass the
//! call on to the matching route of this server's HTTP API, with a `RouteRequest`.
//!
//! Source: recordings of a Consul 1.8.7 client agent and its server, for each route of `acl/`.

mod manage;
mod resolve;

use hyper::{Method as HttpMethod, StatusCode};
use serde::{Deserialize, Serialize};
use tribune_api::acl::{
    AuthMethod, BindingRule, Bootstrap, Credential, Login, Policy, Role, Token,
};
use tribune_api::time::GoTime;
use tribune_cluster::Consistency;
use tribune_consul_wire::error::PERMISSION_DENIED;
use tribune_consul_wire::{Reply, RpcError, legacy_rules};
use tribune_state::acl::Denial;

use crate::Context;
use crate::route::RouteRequest;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "ACL.TokenRead", resolve::token),
    method!(Read, "ACL.RoleResolve", resolve::roles),
    method!(Read, "ACL.PolicyResolve", resolve::policies),
    method!(LongRead, "ACL.GetPolicy", rules_of_token),
    method!(LongRead, "ACL.TokenList", manage::list::<Token>),
    method!(Write, "ACL.TokenSet", manage::set_token),
    method!(Write, "ACL.TokenClone", manage::clone_token),
    method!(Write, "ACL.TokenDelete", manage::delete::<Token>),
    method!(Read, "ACL.PolicyRead", manage::read::<Policy>),
    method!(LongRead, "ACL.PolicyList", manage::list::<Policy>),
    method!(Write, "ACL.PolicySet", manage::set::<Policy>),
    method!(Write, "ACL.PolicyDelete", manage::delete::<Policy>),
    method!(Read, "ACL.RoleRead", manage::read::<Role>),
    method!(LongRead, "ACL.RoleList", manage::list::<Role>),
    method!(Write, "ACL.RoleSet", manage::set::<Role>),
    method!(Write, "ACL.RoleDelete", manage::delete::<Role>),
    method!(Read, "ACL.AuthMethodRead", manage::read::<AuthMethod>),
    method!(LongRead, "ACL.AuthMethodList", manage::list::<AuthMethod>),
    method!(Write, "ACL.AuthMethodSet", manage::set::<AuthMethod>),
    method!(Write, "ACL.AuthMethodDelete", manage::delete::<AuthMethod>),
    method!(Read, "ACL.BindingRuleRead", manage::read::<BindingRule>),
    method!(LongRead, "ACL.BindingRuleList", manage::list::<BindingRule>),
    method!(Write, "ACL.BindingRuleSet", manage::set::<BindingRule>),
    method!(
        Write,
        "ACL.BindingRuleDelete",
        manage::delete::<BindingRule>
    ),
    method!(Write, "ACL.BootstrapTokens", bootstrap),
    method!(Write, "ACL.Login", login),
    method!(Write, "ACL.Logout", logout),
    method!(Read, "ACL.ReplicationStatus", replication),
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenSecret {
    #[serde(rename = "ACL")]
    secret: Credential,
}

/// Returns a token's rules in the form of Consul's legacy ACL system.
async fn rules_of_token(context: Context, token: TokenSecret) -> Result<Reply, RpcError> {
    let caller = token.secret.expose().into();
    let permissions = context
        .api
        .cluster
        .permissions(caller, Consistency::Default)
        .await?;
    legacy_rules::reply(&permissions, context.home.config.security.acl_token_ttl)
}

async fn bootstrap(context: Context, arguments: Bootstrap) -> Result<Reply, RpcError> {
    let request =
        RouteRequest::new(&context, HttpMethod::PUT, "/v1/acl/bootstrap").json(&arguments)?;
    let response = request.send().await;
    match response.json::<Token>() {
        // The agent adds the prefix "Permission denied" itself, so it would appear twice.
        Err(RpcError::Failed(message)) if response.status() == StatusCode::FORBIDDEN => {
            let prefix = format!("{PERMISSION_DENIED}: ");
            Err(RpcError::failed(message.trim_start_matches(&prefix)))
        }
        result => Reply::of(&result?),
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LoginArguments {
    auth: Login,
}

async fn login(context: Context, arguments: LoginArguments) -> Result<Reply, RpcError> {
    let request =
        RouteRequest::new(&context, HttpMethod::POST, "/v1/acl/login").json(&arguments.auth)?;
    Reply::of(&request.send().await.json::<Token>()?)
}

async fn logout(context: Context, (): ()) -> Result<Reply, RpcError> {
    if context.caller.is_anonymous() {
        return Err(Denial::UnknownToken.into());
    }
    RouteRequest::new(&context, HttpMethod::POST, "/v1/acl/logout")
        .send()
        .await
        .check()?;
    Reply::of(&true)
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReplicationStatus {
    enabled: bool,
    running: bool,
    source_datacenter: String,
    replication_type: String,
    replicated_index: u64,
    replicated_role_index: u64,
    replicated_token_index: u64,
    last_success: GoTime,
    last_error: GoTime,
    last_error_message: String,
}

async fn replication(context: Context, (): ()) -> Result<Reply, RpcError> {
    let response = RouteRequest::new(&context, HttpMethod::GET, "/v1/acl/replication")
        .send()
        .await;
    Reply::of(&response.json::<ReplicationStatus>()?)
}
