//! Resolves a caller to its permissions. Every request needs this, so the results are cached.
//!
//! There are two caches. `tokens` maps a caller to its permissions, and an entry is valid only
//! until the next change of ACL data. `authorizers` holds compiled rules by the hash of their
//! policies, so its entries survive such changes, and tokens with the same policies share one.
//!
//! Invariant: a cached result is used only for a state with the same tokens, roles and policies.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::permissions::TokenPermissions;
use super::rows::digest;
use super::settings::AclSettings;
use super::{
    ANONYMOUS_ID, AclKind, AclTables, Authorizer, Caller, Denial, Permissions, TokenRules,
    UsageCounts, templates,
};
use crate::cache::Cache;
use crate::level::{LEVEL_ACL, Level};
use crate::{Index, View};

/// The memory limit of each of the two caches: resolved tokens, and compiled rules.
const PERMISSIONS_BYTES_MAX: usize = 32 << 20;
/// The estimated memory of a cache entry, not counting its rules.
const ENTRY_BYTES: usize = 512;

/// The permissions of each caller, with the ACL index of the state that they were resolved in.
type TokenCache = Cache<Caller, (Index, Permissions), PERMISSIONS_BYTES_MAX>;
/// Compiled rules, keyed by the SHA-256 of their policies and the default policy.
type AuthorizerCache = Cache<[u8; 32], Arc<Authorizer>, PERMISSIONS_BYTES_MAX>;

/// Finds the permissions of callers, and caches them.
#[derive(Debug, Default)]
pub struct Resolver {
    pub settings: AclSettings,
    pub usage: Arc<UsageCounts>,
    tokens: Mutex<TokenCache>,
    authorizers: Mutex<AuthorizerCache>,
}

impl Resolver {
    pub fn new(settings: AclSettings) -> Resolver {
        Resolver {
            settings,
            ..Resolver::default()
        }
    }

    /// Returns the permissions that a caller has in `view`. The clock `wall_ms` is read only if the
    /// caller's token has an expiration time.
    ///
    /// # Errors
    /// Fails if the caller's token does not exist or has expired.
    pub fn permissions(
        &self,
        view: &View,
        caller: &Caller,
        wall_ms: impl FnOnce() -> u64,
    ) -> Result<Permissions, Denial> {
        if !self.settings.is_enabled || *caller == Caller::Server {
            return Ok(Permissions::All);
        }

        let acl_index = view.acl().index();
        let cached = self
            .lock_tokens()
            .find(caller, |(cached_index, permissions)| {
                if *cached_index == acl_index {
                    Some(permissions.clone())
                } else {
                    None
                }
            });
        let permissions = match cached {
            Some(permissions) => permissions,
            None => {
                let rules = self.rules_of_caller(view.acl(), caller)?;
                let permissions = self.compile(caller, rules);
                self.lock_tokens().insert(
                    caller.clone(),
                    (acl_index, permissions.clone()),
                    Self::bytes(&permissions),
                );
                permissions
            }
        };

        let has_expired = permissions
            .expires_ms()
            .is_some_and(|at_ms| at_ms <= wall_ms());
        if has_expired {
            Err(Denial::UnknownToken)
        } else {
            Ok(permissions)
        }
    }

    fn lock_tokens(&self) -> MutexGuard<'_, TokenCache> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_authorizers(&self) -> MutexGuard<'_, AuthorizerCache> {
        self.authorizers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Chooses the error for a token that does not exist. If no management token has been created
    /// or configured yet, the error says that ACLs have not been bootstrapped.
    fn unknown_token_denial(&self, tables: &AclTables) -> Denial {
        let is_bootstrapped = tables.indexes.bootstrap != Index(0);
        let has_configured_token = !self.settings.initial_management.is_anonymous();
        let needs_bootstrap = !is_bootstrapped && !has_configured_token;
        if needs_bootstrap {
            Denial::NotBootstrapped
        } else {
            Denial::UnknownToken
        }
    }

    /// True if `permissions`, which were resolved in an earlier state, are unchanged in `view`.
    pub fn still_hold(&self, view: &View, permissions: &Permissions, wall_ms: u64) -> bool {
        let Some(token) = permissions.token() else {
            return true;
        };
        let current = self.permissions(view, &token.caller, || wall_ms);
        current.as_ref() == Ok(permissions)
    }

    /// Builds the permissions for requests that this agent handles itself, such as those about its
    /// own services and checks. The agent's own `acl.default_policy` replaces the server's.
    ///
    /// `rules` are the rules of the caller's token, as a server has sent them, or `None` if that
    /// server does not use access control.
    pub fn with_own_default(&self, caller: &Caller, rules: Option<TokenRules>) -> Permissions {
        let allows_by_default = !self.settings.denies_by_default;
        let rules = rules.unwrap_or(TokenRules::none(allows_by_default));
        self.compile(
            caller,
            TokenRules {
                allows_by_default,
                ..rules
            },
        )
    }

    /// Turns a token's rules into permissions, reusing a cached authorizer if there is one.
    pub fn compile(&self, caller: &Caller, rules: TokenRules) -> Permissions {
        let digest = digest(&(&rules.policies, rules.allows_by_default));
        let cached = self
            .lock_authorizers()
            .find(&digest, |authorizer| Some(authorizer.clone()));
        let authorizer = match cached {
            Some(authorizer) => authorizer,
            None => {
                let compiled = Arc::new(Authorizer::new(&rules.policies, rules.allows_by_default));
                self.lock_authorizers().insert(
                    digest,
                    compiled.clone(),
                    ENTRY_BYTES + compiled.bytes(),
                );
                compiled
            }
        };

        let caller = caller.clone();
        let usage = self.usage.clone();
        Permissions::Of(Arc::new(TokenPermissions {
            caller,
            rules,
            digest,
            authorizer,
            usage,
        }))
    }

    /// Estimates how many bytes of memory stay allocated for as long as `permissions` is held.
    pub fn bytes(permissions: &Permissions) -> usize {
        let Some(token) = permissions.token() else {
            return ENTRY_BYTES;
        };
        let mut policy_bytes = 0;
        for policy in &token.rules.policies {
            policy_bytes += size_of_val(policy) + policy.name.len() + size_of_val(&*policy.rules);
        }
        ENTRY_BYTES + token.caller.expose().len() + token.authorizer.bytes() + policy_bytes
    }

    /// Returns the identity to attach to a request for another server. `level` is the newest data
    /// format that the other server supports.
    ///
    /// Versions of Tribune without ACL support cannot decode a token, so they get the request
    /// without one. The exception is a default ACL policy of `deny`. The token is then sent anyway,
    /// so that an old server fails the request instead of running it unchecked.
    pub fn for_peer(&self, level: Level, caller: &Caller) -> Caller {
        let denies_by_default = self.settings.is_enabled && self.settings.denies_by_default;
        if denies_by_default || level >= LEVEL_ACL {
            caller.clone()
        } else {
            Caller::Anonymous
        }
    }

    /// Looks up the caller's token, and returns the rules that apply to it.
    fn rules_of_caller(&self, tables: &AclTables, caller: &Caller) -> Result<TokenRules, Denial> {
        let AclSettings {
            datacenter,
            denies_by_default,
            initial_management,
            ..
        } = &self.settings;
        let allows_by_default = !denies_by_default;
        let no_rules = TokenRules::none(allows_by_default);
        let token = match caller {
            Caller::Token(secret) => tables.token(secret),
            Caller::Anonymous | Caller::Server => tables.get(AclKind::Token, ANONYMOUS_ID),
        };
        if let Some(token) = token {
            return Ok(tables.rules_of(token, datacenter, allows_by_default));
        }
        if caller.is_anonymous() {
            return Ok(no_rules);
        }
        // A leader has set up the ACL tables, so a token that is not in them is unknown.
        if tables.is_initialized() {
            return Err(self.unknown_token_denial(tables));
        }

        // This server has access control enabled, but no leader has stored the built-in tokens
        // yet. Either the leader is about to do so, or the leader's own configuration disables
        // access control. Accept the management token from this server's configuration in the
        // meantime.
        if caller == initial_management {
            return Ok(TokenRules {
                policies: vec![templates::management()],
                ..no_rules
            });
        }
        if *denies_by_default {
            return Err(self.unknown_token_denial(tables));
        }
        Ok(no_rules)
    }
}
