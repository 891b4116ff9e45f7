//! The reads of a client agent. A stale one comes from a view, else from a server. Without a server
//! it comes from a keeper or from the last answer, whichever is newer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use tribune_agent_core::client_agent::RequestKind;
use tribune_replica::requests::{Priority, check_datacenter, wait_time};
use tribune_state::acl::TokenRules;
use tribune_state::codec::encode_query;
use tribune_state::feed::FeedTopic;
use tribune_state::{Caller, Query, Source, query};

use super::answers::RememberedAnswer;
use super::cluster::{admit, check_rate, with_token};
use super::connection::{ReceivedAnswer, ReceivedRows};
use super::views::{self, ViewRead};
use super::{Shared, keepers, rights};
use crate::clock::whole_ms;
use crate::cluster::{ClusterError, Consistency, Contact, Read, Wait};
use crate::entropy::random_u64;
use crate::rpc::agent_message::{self, AgentRead, AgentWork};
use crate::shared::{Rows, SharedAnswer};

/// A longer answer is decoded on a thread for blocking work.
const LONG_ANSWER_BYTES: usize = 256 << 10;

/// How long a stale read waits for a server if the agent has an answer of its own.
pub(super) const STALE_WAIT_MAX: Duration = Duration::from_secs(1);

type ReadResult = Result<Arc<SharedAnswer>, ClusterError>;

/// How long a stale read waits for a server. After its start, an agent soon knows those that run.
pub(super) fn stale_wait(shared: &Shared) -> Duration {
    let knows_none = shared.own_cluster.borrow().servers.is_empty();
    let is_alone = knows_none && !shared.state().requests.is_connected();
    if is_alone { STALE_WAIT_MAX.saturating_sub(shared.clock.now()) } else { STALE_WAIT_MAX }
}

/// Reads, and waits for a change if `read` says so.
pub(super) async fn read_rows(shared: &Arc<Shared>, query: Query, read: Read) -> ReadResult {
    check_datacenter(read.datacenter.as_deref(), &shared.greeting.datacenter)?;
    check_rate(shared, read.source != Source::Agent)?;
    with_token(shared, &read.caller, |caller| read_as(shared, &query, &read, caller)).await
}

async fn read_as(shared: &Arc<Shared>, query: &Query, read: &Read, caller: Caller) -> ReadResult {
    let reading = Reading { shared, query, encoded: encode_query(query, &caller), read };
    admit(shared, Priority::of_read(query, read), reading.encoded.len())?;
    let view = ViewRead::new(shared, query, &read.caller);
    let changed = match read.wait.filter(|wait| wait.index.0 > 0 && query.can_wait()) {
        Some(wait) => reading.await_change(view.as_ref(), wait).await,
        None => None,
    };
    let answer = match (changed, view.filter(|_| reading.accepts_copy())) {
        (Some(Ok(rows)), _) => reading.remember(&rows).await,
        (Some(Err(error)), _) => Err(error),
        // If the time is over, the client gets the current answer.
        (None, Some(view)) if let Some(answer) = view.answer().await => Ok(answer),
        (None, _) => reading.now().await,
    };
    if let Err(ClusterError::Denied(why)) = &answer {
        shared.answers().forget(&reading.encoded);
        if why.is_unknown_token() {
            shared.rights.forget(&caller);
            views::step(shared, |views, _| views.revoke(None, &caller));
        }
    }
    answer
}

/// A read that goes to a server.
struct Reading<'a> {
    shared: &'a Arc<Shared>,
    query: &'a Query,
    encoded: Bytes,
    read: &'a Read,
}

impl Reading<'_> {
    async fn request(
        &self,
        kind: RequestKind,
        after: u64,
    ) -> Result<Arc<ReceivedRows>, ClusterError> {
        let seen_at =
            if kind == RequestKind::Stale { self.shared.state().contact.seen_at } else { 0 };
        let (query, consistency) = (self.encoded.clone(), self.read.consistency);
        let read = AgentRead { query, consistency, after, seen_at };
        request_rows(self.shared, kind, self.read.source, read).await
    }

    fn accepts_copy(&self) -> bool {
        self.read.is_cached || self.read.consistency == Consistency::Stale
    }

    /// The answer of a server with a higher index; none if it is time to read the current one.
    async fn await_change(
        &self,
        view: Option<&ViewRead<'_>>,
        Wait { index, max }: Wait,
    ) -> Option<Result<Arc<ReceivedRows>, ClusterError>> {
        let until = Instant::now() + wait_time(max, random_u64());
        if let Some(view) = view
            && let Some(has_changed) = view.await_change(index, until).await
            && (!has_changed || self.accepts_copy())
        {
            return None;
        }
        // After a change of the view this ends at once, and equal reads share it.
        let change = timeout_at(until, self.request(RequestKind::Wait, index.0));
        self.shared.ending.run_until_cancelled(change).await?.ok()
    }

    async fn now(&self) -> ReadResult {
        if !self.accepts_copy() {
            return self.remember(&self.request(RequestKind::Read, 0).await?).await;
        }
        let mut request = pin!(self.request(RequestKind::Stale, 0));
        // A server whose machine is gone says nothing for a while.
        let answered = match timeout(stale_wait(self.shared), &mut request).await {
            Ok(answered) => answered,
            Err(_) => match Box::pin(self.without_server()).await {
                Err(ClusterError::NoLeader) => request.await,
                own => return own,
            },
        };
        match answered {
            Ok(rows) => self.remember(&rows).await,
            Err(ClusterError::NoLeader | ClusterError::LeadershipLost) => {
                Box::pin(self.without_server()).await
            }
            Err(error) => Err(error),
        }
    }

    async fn without_server(&self) -> ReadResult {
        let (shared, caller) = (self.shared, &self.read.caller);
        let of_keeper = keepers::answer(shared, self.query, caller).await;
        let remembered = shared.answers().find(&self.encoded);
        let Some(remembered) = remembered else { return of_keeper.ok_or(ClusterError::NoLeader) };
        let contact = aged_contact(shared, &remembered);
        let is_newer = |answer: &Arc<SharedAnswer>| {
            answer.contact().is_some_and(|it| it.last_contact_ms < contact.last_contact_ms)
        };
        if let Some(answer) = of_keeper.filter(is_newer) {
            return Ok(answer);
        }
        if rights::of(shared, caller, Consistency::Stale).await? != remembered.rights
            && !shared.rights.allows_when_down()
        {
            return Err(ClusterError::NoLeader);
        }
        decode(&Arc::new(ReceivedRows::new(remembered.rows, contact))).await
    }

    /// Decodes an answer, and keeps it for the time without a server.
    async fn remember(&self, rows: &Arc<ReceivedRows>) -> ReadResult {
        let Reading { shared, query, encoded, read } = self;
        shared.note_shown();
        let answer = decode(rows).await?;
        if matches!(query, Query::Feed(_)) {
            return Ok(answer);
        }
        let is_repeated = shared.answers().find(encoded).is_some();
        let topic = FeedTopic::of(query).filter(|topic| {
            // One read may be the only one of its kind: of a key, or of a name that does not exist.
            let is_usual = !topic.has_keys() && !views::is_empty(&answer.answer().body);
            let is_lasting =
                read.wait.is_some() || self.accepts_copy() && (is_repeated || is_usual);
            is_lasting && read.source != Source::Agent
        });
        if let Some(topic) = topic {
            views::step(shared, |views, now| views.want(now, topic, &read.caller));
        }
        let (contact, received_at) = (rows.contact(), shared.clock.now());
        if let Ok(rights) = rights::of(shared, &read.caller, Consistency::Stale).await {
            let rows = rows.bytes().clone();
            let remembered = RememberedAnswer { rows, contact, received_at, rights, version: None };
            shared.answers().put(encoded.clone(), remembered);
        }
        Ok(answer)
    }
}

pub(super) async fn request_rules(
    shared: &Arc<Shared>,
    caller: &Caller,
    consistency: Consistency,
) -> Result<Option<TokenRules>, ClusterError> {
    let typed = query::own_rules();
    let answer = request_own(shared, &typed.query, caller, consistency).await?;
    Ok(Rows::of(answer, typed.rows)?.clone())
}

/// A read for the agent itself, which ends at once without a server and is not remembered.
pub(super) async fn request_own(
    shared: &Arc<Shared>,
    query: &Query,
    caller: &Caller,
    consistency: Consistency,
) -> ReadResult {
    let (query, seen_at) = (encode_query(query, caller), shared.state().contact.seen_at);
    admit(shared, Priority::Write, query.len())?;
    let read = AgentRead { query, consistency, after: 0, seen_at };
    decode(&request_rows(shared, RequestKind::Stale, Source::Agent, read).await?).await
}

pub(super) async fn decode(rows: &Arc<ReceivedRows>) -> ReadResult {
    if rows.bytes().len() <= LONG_ANSWER_BYTES {
        return rows.answer();
    }
    let rows = rows.clone();
    let decoded = spawn_blocking(move || rows.answer()).await;
    decoded.unwrap_or(Err(ClusterError::Stopping))
}

async fn request_rows(
    shared: &Arc<Shared>,
    kind: RequestKind,
    source: Source,
    read: AgentRead,
) -> Result<Arc<ReceivedRows>, ClusterError> {
    let request =
        async |work| match shared.request(kind, agent_message::encode(&work).into()).await? {
            ReceivedAnswer::Rows(rows) => Ok(rows),
            _ => Err(ClusterError::UnknownRequest),
        };
    if source == Source::Agent {
        match request(AgentWork::OwnRead(read.clone())).await {
            // The server has an earlier version.
            Err(ClusterError::UnknownRequest) => {}
            result => return result,
        }
    }
    request(AgentWork::Read(read)).await
}

/// The contact of a remembered answer, which says how old that is.
fn aged_contact(shared: &Shared, remembered: &RememberedAnswer) -> Contact {
    let age = shared.clock.now().saturating_sub(remembered.received_at);
    let last_contact_ms = whole_ms(age).saturating_add(remembered.contact.last_contact_ms);
    Contact { known_leader: false, last_contact_ms }
}
