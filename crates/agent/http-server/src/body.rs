//! Reads request bodies, with limits of bytes and time.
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

/// The longest pause within a body. Other clients need its memory.
pub const BODY_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The time limit for a whole body: half a MiB, the largest usual one, at 5 KiB/s.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(100);

/// How long an answer waits for the rest of an unread body, so that the connection can be reused.
/// A client sends a short body together with its head, or right after it.
pub const UNWANTED_TIME_MAX: Duration = Duration::from_millis(100);

/// The most bytes of such a rest. Above this, a new connection costs less.
pub const UNWANTED_BYTES_MAX: u64 = 64 << 10;

/// How long the rest of a refused body is read and discarded. Closing a connection with unread
/// bytes resets it, and the client would not see the answer.
pub const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

/// Longer bodies share [`BODIES_BYTES_MAX`].
pub const BODY_BYTES_FREE: usize = 16 << 10;

/// The memory budget for all long bodies, from their first byte until their command is in the log:
/// 64 of the largest usual size.
pub const BODIES_BYTES_MAX: usize = 32 << 20;

/// How long a body waits for memory of that budget.
pub const BODY_ROOM_TIME_MAX: Duration = Duration::from_secs(2);

/// A body that may not have arrived yet.
#[derive(Debug)]
pub enum RequestBody {
    Incoming(IncomingBody),
    /// A body from a caller inside the program.
    Whole(Bytes),
    /// The same for one that arrives in parts, over another protocol.
    Parts(mpsc::Receiver<io::Result<Bytes>>),
}

/// A body from a connection. One clone reads it; another discards the rest after the answer.
#[derive(Clone, Debug)]
pub struct IncomingBody {
    state: Arc<Mutex<State>>,
    /// The memory that long bodies share.
    budget: Arc<MemoryBudget>,
    transfer: Arc<Transfer>,
}

#[derive(Debug)]
struct State {
    body: Incoming,
    is_at_end: bool,
    /// True if the client waits for 100 Continue.
    awaits_continue: bool,
    /// A long body keeps its memory until the answer: the decoded value takes about as much.
    _read: Bytes,
}

impl RequestBody {
    /// True if it is known to need no memory of the shared budget.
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

    /// A body of any length, part by part.
    pub fn into_parts(self) -> BoxStream<'static, io::Result<Bytes>> {
        let incoming = match self {
            RequestBody::Whole(bytes) => return Box::pin(stream::iter([Ok(bytes)])),
            RequestBody::Parts(mut parts) => {
                return Box::pin(stream::poll_fn(move |context| parts.poll_recv(context)));
            }
            RequestBody::Incoming(incoming) => incoming,
        };
        Box::pin(
            stream::try_unfold(incoming, |incoming| async {
                let frame = timeout(BODY_SILENCE_MAX, incoming.frame()).await;
                let frame = frame.map_err(|_| io::Error::other(BodyError::TooSlow))?;
                let frame = frame.transpose().map_err(io::Error::other)?;
                Ok(frame.map(|frame| (frame.into_data().unwrap_or_default(), incoming)))
            })
            .fuse(),
        )
    }

    /// Reads the whole body. A Content-Length above the limit is refused before a byte is read, so
    /// that a client that waits for 100 Continue does not send it.
    ///
    /// # Errors
    /// If it is too long, with the text that `too_large` makes of its length and the limit; if it
    /// is too slow, or there is no memory for it.
    pub fn read(
        self,
        bytes_max: usize,
        too_large: fn(usize, usize) -> String,
    ) -> impl Future<Output = Result<Bytes, BodyError>> + Send {
        async move {
            let check = |bytes: usize| {
                if bytes > bytes_max {
                    return Err(BodyError::TooLarge(too_large(bytes, bytes_max)));
                }
                Ok(bytes)
            };
            match self {
                RequestBody::Whole(bytes) => check(bytes.len()).map(|_| bytes),
                RequestBody::Incoming(incoming) => incoming.read(bytes_max, check).await,
                RequestBody::Parts(mut parts) => {
                    let mut read = BytesMut::new();
                    while let Some(part) = parts.recv().await {
                        read.extend_from_slice(&part.map_err(|_| BodyError::EndedEarly)?);
                        check(read.len())?;
                    }
                    Ok(read.freeze())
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
            is_at_end: false,
            awaits_continue,
            _read: Bytes::new(),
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

    async fn frame(&self) -> Option<Result<Frame<Bytes>, hyper::Error>> {
        let next = poll_fn(|context| {
            let mut state = self.lock();
            state.awaits_continue = false;
            Pin::new(&mut state.body).poll_frame(context)
        });
        let frame = next.await;
        self.lock().is_at_end = frame.is_none();
        frame
    }

    async fn late_frame(
        &self,
        deadline: Instant,
    ) -> Result<Option<Result<Frame<Bytes>, hyper::Error>>, BodyError> {
        let deadline = deadline.min(Instant::now() + BODY_SILENCE_MAX);
        tokio::select! {
            biased;
            next = timeout_at(deadline, self.frame()) => next.map_err(|_| BodyError::TooSlow),
            () = self.transfer.gives_way() => Err(BodyError::TooSlow),
        }
    }

    async fn read(
        &self,
        bytes_max: usize,
        check: impl Fn(usize) -> Result<usize, BodyError>,
    ) -> Result<Bytes, BodyError> {
        let announced = self.lock().body.size_hint().exact();
        let announced = announced.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let whole = announced
            .map_or(Ok(bytes_max), &check)?
            .min(BODIES_BYTES_MAX);
        let deadline = Instant::now() + BODY_TIME_MAX;
        let mut reservation = None;
        let mut read = BytesMut::new();
        loop {
            // Most bodies have arrived with their head, and need no timers.
            let next = match self.frame().now_or_never() {
                Some(next) => next,
                None => Box::pin(self.late_frame(deadline)).await?,
            };
            let Some(frame) = next else { break };
            let frame = frame.map_err(|_| BodyError::EndedEarly)?;
            let Ok(chunk) = frame.into_data() else {
                continue;
            };
            let bytes = check(read.len() + chunk.len())?;
            if read.is_empty() && bytes <= BODY_BYTES_FREE && self.lock().body.is_end_stream() {
                // With a copy, hyper can use its buffer again, and no queued write holds it.
                return Ok(Bytes::copy_from_slice(&chunk));
            }
            if bytes > BODY_BYTES_FREE && reservation.is_none() {
                // Reserve all of it at once: a client that holds a part must not wait for more.
                let mut new = self.budget.reservation(&self.transfer);
                if !Box::pin(new.grow_to_within(whole, BODY_ROOM_TIME_MAX)).await {
                    return Err(BodyError::Busy);
                }
                read.reserve(whole.saturating_sub(read.len()));
                reservation = Some(new);
            }
            read.extend_from_slice(&chunk);
        }
        let Some(reservation) = reservation else {
            return Ok(read.freeze());
        };
        reservation.client_is_done();
        let read = held(read, reservation);
        self.lock()._read = read.clone();
        Ok(read)
    }

    /// Call this once the answer is known. True if the connection can be reused, because the body
    /// was read to its end, or its short rest arrives now. Otherwise a task reads and discards the
    /// rest while the answer is sent, so that the client sees the answer. A client that waits for
    /// 100 Continue does not have to send its body.
    pub async fn is_at_end(self, lingering: &TaskTracker) -> bool {
        let (is_at_end, awaits_continue, is_short) = {
            let state = self.lock();
            let rest_bytes = state.body.size_hint().exact();
            let is_short = rest_bytes.is_none_or(|bytes| bytes <= UNWANTED_BYTES_MAX);
            (
                state.is_at_end || state.body.is_end_stream(),
                state.awaits_continue,
                is_short,
            )
        };
        if is_at_end || awaits_continue {
            return is_at_end;
        }
        if is_short && timeout(UNWANTED_TIME_MAX, self.ends_soon()).await == Ok(true) {
            return true;
        }
        lingering.spawn(boxed(async move {
            let rest = async { while let Some(Ok(_)) = self.frame().await {} };
            // A client that still sends after this does not read.
            let _ = timeout(LINGER_TIME_MAX, rest).await;
        }));
        false
    }

    /// Reads a short rest; true if the body ended.
    async fn ends_soon(&self) -> bool {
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
    /// With the text that the route gives to this error.
    #[error("{0}")]
    TooLarge(String),
    #[error("request body arrived too slowly")]
    TooSlow,
    #[error("request body ended early")]
    EndedEarly,
    /// The budget for long bodies is used up.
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

/// The default error text for a body that is too long.
pub fn too_large(bytes: usize, bytes_max: usize) -> String {
    format!("request body of {bytes} bytes is too large: the limit is {bytes_max} bytes")
}
