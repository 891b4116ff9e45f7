//! Reads the events of the feed across connections of any kind. It does not decode rows.
//! Invariant: after an error, the next stream starts after the last event that had an id.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use tribune_api::feed::StreamError;

use super::parse::{Parser, RawEvent};
use super::{PATH, decode};
use crate::error::Cause;
use crate::{Download, Error};

/// An agent sends something every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Far more than two rows need.
const EVENT_BYTES_MAX: usize = 256 << 20;

/// The body of one response of the feed.
pub trait EventStream {
    /// The next part; none at the end. Dropping the future must lose nothing.
    fn next_part(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send;
}

/// A position in the feed, with its current stream.
#[derive(Debug)]
pub struct EventReader<S> {
    pub(super) last_id: String,
    stream: Option<(S, Parser)>,
    failures: u32,
    not_before: Option<Instant>,
}

impl<S> Default for EventReader<S> {
    fn default() -> Self {
        EventReader {
            last_id: String::new(),
            stream: None,
            failures: 0,
            not_before: None,
        }
    }
}

impl<S: EventStream> EventReader<S> {
    /// The next event. Dropping the future loses nothing.
    ///
    /// `open` starts a stream after an id, which is empty for a snapshot. `pause` gets the number
    /// of earlier failures in a row, and returns the time to wait before the next stream.
    ///
    /// # Errors
    /// If the stream cannot be opened, breaks, stays silent, or reports an error.
    pub async fn next<F: Future<Output = Result<S, Error>>>(
        &mut self,
        open: impl FnOnce(String) -> F,
        pause: impl FnOnce(u32) -> Duration,
    ) -> Result<RawEvent, Error> {
        let event = self.read(open).await.inspect_err(|_| {
            (self.stream, self.not_before) = (None, Some(Instant::now() + pause(self.failures)));
            self.failures = self.failures.saturating_add(1);
        })?;
        if let Some(id) = &event.id {
            // A snapshot that fails each time must not reset the pause.
            self.failures = if event.name == "reset" {
                self.failures
            } else {
                0
            };
            self.last_id.clone_from(id);
        }
        Ok(event)
    }

    /// Closes the stream. The next one resumes after the last event.
    #[cfg(feature = "internals")]
    pub fn close(&mut self) {
        self.stream = None;
    }

    /// Closes the stream. The next one starts with a snapshot.
    #[cfg(feature = "internals")]
    pub fn rewind(&mut self) {
        self.close();
        self.last_id.clear();
    }

    async fn read<F: Future<Output = Result<S, Error>>>(
        &mut self,
        open: impl FnOnce(String) -> F,
    ) -> Result<RawEvent, Error> {
        let broken = |cause: Cause| Error::Transport {
            method: "Get",
            url: PATH.to_owned(),
            cause,
        };
        let (stream, parser) = match &mut self.stream {
            Some(stream) => stream,
            none => {
                sleep_until(self.not_before.unwrap_or_else(Instant::now)).await;
                none.insert((open(self.last_id.clone()).await?, Parser::default()))
            }
        };
        loop {
            match parser.next_event() {
                Some(event) if event.name == "error" => {
                    let StreamError { status, message } = decode(&event.data)?;
                    return Err(Error::refusal(status, message.as_bytes()));
                }
                Some(event) => return Ok(event),
                None if parser.pending_bytes() > EVENT_BYTES_MAX => {
                    return Err(Error::Decode {
                        path: PATH.to_owned(),
                        cause: "an event is too long".into(),
                    });
                }
                None => {}
            }
            let part = timeout(SILENCE_MAX, stream.next_part()).await;
            let part =
                part.map_err(|elapsed| broken(Cause::late("the agent is silent", elapsed)))??;
            let ended = || broken(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            parser.push(&part.ok_or_else(ended)?);
        }
    }
}

impl EventStream for Download {
    fn next_part(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send {
        self.next()
    }
}
