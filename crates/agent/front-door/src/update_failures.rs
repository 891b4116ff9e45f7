//! Remembers which of a load balancer's catalog queries are failing, and why.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tribune_api::messages::NO_LEADER;
use tribune_client::{Error, ErrorKind};
use tribune_outcomes::{Cause, Failure, TokenUse};

use crate::agent_api::Denial;

/// The message with which an agent refuses a token that does not exist.
const UNKNOWN_TOKEN: &str = "ACL not found";
pub(crate) const PERMISSION_DENIED: Cause = Cause::PermissionDenied {
    token: TokenUse::Balancer,
};

/// The failures of one load balancer's queries for instances. Clones share them.
#[derive(Clone, Default)]
pub struct UpdateFailures(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    by_query: BTreeMap<u64, Failure>,
    next_query: u64,
    last_cause: Cause,
}

impl UpdateFailures {
    /// Returns the failure of one of the queries whose last attempt has failed.
    pub fn current(&self) -> Option<Failure> {
        self.state().by_query.values().next().cloned()
    }

    /// Returns the cause of the latest failure, even if its query has ended since.
    pub fn last_cause(&self) -> Cause {
        self.state().last_cause.clone()
    }

    pub(crate) fn add_query(&self) -> QueryOutcome<'_> {
        let mut state = self.state();
        state.next_query += 1;
        QueryOutcome {
            failures: self,
            query: state.next_query,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records the last outcome of one query. Dropping it forgets the query.
pub(crate) struct QueryOutcome<'a> {
    failures: &'a UpdateFailures,
    query: u64,
}

impl QueryOutcome<'_> {
    pub fn succeeded(&self) {
        self.failures.state().by_query.remove(&self.query);
    }

    pub fn failed(&self, failure: Failure) {
        let mut state = self.failures.state();
        state.last_cause = failure.cause.clone();
        state.by_query.insert(self.query, failure);
    }
}

impl Drop for QueryOutcome<'_> {
    fn drop(&mut self) {
        self.succeeded();
    }
}

/// Returns the cause that a failed request to the agent proves. The HTTP API tells some of them
/// apart only by its fixed messages.
pub(crate) fn cause_of_request(error: &Error) -> Cause {
    let says = |message| matches!(error, Error::Status { body, .. } if body.contains(message));
    match Denial::of(error) {
        Some(Denial::BlockedEndpoint) => Cause::InvalidConfiguration,
        Some(Denial::Token) if says(UNKNOWN_TOKEN) => Cause::TokenNotFound {
            token: TokenUse::Balancer,
        },
        Some(Denial::Token) => PERMISSION_DENIED,
        None if says(NO_LEADER) => Cause::NoLeader,
        None if error.kind() == ErrorKind::Timeout => Cause::TimedOut,
        None => Cause::Unknown,
    }
}
