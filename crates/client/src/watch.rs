//! A read that repeats: it returns each change of its answer once. It is not a queue: of two
//! changes between two requests only the later is seen, as with every blocking query.
//! Invariant: an index that goes backwards starts the watch again. A restored or replaced cluster
//! could take days to reach the old index.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, unfold};
use tokio::time::{Instant, sleep_until};

use crate::call::{Answer, Read, Reply};
use crate::config::Timeouts;
use crate::error::Error;

/// Limits the requests to an agent that answers at once without a change.
const PAUSE_UNCHANGED: Duration = Duration::from_millis(100);

/// The changes of a [`Read`]; see [`Read::watch`].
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
    /// The index of the last answer; zero reads the present one.
    index: u64,
    /// The last answer that was returned: an index may rise without a change.
    seen: Option<(u16, Bytes)>,
    failures: u32,
    not_before: Option<Instant>,
}

impl<T> Watch<T> {
    pub(crate) fn new(read: Read<T>) -> Self {
        Watch {
            read,
            index: 0,
            seen: None,
            failures: 0,
            not_before: None,
        }
    }

    /// The present answer at the first call, then each change.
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
    /// See [`Error`]. The watch goes on after an error: the next call waits for a growing pause
    /// and tries again. A caller may stop at a final error: see [`Error::is_transient`].
    pub async fn next(&mut self) -> Result<Answer<T>, Error> {
        loop {
            if let Some(instant) = self.not_before {
                sleep_until(instant).await;
                self.not_before = None;
            }
            let reply = match self.ask().await {
                Ok(reply) => reply,
                Err(error) => return Err(self.failed(error)),
            };
            let meta = reply.meta.clone();
            self.index = next_index(self.index, meta.index);
            if self.is_known(&reply) {
                // No change is lost, since the next request names the index. The pause limits the
                // requests to an agent that answers at once without a change.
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
                Err(error) => return Err(self.failed(error)),
            }
        }
    }

    /// The same as a stream, which never ends.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let changes = client.kv().get("web/port").watch().into_stream();
    /// # Ok(()) }
    /// ```
    pub fn into_stream(self) -> impl Stream<Item = Result<Answer<T>, Error>> {
        unfold(self, async |mut watch| Some((watch.next().await, watch)))
    }

    async fn ask(&self) -> Result<Reply, Error> {
        let Read {
            transport,
            call,
            decode,
        } = &self.read;
        let read = Read::new(transport, call.clone(), *decode);
        let read = if self.index > 0 {
            read.after(self.index)
        } else {
            read
        };
        transport.send(&read.call).await
    }

    fn is_known(&self, reply: &Reply) -> bool {
        matches!(&self.seen, Some((status, body)) if *status == reply.status && *body == reply.body)
    }

    /// After an error the watch starts again from the present answer: the agent may be another one.
    fn failed(&mut self, error: Error) -> Error {
        self.not_before =
            Some(Instant::now() + pause(self.failures, &self.read.transport.timeouts));
        self.failures = self.failures.saturating_add(1);
        self.index = 0;
        error
    }
}

/// The index for the next request.
///
/// Source: Consul 2.1 documentation, "Blocking queries": reset an index that goes backwards, and
/// never block with one below 1.
pub fn next_index(requested: u64, returned: u64) -> u64 {
    if returned < requested {
        0
    } else {
        returned.max(1)
    }
}

/// A pause that doubles with each failure, spread over its upper half so that the clients of one
/// agent do not come back together.
pub(crate) fn pause(failures: u32, limits: &Timeouts) -> Duration {
    let full = limits
        .pause_min
        .saturating_mul(1 << failures.min(16))
        .min(limits.pause_max);
    let half = full / 2;
    let steps = half.as_millis().max(1);
    half + Duration::from_millis(u64::try_from(u128::from(random()) % steps).unwrap_or(0))
}

/// A random number. The hasher's keys are random per instance: enough to spread, and no dependency.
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
