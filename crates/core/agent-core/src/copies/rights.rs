//! The permissions of tokens, as a client agent caches them, and `acl.down_policy`. The agent needs
//! them for its own data, and to know who may read a copy. Servers decide on everything else.

use std::sync::Arc;
use std::time::Duration;

use tribune_state::acl::{Denial, Resolver, TokenRules};
use tribune_state::cache::Cache;
use tribune_state::{Caller, Rights};

use super::moment::{Moment, STALE_WAIT_MAX};

const KEPT_BYTES_MAX: usize = 16 << 20;
/// While one request renews old permissions, others use them for this time.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

/// What holds for a token while no server answers, once its time to live is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    Allow,
    Deny,
    /// Its last permissions.
    #[default]
    ExtendCache,
    /// The same, and no request waits for new ones.
    AsyncCache,
}

/// How to get the permissions of a caller.
#[derive(Debug)]
pub enum RightsStep {
    Use(Rights),
    /// Use these, and ask a server in the background.
    UseAndRenew(Rights),
    /// If none answers in time, pass `outdated` to [`RightsCache::without_server`].
    AskServer {
        wait_max: Option<Duration>,
        outdated: Option<Rights>,
    },
    Refuse(Denial),
}

#[derive(Debug, Default)]
pub struct RightsCache {
    pub resolver: Arc<Resolver>,
    ttl: Duration,
    down_policy: DownPolicy,
    /// With the time at which they become outdated.
    kept: Cache<Caller, (Rights, Duration), KEPT_BYTES_MAX>,
}

impl RightsCache {
    pub fn new(resolver: Arc<Resolver>, ttl: Duration, down_policy: DownPolicy) -> RightsCache {
        RightsCache {
            resolver,
            ttl,
            down_policy,
            kept: Cache::default(),
        }
    }

    /// How long permissions count; none without access control.
    pub(super) fn ttl(&self) -> Option<Duration> {
        self.resolver.settings.is_enabled.then_some(self.ttl)
    }

    pub(super) fn denies_by_default(&self) -> bool {
        self.resolver.settings.is_enabled && self.resolver.settings.denies_by_default
    }

    /// True if permissions that a server has confirmed so long ago still count.
    pub(super) fn outlast(&self, age: Duration) -> bool {
        self.down_policy != DownPolicy::Deny || self.ttl().is_none_or(|ttl| age <= ttl)
    }

    /// True if a caller may still read an earlier answer while no server is reachable.
    pub(super) fn keeps_answer(&self, has_same_rights: bool) -> bool {
        has_same_rights || self.down_policy == DownPolicy::Allow
    }

    /// Decides for a request that accepts cached permissions, with access control on.
    pub fn resolve(&mut self, moment: &Moment, caller: &Caller) -> RightsStep {
        let Some((rights, until)) = self.find(moment, caller) else {
            return RightsStep::AskServer {
                wait_max: None,
                outdated: None,
            };
        };
        if rights
            .expires_ms()
            .is_some_and(|at_ms| at_ms <= moment.wall_ms)
        {
            RightsStep::Refuse(Denial::UnknownToken)
        } else if moment.now < until {
            RightsStep::Use(rights)
        } else if self.down_policy == DownPolicy::AsyncCache {
            self.keep(caller, &rights, moment.now + RENEWAL_TIME);
            RightsStep::UseAndRenew(rights)
        } else {
            let wait_max = (self.down_policy == DownPolicy::ExtendCache).then_some(STALE_WAIT_MAX);
            RightsStep::AskServer {
                wait_max,
                outdated: Some(rights),
            }
        }
    }

    /// Applies the down policy. None if the request must fail.
    pub fn without_server(
        &mut self,
        asked_at: Duration,
        caller: &Caller,
        outdated: Option<Rights>,
    ) -> Option<Rights> {
        let rules = match (self.down_policy, outdated) {
            (DownPolicy::Allow, _) => TokenRules::none(true),
            (DownPolicy::Deny, _) => TokenRules::unchecked(),
            (_, Some(rights)) => {
                self.keep(caller, &rights, asked_at + RENEWAL_TIME);
                return Some(rights);
            }
            (_, None) if self.denies_by_default() => return None,
            (_, None) => TokenRules::none(true),
        };
        Some(self.resolver.compile(caller, rules))
    }

    /// A server has sent the permissions of a caller.
    pub fn confirm(&mut self, asked_at: Duration, caller: &Caller, rights: &Rights) {
        self.keep(caller, rights, asked_at.saturating_add(self.ttl));
    }

    /// The last permissions of a caller, if they still count. No policy stands in for them.
    pub fn last(&mut self, moment: &Moment, caller: &Caller) -> Option<Rights> {
        if self.ttl().is_none() {
            return Some(Rights::All);
        }
        let (rights, until) = self.find(moment, caller)?;
        let is_valid = rights
            .expires_ms()
            .is_none_or(|at_ms| moment.wall_ms < at_ms);
        (is_valid && (moment.now < until || self.down_policy != DownPolicy::Deny)).then_some(rights)
    }

    /// A server does not know the token of this caller.
    pub fn forget(&mut self, caller: &Caller) {
        self.kept.remove(caller);
    }

    /// Takes over the rules that an earlier process has saved, as outdated ones.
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
    fn find(&mut self, moment: &Moment, caller: &Caller) -> Option<(Rights, Duration)> {
        let kept = self.kept.find(caller, |kept| Some(kept.clone()));
        kept.filter(|(_, until)| !moment.has_expired(*until))
    }

    fn keep(&mut self, caller: &Caller, rights: &Rights, until: Duration) {
        self.kept.insert(
            caller.clone(),
            (rights.clone(), until),
            Resolver::bytes(rights),
        );
    }
}
