//! The RPC methods that read and write ACL objects: tokens, policies, roles, auth methods and
//! binding rules. A *row* is one such object, and a `Noun` is one kind of them.
//!
//! `read`, `list`, `set` and `delete` serve all kinds. Each passes the call on to a route of this
//! server's HTTP API, and converts the JSON response into an RPC reply.

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_api::acl::{AuthMethod, BindingRule, Policy, Role, Token};
use tribune_api::decode::{Unknown, decode};
use tribune_consul_wire::reply::Field;
use tribune_consul_wire::{Reply, RpcError};

use crate::Context;
use crate::route::{RouteRequest, RouteResponse};

/// A kind of ACL object, such as a token or a policy. The constants give its HTTP routes, and the
/// names of the reply fields that contain one such object or a list of them.
pub(super) trait Noun: Default + Serialize + DeserializeOwned + Send + Sync {
    const PATH: &'static str;
    const LIST_PATH: &'static str;
    const FIELD: &'static str;
    const LIST_FIELD: &'static str;

    fn id(&self) -> &str;

    /// Builds the reply to the deletion of an ACL object. A Consul agent ignores the value, but it
    /// must be able to decode the type. This default returns a string. Auth methods and binding
    /// rules override it, because the agent expects a boolean for them.
    fn deletion_reply(id: &str) -> Result<Reply, RpcError> {
        Reply::of(id)
    }
}

impl Noun for Token {
    const PATH: &'static str = "/v1/acl/token";
    const LIST_PATH: &'static str = "/v1/acl/tokens";
    const FIELD: &'static str = "Token";
    const LIST_FIELD: &'static str = "Tokens";

    fn id(&self) -> &str {
        &self.accessor_id
    }
}

impl Noun for Policy {
    const PATH: &'static str = "/v1/acl/policy";
    const LIST_PATH: &'static str = "/v1/acl/policies";
    const FIELD: &'static str = "Policy";
    const LIST_FIELD: &'static str = "Policies";

    fn id(&self) -> &str {
        &self.id
    }
}

impl Noun for Role {
    const PATH: &'static str = "/v1/acl/role";
    const LIST_PATH: &'static str = "/v1/acl/roles";
    const FIELD: &'static str = "Role";
    const LIST_FIELD: &'static str = "Roles";

    fn id(&self) -> &str {
        &self.id
    }
}

impl Noun for AuthMethod {
    const PATH: &'static str = "/v1/acl/auth-method";
    const LIST_PATH: &'static str = "/v1/acl/auth-methods";
    const FIELD: &'static str = "AuthMethod";
    const LIST_FIELD: &'static str = "AuthMethods";

    fn id(&self) -> &str {
        &self.name
    }

    fn deletion_reply(_id: &str) -> Result<Reply, RpcError> {
        Reply::of(&true)
    }
}

impl Noun for BindingRule {
    const PATH: &'static str = "/v1/acl/binding-rule";
    const LIST_PATH: &'static str = "/v1/acl/binding-rules";
    const FIELD: &'static str = "BindingRule";
    const LIST_FIELD: &'static str = "BindingRules";

    fn id(&self) -> &str {
        &self.id
    }

    fn deletion_reply(_id: &str) -> Result<Reply, RpcError> {
        Reply::of(&true)
    }
}

/// Selects one ACL object. A read uses the name if one is given, and otherwise the id.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RowName {
    #[serde(rename = "TokenID", alias = "PolicyID", alias = "RoleID")]
    #[serde(alias = "BindingRuleID", alias = "AuthMethodName")]
    id: String,
    #[serde(rename = "PolicyName", alias = "RoleName")]
    name: String,
}

pub(super) async fn read<N: Noun>(context: Context, row: RowName) -> Result<Reply, RpcError> {
    let request = RouteRequest::get(&context, N::PATH);
    let request = match row.name.as_str() {
        "" => request.name(&row.id),
        // `name` appends a segment to the path, so this gives `<PATH>/name/<name>`.
        name => request.name("name").name(name),
    };
    let response = request.send().await;
    let found = match response.status() {
        StatusCode::NOT_FOUND => None,
        _ => Some(decode_row::<N>(&response)?),
    };
    Reply::with_meta(response.meta(), &Field(N::FIELD, found))
}

/// Restricts a list to the objects that are linked to the given policy, role, auth method or
/// service. An empty field does not restrict the list.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListFilter {
    policy: String,
    role: String,
    auth_method: String,
    service_name: String,
}

pub(super) async fn list<N: Noun>(context: Context, filter: ListFilter) -> Result<Reply, RpcError> {
    let mut request = RouteRequest::get(&context, N::LIST_PATH);
    for (parameter, value) in [
        ("policy", filter.policy),
        ("role", filter.role),
        ("authmethod", filter.auth_method),
        ("servicename", filter.service_name),
    ] {
        if !value.is_empty() {
            request = request.param(parameter, value);
        }
    }
    let response = request.send().await;
    response.check()?;
    // The JSON that lists policies can contain null in place of a list. `decode` reads null as an
    // empty list, whereas serde would fail.
    let rows: Vec<N> = decode(&response.reply.body, Unknown::Ignore)
        .map_err(|error| RpcError::failed(format!("cannot read this server's list: {error}")))?;
    Reply::with_meta(response.meta(), &Field(N::LIST_FIELD, rows))
}

/// The arguments of a call that writes an ACL object.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SentRow<N> {
    #[serde(rename = "ACLToken", alias = "Policy", alias = "Role")]
    #[serde(alias = "BindingRule", alias = "AuthMethod")]
    row: N,
    /// True if the object is to be created even if it has an id. Only tokens use this field.
    #[serde(rename = "Create")]
    is_new: bool,
}

/// Updates an ACL object, or creates it if it has no id.
pub(super) async fn set<N: Noun>(context: Context, sent: SentRow<N>) -> Result<Reply, RpcError> {
    let request = RouteRequest::new(&context, Method::PUT, N::PATH).name(sent.row.id());
    put(request, &sent.row).await
}

pub(super) async fn set_token(context: Context, sent: SentRow<Token>) -> Result<Reply, RpcError> {
    if sent.is_new {
        let request = RouteRequest::new(&context, Method::PUT, Token::PATH);
        put(request, &sent.row).await
    } else {
        set(context, sent).await
    }
}

pub(super) async fn clone_token(context: Context, sent: SentRow<Token>) -> Result<Reply, RpcError> {
    let request = RouteRequest::new(&context, Method::PUT, Token::PATH).name(sent.row.id());
    put(request.name("clone"), &sent.row).await
}

async fn put<N: Noun>(request: RouteRequest<'_>, row: &N) -> Result<Reply, RpcError> {
    let response = request.json(row)?.send().await;
    Reply::of(&decode_row::<N>(&response)?)
}

/// Decodes the ACL object, such as a token or a policy, in a response of this server's HTTP API.
fn decode_row<N: Noun>(response: &RouteResponse) -> Result<N, RpcError> {
    response.check()?;
    decode(&response.reply.body, Unknown::Ignore).map_err(|error| {
        RpcError::failed(format!(
            "cannot read the response of this server's API: {error}"
        ))
    })
}

/// As on a server of Consul 1.8, deleting a row that does not exist succeeds.
pub(super) async fn delete<N: Noun>(context: Context, row: RowName) -> Result<Reply, RpcError> {
    let response = RouteRequest::new(&context, Method::DELETE, N::PATH)
        .name(&row.id)
        .send()
        .await;
    if response.status() != StatusCode::NOT_FOUND {
        response.check()?;
    }
    N::deletion_reply(&row.id)
}
