//! The permissions of tokens, as a client agent caches them, and `acl.down_policy`. The agent needs
//! them for its own data, and to know who may read a copy. Servers decide on everything else.

use std::sync::Arc;
use std::time::Duration;

use tribune_state::acl::{Denial, Resolver, TokenRules};
use tribune_state::cache::Cache;
use tribune_state::{Caller, Permissions};

use super::context::{CacheContext, STALE_WAIT_MAX};

const KEPT_BYTES_MAX: usize = 16 << 20;
/// While one request renews outdated permissions, other requests may keep using them for this long.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

/// Decides a token's permissions when its cache entry has expired and no server answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    Allow,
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
    /// Ask a server. If none answers in time, pass `outdated` to
    /// [`PermissionCache::without_server`].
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
    kept: Cache<Caller, (Permissions, Duration), KEPT_BYTES_MAX>,
}

impl PermissionCache {
    pub fn new(resolver: Arc<Resolver>, ttl: Duration, down_policy: DownPolicy) -> PermissionCache {
        PermissionCache {
            resolver,
            ttl,
            down_policy,
            kept: Cache::default(),
        }
    }

    /// How long cached permissions stay fresh, or `None` if access control is disabled.
    pub(super) fn ttl(&self) -> Option<Duration> {
        self.resolver.settings.is_enabled.then_some(self.ttl)
    }

    pub(super) fn denies_by_default(&self) -> bool {
        self.resolver.settings.is_enabled && self.resolver.settings.denies_by_default
    }

    /// True if permissions that a server confirmed `age` ago may still be used.
    pub(super) fn outlast(&self, age: Duration) -> bool {
        self.down_policy != DownPolicy::Deny || self.ttl().is_none_or(|ttl| age <= ttl)
    }

    /// True if a cached answer may still be served to a token while no server is reachable.
    /// `has_same_permissions` says whether the token's permissions are unchanged since the answer
    /// was stored.
    pub(super) fn keeps_answer(&self, has_same_permissions: bool) -> bool {
        has_same_permissions || self.down_policy == DownPolicy::Allow
    }

    /// Decides how to get a caller's permissions. Use this only if access control is enabled and
    /// the request accepts cached permissions.
    pub fn resolve(&mut self, context: &CacheContext, caller: &Caller) -> PermissionStep {
        let Some((permissions, until)) = self.find(context, caller) else {
            return PermissionStep::AskServer {
                wait_max: None,
                outdated: None,
            };
        };
        let is_token_expired = permissions
            .expires_ms()
            .is_some_and(|at_ms| at_ms <= context.wall_ms);
        if is_token_expired {
            PermissionStep::Refuse(Denial::UnknownToken)
        } else if context.now < until {
            PermissionStep::Use(permissions)
        } else if self.down_policy == DownPolicy::AsyncCache {
            self.keep(caller, &permissions, context.now + RENEWAL_TIME);
            PermissionStep::UseAndRenew(permissions)
        } else {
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
            (DownPolicy::Allow, _) => TokenRules::none(true),
            (DownPolicy::Deny, _) => TokenRules::unchecked(),
            (_, Some(permissions)) => {
                self.keep(caller, &permissions, asked_at + RENEWAL_TIME);
                return Some(permissions);
            }
            (_, None) if self.denies_by_default() => return None,
            (_, None) => TokenRules::none(true),
        };
        Some(self.resolver.compile(caller, rules))
    }

    /// Caches the permissions that a server has just sent for a caller.
    pub fn confirm(&mut self, asked_at: Duration, caller: &Caller, permissions: &Permissions) {
        self.keep(caller, permissions, asked_at.saturating_add(self.ttl));
    }

    /// Returns a token's cached permissions, even if their TTL has passed. Returns `None` if none
    /// are cached, if the token has expired, or if the TTL has passed and `acl.down_policy` is
    /// `deny`. It never substitutes the down policy's default permissions.
    pub fn last(&mut self, context: &CacheContext, caller: &Caller) -> Option<Permissions> {
        if self.ttl().is_none() {
            return Some(Permissions::All);
        }
        let (permissions, until) = self.find(context, caller)?;
        let is_token_expired = permissions
            .expires_ms()
            .is_some_and(|at_ms| at_ms <= context.wall_ms);
        if is_token_expired {
            return None;
        }
        let is_outdated = until <= context.now;
        if is_outdated && self.down_policy == DownPolicy::Deny {
            return None;
        }
        Some(permissions)
    }

    /// Drops a caller's cached permissions, because they have changed or its token is unknown.
    pub fn forget(&mut self, caller: &Caller) {
        self.kept.remove(caller);
    }

    /// Caches the rules that an earlier process saved for a caller, marked as outdated. Does
    /// nothing if permissions for the caller are already cached.
    pub fn recall(&mut self, caller: &Caller, rules: TokenRules) {
        if self.kept.find(caller, |_| Some(())).is_none() {
            self.keep(
                caller,
                &self.resolver.with_own_default(caller, Some(rules)),
                Duration::ZERO,
            );
        }
    }

    /// The permissions of a caller and the time at which they become outdated. Returns `None` if
    /// they have been outdated for too long, because the token may have been deleted meanwhile.
    fn find(&mut self, context: &CacheContext, caller: &Caller) -> Option<(Permissions, Duration)> {
        let kept = self.kept.find(caller, |kept| Some(kept.clone()));
        kept.filter(|(_, until)| !context.has_expired(*until))
    }

    fn keep(&mut self, caller: &Caller, permissions: &Permissions, until: Duration) {
        self.kept.insert(
            caller.clone(),
            (permissions.clone(), until),
            Resolver::bytes(permissions),
        );
    }
}
