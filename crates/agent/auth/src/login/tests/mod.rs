//! Tables of who can log in and with which permissions. Most rows make a whole login on a cluster
//! in memory, which has one auth method.

mod binding;
mod claims;
mod jwt;
mod keys;
mod kubernetes;
mod method;
mod oidc;
mod provider;
mod tokens;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tribune_cluster::login::{Authenticator as _, Login, LoginOutcome, LoginStep};
use tribune_fixtures::MemoryCluster;
use tribune_state::Outcome;
use tribune_state::acl::{AclCommand, AclRow, BindingDetails, Details, Grant, MethodDetails};

use self::provider::Issuer;
use super::Logins;
use crate::agent_tokens::new_id;
use crate::tests::{apply, block_on};

const METHOD: &str = "sso";
/// A self-signed certificate with a P-256 key.
const CA: &str = include_str!("testdata/ca.pem");
/// The usual outcome of a login that succeeds.
const WEB: Result<&str, &str> = Ok("service web");
/// The credential is valid, but no rule grants it anything.
const DENIED: Result<&str, &str> = Err("denied: Permission denied");

struct Server {
    cluster: MemoryCluster,
    logins: Logins,
}

impl Server {
    fn new(method: MethodDetails, rules: &[BindingDetails]) -> Server {
        let server = Server {
            cluster: MemoryCluster::new(),
            logins: Logins::new("dc1"),
        };
        server.store(method_row(METHOD, method));
        for rule in rules {
            server.store(AclRow::new(&new_id(), Details::BindingRule(rule.clone())));
        }
        server
    }

    fn store(&self, row: AclRow) {
        let outcome = apply(&self.cluster, AclCommand::Create(Box::new(row)));
        assert!(matches!(outcome, Outcome::Acl(_)), "{outcome:?}");
    }

    fn send(&self, method: &str, step: LoginStep) -> LoginOutcome {
        let login = Login {
            method: method.to_owned(),
            meta: BTreeMap::new(),
            step,
        };
        block_on(self.logins.login(&self.cluster, login)).unwrap()
    }

    fn log_in(&self, bearer_token: &str) -> Result<String, String> {
        describe(self.send(METHOD, LoginStep::Bearer(bearer_token.into())))
    }
}

/// The grants of the new token or the provider's page, or else why the login ends.
fn describe(outcome: LoginOutcome) -> Result<String, String> {
    match outcome {
        LoginOutcome::Token { row, .. } => {
            let mut grants: Vec<_> = row.grants().iter().map(describe_grant).collect();
            grants.sort_unstable();
            Ok(grants.join(", "))
        }
        LoginOutcome::Page(url) => Ok(url),
        LoginOutcome::Denied(why) => Err(format!("denied: {why}")),
        LoginOutcome::Failed(why) => Err(format!("failed: {why}")),
    }
}

fn describe_grant(grant: &Grant) -> String {
    match grant {
        Grant::Link { kind, name, .. } => format!("{} {name}", kind.noun()),
        Grant::Service { name, .. } => format!("service {name}"),
        Grant::Node { name, datacenter } => format!("node {name} in {datacenter}"),
        Grant::Template {
            template,
            name: Some(name),
            ..
        } => format!("{template} for {name}"),
        Grant::Template {
            template,
            name: None,
            ..
        } => template.clone(),
    }
}

/// Replaces fields of a JSON object. A null removes its field.
fn changed(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    for (name, value) in changes.as_object().unwrap() {
        if value.is_null() {
            fields.remove(name);
        } else {
            fields.insert(name.clone(), value.clone());
        }
    }
    object
}

/// Each method maps the same claims.
fn method_of(kind: &str, config: &Value) -> MethodDetails {
    let mappings = json!({
        "ClaimMappings": { "user": "user", "team": "team", "/company/name": "company" },
        "ListClaimMappings": { "groups": "groups" },
    });
    MethodDetails {
        kind: kind.to_owned(),
        display_name: String::new(),
        token_ttl_ns: 0,
        token_locality: String::new(),
        token_name_format: String::new(),
        config: changed(mappings, config).to_string().as_str().into(),
    }
}

/// Has the key of the trusted issuer.
fn jwt_method() -> MethodDetails {
    method_of(
        "jwt",
        &json!({ "JWTValidationPubKeys": [Issuer::trusted().pem()] }),
    )
}

fn method_row(name: &str, method: MethodDetails) -> AclRow {
    AclRow {
        name: name.to_owned(),
        ..AclRow::new(name, Details::Method(method))
    }
}

fn rule(selector: &str, bind_type: &str, bind_name: &str) -> BindingDetails {
    BindingDetails {
        method: METHOD.to_owned(),
        selector: selector.to_owned(),
        bind_type: bind_type.to_owned(),
        bind_name: bind_name.to_owned(),
        variable: None,
    }
}

/// Gives everybody the service that the claim `user` names.
fn service_of_user() -> BindingDetails {
    rule("", "service", "${value.user}")
}
