//! Reads request bodies, with limits on their size and on the time they take to arrive.
//!
//! Large bodies share one memory budget. A body reserves its whole expected size when it grows past
//! `BODY_BYTES_FREE`, and may lose that reservation if its client is slow while others need room.
//!
//! Invariants: at most the limit plus one chunk is in memory, however the body is sent; after a
//! body that was not read to its end, the connection is closed.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use hyper::StatusCode;
use hyper::body::{Body as _, Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::TaskTracker;
use tribune_base::task::boxed;

use super::memory::{MemoryBudget, Transfer, held};

/// The longest pause within a request body. A stalled body holds memory that other clients need.
pub const BODY_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The time limit for a whole body. It allows 512 KiB, the largest usual body, at 5 KiB/s.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(100);

/// How long a response waits for the rest of an unread body, so that the connection can be reused.
/// The wait is brief, because a client sends a short body with its headers or right after them.
pub const UNWANTED_TIME_MAX: Duration = Duration::from_millis(100);

/// The most bytes of an unread body that are drained in order to reuse the connection. For a larger
/// body, a new connection costs less.
pub const UNWANTED_BYTES_MAX: u64 = 64 << 10;

/// How long the rest of a refused body is read and discarded. Closing a connection with unread
/// bytes resets it, and the client would not see the response.
pub const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

/// A request body up to this size needs no reservation in the memory budget for large bodies.
pub const BODY_BYTES_FREE: usize = 16 << 10;

/// The total memory that all large request bodies together may use. It is enough for 64 bodies of
/// 512 KiB, the usual size limit.
///
/// A body that is read into memory as a whole starts to count towards this total when it grows past
/// `BODY_BYTES_FREE`. It stops counting when the response is ready and the body's bytes have been
/// dropped.
pub const BODIES_BYTES_MAX: usize = 32 << 20;

/// How long a large body waits for room in the memory budget before its request is refused.
///
/// Stalled uploads may get the room first, and it takes about a second to notice that they stall.
/// With uploads of 512 KiB, this time is enough even if they fill all 200 connections that one
/// address may open by default.
pub const BODY_ROOM_TIME_MAX: Duration = Duration::from_secs(10);

/// A body that may not have arrived yet.
#[derive(Debug)]
pub enum RequestBody {
    Incoming(IncomingBody),
    /// A body from a caller inside the program.
    Whole(Bytes),
    /// A body that arrives in chunks through a channel, from a protocol other than HTTP/1.1.
    Parts(mpsc::Receiver<io::Result<Bytes>>),
}

/// A body that arrives on a connection. The handler reads it through one clone, and another clone
/// discards whatever is left once the response is ready.
#[derive(Clone, Debug)]
pub struct IncomingBody {
    state: Arc<Mutex<State>>,
    /// The memory budget that a request body is charged to if it is read as a whole, and is larger
    /// than `BODY_BYTES_FREE`.
    budget: Arc<MemoryBudget>,
    /// The progress of the connection, which shows whether the client is too slow.
    transfer: Arc<Transfer>,
}

#[derive(Debug)]
struct State {
    body: Incoming,
    /// True once a read has returned the end of the body.
    has_ended: bool,
    /// True if the client waits for 100 Continue.
    awaits_continue: bool,
    /// Keeps a large body charged to the memory budget until the response is ready. The handler may
    /// drop the raw bytes earlier, but it still holds the decoded value, which is about the same
    /// size.
    _reserved_body: Bytes,
}

impl RequestBody {
    /// Returns true if the body is known to be so short that it needs no memory from the budget.
    /// Only `Incoming` bodies are charged to the budget, so all others count as short.
    pub fn is_short(&self) -> bool {
        let RequestBody::Incoming(incoming) = self else {
            return true;
        };
        incoming
            .lock()
            .body
            .size_hint()
            .upper()
            .is_some_and(|bytes| bytes <= BODY_BYTES_FREE as u64)
    }

    /// Converts the body to a stream of chunks, without a limit on its length.
    pub fn into_parts(self) -> BoxStream<'static, io::Result<Bytes>> {
        let incoming = match self {
            RequestBody::Whole(bytes) => return Box::pin(stream::iter([Ok(bytes)])),
            RequestBody::Parts(mut parts) => {
                return Box::pin(stream::poll_fn(move |context| parts.poll_recv(context)));
            }
            RequestBody::Incoming(incoming) => incoming,
        };
        let chunks = stream::try_unfold(incoming, |incoming| async {
            let frame = timeout(BODY_SILENCE_MAX, incoming.frame()).await;
            let frame = frame.map_err(|_| io::Error::other(BodyError::TooSlow))?;
            let frame = frame.transpose().map_err(io::Error::other)?;
            // A frame of trailers has no data, and becomes an empty chunk.
            Ok(frame.map(|frame| (frame.into_data().unwrap_or_default(), incoming)))
        });
        Box::pin(chunks.fuse())
    }

    /// Reads the whole body. A Content-Length above the limit is refused before a byte is read, so
    /// that a client that waits for 100 Continue does not send it.
    ///
    /// # Errors
    /// If the body is too large, arrives too slowly, or finds no free memory. `too_large` builds
    /// the message for the first case from the body's length and the limit.
    pub fn read(
        self,
        bytes_max: usize,
        too_large: fn(usize, usize) -> String,
    ) -> impl Future<Output = Result<Bytes, BodyError>> + Send {
        async move {
            let check_length = |bytes: usize| {
                if bytes > bytes_max {
                    return Err(BodyError::TooLarge(too_large(bytes, bytes_max)));
                }
                Ok(bytes)
            };
            match self {
                RequestBody::Whole(bytes) => {
                    check_length(bytes.len())?;
                    Ok(bytes)
                }
                RequestBody::Incoming(incoming) => incoming.read(bytes_max, check_length).await,
                RequestBody::Parts(mut parts) => {
                    let mut received = BytesMut::new();
                    while let Some(part) = parts.recv().await {
                        received.extend_from_slice(&part.map_err(|_| BodyError::EndedEarly)?);
                        check_length(received.len())?;
                    }
                    Ok(received.freeze())
                }
            }
        }
    }
}

impl IncomingBody {
    /// `awaits_continue` is true if the client waits for 100 Continue.
    pub fn new(
        body: Incoming,
        awaits_continue: bool,
        budget: Arc<MemoryBudget>,
        transfer: Arc<Transfer>,
    ) -> IncomingBody {
        let state = State {
            body,
            has_ended: false,
            awaits_continue,
            _reserved_body: Bytes::new(),
        };
        IncomingBody {
            state: Arc::new(Mutex::new(state)),
            budget,
            transfer,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next frame, which is a chunk of data or the trailers. Returns `None` at the
    /// end of the body. The first call makes hyper send 100 Continue if the client waits for it.
    async fn frame(&self) -> Option<Result<Frame<Bytes>, hyper::Error>> {
        let next = poll_fn(|context| {
            let mut state = self.lock();
            state.awaits_continue = false;
            Pin::new(&mut state.body).poll_frame(context)
        });
        let frame = next.await;
        self.lock().has_ended = frame.is_none();
        frame
    }

    /// Waits for a frame that has not arrived yet. Fails if the client is too slow.
    async fn wait_for_frame(
        &self,
        deadline: Instant,
    ) -> Result<Option<Result<Frame<Bytes>, hyper::Error>>, BodyError> {
        let deadline = deadline.min(Instant::now() + BODY_SILENCE_MAX);
        tokio::select! {
            biased;
            next = timeout_at(deadline, self.frame()) => next.map_err(|_| BodyError::TooSlow),
            // The memory for large bodies has run out, and this request is aborted because its
            // client sends too slowly.
            () = self.transfer.gives_way() => Err(BodyError::TooSlow),
        }
    }

    /// Reads the whole body, which may be at most `bytes_max` long. `check_length` enforces that
    /// limit: it returns an error for a greater length, and otherwise returns the length unchanged.
    async fn read(
        &self,
        bytes_max: usize,
        check_length: impl Fn(usize) -> Result<usize, BodyError>,
    ) -> Result<Bytes, BodyError> {
        let announced = self.lock().body.size_hint().exact();
        let announced = announced.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let longest_possible = match announced {
            Some(bytes) => check_length(bytes)?,
            None => bytes_max,
        };
        // A reservation larger than the whole memory budget could not succeed, so cap it. If a
        // route allows an even longer body, the extra bytes are not accounted for.
        let bytes_to_reserve = longest_possible.min(BODIES_BYTES_MAX);
        let mut deadline = None;
        let mut reservation = None;
        let mut received = BytesMut::new();
        loop {
            // Most bodies arrive together with their headers, so try first without a timer.
            let next = match self.frame().now_or_never() {
                Some(next) => next,
                None => {
                    let deadline = deadline.get_or_insert_with(|| Instant::now() + BODY_TIME_MAX);
                    Box::pin(self.wait_for_frame(*deadline)).await?
                }
            };
            let Some(frame) = next else { break };
            let frame = frame.map_err(|_| BodyError::EndedEarly)?;
            let Ok(chunk) = frame.into_data() else {
                continue;
            };

            let total_bytes = check_length(received.len() + chunk.len())?;
            let is_one_free_chunk = received.is_empty()
                && total_bytes <= BODY_BYTES_FREE
                && self.lock().body.is_end_stream();
            if is_one_free_chunk {
                // Return a copy, because `chunk` points into hyper's read buffer. A handler that
                // kept the body for a while would keep hyper from reusing that buffer.
                return Ok(Bytes::copy_from_slice(&chunk));
            }
            if total_bytes > BODY_BYTES_FREE && reservation.is_none() {
                // Reserve memory for the whole body at once. If requests reserved memory chunk by
                // chunk, half-read bodies could fill the budget, and each would wait for the others
                // to free some.
                let mut reserved = self.budget.reservation(&self.transfer);
                let has_room = reserved
                    .grow_to_within(bytes_to_reserve, BODY_ROOM_TIME_MAX)
                    .await;
                if !has_room {
                    return Err(BodyError::Busy);
                }
                received.reserve(bytes_to_reserve.saturating_sub(received.len()));
                reservation = Some(reserved);
            }
            received.extend_from_slice(&chunk);
        }

        let Some(reservation) = reservation else {
            return Ok(received.freeze());
        };
        // The body is complete, so its client can no longer be aborted for being slow. `held` keeps
        // the memory reserved until the last clone of the body is dropped.
        reservation.client_is_done();
        let body = held(received, reservation);
        self.lock()._reserved_body = body.clone();
        Ok(body)
    }

    /// Discards any part of the request body that the handler has not read. Returns true if the end
    /// of the body was reached, so that the connection can be reused for another request.
    ///
    /// If the unread part is long or arrives slowly, this returns false, and a background task
    /// keeps discarding it while the response is sent. Closing a socket with unread input would
    /// reset the connection, and the client could lose the response.
    ///
    /// If the client is still waiting for `100 Continue`, it may never send the body, so this
    /// returns false at once.
    pub async fn is_at_end(self, lingering: &TaskTracker) -> bool {
        let is_fully_read;
        let awaits_continue;
        let rest_bytes;
        {
            let state = self.lock();
            is_fully_read = state.has_ended || state.body.is_end_stream();
            awaits_continue = state.awaits_continue;
            rest_bytes = state.body.size_hint().exact();
        }
        if is_fully_read || awaits_continue {
            return is_fully_read;
        }
        Box::pin(self.discard(rest_bytes, lingering)).await
    }

    /// Discards the unread rest of the body, whose length is `rest_bytes` if known. If that rest is
    /// too long or too slow, this leaves it to a background task in `lingering`, and returns false.
    async fn discard(self, rest_bytes: Option<u64>, lingering: &TaskTracker) -> bool {
        let is_worth_draining = rest_bytes.is_none_or(|bytes| bytes <= UNWANTED_BYTES_MAX);
        if is_worth_draining && timeout(UNWANTED_TIME_MAX, self.drain_rest()).await == Ok(true) {
            return true;
        }

        lingering.spawn(boxed(async move {
            let discard_rest = async { while let Some(Ok(_)) = self.frame().await {} };
            // A client that is still sending after this time is not reading the response anyway.
            let _ = timeout(LINGER_TIME_MAX, discard_rest).await;
        }));
        false
    }

    /// Discards about `UNWANTED_BYTES_MAX` bytes at most. Returns true if the body ended by then.
    async fn drain_rest(&self) -> bool {
        let mut bytes = 0;
        while bytes <= UNWANTED_BYTES_MAX {
            match self.frame().await {
                None => return true,
                Some(Err(_)) => return false,
                Some(Ok(frame)) => bytes += frame.data_ref().map_or(0, |data| data.len() as u64),
            }
        }
        false
    }
}

/// Why the body of a request cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds the route's limit. The string is the route's message for that error.
    #[error("{0}")]
    TooLarge(String),
    #[error("request body arrived too slowly")]
    TooSlow,
    #[error("request body ended early")]
    EndedEarly,
    /// The memory budget for large bodies is exhausted.
    #[error("too many large request bodies at a time: try again later")]
    Busy,
}

impl BodyError {
    pub fn status(&self) -> StatusCode {
        match self {
            BodyError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            BodyError::TooSlow => StatusCode::REQUEST_TIMEOUT,
            BodyError::EndedEarly => StatusCode::BAD_REQUEST,
            BodyError::Busy => StatusCode::TOO_MANY_REQUESTS,
        }
    }
}

/// Formats the default error message for a body that exceeds its limit.
pub fn too_large(bytes: usize, bytes_max: usize) -> String {
    format!("request body of {bytes} bytes is too large: the limit is {bytes_max} bytes")
}
