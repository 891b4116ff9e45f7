//! While one server of several is in trouble, clients have their answers soon: at every client
//! agent, and at every server that works with the others. While most disks are bad, the leader
//! stays, and reads and renewals are answered just as quickly.

use std::time::Duration;

use tribune_replica::HandOver;

use super::{RuleResult, hold};
use crate::server::client::request::{Action, PendingRequest, Response};
use crate::server::setup::Machine;

const RULE: &str = "a request ends soon while most servers work";

/// The longest time until an answer.
const ANSWERED_AFTER: Duration = Duration::from_secs(5);

/// A server in trouble.
#[derive(Clone, Copy, Debug)]
pub struct Trouble {
    /// Since when.
    pub since: Duration,
    pub server: Machine,
    /// True if its own clients can expect answers.
    pub serves: bool,
    /// True if so many disks are bad that writes must wait, whichever server leads.
    pub is_shared: bool,
}

/// The requests during a trouble.
#[derive(Debug, Default)]
pub struct Answers {
    trouble: Option<Trouble>,
    /// The first request that had no answer in time, or an error.
    failed: Option<String>,
    /// When the last trouble ended.
    ended_at: Option<Duration>,
}

impl Answers {
    /// True if no server was in trouble for this time.
    pub fn is_calm(&self, now: Duration, time: Duration) -> bool {
        self.trouble.is_none() && self.ended_at.is_none_or(|ended_at| ended_at + time <= now)
    }

    /// A server gets into trouble.
    pub fn begin(&mut self, trouble: Trouble) {
        *self = Answers {
            trouble: Some(trouble),
            ..Answers::default()
        };
    }

    /// A leader starts to hand over. While most disks are bad, no server is doing better.
    pub fn hands_over(&self, why: HandOver) -> RuleResult {
        hold(
            "a leader hands over only to a server that is doing better",
            !self.is_shared(),
            || format!("{why:?} during {:?}", self.trouble),
        )
    }

    /// A client gets a response.
    pub fn receive(&mut self, now: Duration, op: &PendingRequest, response: &Response) {
        let is_error = matches!(response, Response::Refused | Response::Unknown);
        if self.is_late(now, op) || (is_error && self.counts(op)) {
            let text = || format!("{response:?} after {:?}: {op:?}", now - op.sent);
            self.failed.get_or_insert_with(text);
        }
    }

    /// The trouble is about to end. These requests have no answer yet.
    pub fn end<'a>(
        &mut self,
        now: Duration,
        pending: impl Iterator<Item = &'a PendingRequest>,
    ) -> RuleResult {
        let late = pending.into_iter().find(|op| self.is_late(now, op));
        let failed = self
            .failed
            .take()
            .or_else(|| late.map(|op| format!("no answer: {op:?}")));
        let trouble = self.trouble.take();
        self.ended_at = Some(now);
        hold(RULE, failed.is_none(), || {
            format!("{trouble:?}: {}", failed.unwrap_or_default())
        })
    }

    fn is_shared(&self) -> bool {
        self.trouble.is_some_and(|trouble| trouble.is_shared)
    }

    fn counts(&self, op: &PendingRequest) -> bool {
        if self.is_shared() && matches!(op.action, Action::Write(_)) {
            return false;
        }
        let is_waiting = matches!(&op.action, Action::Read { wait: Some(_), .. });
        let has_server = |trouble: &Trouble| trouble.serves || op.machine != trouble.server;
        op.call.is_none() && !is_waiting && self.trouble.as_ref().is_some_and(has_server)
    }

    fn is_late(&self, now: Duration, op: &PendingRequest) -> bool {
        let since = self
            .trouble
            .map_or(now, |trouble| trouble.since.max(op.sent));
        self.counts(op) && now.saturating_sub(since) > ANSWERED_AFTER
    }
}
