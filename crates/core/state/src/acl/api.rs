//! The rows of access control as the API has them, and back. Consul's archives have the same form.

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

/// The fields that all five types have.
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

/// The rules are not parsed yet.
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
        let given = wire::Token {
            policies,
            service_identities,
            node_identities,
            templated_policies,
            ..wire::Token::default()
        };
        row!(sent, sent.id, sent.name, Details::Role(grants(given)))
    }
}

impl From<wire::Token> for AclRow {
    fn from(sent: wire::Token) -> AclRow {
        let token = TokenDetails {
            grants: grants(sent.clone()),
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
        row!(sent, sent.name.clone(), sent.name, Details::Method(method))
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
        row!(sent, sent.id, String::new(), Details::BindingRule(rule))
    }
}

fn grants(sent: wire::Token) -> Vec<Grant> {
    let link = |kind| move |wire::Link { id, name }| Grant::Link { kind, id, name };
    let service = |wire::ServiceIdentity {
                       service_name: name,
                       datacenters,
                   }| Grant::Service { name, datacenters };
    let node = |wire::NodeIdentity {
                    node_name: name,
                    datacenter,
                }| Grant::Node { name, datacenter };
    let template = |sent: wire::TemplatedPolicy| Grant::Template {
        template: sent.template_name,
        name: sent.template_variables.map(|variables| variables.name),
        datacenters: sent.datacenters,
    };
    (sent.policies.into_iter().map(link(AclKind::Policy)))
        .chain(sent.roles.into_iter().map(link(AclKind::Role)))
        .chain(sent.service_identities.into_iter().map(service))
        .chain(sent.node_identities.into_iter().map(node))
        .chain(sent.templated_policies.into_iter().map(template))
        .collect()
}

/// A token that has only these grants.
fn with_grants(grants: Vec<Grant>) -> wire::Token {
    let mut all = wire::Token::default();
    for grant in grants {
        match grant {
            Grant::Link {
                kind: AclKind::Role,
                id,
                name,
            } => all.roles.push(wire::Link { id, name }),
            Grant::Link { id, name, .. } => all.policies.push(wire::Link { id, name }),
            Grant::Service {
                name: service_name,
                datacenters,
            } => all.service_identities.push(wire::ServiceIdentity {
                service_name,
                datacenters,
            }),
            Grant::Node {
                name: node_name,
                datacenter,
            } => all.node_identities.push(wire::NodeIdentity {
                node_name,
                datacenter,
            }),
            Grant::Template {
                template,
                name,
                datacenters,
            } => all.templated_policies.push(wire::TemplatedPolicy {
                template_id: Template::named(&template)
                    .map(Template::id)
                    .unwrap_or_default(),
                template_name: template,
                template_variables: name.map(|name| wire::Variables { name }),
                datacenters,
            }),
        }
    }
    all
}

/// Equal for rows with the same content, whatever their ids and secrets are.
fn content_hash(row: &AclRow) -> Base64 {
    let policy = if let Details::Policy(policy) = &row.details {
        Some((&policy.text, &policy.datacenters))
    } else {
        None
    };
    let is_local = row.token().map(|token| token.is_local);
    Base64(Bytes::from_owner(digest(&(
        &row.name,
        &row.description,
        policy,
        is_local,
        row.grants(),
    ))))
}

/// A token as the API has it. None for other rows.
pub fn wire_token(row: &AclRow) -> Option<wire::Token> {
    row.token()
        .map(|token| with_details(row, token.clone(), content_hash(row)))
}

fn with_details(row: &AclRow, token: TokenDetails, hash: Base64) -> wire::Token {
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
        ..with_grants(token.grants)
    }
}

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
                let given = with_grants(grants);
                json!(wire::Role {
                    id,
                    name,
                    description,
                    policies: given.policies,
                    service_identities: given.service_identities,
                    node_identities: given.node_identities,
                    templated_policies: given.templated_policies,
                    hash,
                    create_index,
                    modify_index,
                })
            }
            Details::Token(token) => json!(with_details(row, token, hash)),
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
