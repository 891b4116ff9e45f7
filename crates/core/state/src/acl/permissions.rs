//! The permissions of the sender of a request, and the denial that it gets if one is missing.
//!
//! `TokenRules` are the rules of a token in a form that can be sent to an agent. Compiled, they
//! become the `TokenPermissions` inside `Permissions`, whose method `require` returns a `Denial`.
//!
//! Invariant: `Permissions` cannot be serialised, so an agent cannot tell a server what a caller
//! may do.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{
    ANONYMOUS_ID, Access, Authorizer, Caller, NamedRules, Need, Resource, Rule, UsageCounts,
};
use crate::table::compare_by_key;

/// The start of the message for a missing permission. Clients and other servers match it.
pub const PERMISSION_DENIED: &str = "Permission denied";
/// The end of the message for an unknown token. Clients match it.
const UNKNOWN_TOKEN: &str = "ACL not found";

/// The permissions of a caller. Callers with equal permissions see the same rows, so they can share
/// a cached answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permissions {
    /// Everything is allowed, because access control is off or a server is doing its own work.
    #[default]
    All,
    /// Only what the caller's token allows.
    Of(Arc<TokenPermissions>),
}

impl Permissions {
    /// True if the caller has this permission. Unlike `require`, this does not update the
    /// statistics of which permissions the token has used, so it suits the filtering of many rows.
    pub fn allows(&self, need: Need<'_>) -> bool {
        self.token()
            .is_none_or(|token| token.authorizer.allows(need))
    }

    /// True if the caller has this access to at least one name of the resource.
    pub fn allows_any(&self, resource: Resource, access: Access) -> bool {
        self.token()
            .is_none_or(|token| token.authorizer.allows_any(resource, access))
    }

    /// Checks a permission that a request needs, and records it in the token's usage counts.
    ///
    /// # Errors
    /// Fails if the caller lacks the permission.
    pub fn require(&self, need: Need<'_>) -> Result<(), Denial> {
        if !self.allows(need) {
            return Err(self.denial(need));
        }
        self.count(need);
        Ok(())
    }

    /// Records a use of this permission in the token's usage counts.
    pub fn count(&self, need: Need<'_>) {
        if let Some(token) = self.token() {
            let client_address = None;
            token
                .usage
                .count(&token.rules.accessor, client_address, need);
        }
    }

    /// Explains the decision about `need` by naming the rule that made it, or the missing rule.
    /// Returns an empty string for `Permissions::All`, which has no rules.
    pub fn reason(&self, need: Need<'_>) -> String {
        self.token()
            .map(|token| token.authorizer.reason(need))
            .unwrap_or_default()
    }

    /// Builds the error for a permission that the caller lacks.
    pub fn denial(&self, need: Need<'_>) -> Denial {
        let accessor = self.accessor().to_owned();
        let reason = self.reason(need);
        Denial::Missing(Box::new(MissingPermission {
            accessor,
            need: need.rule(),
            reason,
        }))
    }

    /// The accessor id of the token, or an empty string for `Permissions::All`.
    pub fn accessor(&self) -> &str {
        self.token().map_or("", |token| &token.rules.accessor)
    }

    /// The caller that these permissions were resolved for, or `None` for `Permissions::All`.
    pub fn caller(&self) -> Option<&Caller> {
        self.token().map(|token| &token.caller)
    }

    /// The rules that these permissions were compiled from, or `None` for `Permissions::All`.
    pub fn rules(&self) -> Option<&TokenRules> {
        self.token().map(|token| &token.rules)
    }

    /// When the token expires, in milliseconds since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        self.token()?.rules.expires_ms
    }

    /// True if the caller may read every service and every node.
    pub fn reads_catalog(&self) -> bool {
        // The empty prefix covers all names.
        self.allows(Resource::Service.read("").and_below())
            && self.allows(Resource::Node.read("").and_below())
    }

    /// True if the caller may read the service under this name, and under its name in lower case.
    /// The catalog ignores case and rules do not, so capitals would otherwise get past a `deny`.
    pub fn reads_service_ignoring_case(&self, name: &str) -> bool {
        self.allows(Resource::Service.read(name))
            && self.allows(Resource::Service.read(&name.to_lowercase()))
    }

    /// Returns an id that is equal for equal permissions. Use it as a cache key instead of
    /// `Permissions`, which would keep the compiled rules in memory.
    pub fn id(&self) -> PermissionsId {
        PermissionsId(
            self.token()
                .map(|token| (token.digest, token.caller.is_anonymous())),
        )
    }

    /// Returns a 64-bit hash that is equal for equal permissions. It is 0 only for
    /// `Permissions::All`. It is a short form of `id`, for use in messages. Unlike ids,
    /// fingerprints can collide.
    pub fn fingerprint(&self) -> u64 {
        const ANONYMOUS_BIT: u64 = 0b01;
        const NEVER_ZERO_BIT: u64 = 0b10;

        let Some(token) = self.token() else {
            return 0;
        };
        let digest_start = token.digest.first_chunk::<8>().copied().unwrap_or_default();
        let hash = u64::from_be_bytes(digest_start) | NEVER_ZERO_BIT;
        if token.caller.is_anonymous() {
            hash | ANONYMOUS_BIT
        } else {
            hash & !ANONYMOUS_BIT
        }
    }

    pub(super) fn token(&self) -> Option<&TokenPermissions> {
        if let Permissions::Of(token) = self {
            Some(token)
        } else {
            None
        }
    }
}

/// A small value that identifies a set of permissions. [`Permissions::id`] returns it.
///
/// It holds the digest of the token's rules and whether the caller is anonymous, or `None` for
/// `Permissions::All`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PermissionsId(Option<([u8; 32], bool)>);

/// All rules of a token. An agent fetches them from a server to authorise access to its local data.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct TokenRules {
    /// The token's public id, which is not its secret.
    pub accessor: String,
    pub expires_ms: Option<u64>,
    pub policies: Vec<NamedRules>,
    /// True if a request that no rule covers is allowed.
    pub allows_by_default: bool,
}

/// A placeholder for the accessor id of a token that an agent could not look up, because no server
/// was reachable. When a request with this id is denied, the error message contains the words "no
/// server can confirm". Callers can thus tell an outage from a revoked token.
const UNCHECKED: &str = "unchecked";

impl TokenRules {
    /// Rules that deny everything. An agent with `down_policy = "deny"` uses them for a token that
    /// no server can confirm.
    pub fn unchecked() -> TokenRules {
        let allows_by_default = false;
        TokenRules {
            accessor: UNCHECKED.to_owned(),
            ..TokenRules::none(allows_by_default)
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
pub struct TokenPermissions {
    pub(super) caller: Caller,
    pub(super) rules: TokenRules,
    /// The SHA-256 of the token's policies and the default policy.
    pub(super) digest: [u8; 32],
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) usage: Arc<UsageCounts>,
}

impl TokenPermissions {
    /// Returns the value by which two `TokenPermissions` are compared. It has the same content as
    /// `Permissions::id`, but borrows the digest.
    ///
    /// Equal permissions must lead to equal answers, so the value also says whether the caller is
    /// anonymous. An answer reveals that ACLs have removed rows to a caller with a token, but not
    /// to an anonymous caller.
    fn key(&self) -> (&[u8; 32], bool) {
        (&self.digest, self.caller.is_anonymous())
    }
}

compare_by_key!(TokenPermissions, |permissions| permissions.key());

/// Why access control refuses a request. Variants are appended, never reordered.
///
/// Source: the error messages follow Consul's responses, as recorded in the transcript acl/denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional, thiserror::Error)]
pub enum Denial {
    /// The token does not exist, or has expired.
    #[error("{UNKNOWN_TOKEN}")]
    UnknownToken,
    #[error("{PERMISSION_DENIED}: {0}")]
    Missing(Box<MissingPermission>),
    /// Only servers may perform the operation; no token can allow it.
    #[error("{PERMISSION_DENIED}")]
    ServersOnly,
    /// The request is about ACLs, but access control is disabled on this server.
    #[error("ACL support disabled")]
    Disabled,
    /// The request carries a token that the cluster does not know, and the cluster's first
    /// management token has not been created yet.
    ///
    /// Source: the test `TestAPI_ACLBootstrap` of Consul's Go client expects this error.
    #[error(
        "ACL system must be bootstrapped before making any requests that require authorization: \
         {UNKNOWN_TOKEN}"
    )]
    NotBootstrapped,
}

impl Denial {
    pub fn is_unknown_token(&self) -> bool {
        matches!(self, Denial::UnknownToken | Denial::NotBootstrapped)
    }
}

/// The kind of an ACL error, as determined from its text. This is for code that has received only
/// the error message, and not the [`Denial`] itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialKind {
    MissingPermission,
    UnknownToken,
}

impl DenialKind {
    /// Tells from the text of an error whether it reports a missing permission or an unknown token.
    /// Returns `None` for any other error.
    pub fn decode(message: &str) -> Option<DenialKind> {
        if message.starts_with(PERMISSION_DENIED) {
            Some(DenialKind::MissingPermission)
        } else if message.ends_with(UNKNOWN_TOKEN) {
            Some(DenialKind::UnknownToken)
        } else {
            None
        }
    }
}

/// Describes a permission that a token lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MissingPermission {
    pub accessor: String,
    pub need: Rule,
    /// An explanation that names the rule that denied the request, or the rule that is missing.
    pub reason: String,
}

impl MissingPermission {
    /// Formats the missing permission for an error message, for example `'key:read' on "a"`.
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

impl fmt::Display for MissingPermission {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_a_denial_is_decoded_from_its_message() {
        let missing = Denial::Missing(Box::new(MissingPermission {
            accessor: ANONYMOUS_ID.to_owned(),
            need: Resource::Key.write("a").rule(),
            reason: String::new(),
        }));
        for (denial, expected) in [
            (missing, Some(DenialKind::MissingPermission)),
            (Denial::ServersOnly, Some(DenialKind::MissingPermission)),
            (Denial::UnknownToken, Some(DenialKind::UnknownToken)),
            (Denial::NotBootstrapped, Some(DenialKind::UnknownToken)),
            (Denial::Disabled, None),
        ] {
            assert_eq!(
                DenialKind::decode(&denial.to_string()),
                expected,
                "{denial}"
            );
        }
    }
}
