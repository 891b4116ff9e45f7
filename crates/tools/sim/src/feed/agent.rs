//! A client agent with the shipped views, and the rules for what it answers.

use std::time::Duration;

use bytes::Bytes;
use tribune_agent_core::cache::{
    CacheContext, ClientCache, DownPolicy, PermissionCache, PermissionStep,
};
use tribune_agent_core::streamed_views::keepers::holders;
use tribune_agent_core::streamed_views::{Confirmation, Found, StreamId, Views};
use tribune_sorted::SortedMap;
use tribune_state::feed::{FeedTopic, Scope};
use tribune_state::{Caller, Index, Permissions, ServiceName};

use super::history::{History, bytes, resolver};
use super::server::Server;
use crate::violation::{RuleResult, Violation, hold};

/// The setting `acl.token_ttl`.
pub const TOKEN_TTL: Duration = Duration::from_secs(3);

/// What servers have told an agent about permissions, recorded apart from the code under test.
#[derive(Default)]
pub struct ToldPermissions {
    /// The last ones that it fetched for each token.
    pub fetched: SortedMap<Caller, Permissions>,
    /// The same at the time of each remembered answer.
    pub of_answers: SortedMap<Bytes, Option<Permissions>>,
    /// The highest index on each stream.
    pub streamed: SortedMap<StreamId, Index>,
}

#[derive(Default)]
pub struct Agent {
    pub name: String,
    pub cache: ClientCache,
    pub down_policy: DownPolicy,
    pub started_at: Duration,
    /// When a server last sent anything, or the connection ended.
    pub heard_at: Duration,
    /// It reaches no server before this time.
    pub cut_until: Duration,
    pub told: ToldPermissions,
    /// The number and the token of each stream that a server has.
    pub streams: SortedMap<StreamId, Option<(u64, Caller)>>,
    /// None while it has no connection.
    pub server: Option<usize>,
    /// Messages on its connection keep their order.
    pub last_arrival: Duration,
    /// The keepers that it takes for living.
    pub keepers: Vec<String>,
    /// The last position of each view that still exists.
    pub positions: SortedMap<(FeedTopic, Option<Scope>), Index>,
}

impl Agent {
    pub fn new(name: String, down_policy: DownPolicy, age_max: Duration) -> Agent {
        let permissions = PermissionCache::new(resolver().into(), TOKEN_TTL, down_policy);
        let cache = ClientCache {
            permissions,
            age_max,
            ..ClientCache::default()
        };
        Agent {
            name,
            cache,
            down_policy,
            ..Agent::default()
        }
    }

    pub fn restart(&mut self, now: Duration) {
        let context = self.context(now);
        let age_max = self.cache.age_max;
        let saved = self
            .cache
            .views
            .save(context.now, context.wall_ms, Duration::ZERO);
        let fresh = Agent::new(self.name.clone(), self.down_policy, age_max);
        *self = Agent {
            started_at: now,
            heard_at: self.heard_at,
            cut_until: self.cut_until,
            ..fresh
        };
        self.cache.views = Views::restore(saved, context.wall_ms, age_max);
    }

    /// The wall clock is the time of the world, and the agent's own clock starts with its process.
    pub fn context(&self, now: Duration) -> CacheContext {
        let at = self.heard_at.saturating_sub(self.started_at);
        CacheContext {
            now: now - self.started_at,
            wall_ms: now.as_millis().try_into().unwrap_or(u64::MAX),
            heard: Confirmation {
                at,
                age: Duration::ZERO,
            },
            shown_at: 0,
            is_connected: self.server.is_some(),
            knows_server: true,
        }
    }

    /// Resolves the permissions of a caller as the shipped cache directs.
    pub fn permissions(
        &mut self,
        now: Duration,
        history: &History,
        server: Option<&Server>,
        caller: &Caller,
    ) -> Option<Permissions> {
        let context = self.context(now);
        let cache = &mut self.cache.permissions;
        let mut renew = |cache: &mut PermissionCache| {
            let permissions = history.permissions(server?.index(), caller);
            cache.confirm(context.now, caller, &permissions);
            self.told
                .fetched
                .insert(caller.clone(), permissions.clone());
            Some(permissions)
        };
        match cache.resolve(&context, caller) {
            PermissionStep::Use(permissions) => Some(permissions),
            PermissionStep::UseAndRenew(permissions) => {
                renew(cache);
                Some(permissions)
            }
            PermissionStep::AskServer { outdated, .. } => {
                renew(cache).or_else(|| cache.without_server(context.now, caller, outdated))
            }
            PermissionStep::Refuse(_) => None,
        }
    }

    pub fn check_view(
        &mut self,
        history: &History,
        topic: &FeedTopic,
        caller: &Caller,
        found: &Found,
    ) -> RuleResult {
        let position = found.content.position;
        let query = topic.query();
        let before = self
            .positions
            .insert((topic.clone(), position.scope), position.index);
        hold(
            "views never go back",
            before <= Some(position.index),
            || format!("{topic:?} was at {before:?}"),
        )?;
        // The agent may not know yet that the token has other permissions, but it had these, and
        // not only before the last batch of its stream.
        let since = self
            .told
            .streamed
            .get(&StreamId::Token(caller.digest()))
            .map_or(1, |it| it.0);
        let all_permissions = (since..=history.newest().0)
            .rev()
            .map(|it| history.permissions(Index(it), caller));
        let mut all_permissions = all_permissions
            .filter(|it| Some(it.fingerprint()) == position.scope.map(|it| it.permissions));
        let Some(permissions) = all_permissions.next() else {
            return hold("a view belongs to its rights", false, || {
                format!("{position:?}")
            });
        };
        let truth = history.state(position.index).answer(&query, &permissions);
        let own = found.content.rows.answer(&query);
        let is_same = own.is_some_and(|body| bytes(&body) == bytes(&truth.body))
            && (truth.index, truth.is_filtered)
                == (found.content.index.index, found.content.index.is_filtered);
        hold("a view is the state at its index", is_same, || {
            format!("{found:?} for {truth:?}")
        })
    }

    /// True if it has answered.
    pub fn check_keeper(
        &self,
        history: &History,
        service: &ServiceName,
    ) -> Result<bool, Violation> {
        let keepers = || self.keepers.iter().map(String::as_str);
        let Some(sealed) = self.cache.views.hand_out(service, &self.name, keepers()) else {
            return Ok(false);
        };
        let has_place = holders(service, keepers()).contains(&self.name.as_str());
        hold("a keeper answers only in its place", has_place, || {
            format!("{} for {service}", self.name)
        })?;
        let query = FeedTopic::Service(service.clone()).query();
        let truth = history
            .state(sealed.seal.index)
            .body(&query, &Permissions::All);
        let is_true = sealed.seal.covers(service, &Vec::from(sealed.rows.clone()))
            && sealed
                .rows
                .answer(&query)
                .is_some_and(|body| bytes(&body) == bytes(&truth));
        hold("a keeper has a committed state", is_true, || {
            format!("{sealed:?}")
        })
        .map(|()| true)
    }
}
