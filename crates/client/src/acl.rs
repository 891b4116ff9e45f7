//! The API for ACL tokens and policies.
//!
//! Each method builds a request from an HTTP method, a route and the name that follows the route,
//! and pairs it with the function that decodes the response, such as `json` or `nothing`.
//!
//! Source: recording acl/basic.

use serde::de::DeserializeOwned;
use tribune_api::acl::{Policy, Token};
use tribune_api::decode::{Unknown, from_value};

use crate::call::{Call, Read, Reply, Transport, Write, json, nothing, optional};
use crate::error::Error;

const TOKEN_ROUTE: &str = "/v1/acl/token/";
const POLICY_ROUTE: &str = "/v1/acl/policy/";

/// The API for ACL tokens and policies, which [`crate::Client::acl`] returns. Reads need the
/// permission `acl = "read"`, and writes need `acl = "write"`.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// use api::acl::{Link, Policy};
/// let rules = r#"key_prefix "web/" { policy = "read" }"#.into();
/// client.acl().create_policy(&Policy { name: "web".into(), rules, ..Policy::default() }).await?;
/// let policies = vec![Link { name: "web".into(), ..Link::default() }];
/// let token = api::acl::Token { policies, ..Default::default() };
/// let secret = client.acl().create_token(&token).await?.secret_id;
/// client.kv().get("web/port").token(Token::new(secret.expose())).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Acl<'a>(pub(crate) &'a Transport);

impl Acl<'_> {
    /// Creates a token. The servers generate its accessor and secret if those are empty.
    #[inline]
    pub fn create_token(&self, token: &Token) -> Write<Token> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/acl/token", "").with_json(token),
            json,
        )
    }

    /// Reads a token by its accessor id. An unknown id is an error.
    #[inline]
    pub fn token(&self, accessor_id: &str) -> Read<Token> {
        Read::new(self.0, Call::new("GET", TOKEN_ROUTE, accessor_id), json)
    }

    /// Reads the token that this request is sent with. No permission is required.
    pub fn own_token(&self) -> Read<Token> {
        Read::new(self.0, Call::new("GET", TOKEN_ROUTE, "self"), json)
    }

    /// Lists all tokens. Set the option `policy` to a policy id to list only the tokens that link
    /// to that policy.
    #[inline]
    pub fn tokens(&self) -> Read<Vec<Token>> {
        Read::new(self.0, Call::new("GET", "/v1/acl/tokens", ""), list)
    }

    /// Replaces the token with the same accessor id. The token loses any policies and roles that
    /// you omit.
    #[inline]
    pub fn update_token(&self, token: &Token) -> Write<Token> {
        Write::new(
            self.0,
            Call::new("PUT", TOKEN_ROUTE, &token.accessor_id).with_json(token),
            json,
        )
    }

    /// Revokes a token.
    pub fn delete_token(&self, accessor_id: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("DELETE", TOKEN_ROUTE, accessor_id),
            nothing,
        )
    }

    /// Creates a policy and returns it with its id. The name must be unused.
    #[inline]
    pub fn create_policy(&self, policy: &Policy) -> Write<Policy> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/acl/policy", "").with_json(policy),
            json,
        )
    }

    /// Reads a policy by its id, or returns `None` if it does not exist.
    #[inline]
    pub fn policy(&self, id: &str) -> Read<Option<Policy>> {
        Read::new(self.0, Call::new("GET", POLICY_ROUTE, id), optional)
    }

    /// Reads a policy by its name, or returns `None` if it does not exist.
    #[inline]
    pub fn policy_by_name(&self, name: &str) -> Read<Option<Policy>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/acl/policy/name/", name),
            optional,
        )
    }

    /// Lists all policies without their rules. Read a policy with [`Acl::policy`] before you update
    /// it, so that you do not erase its rules.
    #[inline]
    pub fn policies(&self) -> Read<Vec<Policy>> {
        Read::new(self.0, Call::new("GET", "/v1/acl/policies", ""), list)
    }

    /// Replaces the policy with the same id.
    #[inline]
    pub fn update_policy(&self, policy: &Policy) -> Write<Policy> {
        Write::new(
            self.0,
            Call::new("PUT", POLICY_ROUTE, &policy.id).with_json(policy),
            json,
        )
    }

    /// Deletes a policy. The tokens that link to it lose its permissions.
    pub fn delete_policy(&self, id: &str) -> Write<()> {
        Write::new(self.0, Call::new("DELETE", POLICY_ROUTE, id), nothing)
    }
}

/// Decodes a list of tokens or policies. An empty field in these lists can be `null`, which only
/// the lenient decoder of `tribune_api` accepts.
fn list<T: DeserializeOwned>(reply: Reply) -> Result<Vec<T>, Error> {
    let path = reply.path.clone();
    from_value(json(reply)?, Unknown::Ignore).map_err(|error| Error::Decode {
        path,
        cause: error.to_string().into(),
    })
}
