//! Drives the [`ClientCache`] of a client agent: runs the streams of its views, wakes those who
//! wait for them, renews permissions, and saves the views to a file, which is only a cache.
//!
//! A *view* is the agent's copy of one *topic*, such as the instances of a service. A stream of
//! changes from a server keeps it current. The *link* is the agent's connection to the servers.
//!
//! Invariant: while `CacheStore::state` is locked, nobody builds an answer or locks the link.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::cache::{
    CacheContext, ClientCache, DnsMemory, PermissionCache, PermissionStep,
};
use tribune_agent_core::streamed_views::{Found, StreamId, VIEWS_BYTES_MAX, ViewEffect, Views};
use tribune_base::clock::wall_ms;
use tribune_base::task::{boxed, spawn_blocking};
use tribune_cluster::shared_answer::{CountedAnswer, SharedAnswer};
use tribune_cluster::{ClusterError, Consistency};
use tribune_sorted::SortedMap;
use tribune_state::acl::Resolver;
use tribune_state::cache::Cache;
use tribune_state::codec::{encode_answer, encode_query, encoded_bytes};
use tribune_state::feed::FeedTopic;
use tribune_state::{Answer, Caller, Permissions, Query};

use super::view_stream;
use crate::cache_file;
use crate::server_connection::{ServerLink, lock};

const FILE: &str = "views.bin";
/// The size limit for the file of saved views. It is twice the limit in memory, because the file
/// can hold two versions of each service: the latest, and the last one that a server has signed for
/// handing to other agents.
const FILE_BYTES_MAX: u64 = 2 * VIEWS_BYTES_MAX as u64;

/// The memory limit for the answers that the agent computes from its local copies of server data,
/// and caches so that identical queries can reuse them. It includes their encoded forms.
const ANSWERS_BYTES_MAX: usize = 16 << 20;
/// The agent caches the answers that it computes from its local copies of server data. A cached
/// answer and its JSON are estimated to take this many times the memory of the rows in the local
/// copy.
const ENCODED_FACTOR: usize = 4;
/// The estimated memory of a cached answer and its query, in addition to the rows and their JSON.
const ANSWER_FIXED_BYTES: usize = 4 << 10;

/// How often the agent drops the local copies of server data that nobody reads, and checks whether
/// to save the remaining copies to disk.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
/// How often the agent saves its local copies of server data to disk while they keep changing.
const SAVE_ROWS_INTERVAL: Duration = Duration::from_secs(60);
/// How often the agent saves its local copies of server data to disk even if they have not changed.
/// The saved file records when each copy was last known to be current, so without these saves the
/// copies would look too old after a restart.
const SAVE_AGES_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub struct ViewsConfig {
    /// The directory in which the agent saves its local copies of server data across restarts, or
    /// `None` to not save them.
    pub data_dir: Option<PathBuf>,
    /// The agent stops answering reads from a local copy of server data once this much time has
    /// passed since the copy was last known to be current.
    pub age_max: Duration,
    /// True if this agent stores services for other agents to use during a server outage. It then
    /// asks the servers to sign each list of instances, so that the other agents can verify it.
    pub is_keeper: bool,
}

impl Default for ViewsConfig {
    fn default() -> ViewsConfig {
        ViewsConfig {
            data_dir: None,
            age_max: Duration::MAX,
            is_keeper: false,
        }
    }
}

/// Holds a client agent's cache of server data. `ClientCache` does no I/O itself, so this type
/// starts and stops the streams that update the cache, and wakes the queries that wait for changes.
pub(super) struct CacheStore {
    pub link: Arc<ServerLink>,
    pub config: ViewsConfig,
    /// Compiles ACL rules into permissions. It can be used without locking `state`.
    pub resolver: Arc<Resolver>,
    state: Mutex<StoreState>,
    /// Held while the file is written.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct StoreState {
    pub cache: ClientCache,
    pub dns: DnsMemory<AbortOnDropHandle<()>>,
    /// The tasks that stream changes from a server into the agent's cache. Removing an entry aborts
    /// its task.
    streams: SortedMap<StreamId, AbortOnDropHandle<()>>,
    /// Wakes the blocking queries that wait for the agent's local copy of some data to change. When
    /// a copy changes, its sender is dropped, which wakes all receivers.
    pub waiting: HashMap<FeedTopic, watch::Sender<()>>,
    /// Answers from up-to-date views, each with its view's version. Identical queries reuse them to
    /// save CPU time. The fallback answers for an outage are kept separately, in `cache.answers`.
    shared_answers: Cache<Query, (u64, Arc<SharedAnswer>), ANSWERS_BYTES_MAX>,
}

impl CacheStore {
    pub fn open(
        link: Arc<ServerLink>,
        config: ViewsConfig,
        permissions: PermissionCache,
    ) -> CacheStore {
        let read_file = |dir: &PathBuf| cache_file::read(&dir.join(FILE), FILE_BYTES_MAX);
        let saved = config.data_dir.as_ref().and_then(read_file);
        let age_max = config.age_max;
        let views = Views::restore(saved.unwrap_or_default(), wall_ms(), age_max);
        let resolver = permissions.resolver.clone();
        let cache = ClientCache {
            views,
            permissions,
            age_max,
            ..ClientCache::default()
        };
        let state = Mutex::new(StoreState {
            cache,
            ..StoreState::default()
        });
        CacheStore {
            link,
            config,
            resolver,
            state,
            saving: tokio::sync::Mutex::new(()),
        }
    }

    pub fn views_bytes(&self) -> usize {
        let state = self.lock();
        state.cache.views.bytes() + state.shared_answers.size()
    }

    /// Locks the state. To modify `cache.views`, use `step` instead, because a change there may
    /// require starting or stopping streams, or waking blocking queries.
    pub fn lock(&self) -> MutexGuard<'_, StoreState> {
        lock(&self.state)
    }

    /// Runs `change` on the locked state. Then does what the change requires: starts or stops the
    /// streams that update the cache, and wakes blocking queries whose data has changed.
    pub fn step<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut StoreState, &CacheContext) -> T,
    ) -> T {
        let context = self.link.context();
        let mut state = self.lock();
        let result = change(&mut state, &context);
        self.carry_out_effects(&mut state);
        result
    }

    fn carry_out_effects(self: &Arc<Self>, state: &mut StoreState) {
        for effect in state.cache.views.take_effects() {
            match effect {
                ViewEffect::Start(id) => {
                    let task = self
                        .link
                        .runtime
                        .spawn(boxed(view_stream::run(self.clone(), id.clone())));
                    state.streams.insert(id, AbortOnDropHandle::new(task));
                }
                ViewEffect::Stop(id) => drop(state.streams.remove(&id)),
                ViewEffect::Changed(topic) => drop(state.waiting.remove(&topic)),
            }
        }
    }

    /// Computes a new answer from `found`, the agent's possibly stale local copy of the queried
    /// data. If an older answer to this query is cached for use during a server outage, the new
    /// answer replaces it. For an up-to-date copy, prefer `shared_answer`.
    pub fn answer(&self, found: &Found, query: &Query, caller: &Caller) -> Option<Answer> {
        let answer = found.content.answer(query)?;
        // The query's filter expression has been applied. Free its compiled form, which is large
        // and would otherwise stay in memory while the query blocks or is cached.
        query.unload();
        self.refresh_fallback(found, query, caller, &answer);
        Some(answer)
    }

    /// The agent caches the last answer to a query, as a fallback for server outages. This replaces
    /// that cached answer with `answer`, so that the fallback matches what clients have last seen.
    /// It does nothing if no answer is cached, or if the cached one was already computed from the
    /// data in `found`.
    fn refresh_fallback(&self, found: &Found, query: &Query, caller: &Caller, answer: &Answer) {
        let key = encode_query(query, caller);
        if self.lock().cache.is_outdated(&key, found) {
            let context = self.link.context();
            let no_size_limit = usize::MAX;
            let rows = encode_answer(answer, no_size_limit);
            self.lock()
                .cache
                .replace_answer(&context, key, caller, found, rows);
        }
    }

    /// Answers a query from `found`, the agent's up-to-date local copy of the queried data.
    /// Identical queries share one answer until that copy changes.
    ///
    /// No permissions are checked here. `caller` is needed only to update the answer that the agent
    /// keeps for this caller in case of a server outage.
    pub fn shared_answer(
        &self,
        found: &Found,
        query: &Query,
        caller: &Caller,
    ) -> Option<Arc<SharedAnswer>> {
        let Found {
            content, version, ..
        } = found;
        // A client is about to see this view, so later reads must not return anything older.
        self.link.note_shown_at(content.changed_at.0);
        let cached = self
            .lock()
            .shared_answers
            .find(query, |(cached_version, answer)| {
                if cached_version == version {
                    Some(answer.clone())
                } else {
                    None
                }
            });
        if cached.is_some() {
            return cached;
        }
        let answer = self.answer(found, query, caller)?;
        let bytes =
            ANSWER_FIXED_BYTES + ENCODED_FACTOR * content.rows.bytes() + encoded_bytes(query);
        let answer = Arc::new(SharedAnswer::from(CountedAnswer::from(answer)));
        self.lock()
            .shared_answers
            .insert(query.clone(), (*version, answer.clone()), bytes);
        Some(answer)
    }

    /// Returns the permissions of a caller. Cached permissions are used only if `consistency` is
    /// `Stale`.
    pub async fn permissions(
        self: &Arc<Self>,
        caller: &Caller,
        consistency: Consistency,
    ) -> Result<Permissions, ClusterError> {
        // Another datacenter has its own ACL settings, and its permissions are never cached.
        if self.link.dialer.remote.is_some() {
            let Some(rules) = self.link.request_rules(caller, consistency).await? else {
                // The remote datacenter has ACLs disabled.
                return Ok(Permissions::All);
            };
            // The request is for another datacenter, so use that datacenter's default ACL policy,
            // which is part of `rules`, and not this agent's.
            return Ok(self.resolver.compile(caller, rules));
        }
        if !self.resolver.settings.is_enabled {
            return Ok(Permissions::All);
        }
        if consistency != Consistency::Stale {
            return self.renew(caller, consistency).await;
        }
        let (step, asked_at) = self.step(|state, context| {
            (
                state.cache.permissions.resolve(context, caller),
                context.now,
            )
        });
        match step {
            PermissionStep::Use(permissions) => Ok(permissions),
            PermissionStep::Refuse(denial) => Err(denial.into()),
            PermissionStep::UseAndRenew(permissions) => {
                let store = self.clone();
                let caller = caller.clone();
                let renewal = async move { _ = store.renew(&caller, consistency).await };
                self.link.runtime.spawn(boxed(renewal));
                Ok(permissions)
            }
            PermissionStep::AskServer { wait_max, outdated } => {
                let renewal = timeout(
                    wait_max.unwrap_or(Duration::MAX),
                    self.renew(caller, consistency),
                );
                // A timeout counts as not reaching a server. The cache then decides whether the
                // caller's outdated permissions may be used.
                match renewal.await.unwrap_or(Err(ClusterError::NoLeader)) {
                    Err(error @ (ClusterError::NoLeader | ClusterError::LeadershipLost)) => self
                        .lock()
                        .cache
                        .permissions
                        .without_server(asked_at, caller, outdated)
                        .ok_or(error),
                    renewed => renewed,
                }
            }
        }
    }

    /// Fetches the permissions of a caller from a server, and updates the cache.
    async fn renew(
        &self,
        caller: &Caller,
        consistency: Consistency,
    ) -> Result<Permissions, ClusterError> {
        let asked_at = self.link.context().now;
        let rules = match self.link.request_rules(caller, consistency).await {
            // The server runs an earlier version that has no access control.
            Err(ClusterError::UnknownRequest) => None,
            Err(error @ ClusterError::Denied(_)) => {
                self.lock().cache.permissions.forget(caller);
                return Err(error);
            }
            rules => rules?,
        };
        // This agent's default policy applies, and not the server's. If the server sent no rules,
        // for example because it has ACLs disabled, that policy decides everything.
        let permissions = self.resolver.with_own_default(caller, rules);
        self.lock()
            .cache
            .permissions
            .confirm(asked_at, caller, &permissions);
        Ok(permissions)
    }

    /// Periodically drops the local copies of server data that nobody has used recently, and saves
    /// the remaining copies to the cache file.
    pub async fn maintain(self: &Arc<Self>) {
        // Two counters show what has changed since the cache was last saved to disk. The access
        // revision rises when an ACL token gains or loses access to some cached data, and the data
        // revision when the data itself changes.
        let (mut saved_access_revision, mut saved_data_revision) =
            self.lock().cache.views.revisions();
        let mut saved_at = Duration::ZERO;
        loop {
            sleep(MAINTENANCE_INTERVAL).await;
            let ((access_revision, data_revision), now) = self.step(|state, context| {
                // Drop the local copies of server data that nobody reads. Keep them while no server
                // is reachable, because they could not be fetched again.
                if context.is_connected {
                    state.cache.views.sweep(context.now);
                }
                state
                    .waiting
                    .retain(|_, sender| sender.receiver_count() > 0);
                (state.cache.views.revisions(), context.now)
            });

            let interval = if data_revision == saved_data_revision {
                SAVE_AGES_INTERVAL
            } else {
                SAVE_ROWS_INTERVAL
            };
            // If a token's access to cached data has changed, write the cache file at once.
            // Otherwise a restarted agent could load outdated permissions.
            if access_revision != saved_access_revision || saved_at + interval <= now {
                saved_access_revision = access_revision;
                saved_data_revision = data_revision;
                saved_at = now;
                self.save().await;
            }
        }
    }

    /// Writes the agent's local copies of server data to the cache file. A failure is ignored,
    /// because the file is only a cache.
    pub async fn save(&self) {
        let Some(file) = self.config.data_dir.as_ref().map(|dir| dir.join(FILE)) else {
            return;
        };
        let _guard = self.saving.lock().await;
        let CacheContext {
            now,
            wall_ms,
            heard: last_heard,
            ..
        } = self.link.context();
        // The file records the age of each piece of cached data, so that a restarted agent can
        // discard what is too old. For data that a server is keeping up to date, the age is derived
        // from that server's last message.
        let saved = self
            .lock()
            .cache
            .views
            .save(now, wall_ms, last_heard.age(now));
        if !saved.is_empty() || file.exists() {
            let _ = spawn_blocking(move || cache_file::write(&file, &saved)).await;
        }
    }
}
