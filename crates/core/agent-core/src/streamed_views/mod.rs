//! A client agent's local copies of the services, nodes and keys that programs ask for.
//!
//! A *view* is the copy of one *topic* (such as a service) for one *scope* (a cluster and a set of
//! permissions). A stream of changes from a server keeps it current. Each ACL token also has a
//! stream, which reports its scope. A token reads those views of its scope that a server allowed.
//!
//! This module does no IO: its owner runs the streams that each `ViewEffect` asks for. A stream is
//! *started* once it is asked for, and also *live* from its first batch until it breaks. It is
//! *delayed* from when a busy server turns it away until its next batch. Invariant: a token never
//! reads rows that arrived after a server last confirmed its scope.

pub mod keepers;
mod saved;
#[cfg(test)]
mod tests;
mod token;
mod view;

use std::ops::Bound::Included;
use std::time::Duration;

use bytes::Bytes;
use tribune_sorted::SortedMap;
use tribune_state::feed::{Batch, FeedQuery, FeedTopic, Scope, Seal, TopicRows};
use tribune_state::{Caller, LogIndex, ServiceName};

pub use self::saved::SavedViews;
use self::token::Token;
use self::view::{BatchSender, Stream, TopicView};
pub use self::view::{Confirmation, Content, SealedRows};

/// The memory limit for all of a client agent's views together. A view is a local copy of some
/// cluster data, such as the instances of one service.
pub const VIEWS_BYTES_MAX: usize = 64 << 20;
/// The memory limit for the agent's local copy of one piece of cluster data, such as one service.
/// Larger data is not cached, and is read from the servers instead.
pub const VIEW_BYTES_MAX: usize = 16 << 20;
/// The maximum number of ACL tokens for which a client agent keeps views.
pub const TOKENS_MAX: usize = 1024;
/// A client agent drops a view that nobody has read for this long. It drops no idle views while all
/// servers are unreachable, because it could not fetch them again.
pub const IDLE_MAX: Duration = Duration::from_secs(30 * 60);
/// Cached data that a client has used within this time is not evicted to make room for new data.
const BUSY_TIME: Duration = Duration::from_secs(10);
/// If a server refuses to stream a topic, or its data is too large, the agent waits this long
/// before it tries again to keep a view of it.
const PAUSE_TIME: Duration = Duration::from_secs(60);

/// The hash of a token.
pub type TokenId = [u8; 32];

/// Identifies a stream of changes from a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamId {
    /// The stream on which a server tells the agent when this ACL token's permissions change.
    Token(TokenId),
    /// The stream that updates one view, such as the instances of a service.
    View(FeedTopic, Scope),
}

/// An action that the owner of `Views` must perform, because `Views` does no I/O itself.
#[derive(Debug, PartialEq, Eq)]
pub enum ViewEffect {
    /// Open a stream of changes from a server, using the query from [`Views::subscription`]. Reopen
    /// the stream whenever it breaks.
    Start(StreamId),
    Stop(StreamId),
    /// Wake the blocking queries that wait for this topic.
    Changed(FeedTopic),
}

/// The result of `Views::find`: the agent's cached copy of some cluster data, and how fresh it is.
#[derive(Clone, Debug)]
pub struct Found {
    pub content: Content,
    /// A number that changes whenever `content` does. It is unique across all views.
    pub version: u64,
    /// The time since the cached `content` was last known to be up to date. It is `None` while a
    /// server is streaming every change to the agent.
    pub age: Option<Duration>,
    /// True if a blocking query can wait on this cached data, instead of being sent to a server.
    /// For that, the agent must be subscribed to two streams from a server: one with changes to the
    /// data, and one with changes to the caller's ACL token.
    ///
    /// This is false if an overloaded server has turned either stream away. It stays true while no
    /// server is reachable, because the streams resume when the agent reconnects.
    pub is_followed: bool,
}

/// A client agent's views of services, nodes and keys, and the ACL tokens that may read them.
#[derive(Debug, Default)]
pub struct Views {
    tokens: SortedMap<TokenId, Token>,
    views: SortedMap<(FeedTopic, Scope), TopicView>,
    /// The topics that were too large or that a server refused to stream, each with the time at
    /// which the agent may try again to keep a view of it.
    paused: SortedMap<FeedTopic, Duration>,
    /// The memory that all of `views` use. Adjusted when a view is added, changed or removed.
    bytes: usize,
    /// The highest version number given out so far. Whenever a view changes, it gets the next
    /// number.
    last_version: u64,
    /// A counter that increases whenever an ACL token gains or loses access to a view, which
    /// includes a view's first data. When it changes, the agent saves the views to disk without the
    /// usual delay.
    access_changes: u64,
    effects: Vec<ViewEffect>,
}

impl Views {
    pub fn take_effects(&mut self) -> Vec<ViewEffect> {
        std::mem::take(&mut self.effects)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Lists the topic of each view, such as a service or a key prefix.
    pub fn topics(&self) -> impl Iterator<Item = &FeedTopic> {
        self.views.keys().map(|(topic, _)| topic)
    }

    /// True if the agent keeps no view of `topic` for now, because the data was too large or a
    /// server refused to stream it.
    pub fn is_paused(&self, topic: &FeedTopic) -> bool {
        self.paused.contains_key(topic)
    }

    /// Returns two counters from which the caller can tell whether the views must be saved to disk
    /// again. The first increases when an ACL token gains or loses access to a view. The second
    /// increases when a view's data changes.
    pub fn revisions(&self) -> (u64, u64) {
        (self.access_changes, self.last_version)
    }

    /// Starts to cache the data that `topic` names, such as one service, for `caller`. Does nothing
    /// if the cache is full and nothing can be evicted. Call this only after a server has allowed
    /// `caller` to read that data.
    pub fn want(&mut self, now: Duration, topic: FeedTopic, caller: &Caller) {
        let id = caller.digest();
        let known_token = self.tokens.get(&id);
        if known_token.is_none() && self.tokens.len() >= TOKENS_MAX {
            return;
        }
        if self.paused.contains_key(&topic) {
            return;
        }
        let has_topic = known_token.is_some_and(|token| token.topics.contains_key(&topic));
        if !has_topic {
            let has_room = self.make_room(now);
            if !has_room {
                return;
            }
        }

        let token = self.tokens.entry(id).or_default();
        token.caller.get_or_insert_with(|| caller.clone());
        let is_new_topic = token.topics.insert(topic.clone(), now).is_none();
        if is_new_topic {
            self.access_changes += 1;
        }
        if !token.stream.is_started {
            token.stream.is_started = true;
            self.effects.push(ViewEffect::Start(StreamId::Token(id)));
        }
        if let Some(scope) = token.scope() {
            self.start_view(now, topic, scope);
        }
    }

    /// Returns the cached copy of the data that `topic` names, if there is one and the ACL token
    /// `id` may read it. `now` is the time since the agent started. `wall_ms` serves to check the
    /// token's expiry.
    pub fn find(
        &mut self,
        now: Duration,
        wall_ms: u64,
        topic: &FeedTopic,
        id: &TokenId,
    ) -> Option<Found> {
        let token = self.tokens.get_mut(id)?;
        let view = self.views.get_mut(&(topic.clone(), token.scope()?))?;
        let token_used_at = token.topics.get_mut(topic)?;
        *token_used_at = now;
        view.used_at = now;

        if !token.is_valid_for(view, wall_ms) {
            return None;
        }
        Some(Found {
            content: view.content.clone()?,
            version: view.version,
            // Both the cached data and the token's cached permissions can be stale, so report the
            // greater of the two ages. An age is `None` while a server is sending updates, and
            // `None` is less than any `Some`.
            age: view.stream.age(now).max(token.stream.age(now)),
            is_followed: token.stream.is_followed() && view.stream.is_followed(),
        })
    }

    /// Lists the views of services. Each item has the service's instances and the age of the view,
    /// which is `None` while a server keeps it current. If `reader` is given, only the views that
    /// this token may read are listed.
    pub fn services(
        &self,
        now: Duration,
        wall_ms: u64,
        reader: Option<&TokenId>,
    ) -> Vec<(TopicRows, Option<Duration>)> {
        let mut services = Vec::new();
        for ((topic, scope), view) in self.views.iter() {
            if !matches!(topic, FeedTopic::Service(_)) {
                continue;
            }
            let mut age = view.stream.age(now);
            if let Some(id) = reader {
                let Some(token) = self.tokens.get(id) else {
                    continue;
                };
                if !token.reads(topic, *scope) || !token.is_valid_for(view, wall_ms) {
                    continue;
                }
                age = age.max(token.stream.age(now));
            }
            if let Some(content) = &view.content {
                services.push((content.rows.clone(), age));
            }
        }
        services
    }

    /// Returns the cached instances of `service`, for another agent that cannot reach a server. The
    /// result is the newest list for which this agent has a server's signature, so the other agent
    /// can verify it.
    ///
    /// `keepers` names the client agents that offer to answer these lookups. Each service is
    /// assigned to a few of those agents. Returns `None` unless `service` is assigned to this
    /// agent, whose name is `own_name`.
    pub fn hand_out<'a>(
        &self,
        service: &ServiceName,
        own_name: &str,
        keepers: impl Iterator<Item = &'a str>,
    ) -> Option<&SealedRows> {
        // For use during outages, each service's instances are stored by a few client agents, which
        // `holders` picks by hashing. If this agent is not one of them, it may have the instances
        // in its cache but need not keep them current, so do not hand them out.
        if !keepers::holders(service, keepers).contains(&own_name) {
            return None;
        }
        let topic = FeedTopic::Service(service.folded());
        // The agent caches a service once for each `Scope`, which is the cluster and the ACL
        // permissions with which it was read. Those copies are adjacent in the map, and
        // `Scope::default()` sorts before them all.
        let from_topic_on = self
            .views
            .iter_from(Included(&(topic.clone(), Scope::default())));
        let views_of_topic = from_topic_on.take_while(|((other, _), _)| *other == topic);
        views_of_topic
            .filter_map(|(_, view)| view.sealed.as_ref())
            .max_by_key(|sealed| sealed.recency())
    }

    /// Returns the query and the ACL token with which to open the stream `id`, or `None` if the
    /// stream is not needed any more.
    ///
    /// Token secrets are not saved across a restart, so the agent may have a view but no secret
    /// with which to update it. This function then marks the view's stream as stopped, and returns
    /// `None`.
    pub fn subscription(&mut self, id: &StreamId) -> Option<(FeedQuery, Caller)> {
        let (topics, after, caller) = match id {
            StreamId::Token(id) => {
                let token = self.tokens.get(id)?;
                (Vec::new(), token.position, token.caller.clone()?)
            }
            StreamId::View(topic, scope) => {
                let view = self.views.get_mut(&(topic.clone(), *scope))?;
                let mut readers = self
                    .tokens
                    .values()
                    .filter(|token| token.reads(topic, *scope));
                let Some(caller) = readers.find_map(|token| token.caller.clone()) else {
                    view.stream.is_started = false;
                    self.effects.push(ViewEffect::Stop(id.clone()));
                    return None;
                };
                (vec![topic.clone()], view.position(), caller)
            }
        };
        let query = FeedQuery {
            topics,
            after,
            is_for_view: true,
        };
        Some((query, caller))
    }

    /// Applies the next batch of changes that a server has sent on the stream `id`. The batch
    /// reflects the state after the Raft log entry `log_index`.
    ///
    /// Returns false if the stream must be restarted, because the token's permissions or the
    /// cluster have changed since it began.
    pub fn receive(
        &mut self,
        now: Duration,
        id: &StreamId,
        caller: &Caller,
        batch: &Batch,
        log_index: LogIndex,
    ) -> bool {
        let stream = match id {
            StreamId::Token(_) => self.set_scope(now, caller, batch),
            StreamId::View(_, scope) if batch.end.scope != Some(*scope) => {
                // The stream's ACL token has different permissions than when the stream was opened,
                // or the cluster is a different one. Data is cached separately for each cluster and
                // set of permissions, so switch the token to the matching cached data. Other tokens
                // may still need the data that this stream updates, so the stream is restarted
                // rather than stopped.
                self.set_scope(now, caller, batch);
                return false;
            }
            StreamId::View(topic, _) => {
                self.apply(now, topic, batch, log_index, BatchSender::Stream)
            }
        };
        if let Some(stream) = stream {
            stream.is_live = true;
            stream.is_delayed = false;
        }
        true
    }

    /// Applies `batch`, a server's response to a one-off `query` for changes that was sent with the
    /// ACL token `caller`.
    ///
    /// The response also shows whether the token's permissions have changed. So this records that a
    /// server has verified both the cached data and the token's permissions, at the time in
    /// `confirmed`.
    pub fn confirm(
        &mut self,
        confirmed: Confirmation,
        (query, caller): (&FeedQuery, &Caller),
        batch: &Batch,
        log_index: LogIndex,
    ) {
        let (Some(topic), Some(query_start)) = (query.topics.first(), query.after) else {
            return;
        };
        if let Some(token_stream) = self.set_scope(confirmed.at, caller, batch) {
            token_stream.confirmed = confirmed;
        }

        let view = batch
            .end
            .scope
            .and_then(|scope| self.views.get(&(topic.clone(), scope)));
        // `batch` holds only the changes after `query_start`. Ignore it if the agent's cached copy
        // of the data is missing or older than that. Applying it would skip the changes in between.
        let position = view.and_then(TopicView::position);
        if position.is_none_or(|position| position.index < query_start.index) {
            return;
        }
        if let Some(view_stream) = self.apply(
            confirmed.at,
            topic,
            batch,
            log_index,
            BatchSender::SingleRead,
        ) {
            view_stream.confirmed = confirmed;
        }
    }

    /// Stores a server's signature of a service's cached instances. `id` is the stream that
    /// delivers those instances. The signature lets other agents trust them while no server is
    /// reachable.
    pub fn seal(&mut self, id: &StreamId, seal: Seal, signature: Bytes) {
        if let StreamId::View(topic, scope) = id
            && let Some(view) = self.views.get_mut(&(topic.clone(), *scope))
        {
            view.seal(seal, signature);
        }
    }

    /// Records that the stream of changes `id` has broken. The cached data that depends on it
    /// counts as stale from the time in `confirmed`, when the agent last heard from the server.
    pub fn lose(&mut self, id: &StreamId, confirmed: Confirmation) {
        if let Some(stream) = self.stream(id).filter(|stream| stream.is_live) {
            stream.is_live = false;
            stream.confirmed = confirmed;
        }
    }

    /// Stops serving the view of `topic` to `caller`, or all views if `topic` is `None`.
    ///
    /// Call this when a server has denied `caller` access to the data, or to undo an earlier call
    /// to `want`.
    pub fn revoke(&mut self, topic: Option<&FeedTopic>, caller: &Caller) {
        let Some(token) = self.tokens.get_mut(&caller.digest()) else {
            return;
        };
        let removed = token
            .topics
            .remove_if(|other, _| topic.is_none_or(|revoked| revoked == other));
        let revoked_topics: Vec<_> = removed.map(|(topic, _)| topic).collect();
        let scope = token.scope();
        for topic in revoked_topics {
            self.release_view(topic, scope);
        }
        self.remove_unused_tokens();
    }

    /// Call this when a server refuses to open the stream `id`. Drops the cached data that cannot
    /// be kept current without that stream. For `PAUSE_TIME`, the agent does not try to cache that
    /// data again, and sends queries for it to the servers.
    pub fn refuse(&mut self, now: Duration, id: &StreamId) {
        for topic in self.topics_of(id) {
            self.pause(now, &topic);
        }
        self.remove_unused_tokens();
    }

    /// Call this when a server is too busy to open the stream `id`. The views that depend on the
    /// stream are kept, but get no updates for now. Blocking queries that wait on them are woken,
    /// because they would miss changes.
    pub fn delay(&mut self, id: &StreamId) {
        if let Some(stream) = self.stream(id) {
            stream.is_delayed = true;
        }
        self.effects
            .extend(self.topics_of(id).into_iter().map(ViewEffect::Changed));
    }

    fn stream(&mut self, id: &StreamId) -> Option<&mut Stream> {
        match id {
            StreamId::Token(id) => self.tokens.get_mut(id).map(|token| &mut token.stream),
            StreamId::View(topic, scope) => self
                .views
                .get_mut(&(topic.clone(), *scope))
                .map(|view| &mut view.stream),
        }
    }

    /// Lists the cached data that needs the stream `id` to stay current. A stream of data changes
    /// serves one entry, such as a service. A stream of an ACL token's permissions serves all the
    /// entries that the token reads.
    fn topics_of(&self, id: &StreamId) -> Vec<FeedTopic> {
        match id {
            StreamId::View(topic, _) => vec![topic.clone()],
            StreamId::Token(id) => match self.tokens.get(id) {
                Some(token) => token.topics.keys().cloned().collect(),
                None => Vec::new(),
            },
        }
    }

    /// Removes the views of a topic that is too large, or that a server has refused to stream. An
    /// immediate retry would probably fail in the same way, so the topic gets no view for
    /// `PAUSE_TIME`.
    fn pause(&mut self, now: Duration, topic: &FeedTopic) {
        self.paused.insert(topic.clone(), now + PAUSE_TIME);
        self.remove_topic(topic);
    }

    /// Removes the cached data and ACL tokens that nobody has used for `IDLE_MAX`. Also removes the
    /// expired entries of `paused`, which lists the data that the agent temporarily does not try to
    /// cache.
    ///
    /// Call this periodically, but not during an outage, when removed data could not be fetched
    /// again.
    pub fn sweep(&mut self, now: Duration) {
        self.paused.retain(|_, until| now < *until);
        let mut idle = Vec::new();
        for token in self.tokens.values_mut() {
            let scope = token.scope();
            let topics = token
                .topics
                .remove_if(|_, used_at| *used_at + IDLE_MAX < now);
            idle.extend(topics.map(|(topic, _)| (topic, scope)));
        }
        for (topic, scope) in idle {
            self.release_view(topic, scope);
        }
        self.remove_unused_tokens();
    }

    /// Returns the views in the form in which they are written to disk, each with its age.
    ///
    /// `live_age` is the age of the server's last message, and so of the views that it keeps up to
    /// date. `wall_ms` is the current time, from which `restore` later works out how long the agent
    /// was down.
    pub fn save(&self, now: Duration, wall_ms: u64, live_age: Duration) -> SavedViews {
        saved::save(self, now, wall_ms, live_age)
    }

    /// Restores the views that the agent saved before a restart, except those older than `age_max`.
    pub fn restore(saved: SavedViews, wall_ms: u64, age_max: Duration) -> Views {
        saved::restore(saved, wall_ms, age_max)
    }

    /// Creates the view of `topic` for `scope` and requests its stream, unless that was already
    /// done.
    fn start_view(&mut self, now: Duration, topic: FeedTopic, scope: Scope) {
        let view = self.views.entry((topic.clone(), scope)).or_insert_with(|| {
            let view = TopicView::default();
            self.bytes += view.bytes();
            view
        });
        view.used_at = now;
        if !view.stream.is_started {
            view.stream.is_started = true;
            self.effects
                .push(ViewEffect::Start(StreamId::View(topic, scope)));
        }
    }

    /// Records the scope that a server has reported in `batch` for the ACL token `caller`. A scope
    /// identifies the cluster and the token's permissions. Data is cached separately for each
    /// scope, so a token whose scope changes is switched to other cached data.
    ///
    /// Returns the token's stream, so that the calling function can mark it as up to date.
    fn set_scope(&mut self, now: Duration, caller: &Caller, batch: &Batch) -> Option<&mut Stream> {
        let id = caller.digest();
        let scope = batch.end.scope?;
        let token = self.tokens.get_mut(&id)?;
        let old_scope = token.scope();
        // A batch is outdated if its index is lower than that of the token's previous batch.
        // Indexes cannot be compared across an `epoch` (an election, a restore or a recovery), or
        // if the batch `rewinds`: the server did not recognize our position, and has sent a fresh
        // snapshot.
        let is_outdated_batch = token.position.is_some_and(|current| {
            let is_same_epoch = batch.end.epoch == current.epoch;
            is_same_epoch && batch.end.index < current.index && !batch.rewinds(current)
        });
        // Ignore a batch with an outdated index only if it comes from the same cluster as the
        // token's previous batch. The indexes of different clusters cannot be compared.
        let is_same_cluster = old_scope.is_some_and(|old| old.cluster == scope.cluster);
        let must_ignore_batch = is_same_cluster && is_outdated_batch;
        if !must_ignore_batch {
            token.position = Some(batch.end);
            token.expires_ms = batch.expires_ms;
        }
        if token.scope() != old_scope {
            let topics: Vec<_> = token.topics.keys().cloned().collect();
            for topic in topics {
                self.release_view(topic.clone(), old_scope);
                self.start_view(now, topic, scope);
            }
        }
        self.tokens.get_mut(&id).map(|token| &mut token.stream)
    }

    /// Applies a server's `batch` of changes to the view of `topic`, and drops the view if it has
    /// grown too large. `log_index` is the server's position in the Raft log. It differs from
    /// `batch.end.index`, which is an index as API clients see it.
    ///
    /// If the view still exists, returns its stream, so that the caller can mark it as up to date.
    fn apply(
        &mut self,
        now: Duration,
        topic: &FeedTopic,
        batch: &Batch,
        log_index: LogIndex,
        sender: BatchSender,
    ) -> Option<&mut Stream> {
        let key = (topic.clone(), batch.end.scope?);
        let view = self.views.get_mut(&key)?;
        let bytes_before = view.bytes();
        let is_first_content = view.content.is_none();
        let has_changed = view.apply(batch, log_index, sender);
        if has_changed {
            self.last_version += 1;
            if is_first_content {
                self.access_changes += 1;
            }
            view.version = self.last_version;
            view.changed_at = Some(now);
            self.effects.push(ViewEffect::Changed(topic.clone()));
        }
        self.bytes = self.bytes + view.bytes() - bytes_before;

        let fits = if view.bytes() > VIEW_BYTES_MAX {
            false
        } else if self.bytes > VIEWS_BYTES_MAX {
            self.make_room(now)
        } else {
            true
        };
        if !fits {
            self.pause(now, topic);
        }
        self.views.get_mut(&key).map(|view| &mut view.stream)
    }

    /// Evicts the least recently read views until there is memory for a new one. Returns false if
    /// that is impossible, because all remaining views were read within `BUSY_TIME`.
    fn make_room(&mut self, now: Duration) -> bool {
        let empty_view_bytes = TopicView::default().bytes();
        while self.bytes > VIEWS_BYTES_MAX - empty_view_bytes {
            let oldest = self.views.iter().min_by_key(|(_, view)| view.used_at);
            let evictable = oldest.filter(|(_, view)| view.used_at + BUSY_TIME < now);
            let Some(((topic, scope), _)) = evictable else {
                return false;
            };
            let topic = topic.clone();
            let scope = *scope;
            for token in self
                .tokens
                .values_mut()
                .filter(|token| token.scope() == Some(scope))
            {
                token.topics.remove(&topic);
            }
            self.release_view(topic, Some(scope));
        }
        true
    }

    /// Removes the views of `topic`, together with every token's access to them.
    fn remove_topic(&mut self, topic: &FeedTopic) {
        let mut scopes = Vec::new();
        for token in self.tokens.values_mut() {
            let had_topic = token.topics.remove(topic).is_some();
            if had_topic {
                scopes.push(token.scope());
            }
        }
        for scope in scopes {
            self.release_view(topic.clone(), scope);
        }
    }

    /// Drops the view of `topic` for `scope` unless some ACL token still needs it. Call this
    /// whenever a token has lost access to the view, or has not read it for a while.
    fn release_view(&mut self, topic: FeedTopic, scope: Option<Scope>) {
        self.access_changes += 1;
        self.effects.push(ViewEffect::Changed(topic.clone()));
        if let Some(scope) = scope
            && !self.tokens.values().any(|token| token.reads(&topic, scope))
            && let Some(view) = self.views.remove(&(topic.clone(), scope))
        {
            self.bytes -= view.bytes();
            self.effects
                .push(ViewEffect::Stop(StreamId::View(topic, scope)));
        }
    }

    fn remove_unused_tokens(&mut self) {
        let unused = self.tokens.remove_if(|_, token| token.topics.is_empty());
        self.effects
            .extend(unused.map(|(id, _)| ViewEffect::Stop(StreamId::Token(id))));
    }
}
