//! Executes a watch plan: reads with blocking queries, and returns each value that differs from the
//! previous one. The caller handles changes and errors.
//!
//! A blocking query sends the index of the last answer, and the agent delays its response until the
//! data has changed or some time has passed.
//!
//! Invariants: if the index goes backwards, the watch starts over. An agent that answers at once
//! without a change gets at most ten requests per second.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep_until};
use tribune_api::json::{Layout, to_json};
use tribune_client::raw::{Call, Fetched, fetch, next_index};
use tribune_client::{Client, Error, WAIT_DEFAULT};

use super::value::value;
use super::{Kind, WatchPlan};

/// The value of `Runner::index` when no index is remembered. The next request then does not wait
/// for the index to rise, and `changed_answer` passes its answer on even if it is unchanged.
const NO_INDEX: u64 = 0;

/// The pause before the next request if a blocking query returns at once without a change. It keeps
/// the watch from flooding the agent with requests.
const PAUSE_UNCHANGED: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(180);

/// A new value of the watched data.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The index of the value, or the content hash for an `agent_service` watch. Handlers get it in
    /// the variable `CONSUL_INDEX` or the header `X-Consul-Index`.
    pub index: String,
    pub value: Value,
}

impl Change {
    /// Returns the value as JSON on one line.
    pub fn json(&self) -> Vec<u8> {
        to_json(&self.value, Layout::Compact)
    }
}

/// The state of a running watch.
#[derive(Debug)]
pub struct Runner {
    plan: WatchPlan,
    /// The index of the last answer, or `NO_INDEX`.
    index: u64,
    /// The content hash of the last answer, which an `agent_service` watch uses instead of an
    /// index.
    hash: String,
    /// The value that [`Runner::next`] returned last.
    last_value: Option<Value>,
    /// A hash of the body that [`Runner::next_answer`] received last.
    last_body_hash: Option<u64>,
    /// The number of consecutive failed requests.
    failures: u32,
    /// The longest pause after a failure.
    pause_max: Duration,
    /// The time at which the current pause between requests ends.
    not_before: Option<Instant>,
}

impl Runner {
    /// Creates a runner whose first read returns the current value.
    pub fn new(plan: WatchPlan) -> Runner {
        Runner {
            plan,
            index: NO_INDEX,
            hash: String::new(),
            last_value: None,
            last_body_hash: None,
            failures: 0,
            pause_max: Duration::MAX,
            not_before: None,
        }
    }

    /// Limits the pause after a failure, so that the watch notices sooner that the agent is back.
    /// Without a limit, the pause grows to three minutes.
    #[must_use]
    pub fn with_pause_max(self, pause_max: Duration) -> Runner {
        Runner { pause_max, ..self }
    }

    /// Resets the runner, so that its next read returns the current value at once.
    pub fn restart(&mut self) {
        *self = Runner::new(self.plan.clone()).with_pause_max(self.pause_max);
    }

    /// Makes the next call of [`Runner::next_answer`] return the current value without waiting for
    /// a change. Unlike [`Runner::restart`], this does not reset the backoff that follows a failed
    /// request.
    pub fn forget_answer(&mut self) {
        self.index = NO_INDEX;
    }

    pub fn plan(&self) -> &WatchPlan {
        &self.plan
    }

    /// Like [`Runner::next`], but reads from an agent over HTTP.
    ///
    /// # Errors
    /// The same errors as [`Runner::next`].
    pub async fn next_over_http(&mut self, client: &Client) -> Result<Change, Error> {
        self.next(|target| fetch(client, target)).await
    }

    /// Returns the current value on the first call, and waits for a change on each later call.
    /// `fetch` sends a GET request for a path and query. This future is safe to cancel.
    ///
    /// # Errors
    /// If `fetch` fails or returns a bad answer. The next call waits for [`pause`] and tries again.
    pub async fn next<F>(&mut self, fetch: impl Fn(String) -> F) -> Result<Change, Error>
    where
        F: Future<Output = Result<Fetched, Error>>,
    {
        self.poll_until_change(fetch, Runner::changed_value).await
    }

    /// Like [`Runner::next`], but returns the raw answer whenever its body or index changes. This
    /// is much faster for a large answer, since no JSON value is built and compared.
    ///
    /// # Errors
    /// The same errors as [`Runner::next`].
    pub async fn next_answer<F>(&mut self, fetch: impl Fn(String) -> F) -> Result<Fetched, Error>
    where
        F: Future<Output = Result<Fetched, Error>>,
    {
        self.poll_until_change(fetch, Runner::changed_answer).await
    }

    /// Repeats the request until `extract_change` finds a change in an answer, or an error occurs.
    async fn poll_until_change<F, T>(
        &mut self,
        fetch: impl Fn(String) -> F,
        extract_change: fn(&mut Runner, &Fetched) -> Result<Option<T>, Error>,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Fetched, Error>>,
    {
        loop {
            if let Some(instant) = self.not_before {
                sleep_until(instant).await;
                self.not_before = None;
            }
            let fetched = fetch(self.target()).await;
            match fetched.and_then(|fetched| extract_change(self, &fetched)) {
                Ok(Some(change)) => {
                    self.failures = 0;
                    return Ok(change);
                }
                Ok(None) => {
                    self.failures = 0;
                    self.not_before = Some(Instant::now() + PAUSE_UNCHANGED);
                }
                Err(error) => {
                    self.failures = self.failures.saturating_add(1);
                    self.not_before =
                        Some(Instant::now() + pause(self.failures).min(self.pause_max));
                    return Err(error);
                }
            }
        }
    }

    /// Returns the answer, unless it equals the previous one. The body is compared as well as the
    /// index, because a change of permissions changes the rows without changing the index.
    fn changed_answer(&mut self, fetched: &Fetched) -> Result<Option<Fetched>, Error> {
        // After a denial the caller may discard its data. Forget the index, so that the next
        // successful answer is passed on even if the data has not changed.
        if fetched.status == 403 {
            self.index = NO_INDEX;
        }
        if fetched.status != 200 {
            return Err(Error::refusal(fetched.status, &fetched.body));
        }
        let body_hash = Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(&fetched.body));
        let previous_index = self.index;
        let is_same_body = self.last_body_hash == body_hash;
        self.last_body_hash = body_hash;
        self.index = next_index(previous_index, fetched.index);
        let is_same_index = previous_index != NO_INDEX && previous_index == self.index;
        if is_same_index && is_same_body {
            return Ok(None);
        }
        Ok(Some(fetched.clone()))
    }

    /// Converts an answer to a value, and returns it if it differs from the previous one.
    fn changed_value(&mut self, fetched: &Fetched) -> Result<Option<Change>, Error> {
        let kind = self.plan.kind;
        let value = value(&self.plan, fetched.status, &fetched.body, self.index)?;
        let index_or_hash = self.record_position(fetched, &value);
        // An empty list of events means that there are no new ones.
        let is_first_answer = self.last_value.is_none();
        let has_no_new_events =
            kind == Kind::Event && !is_first_answer && value == Value::Array(vec![]);
        if has_no_new_events || self.last_value.as_ref() == Some(&value) {
            return Ok(None);
        }
        self.last_value = Some(value.clone());
        Ok(Some(Change {
            index: index_or_hash,
            value,
        }))
    }

    /// Remembers what the next blocking query waits on: the answer's index, or the content hash of
    /// an agent's service. Returns the answer's index or hash as text, for the handler.
    fn record_position(&mut self, fetched: &Fetched, value: &Value) -> String {
        match self.plan.kind {
            Kind::AgentService => {
                let hash = value.get("ContentHash").and_then(Value::as_str);
                let hash = hash.unwrap_or_default().to_owned();
                self.hash.clone_from(&hash);
                return hash;
            }
            // The indexes of events and prepared queries are hashes, so a lower one is not a reset.
            // The minimum of 1 keeps such an index apart from `NO_INDEX`.
            Kind::Event | Kind::Query => self.index = fetched.index.max(1),
            _ => self.index = next_index(self.index, fetched.index),
        }
        fetched.index.to_string()
    }

    /// The path and query of the next request.
    fn target(&self) -> String {
        let mut call = Call::new("GET", &self.plan.target, "");
        if self.index != NO_INDEX {
            call = call.with("index", self.index);
        } else if !self.hash.is_empty() {
            call = call.with("hash", &self.hash);
        } else {
            return call.path;
        }
        call.with("wait", format!("{}s", WAIT_DEFAULT.as_secs()))
            .path_and_query()
    }
}

/// The pause after this many failures in a row. It grows with the square of their number.
///
/// Source: Consul 2.1 documentation, "Watches".
pub fn pause(failures: u32) -> Duration {
    let failures = failures.max(1);
    RETRY_PAUSE_MIN
        .saturating_mul(failures.saturating_mul(failures))
        .min(RETRY_PAUSE_MAX)
}
