//! Tokens, policies, roles, auth methods and binding rules. All five are created, read, listed and
//! deleted in the same way, so they share one row type.
//!
//! The encoding identifies an enum's variant by its position, so variants are appended, never
//! reordered.

use std::sync::Arc;

use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::{Credential, Rule, templates};
use crate::Index;
use crate::codec::append;

/// The accessor id of the anonymous token, which applies to requests that carry no token.
pub const ANONYMOUS_ID: &str = "00000000-0000-0000-0000-000000000002";

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum AclKind {
    Policy,
    Role,
    Method,
    BindingRule,
    Token,
}

impl AclKind {
    pub const ALL: [AclKind; 5] = [
        Self::Policy,
        Self::Role,
        Self::Method,
        Self::BindingRule,
        Self::Token,
    ];

    /// The name of this kind in messages.
    pub fn noun(self) -> &'static str {
        match self {
            AclKind::Policy => "policy",
            AclKind::Role => "role",
            AclKind::Method => "auth method",
            AclKind::BindingRule => "binding rule",
            AclKind::Token => "token",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct AclRow {
    /// The row's unique id. For a token it is the accessor id, and for an auth method the name.
    pub id: String,
    pub name: String,
    pub description: String,
    pub details: Details,
    pub create_index: Index,
    pub modify_index: Index,
}

impl AclRow {
    pub fn new(id: &str, details: Details) -> AclRow {
        AclRow {
            id: id.to_owned(),
            name: String::new(),
            description: String::new(),
            details,
            create_index: Index::default(),
            modify_index: Index::default(),
        }
    }

    pub fn kind(&self) -> AclKind {
        match self.details {
            Details::Policy(_) => AclKind::Policy,
            Details::Role(_) => AclKind::Role,
            Details::Method(_) => AclKind::Method,
            Details::BindingRule(_) => AclKind::BindingRule,
            Details::Token(_) => AclKind::Token,
        }
    }

    pub fn token(&self) -> Option<&TokenDetails> {
        if let Details::Token(token) = &self.details {
            Some(token)
        } else {
            None
        }
    }

    /// True if the primary datacenter owns the row. It owns policies, roles and all tokens that are
    /// not marked as local. Auth methods and binding rules are always local.
    pub fn is_global(&self) -> bool {
        match &self.details {
            Details::Policy(_) | Details::Role(_) => true,
            Details::Method(_) | Details::BindingRule(_) => false,
            Details::Token(token) => !token.is_local,
        }
    }

    /// True if two ACL objects have the same content. The comparison ignores their indexes and the
    /// order of their policies, roles and identities. Linked policies and roles are compared by id
    /// only, not by name.
    pub fn has_content_of(&self, other: &AclRow) -> bool {
        self.normalized() == other.normalized()
    }

    fn normalized(&self) -> AclRow {
        let mut row = self.as_stored();
        if let Some(grants) = row.grants_mut() {
            grants.order();
        }
        row
    }

    /// Returns a copy of this row that is ready to be put into a write command, for example to
    /// replicate it from another datacenter.
    ///
    /// The copy's create and modify indexes are 0, because applying the write assigns them. The
    /// copy refers to policies and roles by id only. Their names can change, so they are looked up
    /// whenever the row is read.
    #[must_use]
    pub fn as_stored(&self) -> AclRow {
        let mut row = AclRow {
            create_index: Index(0),
            modify_index: Index(0),
            ..self.clone()
        };
        if let Some(grants) = row.grants_mut() {
            for grant in grants {
                if let Grant::Link { name, .. } = grant {
                    name.clear();
                }
            }
        }
        row
    }

    pub fn has_expired(&self, wall_ms: u64) -> bool {
        self.token()
            .and_then(|token| token.expires_ms)
            .is_some_and(|expires_ms| expires_ms <= wall_ms)
    }

    /// The links, identities and templated policies of a token or role. Other rows have none.
    pub fn grants(&self) -> &[Grant] {
        match &self.details {
            Details::Role(grants) | Details::Token(TokenDetails { grants, .. }) => grants,
            _ => &[],
        }
    }

    pub(super) fn grants_mut(&mut self) -> Option<&mut Vec<Grant>> {
        match &mut self.details {
            Details::Role(grants) | Details::Token(TokenDetails { grants, .. }) => Some(grants),
            _ => None,
        }
    }

    /// The name of the auth method of a token or binding rule, or an empty string if there is none.
    pub fn method(&self) -> &str {
        match &self.details {
            Details::BindingRule(BindingDetails { method, .. })
            | Details::Token(TokenDetails { method, .. }) => method,
            _ => "",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub enum Details {
    Policy(PolicyDetails),
    Role(Vec<Grant>),
    Method(MethodDetails),
    BindingRule(BindingDetails),
    Token(TokenDetails),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct PolicyDetails {
    /// The rules as their author wrote them.
    pub text: String,
    /// The rules parsed from `text`. They are parsed once and stored, so that a change to the
    /// parser cannot change what an existing policy allows.
    pub rules: Arc<[Rule]>,
    pub datacenters: Vec<String>,
}

/// The fields that only tokens have. Timestamps are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct TokenDetails {
    pub secret: Credential,
    pub grants: Vec<Grant>,
    pub is_local: bool,
    /// The name of the auth method that created the token, or empty if no login created it.
    pub method: String,
    pub created_ms: u64,
    pub expires_ms: Option<u64>,
    /// The lifetime that a client has requested for a new token, or 0. When the token is stored,
    /// this lifetime is converted to `expires_ms` by the leader's clock, and this field is reset to
    /// 0.
    pub ttl_ns: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct MethodDetails {
    pub kind: String,
    pub display_name: String,
    pub token_ttl_ns: i64,
    /// Whether a login creates a `local` or a `global` token. An empty string means `local`.
    pub token_locality: String,
    pub token_name_format: String,
    /// The auth method's configuration as JSON. It is treated as a secret, because it may contain
    /// the password for an identity provider.
    pub config: Credential,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct BindingDetails {
    pub method: String,
    /// The condition that a login must meet for this binding rule to apply.
    pub selector: String,
    /// What the rule grants: `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: String,
    /// The name of the service, node, role, policy or template that the rule grants.
    pub bind_name: String,
    /// The value for the variable of a templated policy.
    pub variable: Option<String>,
}

/// Something that gives a token or role permissions. A grant with an empty list of datacenters
/// applies in all of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum Grant {
    /// A link to a policy or role. The ACL tables store only the `id`, because a policy or role can
    /// be renamed. A client may give the `name` in a write, and a read fills in the current name.
    Link {
        kind: AclKind,
        id: String,
        name: String,
    },
    /// A service identity: the permissions that the named service needs.
    Service {
        name: String,
        datacenters: Vec<String>,
    },
    /// A node identity: the permissions that the agent of the named node needs.
    Node { name: String, datacenter: String },
    /// A templated policy. `name` is the value of the template's variable, if it has one.
    Template {
        template: String,
        name: Option<String>,
        datacenters: Vec<String>,
    },
}

impl Grant {
    /// True for the templated policy `tribune/replication`, with which a secondary datacenter
    /// copies the primary's data.
    pub fn is_for_replication(&self) -> bool {
        matches!(self.template(), Some((templates::REPLICATION, ..)))
    }

    /// Describes a service identity, node identity or templated policy as a use of a policy
    /// template. Returns the template's name, the value of its variable (such as a service name),
    /// and the datacenters where it applies. Returns `None` for a link to a policy or role, which
    /// uses no template.
    pub fn template(&self) -> Option<(&str, &str, &[String])> {
        Some(match self {
            Grant::Link { .. } => return None,
            Grant::Service { name, datacenters } => (templates::SERVICE, name, datacenters),
            Grant::Node { name, datacenter } => {
                (templates::NODE, name, std::slice::from_ref(datacenter))
            }
            Grant::Template {
                template,
                name,
                datacenters,
            } => (template, name.as_deref().unwrap_or_default(), datacenters),
        })
    }
}

/// Returns the SHA-256 hash of a value's binary encoding.
pub(crate) fn digest(value: &impl Serialize) -> [u8; 32] {
    Sha256::digest(append(value, Vec::new())).into()
}
