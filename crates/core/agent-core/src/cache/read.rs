//! Decides where one read of a client agent gets its answer. A *view* is the agent's local copy of
//! some data, which follows the servers' stream of changes. A *keeper* is another client agent that
//! stores lists of service instances for outages.
//!
//! The caller carries out each `ReadStep` and passes back a `ReadInput`. A stale read tries:
//! 1. Its view. A program must see its own writes, and nothing older than before, so a view that
//!    may be behind first asks for its changes (`start_with_view`, then `use_view`).
//! 2. A server.
//! 3. A keeper's list, if it is newer than the last answer (`ask_keepers`, then `use_newest`).
//! 4. The last answer, once the caller's permissions are known (`use_last_answer`).

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tribune_state::catalog::CatalogBody;
use tribune_state::feed::{FeedQuery, FeedTopic, Position};
use tribune_state::{Body, Caller, Index, Permissions, Query, ServiceName};

use super::{CacheContext, ClientCache, RememberedAnswer};
use crate::streamed_views::{Found, SealedRows, TokenId};

/// How long a server may be silent before the agent stops assuming that its local copies of server
/// data are current. After that, the agent asks the server for missed changes before it answers
/// from a copy. Otherwise, if the server had crashed, the agent would report stale data as current.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Tells the code that carries out a read to send it to a server, and to wait until that request
/// succeeds or fails, with no additional timeout.
const ASK_SERVER_WITHOUT_LIMIT: ReadStep = ReadStep::AskServer(None);

#[derive(Clone, Copy, Debug)]
pub struct ReadMode {
    /// True if the request allows the agent to answer from cached data, as stale reads and cached
    /// reads do.
    pub accepts_copy: bool,
    pub is_blocking: bool,
    /// True if the agent makes the read for its own purposes, and not for a client.
    pub is_internal: bool,
}

/// The servers' permission for this agent to query keepers (client agents that store service
/// instances for others to use during an outage).
#[derive(Clone, Copy, Debug)]
pub struct KeeperAccess {
    /// Servers give this agent temporary credentials for fetching service instances from other
    /// client agents. This is the wall-clock time at which those credentials expire.
    pub until_ms: u64,
    /// True if the servers use access control.
    pub is_checked: bool,
}

/// An input to the state machine of one read: either its start, or the outcome of the last
/// `ReadStep` that was carried out.
#[derive(Debug)]
pub enum ReadInput {
    Start,
    /// A server has sent any changes that the agent had missed, so the agent's cached data for this
    /// query is up to date.
    ViewConfirmed,
    /// No server has confirmed in time that the agent's local copy of the data is up to date.
    ViewUnconfirmed,
    /// The agent has a local copy of the requested data, but cannot use that copy for this read.
    /// Either a server has rejected the request to bring the copy up to date, or the answer to this
    /// query cannot be computed from the copy.
    ViewUnusable,
    /// No server has answered. `is_pending` is true if one still may.
    NoServer {
        is_pending: bool,
        keepers: Option<KeeperAccess>,
    },
    /// The newest list of a service's instances from the keepers (client agents that store these
    /// lists for use during an outage). `None` if they have no list that can answer the query.
    KeeperList(Option<SealedRows>),
    /// The permissions of the caller, or `None` if they are unknown.
    Permissions(Option<Permissions>),
}

/// The next action for one read. `ClientRead` only decides, and its caller performs the I/O.
#[derive(Debug)]
pub enum ReadStep {
    /// Answer from the agent's local copy of the data. The duration is the age of the data to
    /// report, or `None` if the data is current.
    FromView(Found, Option<Duration>),
    /// Answer from a list of instances that another client agent has stored for outages, filtered
    /// by these permissions. The duration is the age of the list, to report with the answer.
    FromKeeper(SealedRows, Permissions, Duration),
    /// Repeat the last answer to this query, given here in encoded form. The duration is its age,
    /// to report with the answer.
    FromLastAnswer(Bytes, Duration),
    /// Bring the agent's local copy of the data up to date: send this query for missed changes to a
    /// server, and apply the result. The duration is the timeout.
    ConfirmView(FeedQuery, Duration),
    /// Send the read to a server, and wait for the answer, which completes the read. The duration
    /// limits the wait, and `None` sets no limit.
    ///
    /// One read may return `AskServer` more than once. If its request to the server is still open
    /// from last time, keep waiting for that request instead of sending another.
    AskServer(Option<Duration>),
    AskKeepers(ServiceName),
    /// Look up the ACL permissions of the caller's token. [`super::PermissionCache::resolve`]
    /// decides whether to use cached permissions or to ask a server.
    ResolvePermissions,
    Refuse(Refusal),
}

impl fmt::Display for ReadStep {
    /// Describes the step for the log, without the data that it carries.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadStep::FromView(_, None) => out.write_str("answer from the agent's current copy"),
            ReadStep::FromView(_, Some(age)) => write!(out, "answer from a copy of age {age:?}"),
            ReadStep::FromKeeper(_, _, age) => {
                write!(out, "answer from a keeper's copy of age {age:?}")
            }
            ReadStep::FromLastAnswer(_, age) => write!(out, "repeat an answer of age {age:?}"),
            ReadStep::ConfirmView(..) => out.write_str("ask a server whether the copy is current"),
            ReadStep::AskServer(_) => out.write_str("ask a server"),
            ReadStep::AskKeepers(service) => write!(out, "ask the keepers of {service}"),
            ReadStep::ResolvePermissions => out.write_str("look up the token's permissions"),
            ReadStep::Refuse(refusal) => write!(out, "fail without a server: {refusal:?}"),
        }
    }
}

/// Why a read fails while no server answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NeedsServer,
    NoUsableCopy,
    PermissionsUnknown,
    PermissionsChanged,
}

/// Where a blocking query waits for a change.
#[derive(Debug)]
pub enum WaitStep {
    /// Wait until the agent's local copy of this data changes, and then call `ClientRead::wait`
    /// again.
    OnView(FeedTopic),
    OnServer,
    /// Stop waiting, and answer the query with the current data.
    Done,
}

/// Whether a server has confirmed that the agent's local copy of the queried data is up to date,
/// before the read stopped waiting for that confirmation.
#[derive(Clone, Copy)]
enum Confirmation {
    Received,
    Missing,
}

/// One read, from its start to its answer.
#[derive(Debug)]
pub struct ClientRead<'a> {
    caller: &'a Caller,
    /// The encoded query, including the token. It is the key under which the answer is cached.
    key: &'a Bytes,
    mode: ReadMode,
    /// The key under which the agent finds its continuously updated copy (its *view*) of the
    /// queried data: what is queried, such as one service, and the caller's token. `None` if the
    /// agent keeps no copies for this kind of query.
    view_key: Option<(FeedTopic, TokenId)>,
    /// For a blocking query that waits on the agent's local copy of the data: the copy's position
    /// in the servers' stream of changes when the wait began. It reveals whether the copy is
    /// replaced during the wait. The query must then return, because indexes of the old and the new
    /// copy cannot be compared.
    waits_from: Option<Position>,
    /// True if a server has not answered this read in time, but the request to it is still open. If
    /// the cache cannot answer either, the read then goes back to waiting for that server instead
    /// of failing.
    is_server_pending: bool,
    /// The caller's ACL permissions. During an outage, this agent may fetch a service's instances
    /// from another client agent, and must then filter them by these permissions. `ask_keepers`
    /// sets this field, and `use_newest` takes its value.
    keeper_permissions: Option<Permissions>,
    /// The cached previous answer to this query, which is the fallback when no server responds. It
    /// may be served only after the caller's current permissions have been checked, so it is kept
    /// here until those are known.
    last_answer: Option<RememberedAnswer>,
}

impl<'a> ClientRead<'a> {
    pub fn new(query: &Query, caller: &'a Caller, key: &'a Bytes, mode: ReadMode) -> Self {
        let view_key = FeedTopic::of(query).map(|topic| (topic, caller.digest()));
        Self {
            caller,
            key,
            mode,
            view_key,
            waits_from: None,
            is_server_pending: false,
            keeper_permissions: None,
            last_answer: None,
        }
    }

    /// Decides how a blocking query waits for an index higher than `index`: by watching the agent's
    /// local copy of the data, or by sending the query to a server.
    pub fn wait(
        &mut self,
        cache: &mut ClientCache,
        context: &CacheContext,
        index: Index,
    ) -> WaitStep {
        let Some((topic, token)) = &self.view_key else {
            return WaitStep::OnServer;
        };
        let Some(Found {
            content,
            is_followed,
            ..
        }) = cache.view(context, topic, token)
        else {
            // The agent has no usable local copy of the queried data. If this query was already
            // waiting on a copy, the agent has just lost it, so end the wait. That is harmless,
            // because the client just sends its next blocking query.
            let has_waited_on_view = self.waits_from.is_some();
            return if has_waited_on_view {
                WaitStep::Done
            } else {
                WaitStep::OnServer
            };
        };
        let start = *self.waits_from.get_or_insert(content.position);
        // While this blocking query waited, the agent may have replaced its cached copy of the
        // data, for example because the token's permissions have changed. The query must then
        // return, because its index cannot be compared with that of the new copy.
        let is_replaced = is_view_replaced(start, content.position);
        let response_index = content.index.index;
        let has_changed = response_index > index;
        let view_can_answer = has_changed && self.mode.accepts_copy;
        if is_replaced || view_can_answer {
            WaitStep::Done
        } else if has_changed || !is_followed {
            // A server must take over the blocking query in two cases. Either the data has changed
            // and the client accepts no cached answer, or the agent is not subscribed to changes of
            // its local copy, and so would not notice any. A subscription that is only interrupted
            // by an outage still counts.
            WaitStep::OnServer
        } else {
            WaitStep::OnView(topic.clone())
        }
    }

    /// Advances this read by one step. `input` is the result of carrying out the previous
    /// `ReadStep`, or `ReadInput::Start` on the first call. Returns the step to carry out next.
    pub fn step(
        &mut self,
        cache: &mut ClientCache,
        context: &CacheContext,
        input: ReadInput,
    ) -> ReadStep {
        if !self.mode.accepts_copy {
            return match input {
                ReadInput::Start => ASK_SERVER_WITHOUT_LIMIT,
                _ => ReadStep::Refuse(Refusal::NeedsServer),
            };
        }

        // Ask the server with a timeout. If its machine has crashed, the connection gives no error
        // for a while, and the read should fall back on cached data instead of hanging.
        let ask_server = ReadStep::AskServer(Some(context.stale_wait()));
        match input {
            ReadInput::Start => self.start_with_view(cache, context).unwrap_or(ask_server),
            ReadInput::ViewConfirmed => self
                .use_view(cache, context, Confirmation::Received)
                .unwrap_or(ask_server),
            ReadInput::ViewUnconfirmed => self
                .use_view(cache, context, Confirmation::Missing)
                .unwrap_or(ask_server),
            ReadInput::ViewUnusable => ask_server,
            ReadInput::NoServer {
                is_pending,
                keepers,
            } => {
                self.is_server_pending = is_pending;
                if let Some(access) = keepers
                    && let Some(step) = self.ask_keepers(cache, context, access)
                {
                    return step;
                }
                let keeper_list = None;
                self.use_newest(cache, context, keeper_list)
            }
            ReadInput::KeeperList(list) => self.use_newest(cache, context, list),
            ReadInput::Permissions(permissions) => {
                self.use_last_answer(cache, context, permissions)
            }
        }
    }

    /// Called when a server has answered this read with `body`. If the same query is likely to come
    /// again, as a blocking query is, the agent starts to keep an up-to-date local copy of the
    /// queried data.
    pub fn note_answer(&self, cache: &mut ClientCache, context: &CacheContext, body: &Body) {
        if self.mode.is_internal {
            return;
        }
        let Some((topic, _)) = &self.view_key else {
            return;
        };
        // A view pays off only if the query recurs. Reads of KV keys, and of services without
        // instances, are often one-offs. So they get a view only for a blocking query, or once the
        // same read has been seen before.
        let is_commonly_repeated = match body {
            Body::Catalog(CatalogBody::Instances(rows)) => !rows.is_empty(),
            Body::Catalog(CatalogBody::InstanceStatuses(rows)) => !rows.is_empty(),
            _ => !topic.has_keys(),
        };
        let is_repeated = cache.answers.find(self.key).is_some();
        let is_likely_to_recur = is_repeated || is_commonly_repeated;
        let copy_would_help = self.mode.accepts_copy && is_likely_to_recur;
        if self.mode.is_blocking || copy_would_help {
            cache.views.want(context.now, topic.clone(), self.caller);
        }
    }

    /// Decides how to begin a read that the agent's local copy of the data can serve: answer at
    /// once, or first ask a server for missed changes. Returns `None` if there is no usable copy.
    fn start_with_view(&self, cache: &mut ClientCache, context: &CacheContext) -> Option<ReadStep> {
        let (topic, token) = self.view_key.as_ref()?;
        let found = cache.view(context, topic, token)?;
        Some(answer_or_confirm(context, topic, found))
    }

    /// Answers the read from the agent's local copy of the data, after a server was asked whether
    /// that copy is up to date. `confirmation` says whether the server confirmed it. Returns `None`
    /// if there is no copy, or if it is too old.
    fn use_view(
        &self,
        cache: &mut ClientCache,
        context: &CacheContext,
        confirmation: Confirmation,
    ) -> Option<ReadStep> {
        let (topic, token) = self.view_key.as_ref()?;
        let found = cache.view(context, topic, token)?;
        // The age to report with the answer, or `None` if the data is current.
        let age = match confirmation {
            Confirmation::Received => None,
            // No server has confirmed that the agent's local copy is up to date. The read accepts
            // stale data, so serve the copy and report its age.
            Confirmation::Missing => Some(found.age.unwrap_or(context.heard.age(context.now))),
        };
        if age.is_some_and(|age| !cache.may_answer(age)) {
            return None;
        }
        // The agent is not subscribed to changes of this data, perhaps because an overloaded server
        // turned it away. Try to subscribe again.
        if !found.is_followed {
            cache.views.want(context.now, topic.clone(), self.caller);
        }
        Some(ReadStep::FromView(found, age))
    }

    /// Returns the step that fetches a service's instances from the keepers, which are client
    /// agents that store instances for others to use during an outage.
    ///
    /// Returns `None` if this read is not for a service's instances, or if this agent could not
    /// filter the instances by the caller's ACL permissions. Also returns `None` once the temporary
    /// credentials have expired that the servers gave this agent for querying keepers.
    fn ask_keepers(
        &mut self,
        cache: &mut ClientCache,
        context: &CacheContext,
        access: KeeperAccess,
    ) -> Option<ReadStep> {
        let Some((FeedTopic::Service(service), _)) = &self.view_key else {
            return None;
        };
        let last_permissions = cache.permissions.last(context, self.caller)?;
        let permissions = self.keeper_permissions.insert(last_permissions);
        // The instances will come from another client agent, which does not filter them. So this
        // agent must remove those that the caller may not see. It cannot do that if the servers use
        // ACLs while this agent has ACLs disabled.
        let servers_use_acls = access.is_checked;
        let agent_uses_acls = *permissions != Permissions::All;
        let can_filter = agent_uses_acls || !servers_use_acls;
        let may_ask = can_filter && context.wall_ms < access.until_ms;
        if !may_ask {
            return None;
        }
        Some(ReadStep::AskKeepers(service.clone()))
    }

    /// Chooses the newer of two fallbacks during an outage: `list`, the instances that another
    /// client agent has supplied, and the last cached answer to this query.
    fn use_newest(
        &mut self,
        cache: &mut ClientCache,
        context: &CacheContext,
        list: Option<SealedRows>,
    ) -> ReadStep {
        let last = cache.answers.find(self.key);
        self.last_answer = last.filter(|last| !context.has_expired(last.confirmed.at));
        let last_age = self
            .last_answer
            .as_ref()
            .map(|last| last.confirmed.age(context.now));
        let permissions = self.keeper_permissions.take();
        if let (Some(list), Some(permissions)) = (list, permissions) {
            let age = Duration::from_millis(context.wall_ms.saturating_sub(list.seal.at_ms));
            let is_newer = last_age.is_none_or(|last_age| age < last_age);
            if is_list_usable(cache, context, age) && is_newer {
                return ReadStep::FromKeeper(list, permissions, age);
            }
        }
        if self.last_answer.is_some() {
            ReadStep::ResolvePermissions
        } else {
            self.refuse_or_wait(Refusal::NoUsableCopy)
        }
    }

    /// When no server has answered, tries to serve the read with the cached previous answer to the
    /// same query.
    ///
    /// That answer was filtered by the ACL permissions that the caller had at the time, and may
    /// show more than the caller may see today. So it is never served if the current permissions
    /// are unknown. If they have changed, it is served only with `acl.down_policy = "allow"`, by
    /// which the operator has chosen to allow all requests during an outage.
    fn use_last_answer(
        &mut self,
        cache: &ClientCache,
        context: &CacheContext,
        permissions: Option<Permissions>,
    ) -> ReadStep {
        let (Some(last), Some(permissions)) = (self.last_answer.take(), permissions) else {
            return self.refuse_or_wait(Refusal::PermissionsUnknown);
        };
        let has_same_permissions = permissions == last.permissions;
        if !cache.permissions.keeps_answer(has_same_permissions) {
            return self.refuse_or_wait(Refusal::PermissionsChanged);
        }
        ReadStep::FromLastAnswer(last.rows, last.confirmed.age(context.now))
    }

    /// Call this when the cache cannot answer the read. If a request to a server is still open, the
    /// read goes back to waiting for that server. Otherwise, it fails with `refusal`.
    fn refuse_or_wait(&self, refusal: Refusal) -> ReadStep {
        if self.is_server_pending {
            ASK_SERVER_WITHOUT_LIMIT
        } else {
            ReadStep::Refuse(refusal)
        }
    }
}

/// True if the agent may serve a list of service instances that it got from another client agent
/// during an outage. `age` is the age of that list.
///
/// The list must be within the configured limits, such as `max_stale`. It must also have been at
/// most a day old when this agent last heard from a server. Time since then does not count towards
/// that day, so that a long outage does not make the list expire.
fn is_list_usable(cache: &ClientCache, context: &CacheContext, age: Duration) -> bool {
    let listed_at = context.now.saturating_sub(age);
    cache.may_answer(age) && !context.has_expired(listed_at)
}

/// Decides how to begin a read for which the agent has a local copy of the data, `found`. If the
/// copy is known to be current, it answers the read. Otherwise, a server is first asked for the
/// changes that the copy may have missed.
fn answer_or_confirm(context: &CacheContext, topic: &FeedTopic, found: Found) -> ReadStep {
    if is_known_current(context, &found) {
        return ReadStep::FromView(found, None);
    }
    let query = FeedQuery {
        topics: vec![topic.clone()],
        after: Some(found.content.position),
        is_for_view: true,
    };
    ReadStep::ConfirmView(query, context.stale_wait())
}

/// True if the agent may serve the cached data in `found` without asking a server. That requires
/// that a server is streaming changes to the data and has been heard from recently, and that no
/// client has seen a newer state.
fn is_known_current(context: &CacheContext, found: &Found) -> bool {
    let gets_live_changes = found.age.is_none();

    // A client of this agent may already have seen data from a later Raft log entry than the cached
    // data reflects. Serving the cached data could then make that client see time go backwards.
    let view_log_index = found.content.at.0;
    let shown_log_index = context.shown_at;
    let is_older_than_shown = view_log_index < shown_log_index;

    let last_message_time = context.heard.at;
    let is_server_silent = last_message_time + SILENCE_MAX < context.now;

    gets_live_changes && !is_older_than_shown && !is_server_silent
}

/// True if the agent's cached copy of some data has been replaced, rather than just updated.
/// `start` and `current` are the copy's earlier and present positions in the servers' stream of
/// changes. A replacement shows as a lower index, or as another `scope` (the cluster and the ACL
/// permissions with which the data was read).
fn is_view_replaced(start: Position, current: Position) -> bool {
    start.scope != current.scope || start.index > current.index
}
