//! A read of a view. A view gets each change a moment after the server, but a program must see its
//! own writes, and nothing older than before. So a view that may lack those first asks for its
//! changes, which are usually none.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tribune_agent_core::views::{Found, TokenId};
use tribune_replica::requests::answer_cache::CountedAnswer;
use tribune_state::codec::encoded_bytes;
use tribune_state::feed::{FeedQuery, FeedTopic};
use tribune_state::{Caller, Index, Query};

use super::super::Shared;
use super::super::reads::{request_own, stale_wait};
use super::{find, last_confirmation, may_answer, step};
use crate::clock::whole_ms;
use crate::cluster::{ClusterError, Consistency, Contact};
use crate::feed::batch_of;
use crate::shared::SharedAnswer;

/// A server that was silent for longer may be gone. So the stated age is right within this time.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// An answer with its JSON takes about this many times the memory of its rows.
const ENCODED_FACTOR: usize = 4;
/// The memory of an answer and its query besides that.
const ANSWER_FIXED_BYTES: usize = 4 << 10;

pub(crate) struct ViewRead<'a> {
    shared: &'a Arc<Shared>,
    query: &'a Query,
    caller: &'a Caller,
    topic: FeedTopic,
    token: TokenId,
}

impl<'a> ViewRead<'a> {
    /// None if no view can answer the query.
    pub(in super::super) fn new(
        shared: &'a Arc<Shared>,
        query: &'a Query,
        caller: &'a Caller,
    ) -> Option<Self> {
        Some(ViewRead {
            shared,
            query,
            caller,
            topic: FeedTopic::of(query)?,
            token: caller.digest(),
        })
    }

    fn find(&self) -> Option<Found> {
        find(self.shared, &self.topic, &self.token)
    }

    /// True once the index of the view is higher. False if the time is over, or the caller has
    /// other rights now. None if it has no view to wait on.
    pub async fn await_change(&self, index: Index, until: Instant) -> Option<bool> {
        let scope = self.find()?.content.position.scope;
        loop {
            let mut changed = {
                let mut state = self.shared.copies.views.lock();
                state.waiting.entry(self.topic.clone()).or_default().subscribe()
            };
            let found = self.find().filter(|found| found.content.position.scope == scope);
            match found {
                None => return Some(false),
                Some(found) if found.content.index.index > index => return Some(true),
                Some(found) if !found.is_followed => return None,
                Some(_) => {}
            }
            let waited =
                self.shared.ending.run_until_cancelled(timeout_at(until, changed.changed()));
            if !matches!(waited.await, Some(Ok(_))) {
                return Some(false);
            }
        }
    }

    /// None if a server must answer.
    pub async fn answer(&self) -> Option<Arc<SharedAnswer>> {
        let (shared, mut found) = (self.shared, self.find()?);
        let heard = last_confirmation(shared);
        let is_behind = found.content.at.0 < shared.state().contact.shown_at;
        let is_silent = heard.at + SILENCE_MAX < shared.clock.now();
        let mut age = None;
        if is_silent || found.age.is_some() || is_behind {
            let confirmed = timeout(stale_wait(shared), self.confirm(&found)).await;
            found = self.find()?;
            match confirmed {
                Ok(Ok(())) => {}
                Err(_) | Ok(Err(ClusterError::NoLeader | ClusterError::LeadershipLost)) => {
                    let known = found.age.unwrap_or_else(|| heard.age(shared.clock.now()));
                    age = Some(may_answer(shared, known).then_some(known)?);
                }
                Ok(Err(_)) => return None,
            }
            if !found.is_followed {
                step(shared, |views, now| views.want(now, self.topic.clone(), self.caller));
            }
        }
        self.shown(&found, age)
    }

    async fn confirm(&self, found: &Found) -> Result<(), ClusterError> {
        let (topics, after) = (vec![self.topic.clone()], Some(found.content.position));
        let query = FeedQuery { topics, after, is_for_view: true };
        let request = Query::Feed(Box::new(query.clone()));
        let answer = request_own(self.shared, &request, self.caller, Consistency::Stale).await?;
        let (at, batch) = (answer.answer().at, batch_of(answer)?);
        let confirmed = last_confirmation(self.shared);
        step(self.shared, |views, _| views.confirm(confirmed, (&query, self.caller), &batch, at));
        Ok(())
    }

    /// Reads of a current view share their answer.
    fn shown(&self, found: &Found, age: Option<Duration>) -> Option<Arc<SharedAnswer>> {
        let Found { content, version, .. } = found;
        let answer = || super::answer(self.shared, found, self.query, self.caller);
        if let Some(age) = age {
            let contact = Contact { known_leader: false, last_contact_ms: whole_ms(age) };
            return Some(Arc::new(SharedAnswer::of_server(answer()?, contact)));
        }
        self.shared.note_shown_at(content.changed_at.0);
        let views = &self.shared.copies.views;
        let is_current =
            |(of, answer): &mut (u64, Arc<SharedAnswer>)| (of == version).then(|| answer.clone());
        if let Some(known) = views.lock().answers.find(self.query, is_current) {
            return Some(known);
        }
        let answer = answer()?;
        let bytes =
            ANSWER_FIXED_BYTES + ENCODED_FACTOR * content.rows.bytes() + encoded_bytes(self.query);
        let answer = Arc::new(SharedAnswer::from(CountedAnswer::from(answer)));
        views.lock().answers.insert(self.query.clone(), (*version, answer.clone()), bytes);
        Some(answer)
    }
}
