//! Reads server-sent events from the feed, an agent's stream of changes, and reconnects after an
//! error. It does not decode the rows in the events.
//!
//! Invariant: after an error, the next stream resumes after the last event that had an id.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use tribune_api::feed::StreamError;

use super::parse::{Parser, RawEvent};
use super::{PATH, decode};
use crate::error::Cause;
use crate::{Download, Error};

/// A stream that is silent for this long counts as broken. A healthy agent sends something every
/// five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The maximum size of one event. Real events are far smaller: they contain at most the old and the
/// new version of one key or catalog entry.
const EVENT_BYTES_MAX: usize = 256 << 20;

/// The body of one HTTP response from the change feed, an agent's stream of changes to keys and the
/// catalog.
pub trait EventStream {
    /// Returns the next chunk of the body, or `None` at its end. This must be cancel safe: dropping
    /// the future must not lose data.
    fn next_part(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send;
}

/// Reads events from a stream, and remembers its position so that it can resume on a new stream.
#[derive(Debug)]
pub struct EventReader<S> {
    /// The id of the last event that had one. After a reconnect, the stream resumes from that
    /// event. If this is empty, the agent starts by sending the full current state.
    pub(super) last_id: String,
    /// The open stream, with the parser that buffers its bytes.
    stream: Option<(S, Parser)>,
    /// The number of consecutive failures.
    failures: u32,
    /// The earliest time at which a stream may be opened after a failure.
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
    /// Waits for the next event. This is cancel safe: dropping the future does not lose an event.
    ///
    /// If no stream is open, this calls `open` with the id of the last event that was received.
    /// `open` must start a stream that continues after that event. If the id is empty, the stream
    /// must begin with a snapshot of the current data.
    ///
    /// After an error, this calls `pause` to get the delay before it reconnects. The argument is
    /// the number of errors in a row that came before this one.
    ///
    /// # Errors
    /// If the stream cannot be opened, breaks, stays silent, or reports an error.
    pub async fn next<F: Future<Output = Result<S, Error>>>(
        &mut self,
        open: impl FnOnce(String) -> F,
        pause: impl FnOnce(u32) -> Duration,
    ) -> Result<RawEvent, Error> {
        let event = match self.read(open).await {
            Ok(event) => event,
            Err(error) => {
                self.not_before = Some(Instant::now() + pause(self.failures));
                self.stream = None;
                self.failures = self.failures.saturating_add(1);
                return Err(error);
            }
        };
        if let Some(id) = &event.id {
            // A `reset` event only announces that the agent will send a full snapshot, so it does
            // not count as a success. Otherwise a stream that always breaks during the snapshot
            // would be retried without a growing backoff.
            if event.name != "reset" {
                self.failures = 0;
            }
            self.last_id.clone_from(id);
        }
        Ok(event)
    }

    /// Closes the stream. The next stream resumes after the last event.
    #[cfg(feature = "internals")]
    pub fn close(&mut self) {
        self.stream = None;
    }

    /// Closes the stream and forgets the position, so that the next stream starts with a snapshot.
    #[cfg(feature = "internals")]
    pub fn rewind(&mut self) {
        self.close();
        self.last_id.clear();
    }

    /// Returns the next event, and first opens a stream if there is none.
    async fn read<F: Future<Output = Result<S, Error>>>(
        &mut self,
        open: impl FnOnce(String) -> F,
    ) -> Result<RawEvent, Error> {
        let (stream, parser) = match &mut self.stream {
            Some(stream) => stream,
            no_stream @ None => {
                sleep_until(self.not_before.unwrap_or_else(Instant::now)).await;
                let stream = open(self.last_id.clone()).await?;
                no_stream.insert((stream, Parser::default()))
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

            let part = match timeout(SILENCE_MAX, stream.next_part()).await {
                Ok(part) => part?,
                Err(elapsed) => {
                    return Err(broken_stream(Cause::timed_out(
                        "the agent is silent",
                        elapsed,
                    )));
                }
            };
            let Some(part) = part else {
                let eof = std::io::Error::from(std::io::ErrorKind::UnexpectedEof);
                return Err(broken_stream(eof.into()));
            };
            parser.push(&part);
        }
    }
}

fn broken_stream(cause: Cause) -> Error {
    Error::Transport {
        method: "Get",
        url: PATH.to_owned(),
        cause,
    }
}

impl EventStream for Download {
    fn next_part(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send {
        self.next()
    }
}
