//! Repeats a blocking query, and returns each change of its result once. A watch is not a queue: if
//! the result changes twice between two requests, only the later change is seen.
//!
//! Invariant: the watch starts over when the index goes backwards, because a restored or replaced
//! cluster could take days to reach the old index.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, unfold};
use tokio::time::{Instant, sleep_until};

use crate::call::{Answer, Read, Reply};
use crate::config::Timeouts;
use crate::error::Error;

/// The pause after an unchanged response. It prevents a busy loop if the agent does not block.
const PAUSE_UNCHANGED: Duration = Duration::from_millis(100);

/// The index with which a request reads the current result, without blocking.
const NO_INDEX: u64 = 0;
/// The backoff doubles at most this many times.
const DOUBLINGS_MAX: u32 = 16;

/// Follows the result of a [`Read`] as it changes. Create one with [`Read::watch`].
///
/// ```no_run
/// # async fn run(client: tribune_client::Client) {
/// let mut greeting = client.kv().get("greeting").watch();
/// loop {
///     match greeting.next().await {
///         Ok(change) => println!("{:?}", change.value.map(|pair| pair.value)),
///         Err(error) => eprintln!("{error}"), // the next call waits before it tries again
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch<T> {
    read: Read<T>,
    /// The index that the next request blocks on, or `NO_INDEX`.
    index: u64,
    /// The status and body of the last response that was returned to the caller. They are compared
    /// with each new response, because the index can rise although the result is unchanged.
    seen: Option<(u16, Bytes)>,
    /// The number of failures in a row.
    failures: u32,
    /// The earliest time for the next request. It is set to back off after a failure, and to avoid
    /// a busy loop after a response without changes.
    not_before: Option<Instant>,
}

impl<T> Watch<T> {
    pub(crate) fn new(read: Read<T>) -> Self {
        Watch {
            read,
            index: NO_INDEX,
            seen: None,
            failures: 0,
            not_before: None,
        }
    }

    /// Returns the current result on the first call. Each later call waits for the next change.
    ///
    /// Dropping the future loses nothing: the next call continues from the same index.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut web = client.health().passing("web").watch();
    /// let (now, changed) = (web.next().await?, web.next().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. The watch remains usable after an error: the next call backs off and then
    /// retries. Use [`Error::is_transient`] to decide whether retrying is worthwhile.
    pub async fn next(&mut self) -> Result<Answer<T>, Error> {
        loop {
            if let Some(instant) = self.not_before {
                sleep_until(instant).await;
                self.not_before = None;
            }
            let reply = match self.send_query().await {
                Ok(reply) => reply,
                Err(error) => return Err(self.record_failure(error)),
            };
            let meta = reply.meta.clone();
            self.index = next_index(self.index, meta.index);
            if self.is_unchanged(&reply) {
                // The pause prevents a busy loop if the agent responds without blocking. No change
                // is missed during the pause, because the next request includes the index.
                self.failures = 0;
                self.not_before = Some(Instant::now() + PAUSE_UNCHANGED);
                continue;
            }
            let seen = (reply.status, reply.body.clone());
            match (self.read.decode)(reply) {
                Ok(value) => {
                    self.failures = 0;
                    self.seen = Some(seen);
                    return Ok(Answer { value, meta });
                }
                Err(error) => return Err(self.record_failure(error)),
            }
        }
    }

    /// Converts the watch into an endless stream of changes and errors.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let changes = client.kv().get("web/port").watch().into_stream();
    /// # Ok(()) }
    /// ```
    pub fn into_stream(self) -> impl Stream<Item = Result<Answer<T>, Error>> {
        unfold(self, async |mut watch| Some((watch.next().await, watch)))
    }

    async fn send_query(&self) -> Result<Reply, Error> {
        let Read {
            transport,
            call,
            decode,
        } = &self.read;
        let read = Read::new(transport, call.clone(), *decode);
        let read = if self.index == NO_INDEX {
            read
        } else {
            read.after(self.index)
        };
        transport.send(&read.call).await
    }

    fn is_unchanged(&self, reply: &Reply) -> bool {
        let Some((status, body)) = &self.seen else {
            return false;
        };
        *status == reply.status && *body == reply.body
    }

    /// Schedules the backoff and returns `error`. The index is reset as well, because the next
    /// request may reach a different agent.
    fn record_failure(&mut self, error: Error) -> Error {
        self.not_before =
            Some(Instant::now() + pause(self.failures, &self.read.transport.timeouts));
        self.failures = self.failures.saturating_add(1);
        self.index = NO_INDEX;
        error
    }
}

/// Returns the index that the next blocking query should wait on.
///
/// Source: Consul 2.1 documentation, "Blocking queries": reset an index that goes backwards, and
/// never block with one below 1.
pub fn next_index(requested: u64, returned: u64) -> u64 {
    if returned < requested {
        NO_INDEX
    } else {
        returned.max(1)
    }
}

/// Returns the backoff after a number of consecutive failures. It doubles with each failure, and is
/// randomly shortened by up to half, so that an agent's clients do not all retry at the same time.
pub(crate) fn pause(failures: u32, limits: &Timeouts) -> Duration {
    let full = limits
        .pause_min
        .saturating_mul(1 << failures.min(DOUBLINGS_MAX))
        .min(limits.pause_max);
    let half = full / 2;
    let jitter_ms = u128::from(random()) % half.as_millis().max(1);
    half + Duration::from_millis(u64::try_from(jitter_ms).unwrap_or(0))
}

/// Returns a random number from the keys of a new `RandomState`. That is random enough for jitter,
/// and avoids a dependency.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_goes_backwards_is_reset() {
        assert_eq!(next_index(7, 9), 9);
        assert_eq!(next_index(7, 7), 7);
        assert_eq!(next_index(7, 6), 0);
        assert_eq!(next_index(0, 0), 1);
    }

    #[test]
    fn pauses_grow_to_a_limit() {
        let limits = Timeouts {
            pause_max: Duration::from_secs(2),
            ..Timeouts::default()
        };
        for failures in 0..40 {
            let full = Duration::from_millis(100 << failures.min(16)).min(limits.pause_max);
            let pause = pause(failures, &limits);
            assert!(pause >= full / 2 && pause <= full, "{failures}: {pause:?}");
        }
    }
}
