//! Decides where one read of a client agent gets its answer. A stale read uses a view, or else a
//! server. Without a server, it uses a keeper or the last answer, whichever is newer.
//!
//! A view gets each change a moment after the server, but a program must see its own writes, and
//! nothing older than before. So a view that may be behind first asks for its changes.

use std::time::Duration;

use bytes::Bytes;
use tribune_state::catalog::CatalogBody;
use tribune_state::feed::{FeedQuery, FeedTopic, Position};
use tribune_state::{Body, Caller, Index, Query, Rights, ServiceName};

use super::{Copies, Moment, RememberedAnswer};
use crate::views::{Found, SealedRows, TokenId};

/// A server that was silent for longer may be gone. So the stated age is right within this time.
const SILENCE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct ReadMode {
    /// True for a stale or cached read.
    pub accepts_copy: bool,
    pub is_blocking: bool,
    /// True if the agent reads for itself.
    pub is_internal: bool,
}

/// The terms on which the servers let this agent ask keepers.
#[derive(Clone, Copy, Debug)]
pub struct KeeperAccess {
    pub until_ms: u64,
    /// True if the servers use access control.
    pub is_checked: bool,
}

/// The outcome of the last step.
#[derive(Debug)]
pub enum ReadInput {
    Start,
    ViewConfirmed,
    /// No server has confirmed the view in time.
    ViewUnconfirmed,
    /// A server has refused to confirm the view, or its rows cannot answer the query.
    ViewUnusable,
    /// No server has answered. `is_pending` is true if one still may.
    NoServer {
        is_pending: bool,
        keepers: Option<KeeperAccess>,
    },
    /// The newest list from the keepers; none without one that can answer the query.
    KeeperList(Option<SealedRows>),
    /// The permissions of the caller; none if they are unknown.
    Rights(Option<Rights>),
}

/// What the driver does next.
#[derive(Debug)]
pub enum ReadStep {
    /// Answer from this view, with this age; none if it is current.
    FromView(Found, Option<Duration>),
    /// Answer with what these permissions show of a keeper's list, with this age.
    FromKeeper(SealedRows, Rights, Duration),
    /// Repeat this encoded answer, with this age.
    FromLastAnswer(Bytes, Duration),
    /// Read the feed within this time, and pass the batch to the views.
    ConfirmView(FeedQuery, Duration),
    /// Send the read unless it is pending, and wait at most this long. An answer ends the read.
    AskServer(Option<Duration>),
    AskKeepers(ServiceName),
    /// Get the permissions of the caller, as [`super::RightsCache::resolve`] says.
    ResolveRights,
    Refuse(Refusal),
}

/// Why a read fails while no server answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NeedsServer,
    NoUsableCopy,
    RightsUnknown,
    RightsChanged,
}

/// Where a blocking query waits for a change.
#[derive(Debug)]
pub enum WaitStep {
    /// Ask again when this topic changes.
    OnView(FeedTopic),
    OnServer,
    /// Read the current answer.
    Done,
}

/// One read, from its start to its answer.
#[derive(Debug)]
pub struct ClientRead<'a> {
    caller: &'a Caller,
    /// The encoded query, which includes the token.
    key: &'a Bytes,
    mode: ReadMode,
    /// None if no view can answer the query.
    view: Option<(FeedTopic, TokenId)>,
    /// Where the view was when the query began to wait.
    waits_from: Option<Position>,
    is_server_pending: bool,
    /// The permissions that filter the list from the keepers.
    rights: Option<Rights>,
    /// The last answer, while the permissions of the caller are resolved.
    remembered: Option<RememberedAnswer>,
}

impl<'a> ClientRead<'a> {
    pub fn new(query: &Query, caller: &'a Caller, key: &'a Bytes, mode: ReadMode) -> Self {
        let view = FeedTopic::of(query).map(|topic| (topic, caller.digest()));
        let (waits_from, is_server_pending, rights, remembered) = Default::default();
        Self {
            caller,
            key,
            mode,
            view,
            waits_from,
            is_server_pending,
            rights,
            remembered,
        }
    }

    /// Decides how a blocking query waits for an index above this one.
    pub fn wait(&mut self, copies: &mut Copies, moment: &Moment, index: Index) -> WaitStep {
        let Some((topic, token)) = &self.view else {
            return WaitStep::OnServer;
        };
        let Some(Found {
            content,
            is_followed,
            ..
        }) = copies.view(moment, topic, token)
        else {
            return if self.waits_from.is_some() {
                WaitStep::Done
            } else {
                WaitStep::OnServer
            };
        };
        let start = *self.waits_from.get_or_insert(content.position);
        let is_replaced =
            start.scope != content.position.scope || start.index > content.position.index;
        let has_changed = content.index.index > index;
        if is_replaced || has_changed && self.mode.accepts_copy {
            WaitStep::Done
        } else if has_changed || !is_followed {
            // After a change the server answers at once, and equal reads share that request.
            WaitStep::OnServer
        } else {
            WaitStep::OnView(topic.clone())
        }
    }

    pub fn step(&mut self, copies: &mut Copies, moment: &Moment, input: ReadInput) -> ReadStep {
        // A server whose machine is gone says nothing for a while.
        let ask_server = ReadStep::AskServer(self.mode.accepts_copy.then(|| moment.stale_wait()));
        match input {
            ReadInput::Start if !self.mode.accepts_copy => ask_server,
            _ if !self.mode.accepts_copy => ReadStep::Refuse(Refusal::NeedsServer),
            ReadInput::Start | ReadInput::ViewConfirmed | ReadInput::ViewUnconfirmed => {
                self.use_view(copies, moment, &input).unwrap_or(ask_server)
            }
            ReadInput::ViewUnusable => ask_server,
            ReadInput::NoServer {
                is_pending,
                keepers,
            } => {
                self.is_server_pending = is_pending;
                let ask_keepers = keepers.and_then(|it| self.ask_keepers(copies, moment, it));
                ask_keepers.unwrap_or_else(|| self.use_newest(copies, moment, None))
            }
            ReadInput::KeeperList(list) => self.use_newest(copies, moment, list),
            ReadInput::Rights(rights) => match self.remembered.take().zip(rights) {
                Some((last, rights)) if copies.rights.keeps_answer(rights == last.rights) => {
                    ReadStep::FromLastAnswer(last.rows, last.confirmed.age(moment.now))
                }
                Some(_) => self.refuse(Refusal::RightsChanged),
                None => self.refuse(Refusal::RightsUnknown),
            },
        }
    }

    /// A server has answered. Starts a view if the read is likely to come again.
    pub fn note_answer(&self, copies: &mut Copies, moment: &Moment, body: &Body) {
        let Some((topic, _)) = self.view.as_ref().filter(|_| !self.mode.is_internal) else {
            return;
        };
        // One read may be the only one of its kind: of a key, or of a name that does not exist.
        let is_usual = match body {
            Body::Catalog(CatalogBody::Instances(rows)) => !rows.is_empty(),
            Body::Catalog(CatalogBody::InstanceStatuses(rows)) => !rows.is_empty(),
            _ => !topic.has_keys(),
        };
        let is_repeated = copies.answers.find(self.key).is_some();
        if self.mode.is_blocking || self.mode.accepts_copy && (is_repeated || is_usual) {
            copies.views.want(moment.now, topic.clone(), self.caller);
        }
    }

    fn use_view(&self, copies: &mut Copies, at: &Moment, input: &ReadInput) -> Option<ReadStep> {
        let (topic, token) = self.view.as_ref()?;
        let found = copies.view(at, topic, token)?;
        let is_behind = found.age.is_some() || found.content.at.0 < at.shown_at;
        let age = match input {
            ReadInput::Start if is_behind || at.heard.at + SILENCE_MAX < at.now => {
                let topics = vec![topic.clone()];
                let after = Some(found.content.position);
                let query = FeedQuery {
                    topics,
                    after,
                    is_for_view: true,
                };
                return Some(ReadStep::ConfirmView(query, at.stale_wait()));
            }
            ReadInput::Start => return Some(ReadStep::FromView(found, None)),
            ReadInput::ViewConfirmed => None,
            _ => Some(found.age.unwrap_or(at.heard.age(at.now))),
        };
        if age.is_some_and(|age| !copies.may_answer(age)) {
            return None;
        }
        if !found.is_followed {
            copies.views.want(at.now, topic.clone(), self.caller);
        }
        Some(ReadStep::FromView(found, age))
    }

    fn ask_keepers(
        &mut self,
        copies: &mut Copies,
        moment: &Moment,
        access: KeeperAccess,
    ) -> Option<ReadStep> {
        let Some((FeedTopic::Service(service), _)) = &self.view else {
            return None;
        };
        let rights = self.rights.insert(copies.rights.last(moment, self.caller)?);
        // An agent without access control does not know what the servers would hide.
        let can_filter = !access.is_checked || *rights != Rights::All;
        let may_ask = can_filter && moment.wall_ms < access.until_ms;
        may_ask.then(|| ReadStep::AskKeepers(service.clone()))
    }

    fn use_newest(
        &mut self,
        copies: &mut Copies,
        moment: &Moment,
        list: Option<SealedRows>,
    ) -> ReadStep {
        let last = copies.answers.find(self.key);
        self.remembered = last.filter(|last| !moment.has_expired(last.confirmed.at));
        let last_age = self
            .remembered
            .as_ref()
            .map(|last| last.confirmed.age(moment.now));
        if let Some((list, rights)) = list.zip(self.rights.take()) {
            let age = Duration::from_millis(moment.wall_ms.saturating_sub(list.seal.at_ms));
            let counts =
                copies.may_answer(age) && !moment.has_expired(moment.now.saturating_sub(age));
            if counts && last_age.is_none_or(|last_age| age < last_age) {
                return ReadStep::FromKeeper(list, rights, age);
            }
        }
        last_age.map_or(self.refuse(Refusal::NoUsableCopy), |_| {
            ReadStep::ResolveRights
        })
    }

    fn refuse(&self, why: Refusal) -> ReadStep {
        if self.is_server_pending {
            ReadStep::AskServer(None)
        } else {
            ReadStep::Refuse(why)
        }
    }
}
