//! The copies of cluster data that a client agent can serve without asking a server, and the rules
//! for who may read them and how old they may be.
//!
//! A *view* is a local copy of some data; `Found` is its content at one moment. It has an `age`
//! only while no server streams changes to it. A *keeper* is another client agent that stores
//! services for use while no server is reachable.
//!
//! [`ClientRead`] chooses between a view, a server, a keeper and the last answer to the same query.
//! [`DnsMemory`] does so for DNS, which cannot wait. Both only return steps, and do no I/O.
//! Invariant: no view, and no list from a keeper, answers once its age exceeds `age_max`.

mod answers;
mod context;
mod memory;
mod permissions;
mod read;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use tribune_ordering::Order;
use tribune_state::acl::{Denial, RowFilter};
use tribune_state::feed::{Batch, FeedTopic, ResetCause};
use tribune_state::paged_lists::{KnownService, known_service};
use tribune_state::{Caller, Permissions};

pub use self::answers::{Answers, RememberedAnswer};
pub use self::context::CacheContext;
pub use self::memory::{CachedDnsAnswer, DnsMemory, RETRY_TIME};
pub use self::permissions::{DownPolicy, PermissionCache, PermissionStep};
pub use self::read::{ClientRead, KeeperAccess, ReadInput, ReadMode, ReadStep, Refusal, WaitStep};
use crate::streamed_views::{Confirmation, Found, TokenId, Views};

/// Everything that a client agent has cached from the servers.
#[derive(Debug, Default)]
pub struct ClientCache {
    pub views: Views,
    pub answers: Answers,
    pub permissions: PermissionCache,
    /// The setting `dns_config.max_stale`.
    pub age_max: Duration,
}

/// Selects the cached services that one caller may see.
struct ServiceFilter {
    /// If set, a cached service is listed only if a server has allowed this ACL token to read it.
    /// If `None`, all cached services are listed.
    only_token: Option<TokenId>,
    /// The permissions with which the agent filters the instances in those views.
    permissions: Permissions,
}

impl ClientCache {
    /// Called when a server has denied a read. Removes the cached answer for `key`, the encoded
    /// query.
    ///
    /// If the server does not know the token at all, this also drops the token's cached
    /// permissions, and stops serving it any of the agent's views.
    pub fn deny(&mut self, key: &Bytes, caller: &Caller, denial: &Denial) {
        self.answers.forget(key);
        if denial.is_unknown_token() {
            let every_topic = None;
            self.revoke(every_topic, caller);
        }
    }

    /// Called when a server has refused a caller's token. Drops the token's cached permissions, and
    /// its access to the view of `topic`, or to all views if `topic` is `None`.
    pub fn revoke(&mut self, topic: Option<&FeedTopic>, caller: &Caller) {
        self.permissions.forget(caller);
        self.views.revoke(topic, caller);
    }

    /// Drops a token's cached permissions if `batch`, an update from a server, says that they have
    /// changed.
    ///
    /// Returns true in that case, and the calling code must then fetch the new permissions. The
    /// agent needs them ahead of an outage, when it has to filter service instances by ACL without
    /// a server.
    pub fn forget_changed_permissions(&mut self, caller: &Caller, batch: &Batch) -> bool {
        let have_changed = matches!(batch.snapshot, Some((ResetCause::Permissions, _)));
        if have_changed {
            self.permissions.forget(caller);
        }
        have_changed
    }

    /// True if the agent has cached an answer to the query `key`, but did not compute it from
    /// `found`. `found` is the current content of the agent's continuously updated copy of the
    /// queried data.
    ///
    /// The agent may drop that copy, for example if it grows too large. The cached answer is then
    /// the fallback in an outage, so it must be kept fresh.
    pub fn is_outdated(&mut self, key: &Bytes, found: &Found) -> bool {
        self.answers
            .find(key)
            .is_some_and(|answer| answer.version != Some(found.version))
    }

    /// Replaces the cached answer to the query `key` with the encoded answer `rows`, which was
    /// computed from the view `found`.
    ///
    /// An answer is stored together with the caller's permissions, so that it can be withheld if
    /// those change. If the permissions are unknown, or `rows` is `None`, the old answer is just
    /// removed.
    pub fn replace_answer(
        &mut self,
        context: &CacheContext,
        key: Bytes,
        caller: &Caller,
        found: &Found,
        rows: Option<Bytes>,
    ) {
        let permissions = self.permissions.last(context, caller);
        let (Some(rows), Some(permissions)) = (rows, permissions) else {
            return self.answers.forget(&key);
        };
        // The answer was computed from the agent's local copy of the data, so it starts out as old
        // as that copy. The copy has no `age` while a server sends it every change, and then counts
        // as current.
        let confirmed = Confirmation {
            at: context.now,
            age: found.age.unwrap_or_default(),
        };
        let version = Some(found.version);
        self.answers.put(
            key,
            RememberedAnswer {
                rows,
                confirmed,
                permissions,
                version,
            },
        );
    }

    /// Selects the locally cached services that a caller may see during an outage. Building the
    /// sorted list is slow, so that is left to the returned function, which can run after the cache
    /// is unlocked.
    ///
    /// A service is cached once for each set of ACL permissions with which it was read. The list
    /// uses the copy with the most instances.
    pub fn known_services(
        &mut self,
        context: &CacheContext,
        caller: &Caller,
    ) -> impl FnOnce() -> Vec<KnownService> + use<> {
        let ServiceFilter {
            only_token,
            permissions,
        } = self.service_filter(context, caller);
        let mut views = self
            .views
            .services(context.now, context.wall_ms, only_token.as_ref());

        // Leave out the cached services that are too old to serve. `age` is `None` while a server
        // streams a service's changes to this agent. This list is for an outage, in which such a
        // stream may have stalled, so the time since the last message from a server is used as the
        // age.
        let server_age = context.heard.age(context.now);
        views.retain(|(_, age)| self.may_answer(age.unwrap_or(server_age)));

        move || {
            let mut services: Vec<_> = views
                .into_iter()
                .filter_map(|(rows, age)| {
                    let age = age.unwrap_or(server_age);
                    let age_ms = age.as_millis().try_into().unwrap_or(u64::MAX);
                    known_service(rows, &RowFilter::new(&permissions), age_ms)
                })
                .collect();
            keep_best_copies(&mut services);
            services
        }
    }

    /// Decides how to limit the list of cached services to those that `caller` may see. Either this
    /// agent applies the caller's ACL permissions itself, or it lists only the services that a
    /// server has already allowed the caller's token to read.
    fn service_filter(&mut self, context: &CacheContext, caller: &Caller) -> ServiceFilter {
        // The agent computes permissions with its own default ACL policy, which may be more lenient
        // than that of the servers. So it may filter all cached services by the caller's
        // permissions only if that policy is `deny`.
        match self.permissions.last(context, caller) {
            Some(permissions) if self.permissions.denies_by_default() => ServiceFilter {
                only_token: None,
                permissions,
            },
            // List only the cached services that a server has already approved for the caller's
            // token. Those contain nothing that the caller may not see, so `Permissions::All` just
            // skips a second filtering.
            _ => ServiceFilter {
                only_token: Some(caller.digest()),
                permissions: Permissions::All,
            },
        }
    }

    /// Returns the agent's cached copy of the data that `topic` names, such as the instances of a
    /// service. Returns `None` if there is no copy, if `token` may not read it, or if the copy is
    /// too stale to be served.
    fn view(
        &mut self,
        context: &CacheContext,
        topic: &FeedTopic,
        token: &TokenId,
    ) -> Option<Found> {
        let found = self
            .views
            .find(context.now, context.wall_ms, topic, token)?;
        let is_too_old = found.age.is_some_and(|age| !self.may_answer(age));
        if is_too_old {
            return None;
        }
        Some(found)
    }

    /// True if cached data of this age may be served. `max_stale` is one limit. With
    /// `acl.down_policy = "deny"`, the TTL of ACL permissions is another, because the permissions
    /// that filtered the data are as old as the data.
    fn may_answer(&self, age: Duration) -> bool {
        age <= self.age_max && self.permissions.outlast(age)
    }
}

/// Sorts `services` by name, and removes duplicates. Among entries with the same name, it keeps the
/// one with the most instances, and breaks a tie in favor of the newest.
fn keep_best_copies(services: &mut Vec<KnownService>) {
    services.order_by_cached_key(|service| {
        let counts = &service.instances;
        let instances = counts.passing + counts.warning + counts.critical;
        (service.name.clone(), Reverse(instances), service.age_ms)
    });
    services.dedup_by(|later, first| later.name == first.name);
}
