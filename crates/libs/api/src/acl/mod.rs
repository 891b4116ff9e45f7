//! The JSON types of access control.
//!
//! Source: recordings acl/basic, acl/login; Consul 2.1 documentation, "ACL HTTP API".

pub mod insight;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::json::{Base64, is_default};
use crate::time::GoTime;

/// The response header that explains a refusal. It reports the ACL rule that denied the request,
/// or the rule that the token lacks.
pub const REASON_HEADER: &str = "x-tribune-acl-reason";

/// A secret, such as a token. To keep it out of logs, `Debug` hides it and there is no `Display`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Credential(std::sync::Arc<str>);

impl Credential {
    /// Returns the secret itself. The name of this method makes each use easy to search for.
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("<hidden>")
    }
}

impl From<&str> for Credential {
    fn from(text: &str) -> Self {
        Credential(text.into())
    }
}

/// An ACL token. Its accessor id is public, and requests authenticate with its secret id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Token {
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    #[serde(rename = "SecretID")]
    pub secret_id: Credential,
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    pub description: String,
    #[serde(skip_serializing_if = "is_default")]
    pub policies: Vec<Link>,
    #[serde(skip_serializing_if = "is_default")]
    pub roles: Vec<Link>,
    #[serde(skip_serializing_if = "is_default")]
    pub service_identities: Vec<ServiceIdentity>,
    #[serde(skip_serializing_if = "is_default")]
    pub node_identities: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "is_default")]
    pub templated_policies: Vec<TemplatedPolicy>,
    /// True if the token is valid only in the datacenter that created it.
    pub local: bool,
    /// The auth method through which a login created the token, if any.
    #[serde(skip_serializing_if = "is_default")]
    pub auth_method: String,
    #[serde(skip_serializing_if = "is_default")]
    pub expiration_time: GoTime,
    #[serde(
        rename = "ExpirationTTL",
        skip_serializing_if = "is_default",
        serialize_with = "as_text"
    )]
    pub expiration_ttl: GoDuration,
    pub create_time: GoTime,
    pub hash: Base64,
    pub create_index: u64,
    pub modify_index: u64,
    #[serde(rename = "IDPLogoutURL", skip_serializing_if = "is_default")]
    pub idp_logout_url: String,
}

/// A named set of ACL rules. A policy that lists no datacenters applies in all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Policy {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub description: String,
    pub rules: String,
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
    pub hash: Base64,
    pub create_index: u64,
    pub modify_index: u64,
}

/// A named set of policies and identities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Role {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub description: String,
    #[serde(skip_serializing_if = "is_default")]
    pub policies: Vec<Link>,
    #[serde(skip_serializing_if = "is_default")]
    pub service_identities: Vec<ServiceIdentity>,
    #[serde(skip_serializing_if = "is_default")]
    pub node_identities: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "is_default")]
    pub templated_policies: Vec<TemplatedPolicy>,
    pub hash: Base64,
    pub create_index: u64,
    pub modify_index: u64,
}

/// A reference to a policy or a role, by id or by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Link {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
}

/// Grants the permissions that a service needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceIdentity {
    pub service_name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
}

/// Grants the permissions that the agent of a node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeIdentity {
    pub node_name: String,
    pub datacenter: String,
}

/// A reference to a built-in policy template, with the values of its variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TemplatedPolicy {
    #[serde(rename = "TemplateID", skip_serializing_if = "is_default")]
    pub template_id: String,
    pub template_name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub template_variables: Option<Variables>,
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
}

/// The variables of a templated policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Variables {
    #[serde(rename = "name", skip_serializing_if = "is_default")]
    pub name: String,
}

/// A way to log in, which exchanges a credential from another system for an ACL token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AuthMethod {
    #[serde(
        rename = "MaxTokenTTL",
        skip_serializing_if = "is_default",
        serialize_with = "as_text"
    )]
    pub max_token_ttl: GoDuration,
    pub name: String,
    #[serde(rename = "Type")]
    pub kind: String,
    #[serde(skip_serializing_if = "is_default")]
    pub display_name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    #[serde(skip_serializing_if = "is_default")]
    pub token_locality: String,
    #[serde(skip_serializing_if = "is_default")]
    pub token_name_format: String,
    pub config: Value,
    pub create_index: u64,
    pub modify_index: u64,
}

/// Grants permissions to the logins through an auth method that match a selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BindingRule {
    #[serde(rename = "ID")]
    pub id: String,
    pub description: String,
    pub auth_method: String,
    pub selector: String,
    /// What a matching login gets, such as a `role` or a `service` identity.
    pub bind_type: String,
    /// The name of the role, policy or identity that a matching login gets.
    pub bind_name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub bind_vars: Option<Variables>,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The body of `acl/bootstrap`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Bootstrap {
    pub bootstrap_secret: Credential,
}

/// The body of `agent/token`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentToken {
    pub token: Credential,
}

/// The body of `acl/login` and of both steps of `acl/oidc`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Login {
    pub auth_method: String,
    #[serde(skip_serializing_if = "is_default")]
    pub bearer_token: Credential,
    #[serde(skip_serializing_if = "is_default")]
    pub meta: BTreeMap<String, String>,
    #[serde(rename = "RedirectURI", skip_serializing_if = "is_default")]
    pub redirect_uri: String,
    #[serde(skip_serializing_if = "is_default")]
    pub client_nonce: Credential,
    #[serde(skip_serializing_if = "is_default")]
    pub state: String,
    #[serde(skip_serializing_if = "is_default")]
    pub code: Credential,
}

/// One permission to check with `internal/acl/authorize`. The response sets `allow`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Authorization {
    pub resource: String,
    /// The name of the resource, such as a key or a service name.
    #[serde(skip_serializing_if = "is_default")]
    pub segment: String,
    pub access: String,
    pub allow: bool,
}
