//! Carries out a stale read of a client agent as the shipped core directs, and checks the age of
//! each copy that answers, and the permissions of its reader.

use std::time::Duration;

use bytes::Bytes;
use tribune_agent_core::cache::{
    CachedDnsAnswer, ClientRead, DnsMemory, DownPolicy, KeeperAccess, ReadInput, ReadMode,
    ReadStep, RememberedAnswer,
};
use tribune_agent_core::streamed_views::{Found, SealedRows};
use tribune_state::acl::may_ask;
use tribune_state::codec::{decode_answer, encode_answer, encode_query};
use tribune_state::feed::FeedTopic;
use tribune_state::{Answer, Caller, Index, Permissions};

use super::agent::{Agent, TOKEN_TTL};
use super::history::{History, bytes};
use super::server::Server;
use crate::violation::{RuleResult, Violation, hold};

pub struct StaleRead<'a> {
    pub agent: &'a mut Agent,
    /// None if no server answers.
    pub server: Option<&'a Server>,
    pub history: &'a History,
    pub now: Duration,
    pub topic: FeedTopic,
    pub caller: Caller,
}

impl StaleRead<'_> {
    /// `list` is what the keepers would send. Returns the kind of outcome, for the statistics.
    pub fn run(
        mut self,
        list: Option<SealedRows>,
        is_dns: bool,
    ) -> Result<&'static str, Violation> {
        let query = self.topic.query();
        let caller = self.caller.clone();
        let key = encode_query(&query, &caller);
        let context = self.agent.context(self.now);
        if is_dns {
            let mut memory = DnsMemory::<()>::default();
            let token = (&caller, &caller.digest());
            if let Some(CachedDnsAnswer::View(view)) =
                memory.find(&mut self.agent.cache, &context, &query, token)
            {
                return self
                    .use_view(&key, &view, view.age)
                    .map(|()| "DNS answer from a view");
            }
        }
        let mode = ReadMode {
            accepts_copy: true,
            is_blocking: false,
            is_internal: false,
        };
        let mut read = ClientRead::new(&query, &caller, &key, mode);
        let mut input = ReadInput::Start;
        loop {
            input = match (
                read.step(&mut self.agent.cache, &context, input),
                self.server,
            ) {
                (ReadStep::FromView(view, age), _) => {
                    return self
                        .use_view(&key, &view, age)
                        .map(|()| "stale read from a view");
                }
                (ReadStep::FromKeeper(list, permissions, age), _) => {
                    return self
                        .check_list(list, &permissions, age)
                        .map(|()| "stale read from a keeper");
                }
                (ReadStep::FromLastAnswer(rows, age), _) => {
                    return self
                        .check_last_answer(&key, &rows, age)
                        .map(|()| "repeated answer");
                }
                (ReadStep::ConfirmView(..), None) => ReadInput::ViewUnconfirmed,
                (ReadStep::ConfirmView(feed, _), Some(server)) => {
                    self.agent.heard_at = self.now;
                    let heard = self.agent.context(self.now).heard;
                    server
                        .read(&feed, &caller)
                        .map_or(ReadInput::ViewUnusable, |(batch, at)| {
                            self.agent
                                .cache
                                .views
                                .confirm(heard, (&feed, &caller), &batch, at);
                            ReadInput::ViewConfirmed
                        })
                }
                (ReadStep::AskServer(wait_max), None) => {
                    let keepers = Some(KeeperAccess {
                        until_ms: u64::MAX,
                        is_checked: true,
                    });
                    ReadInput::NoServer {
                        is_pending: wait_max.is_some(),
                        keepers,
                    }
                }
                (ReadStep::AskServer(_), Some(server)) => {
                    self.ask_server(server, &read, &key);
                    return Ok("stale read from a server");
                }
                (ReadStep::AskKeepers(_), _) => ReadInput::KeeperList(list.clone()),
                (ReadStep::ResolvePermissions, _) => ReadInput::Permissions(self.permissions()),
                (ReadStep::Refuse(_), _) => return Ok("refused stale read"),
            };
        }
    }

    fn ask_server(&mut self, server: &Server, read: &ClientRead, key: &Bytes) {
        self.agent.heard_at = self.now;
        let query = self.topic.query();
        let context = self.agent.context(self.now);
        let permissions = self.history.permissions(server.index(), &self.caller);
        if let Err(why) = may_ask(
            &self.agent.cache.permissions.resolver.settings,
            &permissions,
            &query,
        ) {
            return self.agent.cache.deny(key, &self.caller, &why);
        }
        let answer = self
            .history
            .state(server.index())
            .answer(&query, &permissions);
        read.note_answer(&mut self.agent.cache, &context, &answer.body);
        if let Some((rows, permissions)) =
            encode_answer(&answer, usize::MAX).zip(self.permissions())
        {
            self.agent
                .told
                .of_answers
                .insert(key.clone(), Some(permissions.clone()));
            let last = RememberedAnswer {
                rows,
                confirmed: context.heard,
                permissions,
                version: None,
            };
            self.agent.cache.answers.put(key.clone(), last);
        }
    }

    fn permissions(&mut self) -> Option<Permissions> {
        self.agent
            .permissions(self.now, self.history, self.server, &self.caller)
    }

    fn use_view(&mut self, key: &Bytes, view: &Found, age: Option<Duration>) -> RuleResult {
        self.agent
            .check_view(self.history, &self.topic, &self.caller, view)?;
        self.check_stated_age(age.unwrap_or_default(), self.time_without_server())?;
        self.check_age_limits(age.unwrap_or_default())?;
        if self.agent.cache.is_outdated(key, view) {
            let context = self.agent.context(self.now);
            let answer = view.content.answer(&self.topic.query());
            let rows = answer.and_then(|answer| encode_answer(&answer, usize::MAX));
            self.agent
                .cache
                .replace_answer(&context, key.clone(), &self.caller, view, rows);
            let told = &mut self.agent.told;
            told.of_answers
                .insert(key.clone(), told.fetched.get(&self.caller).cloned());
        }
        Ok(())
    }

    fn check_list(&self, list: SealedRows, permissions: &Permissions, age: Duration) -> RuleResult {
        self.check_stated_age(age, self.now - Duration::from_millis(list.seal.at_ms))?;
        self.check_age_limits(age)?;
        let answer = list.answer(&self.topic.query(), permissions);
        let is_permitted = answer
            .as_ref()
            .is_some_and(|it| self.is_permitted(it, it.index));
        hold("a copy needs permission", is_permitted, || {
            format!("{answer:?}")
        })
    }

    /// `max_stale` does not limit the last answer, but `down_policy = "deny"` does.
    fn check_last_answer(&self, key: &Bytes, rows: &Bytes, age: Duration) -> RuleResult {
        self.check_stated_age(age, self.time_without_server())?;
        self.check_down_policy(self.time_without_server())?;
        let told = &self.agent.told;
        let answer = decode_answer(rows);
        let is_permitted = self.agent.down_policy == DownPolicy::Allow
            || told.of_answers.get(key) == Some(&told.fetched.get(&self.caller).cloned())
            || answer
                .as_ref()
                .is_ok_and(|it| self.is_permitted(it, Index(it.at.0)));
        hold("a copy needs permission", is_permitted, || {
            format!("{answer:?}")
        })
    }

    /// True if the permissions that the agent fetched last give this answer in that state.
    fn is_permitted(&self, answer: &Answer, index: Index) -> bool {
        let truth = |permissions| {
            self.history
                .state(index)
                .body(&self.topic.query(), permissions)
        };
        let permissions = self.agent.told.fetched.get(&self.caller);
        permissions.is_some_and(|permissions| bytes(&truth(permissions)) == bytes(&answer.body))
    }

    fn time_without_server(&self) -> Duration {
        self.server
            .map_or(self.now - self.agent.heard_at, |_| Duration::ZERO)
    }

    fn check_stated_age(&self, stated: Duration, at_least: Duration) -> RuleResult {
        // The wall clock counts whole milliseconds.
        hold(
            "a copy states its age",
            stated + Duration::from_millis(1) >= at_least,
            || format!("{:?} states {stated:?} after {at_least:?}", self.topic),
        )
    }

    fn check_age_limits(&self, age: Duration) -> RuleResult {
        let what = || format!("{:?} is {age:?} old", self.topic);
        hold(
            "no copy is older than max_stale",
            age <= self.agent.cache.age_max,
            what,
        )?;
        self.check_down_policy(age)
    }

    fn check_down_policy(&self, age: Duration) -> RuleResult {
        let holds = self.agent.down_policy != DownPolicy::Deny || age <= TOKEN_TTL;
        hold("the down policy denies", holds, || {
            format!("{:?} after {age:?}", self.topic)
        })
    }
}
