//! The views of a client agent: its copies of the services, nodes and keys that programs ask for.
//!
//! A view belongs to a scope, that is to a cluster and a set of permissions. One stream of the feed
//! keeps it current. Each token has a stream too, without topics, on which the server says its
//! scope. A token reads the views of that scope for which a server has accepted it.
//!
//! The driver runs the streams that the effects name, and reports what they bring.
//! Invariant: a token never reads rows that came after a server last confirmed its scope.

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

/// The memory for all views.
pub const VIEWS_BYTES_MAX: usize = 64 << 20;
/// The memory for one. Servers answer the reads of a larger topic.
pub const VIEW_BYTES_MAX: usize = 16 << 20;
/// The most tokens that have views.
pub const TOKENS_MAX: usize = 1024;
/// A view that nobody has read for this time is forgotten, once there is a server.
pub const IDLE_MAX: Duration = Duration::from_secs(30 * 60);
/// A view that was read in this time keeps its place when others come.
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
    /// Follow what [`Views::subscription`] says, again after each loss.
    Start(StreamId),
    Stop(StreamId),
    /// Wake those who wait for this topic.
    Changed(FeedTopic),
}

/// A view, as a token may read it now.
#[derive(Clone, Debug)]
pub struct Found {
    pub content: Content,
    /// Differs for each content of each view.
    pub version: u64,
    /// None while a server sends each change.
    pub age: Option<Duration>,
    /// True if changes will come once there is a server.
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

    /// Two numbers: one changes with who may read which view, the other with any row.
    pub fn revisions(&self) -> (u64, u64) {
        (self.grants, self.last_version)
    }

    /// A server has let a caller read a topic: keeps a view of it, if there is room.
    pub fn want(&mut self, now: Duration, topic: FeedTopic, caller: &Caller) {
        let id = caller.digest();
        let is_known = self
            .tokens
            .get(&id)
            .map(|token| token.topics.contains_key(&topic));
        let is_full = is_known.is_none() && self.tokens.len() >= TOKENS_MAX;
        if is_full
            || self.paused.contains_key(&topic)
            || is_known != Some(true) && !self.make_room(now)
        {
            return;
        }
        let token = self.tokens.entry(id).or_default();
        token.caller.get_or_insert_with(|| caller.clone());
        self.grants += u64::from(token.topics.insert(topic.clone(), now).is_none());
        if !std::mem::replace(&mut token.stream.is_started, true) {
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

        Some(Found {
            content: view
                .content
                .clone()
                .filter(|_| token.is_valid_for(view, wall_ms))?,
            version: view.version,
            age: view.stream.age(now).max(token.stream.age(now)),
            is_followed: [token.stream, view.stream]
                .iter()
                .all(|it| it.is_started && !it.is_delayed),
        })
    }

    /// The views of single services, with their ages: those that a token may read, or all.
    pub fn services(
        &self,
        now: Duration,
        wall_ms: u64,
        reader: Option<&TokenId>,
    ) -> Vec<(TopicRows, Option<Duration>)> {
        let shown = |((topic, scope), view): (&(FeedTopic, Scope), &TopicView)| {
            let FeedTopic::Service(_) = topic else {
                return None;
            };
            let mut age = view.stream.age(now);
            if let Some(id) = reader {
                let token = self
                    .tokens
                    .get(id)
                    .filter(|it| it.reads(topic, *scope) && it.is_valid_for(view, wall_ms))?;
                age = age.max(token.stream.age(now));
            }
            Some((view.content.as_ref()?.rows.clone(), age))
        };
        self.views.iter().filter_map(shown).collect()
    }

    /// What a keeper with this name gives an agent that asks for a service.
    pub fn hand_out<'a>(
        &self,
        service: &ServiceName,
        own_name: &str,
        keepers: impl Iterator<Item = &'a str>,
    ) -> Option<&SealedRows> {
        // Otherwise nothing keeps it current, and the others have a newer one.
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
            .max_by_key(|it| it.recency())
    }

    /// The query of a stream, and its token; none if the stream has ended.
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
        Some((
            FeedQuery {
                topics,
                after,
                is_for_view: true,
            },
            caller,
        ))
    }

    /// A stream has brought its next batch, of the state after the entry `at`. False if it must
    /// begin again, since its token has another scope now.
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
        stream
            .into_iter()
            .for_each(|it| (it.is_live, it.is_delayed) = (true, false));
        true
    }

    /// A single read of the feed, with this query, has brought a batch.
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
        self.set_scope(confirmed.at, caller, batch)
            .into_iter()
            .for_each(|it| it.confirmed = confirmed);
        let view = batch
            .end
            .scope
            .and_then(|scope| self.views.get(&(topic.clone(), scope)));
        // The view may be a new one.
        if view
            .and_then(TopicView::position)
            .is_some_and(|position| position.index >= from.index)
        {
            self.apply(confirmed.at, topic, batch, at, BatchSender::SingleRead)
                .into_iter()
                .for_each(|it| it.confirmed = confirmed);
        }
    }

    /// The stream of a view has brought the signature of a server.
    pub fn seal(&mut self, id: &StreamId, seal: Seal, signature: Bytes) {
        if let StreamId::View(topic, scope) = id
            && let Some(view) = self.views.get_mut(&(topic.clone(), *scope))
        {
            view.seal(seal, signature);
        }
    }

    /// A stream has ended. Its server was last heard at that time.
    pub fn lose(&mut self, id: &StreamId, confirmed: Confirmation) {
        if let Some(stream) = self.stream(id).filter(|stream| stream.is_live) {
            stream.is_live = false;
            stream.confirmed = confirmed;
        }
    }

    /// A caller may not read a topic any more, or does not need it; without a topic, any.
    pub fn revoke(&mut self, topic: Option<&FeedTopic>, caller: &Caller) {
        let Some(token) = self.tokens.get_mut(&caller.digest()) else {
            return;
        };
        let lost = token
            .topics
            .remove_if(|other, _| topic.is_none_or(|it| it == other));
        let lost: Vec<_> = lost.map(|(topic, _)| topic).collect();
        let scope = token.scope();
        for topic in lost {
            self.leave(topic, scope);
        }
        self.remove_unused_tokens();
    }

    /// The server cannot send a stream: its topics get no view for a while.
    pub fn refuse(&mut self, now: Duration, id: &StreamId) {
        self.topics_of(id)
            .iter()
            .for_each(|topic| self.pause(now, topic));
        self.remove_unused_tokens();
    }

    /// The server has no room for a stream now. Its views stay, but nobody should wait on them.
    pub fn delay(&mut self, id: &StreamId) {
        self.stream(id)
            .into_iter()
            .for_each(|stream| stream.is_delayed = true);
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
            StreamId::Token(id) => self
                .tokens
                .get(id)
                .into_iter()
                .flat_map(|it| it.topics.keys().cloned())
                .collect(),
        }
    }

    fn pause(&mut self, now: Duration, topic: &FeedTopic) {
        self.paused.insert(topic.clone(), now + PAUSE_TIME);
        self.remove_topic(topic);
    }

    /// To be called now and then while there is a server. Forgets what nobody asks for.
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
        idle.into_iter()
            .for_each(|(topic, scope)| self.leave(topic, scope));
        self.remove_unused_tokens();
    }

    pub fn save(&self, now: Duration, wall_ms: u64, live_age: Duration) -> SavedViews {
        saved::save(self, now, wall_ms, live_age)
    }

    /// The views of an earlier process, unless they are older than `age_max`.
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
        if !std::mem::replace(&mut view.stream.is_started, true) {
            self.effects
                .push(ViewEffect::Start(StreamId::View(topic, scope)));
        }
    }

    /// Notes the scope of a batch as that of its token, and moves the token to the views of it.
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
            for topic in token.topics.keys().cloned().collect::<Vec<_>>() {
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
        let before = view.bytes();
        let is_first = view.content.is_none();
        if view.apply(batch, at, sender) {
            self.last_version += 1;
            self.grants += u64::from(is_first);
            view.version = self.last_version;
            view.changed_at = Some(now);
            self.effects.push(ViewEffect::Changed(topic.clone()));
        }
        self.bytes = self.bytes + view.bytes() - before;
        if view.bytes() > VIEW_BYTES_MAX || self.bytes > VIEWS_BYTES_MAX && !self.make_room(now) {
            self.pause(now, topic);
        }
        self.views.get_mut(&key).map(|view| &mut view.stream)
    }

    /// Removes the views that were not read for the longest time. False if all are in use.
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
        let scope = |token: &mut Token| token.topics.remove(topic).map(|_| token.scope());
        for scope in self
            .tokens
            .values_mut()
            .filter_map(scope)
            .collect::<Vec<_>>()
        {
            self.leave(topic.clone(), scope);
        }
    }

    /// A token no longer reads a view. Without others, the view ends.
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
