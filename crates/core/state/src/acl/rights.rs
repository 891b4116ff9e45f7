//! What the sender of a request may do, and the refusal if it may not.
//!
//! Invariant: permissions cannot be encoded, so that no agent can send a server a verdict.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{
    ANONYMOUS_ID, Access, Authorizer, Caller, NamedRules, Need, Resource, Rule, UsageCounts,
};
use crate::table::compare_by_key;

/// The permissions of a caller. Equal ones see the same rows, and may share an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rights {
    /// Access control is off, or a server works for itself.
    #[default]
    All,
    Of(Arc<TokenRights>),
}

impl Rights {
    /// Decides for one row of many.
    pub fn allows(&self, need: Need<'_>) -> bool {
        self.token()
            .is_none_or(|token| token.authorizer.allows(need))
    }

    /// True if it allows this for at least one name.
    pub fn allows_any(&self, resource: Resource, access: Access) -> bool {
        self.token()
            .is_none_or(|token| token.authorizer.allows_any(resource, access))
    }

    /// Decides for a request, and counts the right as used.
    ///
    /// # Errors
    /// If the right is missing.
    pub fn require(&self, need: Need<'_>) -> Result<(), Denial> {
        if !self.allows(need) {
            return Err(self.denial(need));
        }
        self.count(need);
        Ok(())
    }

    /// Counts a permission as used.
    pub fn count(&self, need: Need<'_>) {
        if let Some(token) = self.token() {
            token.usage.count(&token.rules.accessor, None, need);
        }
    }

    /// The rule that decides, or the one that is missing.
    pub fn reason(&self, need: Need<'_>) -> String {
        self.token()
            .map(|token| token.authorizer.reason(need))
            .unwrap_or_default()
    }

    /// The refusal for a permission that is missing.
    pub fn denial(&self, need: Need<'_>) -> Denial {
        let accessor = self.accessor().to_owned();
        let reason = self.reason(need);
        Denial::Missing(Box::new(MissingRight {
            accessor,
            need: need.rule(),
            reason,
        }))
    }

    /// The accessor of the token; empty without one.
    pub fn accessor(&self) -> &str {
        self.token().map_or("", |token| &token.rules.accessor)
    }

    /// Who has them; none if they need no token.
    pub fn caller(&self) -> Option<&Caller> {
        self.token().map(|token| &token.caller)
    }

    /// None if they need no token.
    pub fn rules(&self) -> Option<&TokenRules> {
        self.token().map(|token| &token.rules)
    }

    /// When the token expires, in milliseconds since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        self.token()?.rules.expires_ms
    }

    /// True if no instance of any service is hidden from them.
    pub fn reads_catalog(&self) -> bool {
        [Resource::Service, Resource::Node]
            .iter()
            .all(|all| self.allows(all.read("").and_below()))
    }

    /// Equal for equal permissions. As the key of a cache, it keeps no compiled rules in memory.
    pub fn id(&self) -> RightsId {
        RightsId(
            self.token()
                .map(|token| (token.digest, token.caller.is_anonymous())),
        )
    }

    /// The same number for equal permissions; 0 only if they need no token.
    pub fn fingerprint(&self) -> u64 {
        self.token().map_or(0, |token| {
            let hash = u64::from_be_bytes(token.digest.first_chunk().copied().unwrap_or_default());
            hash & !1 | 2 | u64::from(token.caller.is_anonymous())
        })
    }

    pub(super) fn token(&self) -> Option<&TokenRights> {
        if let Rights::Of(token) = self {
            Some(token)
        } else {
            None
        }
    }
}

/// See [`Rights::id`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RightsId(Option<([u8; 32], bool)>);

/// All rules of a token. An agent gets them from a server, to decide on its own data.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct TokenRules {
    pub accessor: String,
    pub expires_ms: Option<u64>,
    pub policies: Vec<NamedRules>,
    pub allows_by_default: bool,
}

/// Stands in for the accessor of a token that no server could look up.
const UNCHECKED: &str = "unchecked";

impl TokenRules {
    /// For `down_policy = "deny"`.
    pub fn unchecked() -> TokenRules {
        TokenRules {
            accessor: UNCHECKED.to_owned(),
            ..TokenRules::none(false)
        }
    }

    /// The rules of an anonymous token without policies.
    pub fn none(allows_by_default: bool) -> TokenRules {
        let accessor = ANONYMOUS_ID.to_owned();
        TokenRules {
            accessor,
            expires_ms: None,
            policies: Vec::new(),
            allows_by_default,
        }
    }
}

/// The permissions of one token.
#[derive(Debug)]
pub struct TokenRights {
    pub(super) caller: Caller,
    pub(super) rules: TokenRules,
    /// The SHA-256 of the policies and the default.
    pub(super) digest: [u8; 32],
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) usage: Arc<UsageCounts>,
}

impl TokenRights {
    /// Only a caller with a token learns that rows were left out.
    fn key(&self) -> (&[u8; 32], bool) {
        (&self.digest, self.caller.is_anonymous())
    }
}

compare_by_key!(TokenRights, |rights| rights.key());

/// Why access control refuses a request. Variants are appended, never reordered.
///
/// Source: recording acl/denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional, thiserror::Error)]
pub enum Denial {
    /// The token does not exist, or has expired.
    #[error("ACL not found")]
    UnknownToken,
    #[error("Permission denied: {0}")]
    Missing(Box<MissingRight>),
    /// No token allows this.
    #[error("Permission denied")]
    ServersOnly,
    /// The request concerns access control, and this server has it off.
    #[error("ACL support disabled")]
    Disabled,
    /// There is no token yet. Source: the Go client's TestAPI_ACLBootstrap.
    #[error(
        "ACL system must be bootstrapped before making any requests that require authorization: \
         ACL not found"
    )]
    NotBootstrapped,
}

impl Denial {
    pub fn is_unknown_token(&self) -> bool {
        matches!(self, Denial::UnknownToken | Denial::NotBootstrapped)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MissingRight {
    pub accessor: String,
    pub need: Rule,
    /// The rule that decided, or is missing.
    pub reason: String,
}

impl MissingRight {
    /// `'key:read' on "a"`
    pub fn permission(&self) -> String {
        let Rule {
            resource,
            access,
            name,
            ..
        } = &self.need;
        let on = if name.is_empty() {
            String::new()
        } else {
            format!(" on {name:?}")
        };
        format!("'{resource}:{access}'{on}")
    }
}

impl fmt::Display for MissingRight {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let permission = self.permission();
        match self.accessor.as_str() {
            ANONYMOUS_ID => write!(
                out,
                "anonymous token lacks permission {permission}. The anonymous token is used \
                 implicitly when a request does not specify a token."
            ),
            UNCHECKED => {
                write!(
                    out,
                    "no server can confirm {permission}, and acl.down_policy is deny"
                )
            }
            id => write!(
                out,
                "token with AccessorID '{id}' lacks permission {permission}"
            ),
        }
    }
}
