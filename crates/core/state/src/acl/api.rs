//! Converts between ACL rows and the types of the HTTP API, which Consul's archives also use.
//!
//! The API has a separate type for policies, roles, tokens, auth methods and binding rules. The
//! state stores them all as an `AclRow`. The API's lists of policies, roles, identities and
//! templated policies become a single list of `Grant`s.

use bytes::Bytes;
use serde_json::{Value, json};
use tribune_api::acl as wire;
use tribune_api::duration::GoDuration;
use tribune_api::json::Base64;
use tribune_api::time::GoTime;

use super::rows::digest;
use super::templates::Template;
use super::{
    AclKind, AclRow, BindingDetails, Details, Grant, MethodDetails, PolicyDetails, TokenDetails,
};
use crate::Index;

/// Builds an `AclRow`, taking the description and the indexes from any of the five API types.
/// It is a macro because those types have these fields in common, but no trait.
macro_rules! row {
    ($sent:ident, $id:expr, $name:expr, $details:expr) => {
        AclRow {
            id: $id,
            name: $name,
            details: $details,
            description: $sent.description,
            create_index: Index($sent.create_index),
            modify_index: Index($sent.modify_index),
        }
    };
}

/// Converts a policy without parsing its rules: `rules` stays empty, and `text` holds the source.
impl From<wire::Policy> for AclRow {
    fn from(sent: wire::Policy) -> AclRow {
        let policy = PolicyDetails {
            text: sent.rules,
            rules: [].into(),
            datacenters: sent.datacenters,
        };
        row!(sent, sent.id, sent.name, Details::Policy(policy))
    }
}

impl From<wire::Role> for AclRow {
    fn from(sent: wire::Role) -> AclRow {
        let wire::Role {
            policies,
            service_identities,
            node_identities,
            templated_policies,
            ..
        } = sent;
        // A token has every kind of grant that a role has, so the conversion for tokens is reused.
        let grant_holder = wire::Token {
            policies,
            service_identities,
            node_identities,
            templated_policies,
            ..wire::Token::default()
        };
        let grants = grants_of(grant_holder);
        row!(sent, sent.id, sent.name, Details::Role(grants))
    }
}

impl From<wire::Token> for AclRow {
    fn from(sent: wire::Token) -> AclRow {
        let token = TokenDetails {
            grants: grants_of(sent.clone()),
            secret: sent.secret_id,
            is_local: sent.local,
            method: sent.auth_method,
            created_ms: sent.create_time.unix_ms().unwrap_or_default(),
            expires_ms: sent.expiration_time.unix_ms(),
            ttl_ns: sent.expiration_ttl.0,
        };
        row!(sent, sent.accessor_id, sent.name, Details::Token(token))
    }
}

impl From<wire::AuthMethod> for AclRow {
    fn from(mut sent: wire::AuthMethod) -> AclRow {
        sent.config.sort_all_objects();
        let method = MethodDetails {
            kind: sent.kind,
            display_name: sent.display_name,
            token_ttl_ns: sent.max_token_ttl.0,
            token_locality: sent.token_locality,
            token_name_format: sent.token_name_format,
            config: sent.config.to_string().as_str().into(),
        };
        // An auth method has no id of its own, and is identified by its name.
        let id = sent.name.clone();
        row!(sent, id, sent.name, Details::Method(method))
    }
}

impl From<wire::BindingRule> for AclRow {
    fn from(sent: wire::BindingRule) -> AclRow {
        let wire::BindingRule {
            auth_method: method,
            selector,
            bind_type,
            bind_name,
            ..
        } = sent;
        let variable = sent.bind_vars.map(|variables| variables.name);
        let rule = BindingDetails {
            method,
            selector,
            bind_type,
            bind_name,
            variable,
        };
        let no_name = String::new();
        row!(sent, sent.id, no_name, Details::BindingRule(rule))
    }
}

/// Collects the links, identities and templated policies of an API token into one list.
fn grants_of(token: wire::Token) -> Vec<Grant> {
    let policies = token.policies.into_iter().map(|link| Grant::Link {
        kind: AclKind::Policy,
        id: link.id,
        name: link.name,
    });
    let roles = token.roles.into_iter().map(|link| Grant::Link {
        kind: AclKind::Role,
        id: link.id,
        name: link.name,
    });
    let services = token
        .service_identities
        .into_iter()
        .map(|identity| Grant::Service {
            name: identity.service_name,
            datacenters: identity.datacenters,
        });
    let nodes = token
        .node_identities
        .into_iter()
        .map(|identity| Grant::Node {
            name: identity.node_name,
            datacenter: identity.datacenter,
        });
    let templates = token
        .templated_policies
        .into_iter()
        .map(|policy| Grant::Template {
            template: policy.template_name,
            name: policy.template_variables.map(|variables| variables.name),
            datacenters: policy.datacenters,
        });
    policies
        .chain(roles)
        .chain(services)
        .chain(nodes)
        .chain(templates)
        .collect()
}

/// Returns an API token that contains these grants and is otherwise empty.
fn token_with_grants(grants: Vec<Grant>) -> wire::Token {
    let mut token = wire::Token::default();
    for grant in grants {
        match grant {
            Grant::Link {
                kind: AclKind::Role,
                id,
                name,
            } => token.roles.push(wire::Link { id, name }),
            Grant::Link { id, name, .. } => token.policies.push(wire::Link { id, name }),
            Grant::Service {
                name: service_name,
                datacenters,
            } => token.service_identities.push(wire::ServiceIdentity {
                service_name,
                datacenters,
            }),
            Grant::Node {
                name: node_name,
                datacenter,
            } => token.node_identities.push(wire::NodeIdentity {
                node_name,
                datacenter,
            }),
            Grant::Template {
                template,
                name,
                datacenters,
            } => token.templated_policies.push(wire::TemplatedPolicy {
                template_id: Template::named(&template)
                    .map(Template::id)
                    .unwrap_or_default(),
                template_name: template,
                template_variables: name.map(|name| wire::Variables { name }),
                datacenters,
            }),
        }
    }
    token
}

/// Computes the API's `Hash` field. It covers the row's content, but not its id or secret.
fn content_hash(row: &AclRow) -> Base64 {
    let policy = if let Details::Policy(policy) = &row.details {
        Some((&policy.text, &policy.datacenters))
    } else {
        None
    };
    let is_local = row.token().map(|token| token.is_local);
    let hash = digest(&(&row.name, &row.description, policy, is_local, row.grants()));
    Base64(Bytes::from_owner(hash))
}

/// Converts a token row to the API's type. Returns `None` if the row is not a token.
pub fn wire_token(row: &AclRow) -> Option<wire::Token> {
    row.token()
        .map(|token| to_wire_token(row, token.clone(), content_hash(row)))
}

fn to_wire_token(row: &AclRow, token: TokenDetails, hash: Base64) -> wire::Token {
    wire::Token {
        accessor_id: row.id.clone(),
        secret_id: token.secret,
        name: row.name.clone(),
        description: row.description.clone(),
        local: token.is_local,
        auth_method: token.method,
        expiration_time: token
            .expires_ms
            .map(GoTime::from_unix_ms)
            .unwrap_or_default(),
        create_time: GoTime::from_unix_ms(token.created_ms),
        hash,
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
        ..token_with_grants(token.grants)
    }
}

/// Converts a row to the JSON of its API type.
impl From<&AclRow> for Value {
    fn from(row: &AclRow) -> Value {
        let create_index = row.create_index.0;
        let modify_index = row.modify_index.0;
        let hash = content_hash(row);
        let AclRow {
            id,
            name,
            description,
            details,
            ..
        } = row.clone();
        match details {
            Details::Policy(PolicyDetails {
                text: rules,
                datacenters,
                ..
            }) => {
                json!(wire::Policy {
                    id,
                    name,
                    description,
                    rules,
                    datacenters,
                    hash,
                    create_index,
                    modify_index
                })
            }
            Details::Role(grants) => {
                let grant_holder = token_with_grants(grants);
                json!(wire::Role {
                    id,
                    name,
                    description,
                    policies: grant_holder.policies,
                    service_identities: grant_holder.service_identities,
                    node_identities: grant_holder.node_identities,
                    templated_policies: grant_holder.templated_policies,
                    hash,
                    create_index,
                    modify_index,
                })
            }
            Details::Token(token) => json!(to_wire_token(row, token, hash)),
            Details::Method(method) => json!(wire::AuthMethod {
                max_token_ttl: GoDuration(method.token_ttl_ns),
                name,
                kind: method.kind,
                display_name: method.display_name,
                description,
                token_locality: method.token_locality,
                token_name_format: method.token_name_format,
                config: serde_json::from_slice(method.config.expose().as_bytes())
                    .unwrap_or_default(),
                create_index,
                modify_index,
            }),
            Details::BindingRule(rule) => json!(wire::BindingRule {
                id,
                description,
                auth_method: rule.method,
                selector: rule.selector,
                bind_type: rule.bind_type,
                bind_name: rule.bind_name,
                bind_vars: rule.variable.map(|name| wire::Variables { name }),
                create_index,
                modify_index,
            }),
        }
    }
}
