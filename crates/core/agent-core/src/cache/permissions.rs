//! Caches the permissions of tokens on a client agent. The agent needs them to guard its own data,
//! and to know who may read its cached copies of cluster data. Servers decide on everything else.
//!
//! Cached permissions are *fresh* until their TTL has passed, and *outdated* after that. The
//! setting `acl.down_policy` decides what happens if no server can renew them. Points in time are
//! `Duration`s since the agent started.

use std::sync::Arc;
use std::time::Duration;

use tribune_state::acl::{Denial, Resolver, TokenRules};
use tribune_state::cache::Cache;
use tribune_state::{Caller, Permissions};

use super::context::{CacheContext, STALE_WAIT_MAX};

const CACHE_BYTES_MAX: usize = 16 << 20;
/// While one request renews outdated permissions, other requests may keep using them for this long.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

/// Decides a token's permissions when its cache entry is outdated and no server answers.
///
/// | Policy        | Waits for a server | Permissions if none answers         |
/// |---------------|--------------------|-------------------------------------|
/// | `Allow`       | without a limit    | those of a default policy `allow`   |
/// | `Deny`        | without a limit    | none                                |
/// | `ExtendCache` | briefly            | the outdated ones                   |
/// | `AsyncCache`  | not at all         | the outdated ones                   |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    /// While no server can look up a token, ignore the token's policies, and grant whatever a
    /// default ACL policy of `allow` grants.
    Allow,
    /// Deny everything.
    Deny,
    /// Keep using the token's last known permissions.
    #[default]
    ExtendCache,
    /// Keep using the last known permissions, and renew them in the background so no request waits.
    AsyncCache,
}

/// How to get the permissions of a caller.
#[derive(Debug)]
pub enum PermissionStep {
    Use(Permissions),
    /// Use these outdated permissions, and renew them from a server in the background.
    UseAndRenew(Permissions),
    /// Ask a server for the token's permissions. `outdated` holds the cached permissions whose TTL
    /// has passed, if there are any. If no server answers in time, pass them to
    /// [`PermissionCache::without_server`], which applies `acl.down_policy`.
    AskServer {
        wait_max: Option<Duration>,
        outdated: Option<Permissions>,
    },
    Refuse(Denial),
}

#[derive(Debug, Default)]
pub struct PermissionCache {
    pub resolver: Arc<Resolver>,
    ttl: Duration,
    down_policy: DownPolicy,
    /// Each caller's permissions, with the time at which they become outdated.
    entries: Cache<Caller, (Permissions, Duration), CACHE_BYTES_MAX>,
}

impl PermissionCache {
    pub fn new(resolver: Arc<Resolver>, ttl: Duration, down_policy: DownPolicy) -> PermissionCache {
        PermissionCache {
            resolver,
            ttl,
            down_policy,
            entries: Cache::default(),
        }
    }

    /// How long cached permissions stay fresh, or `None` if access control is disabled.
    pub(super) fn ttl(&self) -> Option<Duration> {
        self.resolver.settings.is_enabled.then_some(self.ttl)
    }

    pub(super) fn denies_by_default(&self) -> bool {
        self.resolver.settings.is_enabled && self.resolver.settings.denies_by_default
    }

    /// True if ACL permissions that a server last confirmed `age` ago may be used while no server
    /// can renew them. With `acl.down_policy = "deny"`, they may be used only within their TTL.
    /// With any other policy, their age does not matter here.
    pub(super) fn outlast(&self, age: Duration) -> bool {
        self.down_policy != DownPolicy::Deny || self.ttl().is_none_or(|ttl| age <= ttl)
    }

    /// True if a cached answer may still be served to a token while no server is reachable. The
    /// token's permissions must be unchanged since the answer was stored, unless `acl.down_policy`
    /// is `allow`, by which the operator has chosen to ignore them during an outage.
    pub(super) fn keeps_answer(&self, has_same_permissions: bool) -> bool {
        has_same_permissions || self.down_policy == DownPolicy::Allow
    }

    /// Decides how to get a caller's permissions. Use this only if access control is enabled and
    /// the request accepts cached permissions.
    pub fn resolve(&mut self, context: &CacheContext, caller: &Caller) -> PermissionStep {
        let Some((permissions, fresh_until)) = self.find(context, caller) else {
            return PermissionStep::AskServer {
                wait_max: None,
                outdated: None,
            };
        };
        if has_token_expired(&permissions, context) {
            PermissionStep::Refuse(Denial::UnknownToken)
        } else if context.now < fresh_until {
            PermissionStep::Use(permissions)
        } else if self.down_policy == DownPolicy::AsyncCache {
            self.extend_for_renewal(caller, &permissions, context.now);
            PermissionStep::UseAndRenew(permissions)
        } else {
            // With `ExtendCache`, the outdated permissions serve if no server answers, so wait only
            // briefly. The other policies do not fall back on them, and set no time limit.
            let wait_max = if self.down_policy == DownPolicy::ExtendCache {
                Some(STALE_WAIT_MAX)
            } else {
                None
            };
            PermissionStep::AskServer {
                wait_max,
                outdated: Some(permissions),
            }
        }
    }

    /// Chooses a token's permissions according to `acl.down_policy`, when no server could be
    /// reached to resolve the token. Returns `None` if the request must fail.
    pub fn without_server(
        &mut self,
        asked_at: Duration,
        caller: &Caller,
        outdated: Option<Permissions>,
    ) -> Option<Permissions> {
        let rules = match (self.down_policy, outdated) {
            (DownPolicy::Allow, _) => default_allow_rules(),
            (DownPolicy::Deny, _) => deny_all_rules(),
            (DownPolicy::ExtendCache | DownPolicy::AsyncCache, Some(permissions)) => {
                self.extend_for_renewal(caller, &permissions, asked_at);
                return Some(permissions);
            }
            // There are no cached permissions to extend, so the default ACL policy decides.
            (_, None) if self.denies_by_default() => return None,
            (_, None) => default_allow_rules(),
        };
        Some(self.resolver.compile(caller, rules))
    }

    /// Caches the permissions that a server has just sent for a caller.
    pub fn confirm(&mut self, asked_at: Duration, caller: &Caller, permissions: &Permissions) {
        self.store(caller, permissions, asked_at.saturating_add(self.ttl));
    }

    /// Returns a token's cached permissions, even if their TTL has passed. Returns `None` if none
    /// are cached or they are far too old, if the token has expired, or if the TTL has passed and
    /// `acl.down_policy` is `deny`. With ACLs disabled, it returns `Permissions::All`.
    pub fn last(&mut self, context: &CacheContext, caller: &Caller) -> Option<Permissions> {
        if !self.resolver.settings.is_enabled {
            return Some(Permissions::All);
        }
        let (permissions, fresh_until) = self.find(context, caller)?;
        if has_token_expired(&permissions, context) {
            return None;
        }
        let is_outdated = fresh_until <= context.now;
        if is_outdated && self.down_policy == DownPolicy::Deny {
            return None;
        }
        Some(permissions)
    }

    /// Drops a caller's cached permissions, because they have changed or its token is unknown.
    pub fn forget(&mut self, caller: &Caller) {
        self.entries.remove(caller);
    }

    /// Loads a token's ACL rules that the agent saved before it restarted. They enter the cache as
    /// already outdated, so the agent still tries to fetch current ones from a server. Does nothing
    /// if the token's permissions are already cached.
    pub fn recall(&mut self, caller: &Caller, rules: TokenRules) {
        let is_cached = self.entries.find(caller, |_| Some(())).is_some();
        if !is_cached {
            let permissions = self.resolver.with_own_default(caller, Some(rules));
            // The token's permissions may have changed on the servers since they were saved. So
            // store them as already expired, by using time zero, the agent's start.
            // `acl.down_policy` then decides whether they may be used.
            let already_outdated = Duration::ZERO;
            self.store(caller, &permissions, already_outdated);
        }
    }

    /// Returns a caller's cached permissions, and the time at which they become outdated.
    ///
    /// Outdated permissions are returned too, because they are the fallback when no server answers.
    /// But the token may have been deleted meanwhile. So they are withheld once the agent hears
    /// from a server more than a day after they became outdated. During an outage no server is
    /// heard, so the fallback does not expire.
    fn find(&mut self, context: &CacheContext, caller: &Caller) -> Option<(Permissions, Duration)> {
        let entry = self.entries.find(caller, |entry| Some(entry.clone()));
        let is_too_old_for_fallback = |fresh_until: Duration| context.has_expired(fresh_until);
        entry.filter(|(_, fresh_until)| !is_too_old_for_fallback(*fresh_until))
    }

    /// Makes outdated permissions count as fresh for `RENEWAL_TIME`, so that the next requests use
    /// them instead of each asking a server.
    fn extend_for_renewal(&mut self, caller: &Caller, permissions: &Permissions, from: Duration) {
        self.store(caller, permissions, from + RENEWAL_TIME);
    }

    fn store(&mut self, caller: &Caller, permissions: &Permissions, fresh_until: Duration) {
        self.entries.insert(
            caller.clone(),
            (permissions.clone(), fresh_until),
            Resolver::bytes(permissions),
        );
    }
}

/// The rules of a token without policies, under a default ACL policy of `allow`.
fn default_allow_rules() -> TokenRules {
    let allows_by_default = true;
    TokenRules::none(allows_by_default)
}

/// The rules of a token that could not be checked, which deny everything.
fn deny_all_rules() -> TokenRules {
    TokenRules::unchecked()
}

/// True if the token itself has expired, as opposed to its cache entry.
fn has_token_expired(permissions: &Permissions, context: &CacheContext) -> bool {
    permissions
        .expires_ms()
        .is_some_and(|at_ms| at_ms <= context.wall_ms)
}
