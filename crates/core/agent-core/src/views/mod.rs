//! The views of a client agent: its copies of the services, nodes and keys that programs ask for.
//!
//! A view belongs to a scope, that is to a cluster and a set of permissions. One stream of the feed
//! keeps it current. Each token also has a stream without topics, on which the server reports the
//! token's scope. A token reads those views of its scope whose topic a server has let it read.
//!
//! The driver runs the streams that the effects request, and reports the batches that arrive.
//! Invariant: a token never reads rows that arrived after a server last confirmed its scope.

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

/// The memory limit for all views together.
pub const VIEWS_BYTES_MAX: usize = 64 << 20;
/// The memory limit for a single view. Reads of a larger topic go to the servers.
pub const VIEW_BYTES_MAX: usize = 16 << 20;
/// The maximum number of tokens that can have views.
pub const TOKENS_MAX: usize = 1024;
/// A view that nobody has read for this long is dropped, but only while a server is reachable.
pub const IDLE_MAX: Duration = Duration::from_secs(30 * 60);
/// A view that was read this recently is not evicted to make room for another one.
const BUSY_TIME: Duration = Duration::from_secs(10);
/// A topic that was refused or too large gets no view for this time.
const PAUSE_TIME: Duration = Duration::from_secs(60);

/// The hash of a token.
pub type TokenId = [u8; 32];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamId {
    Token(TokenId),
    View(FeedTopic, Scope),
}

/// An instruction to the driver.
#[derive(Debug, PartialEq, Eq)]
pub enum ViewEffect {
    /// Run the stream that [`Views::subscription`] describes, and restart it whenever it is lost.
    Start(StreamId),
    Stop(StreamId),
    /// Wake the blocking queries that wait for this topic.
    Changed(FeedTopic),
}

/// A view, as a token may read it now.
#[derive(Clone, Debug)]
pub struct Found {
    pub content: Content,
    /// A number that changes with the view's content, and that no other view shares.
    pub version: u64,
    /// How long ago a server confirmed the view, or `None` while a server streams every change.
    pub age: Option<Duration>,
    /// True if the streams of the view and the token are started and not delayed, so that changes
    /// arrive whenever a server is reachable.
    pub is_followed: bool,
}

#[derive(Debug, Default)]
pub struct Views {
    tokens: SortedMap<TokenId, Token>,
    views: SortedMap<(FeedTopic, Scope), TopicView>,
    /// The topics that get no view, and until when.
    paused: SortedMap<FeedTopic, Duration>,
    bytes: usize,
    last_version: u64,
    /// Counts the changes of who may read which view.
    grants: u64,
    effects: Vec<ViewEffect>,
}

impl Views {
    pub fn take_effects(&mut self) -> Vec<ViewEffect> {
        std::mem::take(&mut self.effects)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The topic of each view.
    pub fn topics(&self) -> impl Iterator<Item = &FeedTopic> {
        self.views.keys().map(|(topic, _)| topic)
    }

    /// True if a topic gets no view for now.
    pub fn is_paused(&self, topic: &FeedTopic) -> bool {
        self.paused.contains_key(topic)
    }

    /// Returns two counters. The first changes when a token gains or loses access to a view, and
    /// the second changes when any row does.
    pub fn revisions(&self) -> (u64, u64) {
        (self.grants, self.last_version)
    }

    /// Starts to keep a view of a topic that a server has let this caller read, if there is room.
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
        let last_use = token.topics.insert(topic.clone(), now);
        if last_use.is_none() {
            self.grants += 1;
        }
        if !token.stream.is_started {
            token.stream.is_started = true;
            self.effects.push(ViewEffect::Start(StreamId::Token(id)));
        }
        if let Some(scope) = token.scope() {
            self.start(now, topic, scope);
        }
    }

    /// The view of a topic, if a token may read it.
    pub fn find(
        &mut self,
        now: Duration,
        wall_ms: u64,
        topic: &FeedTopic,
        id: &TokenId,
    ) -> Option<Found> {
        let token = self.tokens.get_mut(id)?;
        let view = self.views.get_mut(&(topic.clone(), token.scope()?))?;
        *token.topics.get_mut(topic)? = now;
        view.used_at = now;

        if !token.is_valid_for(view, wall_ms) {
            return None;
        }
        Some(Found {
            content: view.content.clone()?,
            version: view.version,
            age: view.stream.age(now).max(token.stream.age(now)),
            is_followed: token.stream.is_followed() && view.stream.is_followed(),
        })
    }

    /// Lists the rows and ages of the views of single services. With a `reader`, only the views
    /// that this token may read are listed.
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

    /// The newest signed list of a service's instances, which the keeper `own_name` gives to an
    /// agent that asks for it.
    pub fn hand_out<'a>(
        &self,
        service: &ServiceName,
        own_name: &str,
        keepers: impl Iterator<Item = &'a str>,
    ) -> Option<&SealedRows> {
        // If this keeper no longer holds the service, nothing keeps its list current, and the
        // actual holders have a newer one.
        if !keepers::holders(service, keepers).contains(&own_name) {
            return None;
        }
        let topic = FeedTopic::Service(service.folded());
        let views = self
            .views
            .iter_from(Included(&(topic.clone(), Scope::default())));
        let views = views.take_while(|((other, _), _)| *other == topic);
        views
            .filter_map(|(_, view)| view.sealed.as_ref())
            .max_by_key(|sealed| sealed.recency())
    }

    /// The query and token with which to start a stream, or `None` if the stream is no longer
    /// wanted.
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

    /// Applies the next batch of a stream, which reflects the state after the log entry `at`.
    /// Returns false if the stream must be restarted, because its token now has another scope.
    pub fn receive(
        &mut self,
        now: Duration,
        id: &StreamId,
        caller: &Caller,
        batch: &Batch,
        at: LogIndex,
    ) -> bool {
        let stream = match id {
            StreamId::Token(_) => self.set_scope(now, caller, batch),
            StreamId::View(_, scope) if batch.end.scope != Some(*scope) => {
                self.set_scope(now, caller, batch);
                return false;
            }
            StreamId::View(topic, _) => self.apply(now, topic, batch, at, BatchSender::Stream),
        };
        if let Some(stream) = stream {
            stream.is_live = true;
            stream.is_delayed = false;
        }
        true
    }

    /// Applies the batch from a single read of the feed, which confirms a view and its token.
    pub fn confirm(
        &mut self,
        confirmed: Confirmation,
        (query, caller): (&FeedQuery, &Caller),
        batch: &Batch,
        at: LogIndex,
    ) {
        let (Some(topic), Some(from)) = (query.topics.first(), query.after) else {
            return;
        };
        if let Some(token_stream) = self.set_scope(confirmed.at, caller, batch) {
            token_stream.confirmed = confirmed;
        }

        let view = batch
            .end
            .scope
            .and_then(|scope| self.views.get(&(topic.clone(), scope)));
        // The view may have been replaced since the read began. If it is now behind the start of
        // the batch, applying the batch would leave a gap.
        let position = view.and_then(TopicView::position);
        if position.is_none_or(|position| position.index < from.index) {
            return;
        }
        if let Some(view_stream) =
            self.apply(confirmed.at, topic, batch, at, BatchSender::SingleRead)
        {
            view_stream.confirmed = confirmed;
        }
    }

    /// Stores a server's signed seal, which has arrived on the stream of a view.
    pub fn seal(&mut self, id: &StreamId, seal: Seal, signature: Bytes) {
        if let StreamId::View(topic, scope) = id
            && let Some(view) = self.views.get_mut(&(topic.clone(), *scope))
        {
            view.seal(seal, signature);
        }
    }

    /// Marks a stream as lost. `confirmed` says when its server was last heard.
    pub fn lose(&mut self, id: &StreamId, confirmed: Confirmation) {
        if let Some(stream) = self.stream(id).filter(|stream| stream.is_live) {
            stream.is_live = false;
            stream.confirmed = confirmed;
        }
    }

    /// Removes a caller's access to a topic that it may no longer read or does not need. If `topic`
    /// is `None`, this applies to all of the caller's topics.
    pub fn revoke(&mut self, topic: Option<&FeedTopic>, caller: &Caller) {
        let Some(token) = self.tokens.get_mut(&caller.digest()) else {
            return;
        };
        let lost = token
            .topics
            .remove_if(|other, _| topic.is_none_or(|revoked| revoked == other));
        let lost: Vec<_> = lost.map(|(topic, _)| topic).collect();
        let scope = token.scope();
        for topic in lost {
            self.leave(topic, scope);
        }
        self.remove_unused_tokens();
    }

    /// Handles a stream that the server cannot send: its topics get no view for a while.
    pub fn refuse(&mut self, now: Duration, id: &StreamId) {
        for topic in self.topics_of(id) {
            self.pause(now, &topic);
        }
        self.remove_unused_tokens();
    }

    /// Handles a stream for which the server has no capacity now. Its views stay, but blocking
    /// queries are woken, because they should no longer wait on those views.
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

    fn topics_of(&self, id: &StreamId) -> Vec<FeedTopic> {
        match id {
            StreamId::View(topic, _) => vec![topic.clone()],
            StreamId::Token(id) => match self.tokens.get(id) {
                Some(token) => token.topics.keys().cloned().collect(),
                None => Vec::new(),
            },
        }
    }

    fn pause(&mut self, now: Duration, topic: &FeedTopic) {
        self.paused.insert(topic.clone(), now + PAUSE_TIME);
        self.remove_topic(topic);
    }

    /// Drops the views and tokens that nobody has used for `IDLE_MAX`, and ends expired pauses.
    /// Call this periodically while a server is reachable.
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
            self.leave(topic, scope);
        }
        self.remove_unused_tokens();
    }

    pub fn save(&self, now: Duration, wall_ms: u64, live_age: Duration) -> SavedViews {
        saved::save(self, now, wall_ms, live_age)
    }

    /// Restores the views that an earlier process saved, except those older than `age_max`.
    pub fn restore(saved: SavedViews, wall_ms: u64, age_max: Duration) -> Views {
        saved::restore(saved, wall_ms, age_max)
    }

    fn start(&mut self, now: Duration, topic: FeedTopic, scope: Scope) {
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

    /// Records a batch's scope as the scope of the caller's token. If the scope has changed, the
    /// token moves to the views of the new one. Returns the token's stream.
    fn set_scope(&mut self, now: Duration, caller: &Caller, batch: &Batch) -> Option<&mut Stream> {
        let id = caller.digest();
        let scope = batch.end.scope?;
        let token = self.tokens.get_mut(&id)?;
        let before = token.scope();
        // Indexes of different epochs cannot be compared, because a rollback may lie between them.
        let is_older = token.position.is_some_and(|known| {
            batch.end.epoch == known.epoch && batch.end.index < known.index && !batch.rewinds(known)
        });
        if !is_older || before.is_none_or(|before| before.cluster != scope.cluster) {
            token.position = Some(batch.end);
            token.expires_ms = batch.expires_ms;
        }
        if token.scope() != before {
            let topics: Vec<_> = token.topics.keys().cloned().collect();
            for topic in topics {
                self.leave(topic.clone(), before);
                self.start(now, topic, scope);
            }
        }
        self.tokens.get_mut(&id).map(|token| &mut token.stream)
    }

    fn apply(
        &mut self,
        now: Duration,
        topic: &FeedTopic,
        batch: &Batch,
        at: LogIndex,
        sender: BatchSender,
    ) -> Option<&mut Stream> {
        let key = (topic.clone(), batch.end.scope?);
        let view = self.views.get_mut(&key)?;
        let bytes_before = view.bytes();
        let is_first = view.content.is_none();
        let has_changed = view.apply(batch, at, sender);
        if has_changed {
            self.last_version += 1;
            if is_first {
                self.grants += 1;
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

    /// Evicts the least recently read views until another one fits. Returns false if that is not
    /// possible because the remaining views are in use.
    fn make_room(&mut self, now: Duration) -> bool {
        while self.bytes > VIEWS_BYTES_MAX - TopicView::default().bytes() {
            let oldest = self.views.iter().min_by_key(|(_, view)| view.used_at);
            let oldest = oldest.filter(|(_, view)| view.used_at + BUSY_TIME < now);
            let Some(((topic, scope), _)) = oldest else {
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
            self.leave(topic, Some(scope));
        }
        true
    }

    fn remove_topic(&mut self, topic: &FeedTopic) {
        let mut scopes = Vec::new();
        for token in self.tokens.values_mut() {
            let had_topic = token.topics.remove(topic).is_some();
            if had_topic {
                scopes.push(token.scope());
            }
        }
        for scope in scopes {
            self.leave(topic.clone(), scope);
        }
    }

    /// Notes that a token no longer reads a view, and drops the view if no other token reads it.
    fn leave(&mut self, topic: FeedTopic, scope: Option<Scope>) {
        self.grants += 1;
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
