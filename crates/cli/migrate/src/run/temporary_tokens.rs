//! Temporary tokens in Consul, each of which lets its holder manage one client agent. The agent
//! sees the token, but gains no permission on anything other than itself.
//!
//! Invariant: they are deleted before the migration takes its snapshot of Consul. If the command is
//! killed, the tokens expire, and the next run deletes whatever is left.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tribune_client::{Client, Error, Token};

use crate::consul::{self, ANSWER_TIME_MAX};
use crate::plan::survey::PolicyLink;

const POLICY_PREFIX: &str = "tribune-migrate-trial-";
const DESCRIPTION: &str = "Lets `tribune migrate run` try one agent. It is safe to delete";
/// The lifetime of a temporary ACL token. Before a migration, we use such a token to ask a Consul
/// agent to connect to each port of Tribune's servers, in order to find firewalls in between. The
/// token must outlast that test, even if every connection times out.
const TOKEN_TTL: &str = "5m";

/// A policy for one agent, as Consul has stored it.
#[derive(Deserialize)]
pub(super) struct TemporaryPolicy {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Name")]
    name: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewPolicy {
    name: String,
    description: &'static str,
    rules: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewToken {
    description: &'static str,
    policies: [PolicyLink; 1],
    #[serde(rename = "ExpirationTTL")]
    expiration_ttl: &'static str,
}

#[derive(Deserialize)]
struct CreatedToken {
    #[serde(rename = "SecretID")]
    secret: String,
}

#[derive(Deserialize)]
struct ListedToken {
    #[serde(rename = "AccessorID")]
    accessor: String,
    #[serde(rename = "Description", default)]
    description: String,
}

impl TemporaryPolicy {
    /// Creates a policy that grants `agent:write` for the node named `agent`, and nothing else.
    pub async fn create(leader: &Client, agent: &str) -> Result<TemporaryPolicy, Error> {
        let policy = NewPolicy {
            name: format!("{POLICY_PREFIX}{}", uuid::Uuid::new_v4()),
            description: DESCRIPTION,
            rules: json!({ "agent": { agent: { "policy": "write" } } }).to_string(),
        };
        put_json(leader, "/v1/acl/policy", &policy).await
    }

    pub async fn create_token(&self, leader: &Client) -> Result<Token, Error> {
        let token = NewToken {
            description: DESCRIPTION,
            policies: [PolicyLink {
                id: self.id.clone(),
            }],
            expiration_ttl: TOKEN_TTL,
        };
        let created: CreatedToken = put_json(leader, "/v1/acl/token", &token).await?;
        Ok(Token::new(created.secret))
    }
}

/// Sends `request` to Consul as JSON, and decodes the object that Consul has created.
async fn put_json<T: DeserializeOwned>(
    leader: &Client,
    path: &str,
    request: &impl Serialize,
) -> Result<T, Error> {
    let body = serde_json::to_vec(request).map_err(|error| Error::Invalid(error.to_string()))?;
    let put = || leader.put(path, body.clone()).timeout(ANSWER_TIME_MAX);
    let response = consul::despite_legacy_mode(put).await?;
    consul::decode(path, &response)
}

/// Deletes the temporary tokens and policies of this run, and any that earlier runs left behind.
pub(super) async fn delete_all(leader: &Client) -> Result<(), Error> {
    let policies: Vec<TemporaryPolicy> = consul::get(leader, "/v1/acl/policies").await?;
    for policy in policies
        .iter()
        .filter(|policy| policy.name.starts_with(POLICY_PREFIX))
    {
        let path = format!("/v1/acl/tokens?policy={}", policy.id);
        let tokens: Option<Vec<ListedToken>> = consul::get(leader, &path).await?;
        let tokens = tokens.unwrap_or_default();
        // Delete only the tokens that this command made. An operator may have linked the policy to
        // a token of their own.
        for token in tokens
            .iter()
            .filter(|token| token.description == DESCRIPTION)
        {
            leader
                .acl()
                .delete_token(&token.accessor)
                .timeout(ANSWER_TIME_MAX)
                .await?;
        }
        leader
            .acl()
            .delete_policy(&policy.id)
            .timeout(ANSWER_TIME_MAX)
            .await?;
    }
    Ok(())
}
