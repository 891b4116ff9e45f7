//! The rights of tokens, as a client agent keeps them. It needs them for its own data, and to know
//! whether a remembered answer is still allowed. Servers decide on everything else.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::timeout;
use tribune_state::acl::{Denial, Resolver, TokenRules};
use tribune_state::cache::Cache;
use tribune_state::{Caller, Rights};

use super::Shared;
use super::reads::{STALE_WAIT_MAX, request_rules};
use crate::clock::wall_ms;
use crate::cluster::{ClusterError, Consistency};

const KEPT_BYTES_MAX: usize = 16 << 20;
/// While one request renews old rights, others use them for this time.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

/// What holds for a token while no server answers, once its time to live is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    Allow,
    Deny,
    /// Its last rights.
    #[default]
    ExtendCache,
    /// The same, and no request waits for new ones.
    AsyncCache,
}

#[derive(Debug, Default)]
pub struct RightsCache {
    resolver: Arc<Resolver>,
    ttl: Duration,
    down_policy: DownPolicy,
    /// With the time until which they count.
    kept: Mutex<Cache<Caller, (Rights, Duration), KEPT_BYTES_MAX>>,
}

impl RightsCache {
    pub fn new(resolver: Arc<Resolver>, ttl: Duration, down_policy: DownPolicy) -> RightsCache {
        RightsCache { resolver, ttl, down_policy, kept: Mutex::default() }
    }

    /// How long rights count; none without access control.
    pub(super) fn ttl(&self) -> Option<Duration> {
        self.resolver.settings.is_enabled.then_some(self.ttl)
    }

    pub(super) fn denies_by_default(&self) -> bool {
        self.resolver.settings.is_enabled && self.resolver.settings.denies_by_default
    }

    pub(super) fn allows_when_down(&self) -> bool {
        self.down_policy == DownPolicy::Allow
    }

    /// True if rights that a server has confirmed so long ago still count.
    pub(super) fn outlast(&self, age: Duration) -> bool {
        self.down_policy != DownPolicy::Deny || self.ttl().is_none_or(|ttl| age <= ttl)
    }

    /// The last rights of a caller, if they still count. No policy stands in for them.
    pub(super) fn last(&self, caller: &Caller, now: Duration) -> Option<Rights> {
        if self.ttl().is_none() {
            return Some(Rights::All);
        }
        let (rights, until) = self.kept().find(caller, |kept| Some(kept.clone()))?;
        let is_valid = rights.expires_ms().is_none_or(|at_ms| wall_ms() < at_ms);
        (is_valid && (now < until || self.down_policy != DownPolicy::Deny)).then_some(rights)
    }

    /// A server does not know the token of this caller.
    pub(super) fn forget(&self, caller: &Caller) {
        self.kept().remove(caller);
    }

    /// Takes over the rules that an earlier process has saved, as outdated ones.
    pub(super) fn recall(&self, caller: &Caller, rules: TokenRules) {
        if self.kept().find(caller, |_| Some(())).is_none() {
            self.keep(caller, &self.resolver.with_own_default(caller, Some(rules)), Duration::ZERO);
        }
    }

    fn keep(&self, caller: &Caller, rights: &Rights, until: Duration) {
        self.kept().insert(caller.clone(), (rights.clone(), until), Resolver::bytes(rights));
    }

    fn kept(&self) -> MutexGuard<'_, Cache<Caller, (Rights, Duration), KEPT_BYTES_MAX>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) async fn of(
    shared: &Arc<Shared>,
    caller: &Caller,
    consistency: Consistency,
) -> Result<Rights, ClusterError> {
    let (cache, now) = (&shared.rights, shared.clock.now());
    if cache.ttl().is_none() {
        return Ok(Rights::All);
    }
    if consistency != Consistency::Stale {
        return renew(shared, caller, consistency).await;
    }
    let kept = cache.kept().find(caller, |kept| Some(kept.clone()));
    let renewed = match &kept {
        Some((rights, _)) if rights.expires_ms().is_some_and(|at_ms| at_ms <= wall_ms()) => {
            return Err(Denial::UnknownToken.into());
        }
        Some((rights, until)) if now < *until => return Ok(rights.clone()),
        Some((rights, _)) if cache.down_policy == DownPolicy::AsyncCache => {
            cache.keep(caller, rights, now + RENEWAL_TIME);
            let (agent, caller) = (shared.clone(), caller.clone());
            shared.runtime.spawn(async move { renew(&agent, &caller, consistency).await });
            return Ok(rights.clone());
        }
        Some(_) if cache.down_policy == DownPolicy::ExtendCache => {
            let renewed = timeout(STALE_WAIT_MAX, renew(shared, caller, consistency)).await;
            renewed.unwrap_or(Err(ClusterError::NoLeader))
        }
        _ => renew(shared, caller, consistency).await,
    };
    if !matches!(renewed, Err(ClusterError::NoLeader | ClusterError::LeadershipLost)) {
        return renewed;
    }
    let allow_all = || Ok(cache.resolver.compile(caller, TokenRules::none(true)));
    match (cache.down_policy, kept) {
        (DownPolicy::Allow, _) => allow_all(),
        (DownPolicy::Deny, _) => Ok(cache.resolver.compile(caller, TokenRules::unchecked())),
        (_, Some((rights, _))) => {
            cache.keep(caller, &rights, now + RENEWAL_TIME);
            Ok(rights)
        }
        (_, None) if cache.resolver.settings.denies_by_default => renewed,
        (_, None) => allow_all(),
    }
}

async fn renew(
    shared: &Arc<Shared>,
    caller: &Caller,
    consistency: Consistency,
) -> Result<Rights, ClusterError> {
    let (cache, began) = (&shared.rights, shared.clock.now());
    let rules = match request_rules(shared, caller, consistency).await {
        // The server has a version without access control.
        Err(ClusterError::UnknownRequest) => None,
        Err(error @ ClusterError::Denied(_)) => {
            cache.forget(caller);
            return Err(error);
        }
        rules => rules?,
    };
    let rights = cache.resolver.with_own_default(caller, rules);
    cache.keep(caller, &rights, began.saturating_add(cache.ttl));
    Ok(rights)
}
