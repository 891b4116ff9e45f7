//! Tokens, policies, roles, auth methods and binding rules. All five are created, read, listed and
//! deleted alike, so they are one type of row. Variants are appended, never reordered.

use std::sync::Arc;

use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::{Credential, Rule, templates};
use crate::Index;
use crate::codec::append;

/// The accessor of the token of requests without one.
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
    /// The accessor of a token, the name of an auth method.
    pub id: String,
    pub name: String,
    pub description: String,
    pub details: Details,
    pub create_index: Index,
    pub modify_index: Index,
}

impl AclRow {
    pub fn new(id: &str, details: Details) -> AclRow {
        let (name, description, create_index, modify_index) = Default::default();
        AclRow {
            id: id.to_owned(),
            name,
            description,
            details,
            create_index,
            modify_index,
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

    /// True for the rows that the primary owns. Auth methods and their rules are local.
    pub fn is_global(&self) -> bool {
        self.token()
            .map_or(self.kind() <= AclKind::Role, |token| !token.is_local)
    }

    /// True if they differ only in their indexes, and in the order and the names of their grants.
    pub fn has_content_of(&self, other: &AclRow) -> bool {
        let content = |row: &AclRow| {
            let mut row = row.as_stored();
            row.grants_mut()
                .into_iter()
                .for_each(|grants| grants.order());
            row
        };
        content(self) == content(other)
    }

    /// The row without indexes, and without the names in its links.
    #[must_use]
    pub fn as_stored(&self) -> AclRow {
        let mut row = AclRow {
            create_index: Index(0),
            modify_index: Index(0),
            ..self.clone()
        };
        for grant in row.grants_mut().into_iter().flatten() {
            if let Grant::Link { name, .. } = grant {
                name.clear();
            }
        }
        row
    }

    pub fn has_expired(&self, wall_ms: u64) -> bool {
        self.token()
            .and_then(|token| token.expires_ms)
            .is_some_and(|at_ms| at_ms <= wall_ms)
    }

    /// What a token or role has been given.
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

    /// The auth method of a token or binding rule; empty without one.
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
    /// The same, parsed once: a later parser cannot change what a stored policy allows.
    pub rules: Arc<[Rule]>,
    pub datacenters: Vec<String>,
}

/// Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct TokenDetails {
    pub secret: Credential,
    pub grants: Vec<Grant>,
    pub is_local: bool,
    /// The auth method that made it.
    pub method: String,
    pub created_ms: u64,
    pub expires_ms: Option<u64>,
    /// In a command: how long a new token lasts, by the leader's clock.
    pub ttl_ns: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct MethodDetails {
    pub kind: String,
    pub display_name: String,
    pub token_ttl_ns: i64,
    pub token_locality: String,
    pub token_name_format: String,
    /// JSON, which may have the password for a provider.
    pub config: Credential,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional)]
pub struct BindingDetails {
    pub method: String,
    pub selector: String,
    pub bind_type: String,
    pub bind_name: String,
    pub variable: Option<String>,
}

/// A source of rules. Without datacenters it holds in all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum Grant {
    /// A policy or role. A stored link has only the id; commands and answers have the name too.
    Link {
        kind: AclKind,
        id: String,
        name: String,
    },
    Service {
        name: String,
        datacenters: Vec<String>,
    },
    Node {
        name: String,
        datacenter: String,
    },
    Template {
        template: String,
        name: Option<String>,
        datacenters: Vec<String>,
    },
}

impl Grant {
    pub fn is_for_replication(&self) -> bool {
        matches!(self.template(), Some((templates::REPLICATION, ..)))
    }

    /// The template, its variable and the datacenters; none for a link.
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

pub(crate) fn digest(value: &impl Serialize) -> [u8; 32] {
    Sha256::digest(append(value, Vec::new())).into()
}
