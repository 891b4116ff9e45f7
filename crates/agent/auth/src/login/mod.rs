//! Login on a server. An auth method turns the credential of another system into claims, and
//! binding rules turn claims into the grants of a new token.
//!
//! Invariant: no credential, and no free text of a provider, appears in an error.
//! Source: Consul 2.1 documentation, "ACL auth methods"; recording acl/login.

mod binding;
mod error;
mod fetch;
mod jwt;
mod keys;
mod kubernetes;
mod loose_config;
mod method;
mod oidc;
mod provider;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use tokio::sync::Semaphore;
use tribune_cluster::login::{Authenticator, Login, LoginOutcome, LoginStep};
use tribune_cluster::{Cluster, ClusterError, Pending, Read, Write};
use tribune_state::acl::{AclCommand, AclKind, AclQuery, AclRow, Details, Grant, TokenDetails};
use tribune_state::{Caller, Command, Outcome, query};

use self::binding::Claims;
pub use self::binding::check_rule;
use self::error::LoginError;
pub use self::error::{InvalidMethod, RuleError};
pub use self::method::Method;
use self::provider::Providers;
use crate::agent_tokens::new_id;

/// The most logins that may run at the same time. Each one may have to wait for a provider.
const LOGINS_MAX: usize = 512;

/// Handles the logins that reach one server.
#[derive(Debug)]
pub struct Logins {
    providers: Providers,
    datacenter: String,
    /// Each running login holds one permit.
    permits: Semaphore,
}

impl Logins {
    pub fn new(datacenter: &str) -> Logins {
        Logins {
            providers: Providers::default(),
            datacenter: datacenter.to_owned(),
            permits: Semaphore::new(LOGINS_MAX),
        }
    }
}

/// A person or workload whose credential has been verified.
#[derive(Default)]
struct Identity {
    claims: Claims,
    /// Labels from the client, which go into the description of the token.
    meta: BTreeMap<String, String>,
    /// The page that ends the user's session at the provider. It is empty if there is none.
    logout_url: String,
}

impl Authenticator for Logins {
    fn login<'a>(
        &'a self,
        server: &'a dyn Cluster,
        login: Login,
    ) -> Pending<'a, Result<LoginOutcome, ClusterError>> {
        Box::pin(async move {
            let _permit = self
                .permits
                .try_acquire()
                .map_err(|_| ClusterError::Overloaded)?;
            let Login {
                method: method_name,
                meta,
                step,
            } = login;
            let mut methods =
                read_acl(server, AclQuery::Get(AclKind::Method, method_name.clone())).await?;
            let Some(row) = methods.pop() else {
                return Ok(LoginOutcome::Denied(format!(
                    "ACL not found: auth method {method_name:?} not found"
                )));
            };
            let method = match Method::of(&row) {
                Ok(method) => method,
                Err(error) => return Ok(failed(error)),
            };

            let identity_of = |claims| Identity {
                claims,
                meta: meta.clone(),
                ..Identity::default()
            };
            let identity = match (method.details.kind.as_str(), step) {
                ("jwt", LoginStep::Bearer(token)) => {
                    let claims = jwt::verify(&self.providers, &method, &token).await;
                    // The JWT is the only source of claims here. An OIDC login, in contrast, can
                    // lack some claims because its request to the userinfo endpoint has failed.
                    let has_all_claims = true;
                    claims
                        .and_then(|claims| Claims::mapped(&method, &claims, has_all_claims))
                        .map(identity_of)
                }
                ("kubernetes", LoginStep::Bearer(token)) => {
                    kubernetes::verify(&method, &token).await.map(identity_of)
                }
                (
                    "oidc",
                    LoginStep::Begin {
                        redirect_uri,
                        client_nonce,
                    },
                ) => {
                    // The first step of OIDC only sends the user to the provider's login page.
                    let page =
                        oidc::begin(&self.providers, &method, redirect_uri, meta, &client_nonce)
                            .await;
                    return Ok(page.map_or_else(failed, LoginOutcome::Page));
                }
                (
                    "oidc",
                    LoginStep::Finish {
                        state,
                        code,
                        client_nonce,
                    },
                ) => oidc::finish(&self.providers, &method, &state, &client_nonce, &code).await,
                (kind, _) => Err(LoginError::OtherType {
                    method: method_name,
                    kind: kind.to_owned(),
                }),
            };
            match identity {
                Ok(identity) => make_token(server, &method, identity, &self.datacenter).await,
                Err(error) => Ok(failed(error)),
            }
        })
    }
}

fn failed(error: impl std::error::Error) -> LoginOutcome {
    LoginOutcome::Failed(error.to_string())
}

/// Reads access control rows with the server's own permissions.
async fn read_acl(server: &dyn Cluster, acl_query: AclQuery) -> Result<Vec<AclRow>, ClusterError> {
    let rows = server
        .read(query::acl(acl_query), Read::of(&Caller::Server))
        .await?;
    Ok(rows.clone())
}

/// Creates a token with everything that the binding rules grant to a verified identity.
async fn make_token(
    server: &dyn Cluster,
    method: &Method,
    identity: Identity,
    datacenter: &str,
) -> Result<LoginOutcome, ClusterError> {
    let Identity {
        claims,
        meta,
        logout_url,
    } = identity;
    if !claims.unknown.is_empty() {
        let withheld: Vec<_> = claims.unknown.iter().map(|path| path.join(".")).collect();
        tracing::warn!(
            method = method.name,
            claims = withheld.join(", "),
            "the provider withheld claims of a login: binding rules that use them are skipped"
        );
    }

    let mut grants = Vec::new();
    // The query returns the binding rules of every auth method. `bind` returns `None` for a rule
    // that does not belong to `method`.
    for row in read_acl(server, AclQuery::List(AclKind::BindingRule)).await? {
        let Details::BindingRule(rule) = row.details else {
            continue;
        };
        let grant = match binding::bind(method, &rule, &claims, datacenter) {
            Ok(Some(grant)) => grant,
            Ok(None) => continue,
            Err(error) => {
                return Ok(LoginOutcome::Failed(format!(
                    "binding rule {}: {error}",
                    row.id
                )));
            }
        };
        // A rule that refers to a role or policy that does not exist grants nothing.
        if let Grant::Link { kind, name, .. } = &grant {
            let linked = read_acl(server, AclQuery::Named(*kind, name.clone())).await?;
            if linked.is_empty() {
                continue;
            }
        }
        grants.push(grant);
    }
    if grants.is_empty() {
        tracing::info!(
            method = method.name,
            "refused a login: no binding rule grants it any permission"
        );
        return Ok(LoginOutcome::Denied("Permission denied".to_owned()));
    }

    let row = new_token_row(method, &claims, &meta, grants);
    let command = Command::Acl(AclCommand::Create(Box::new(row)));
    match server.propose(command, Write::of_server()).await? {
        Outcome::Acl(row) => Ok(LoginOutcome::Token { row, logout_url }),
        Outcome::Refused(refusal) => Ok(failed(refusal)),
        _ => Err(ClusterError::UnknownRequest),
    }
}

/// Builds a token with a new id and secret, named as the auth method prescribes.
fn new_token_row(
    method: &Method,
    claims: &Claims,
    meta: &BTreeMap<String, String>,
    grants: Vec<Grant>,
) -> AclRow {
    let token = TokenDetails {
        secret: new_id().as_str().into(),
        grants,
        is_local: method.details.token_locality != "global",
        method: method.name.clone(),
        ttl_ns: method.details.token_ttl_ns,
        ..TokenDetails::default()
    };
    let meta_suffix = if meta.is_empty() {
        String::new()
    } else {
        format!(": {}", serde_json::json!(meta))
    };
    AclRow {
        name: claims
            .fill_in(method, &method.details.token_name_format, str::to_owned)
            .unwrap_or_default(),
        description: format!("token created via login{meta_suffix}"),
        ..AclRow::new(&new_id(), Details::Token(token))
    }
}
