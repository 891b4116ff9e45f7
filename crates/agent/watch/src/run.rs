//! Carries out a plan: reads with blocking queries, and returns each value that differs from the
//! one before. The caller handles changes and errors.
//! Invariant: an index that goes backwards starts again, and an agent that answers at once without
//! a change gets at most ten requests a second.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep_until};
use tribune_api::json::{Layout, to_json};
use tribune_client::raw::{Call, Fetched, fetch, next_index};
use tribune_client::{Client, Error, WAIT_DEFAULT};

use super::value::value;
use super::{Kind, WatchPlan};

/// One change.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// For `CONSUL_INDEX` of a program and `X-Consul-Index` of a request: an index, or the content
    /// hash of a service.
    pub index: String,
    /// The value now.
    pub value: Value,
}

impl Change {
    /// The value as JSON on one line.
    pub fn json(&self) -> Vec<u8> {
        to_json(&self.value, Layout::Compact)
    }
}

/// A plan that is being carried out.
#[derive(Debug)]
pub struct Runner {
    plan: WatchPlan,
    /// The index of the last answer; zero reads the present value.
    index: u64,
    /// The same for services of the agent, which have a hash instead.
    hash: String,
    seen: Option<Value>,
    /// A hash of the last answer of [`Runner::next_answer`].
    seen_body: Option<u64>,
    failures: u32,
    /// The longest pause after a failure.
    pause_max: Duration,
    not_before: Option<Instant>,
}

impl Runner {
    /// Begins with the present value.
    pub fn new(plan: WatchPlan) -> Runner {
        let (hash, seen, seen_body, not_before) = Default::default();
        Runner {
            plan,
            index: 0,
            hash,
            seen,
            seen_body,
            failures: 0,
            pause_max: Duration::MAX,
            not_before,
        }
    }

    /// Notices within this time that the agent is back. Usually it may take half a minute.
    #[must_use]
    pub fn with_pause_max(self, pause_max: Duration) -> Runner {
        Runner { pause_max, ..self }
    }

    /// Reads the present value next, as at the start.
    pub fn restart(&mut self) {
        *self = Runner::new(self.plan.clone()).with_pause_max(self.pause_max);
    }

    /// Makes [`Runner::next_answer`] read the present value next, and return it even if it has not
    /// changed. Unlike [`Runner::restart`], it keeps the pause after a failure.
    pub fn forget_answer(&mut self) {
        self.index = 0;
    }

    pub fn plan(&self) -> &WatchPlan {
        &self.plan
    }

    /// As [`Runner::next`], with the answers of an agent over HTTP.
    ///
    /// # Errors
    /// As [`Runner::next`].
    pub async fn next_over_http(&mut self, client: &Client) -> Result<Change, Error> {
        self.next(|target| fetch(client, target)).await
    }

    /// The present value at the first call, then each change. `fetch` reads a path with its query.
    /// Dropping the future loses nothing.
    ///
    /// # Errors
    /// If `fetch` fails or returns a bad answer. The next call waits for [`pause`] and tries again.
    pub async fn next<F>(&mut self, fetch: impl Fn(String) -> F) -> Result<Change, Error>
    where
        F: Future<Output = Result<Fetched, Error>>,
    {
        self.next_by(fetch, Runner::change).await
    }

    /// As [`Runner::next`], but the answer itself, whenever it or its index changes. For a large
    /// answer, this takes a fraction of the time, since no value is made and compared.
    ///
    /// # Errors
    /// As [`Runner::next`].
    pub async fn next_answer<F>(&mut self, fetch: impl Fn(String) -> F) -> Result<Fetched, Error>
    where
        F: Future<Output = Result<Fetched, Error>>,
    {
        self.next_by(fetch, Runner::new_answer).await
    }

    async fn next_by<F, T>(
        &mut self,
        fetch: impl Fn(String) -> F,
        read: fn(&mut Runner, &Fetched) -> Result<Option<T>, Error>,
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
            match fetched.and_then(|fetched| read(self, &fetched)) {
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

    /// The answer, unless it is the one before. With other permissions, one index has other rows.
    fn new_answer(&mut self, fetched: &Fetched) -> Result<Option<Fetched>, Error> {
        if fetched.status == 403 {
            self.index = 0;
        }
        if fetched.status != 200 {
            return Err(Error::refusal(fetched.status, &fetched.body));
        }
        let body = Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(&fetched.body));
        let seen = (self.index, std::mem::replace(&mut self.seen_body, body));
        self.index = next_index(seen.0, fetched.index);
        Ok((seen.0 == 0 || seen != (self.index, body)).then(|| fetched.clone()))
    }

    /// The change that an answer shows, if any.
    fn change(&mut self, fetched: &Fetched) -> Result<Option<Change>, Error> {
        let kind = self.plan.kind;
        let value = value(&self.plan, fetched.status, &fetched.body, self.index)?;
        let mut index = fetched.index.to_string();
        match kind {
            Kind::AgentService => {
                let hash = value.get("ContentHash").and_then(Value::as_str);
                index = hash.unwrap_or_default().to_owned();
                self.hash.clone_from(&index);
            }
            // These indexes are hashes, and have no order.
            Kind::Event | Kind::Query => self.index = fetched.index.max(1),
            _ => self.index = next_index(self.index, fetched.index),
        }
        // An empty list of events means that there are no new ones.
        let no_event = kind == Kind::Event && self.seen.is_some() && value == Value::Array(vec![]);
        if no_event || self.seen.as_ref() == Some(&value) {
            return Ok(None);
        }
        self.seen = Some(value.clone());
        Ok(Some(Change { index, value }))
    }

    /// The path and query of the next request.
    fn target(&self) -> String {
        let mut call = Call::new("GET", &self.plan.target, "");
        if self.index > 0 {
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

/// The pause after this many failures in a row.
///
/// Source: Consul 2.1 documentation, "Watches".
pub fn pause(failures: u32) -> Duration {
    let failures = failures.max(1);
    RETRY
        .saturating_mul(failures.saturating_mul(failures))
        .min(RETRY_MAX)
}

/// Limits the requests to an agent that answers at once without a change.
const PAUSE_UNCHANGED: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(180);
