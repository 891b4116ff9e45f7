//! The body of a request, on its way from the client to an instance.
//!
//! The start of the body is buffered, so that a request with a short body can be retried. If the
//! response arrives before the whole body, the rest is read and discarded: many clients read the
//! response only after they have sent everything, or treat an HTTP/2 reset as a failure.
//!
//! Each attempt to deliver the request has a `RequestBody`, and all of them share one `Upload`. An
//! attempt first sends what is buffered, and then reads on from the client. Only the latest attempt
//! may read.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::HeaderMap;
use tokio::time::{sleep, timeout};

use super::connection::Http1Body;
use super::head::headers::clean_request_trailers;
use super::http2::Inflow;
use super::instance::errors::BoxError;
use super::router::Exchange;
use super::task::spawn_boxed;
use super::timers::Timers;
use crate::limits::Limits;

/// The size limit that is used for a request body if no limit is configured. No body can reach it.
const NO_BYTE_LIMIT: u64 = u64::MAX;
const TOO_LONG: &str = "the body is longer than its limit";
/// `RequestBody::gather` stops waiting for the end of a body once it has buffered this much.
const GATHER_BYTES_MAX: usize = 16 << 10;
/// The longest time that `RequestBody::gather` waits for the end of a body. A client that streams
/// its body sees this delay once, at the start of its request.
const GATHER_TIME_MAX: Duration = Duration::from_millis(50);
/// How long a client may pause while the proxy discards the rest of its request. nginx uses the
/// same limit.
pub const DISCARD_SILENCE_MAX: Duration = Duration::from_secs(5);

/// A handle to the body of a request. All clones read from the same upload.
#[derive(Clone, Default)]
pub struct RequestBody {
    /// The shared state of the body, or `None` if the request has no body.
    upload: Option<Rc<Upload>>,
    /// The offset in `Upload::buffer` of the first byte that this attempt has not yet sent to the
    /// instance.
    buffer_offset: usize,
    has_sent_trailers: bool,
    /// The number of the delivery attempt to which this handle belongs.
    attempt: u32,
}

/// How much more of a request body the size limit allows, or that the body has exceeded the limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Allowance {
    /// The client may send this many more bytes.
    BytesLeft(u64),
    Exceeded,
}

/// Where a body comes from.
pub enum Source {
    Http1(Http1Body),
    Http2(Inflow),
}

/// The time limit for all attempts of a request and for its whole response. As in Envoy, the time
/// counts from the end of the request, so it does not limit an upload.
pub struct Deadline {
    pub time: Duration,
    began: Instant,
    body: RequestBody,
}

/// The state of one request body, which all attempts to deliver the request share.
///
/// A body ends in three steps. `completed_at` is set when its last byte has arrived. `source`
/// becomes `None` when no trailers can follow either. `RequestBody::is_end_stream` is true when an
/// attempt has also forwarded all of it.
struct Upload {
    /// The part of the body that has not been read from the client. `None` after the body's end.
    source: RefCell<Option<Source>>,
    /// The data that is buffered for retries. It is a copy, because holding the original frames
    /// would keep the connection's read buffers allocated.
    buffer: RefCell<Vec<u8>>,
    buffer_bytes_max: Cell<usize>,
    trailers: RefCell<Option<HeaderMap>>,
    /// False once data has been forwarded without being buffered, which rules out a retry.
    is_replayable: Cell<bool>,
    /// True once any part of the body has been read from the client.
    has_begun: Cell<bool>,
    /// When the last byte of the body arrived from the client.
    completed_at: Cell<Option<Instant>>,
    /// When the latest frame arrived from the client, or the current attempt started.
    last_progress_at: Cell<Instant>,
    /// When the client's connection was last active. It is shared with that connection.
    connection_active_at: Rc<Cell<Instant>>,
    /// True if the instance is ready for more of the body, but the client has not sent any more.
    waits_for_client: Cell<bool>,
    /// The number of the latest delivery attempt, which alone may read more of the body.
    latest_attempt: Cell<u32>,
    /// How long the rest of the body is read and discarded, once nobody needs it.
    discard_timeout: Duration,
    allowance: Cell<Allowance>,
    /// The observer of the request, which is told the size of each frame.
    exchange: OnceCell<Weak<dyn Exchange>>,
    trailer_filter: OnceCell<TrailerFilter>,
}

/// Removes the trailers that a client must not send on its route.
pub type TrailerFilter = Box<dyn Fn(&mut HeaderMap)>;

impl RequestBody {
    /// Wraps a client's body. `active_at` is updated whenever a frame arrives, so that the
    /// connection does not count as idle while an upload continues after its response.
    pub fn new(source: Source, limits: &Limits, active_at: &Rc<Cell<Instant>>) -> RequestBody {
        if source.is_end_stream() {
            return RequestBody::default();
        }
        let upload = Upload {
            source: RefCell::new(Some(source)),
            buffer: RefCell::default(),
            buffer_bytes_max: Cell::new(limits.max_retry_bytes as usize),
            trailers: RefCell::default(),
            is_replayable: Cell::new(true),
            has_begun: Cell::new(false),
            completed_at: Cell::new(None),
            last_progress_at: Cell::new(Instant::now()),
            connection_active_at: active_at.clone(),
            waits_for_client: Cell::new(false),
            latest_attempt: Cell::new(0),
            discard_timeout: limits.discard_timeout,
            allowance: Cell::new(Allowance::BytesLeft(NO_BYTE_LIMIT)),
            exchange: OnceCell::new(),
            trailer_filter: OnceCell::new(),
        };
        RequestBody {
            upload: Some(Rc::new(upload)),
            ..RequestBody::default()
        }
    }

    /// Limits the length of the body. The frame that exceeds the limit fails and is not forwarded.
    pub fn limit(&self, bytes_max: u64) {
        if let Some(upload) = &self.upload {
            upload.allowance.set(Allowance::BytesLeft(bytes_max));
        }
    }

    /// Installs a filter for the request's trailers, unless one is installed already. `make` is not
    /// called for a request that cannot have trailers.
    pub fn filter_trailers(&self, make: impl FnOnce() -> TrailerFilter) {
        let Some(upload) = &self.upload else { return };
        if upload
            .source
            .borrow()
            .as_ref()
            .is_some_and(Source::may_have_trailers)
        {
            upload.trailer_filter.get_or_init(make);
        }
    }

    pub fn is_too_long(&self) -> bool {
        self.upload
            .as_ref()
            .is_some_and(|upload| upload.allowance.get() == Allowance::Exceeded)
    }

    /// Makes this body tell `exchange`, the request's observer, the size of each frame that arrives
    /// from now on.
    pub fn report_to(&self, exchange: &Rc<dyn Exchange>) {
        if let Some(upload) = &self.upload {
            upload.exchange.get_or_init(|| Rc::downgrade(exchange));
        }
    }

    /// Reads a request body of unknown length into a buffer, for at most `GATHER_TIME_MAX` or until
    /// the buffer holds `GATHER_BYTES_MAX`. If the body ends before that, it can be sent with a
    /// `Content-Length` header, which old servers require.
    ///
    /// # Errors
    /// Fails if the client sends an invalid or incomplete body.
    pub async fn gather(&self) -> Result<(), BoxError> {
        let Some(upload) = &self.upload else {
            return Ok(());
        };
        let fill_buffer = async {
            while upload.buffer.borrow().len() < GATHER_BYTES_MAX
                && let Some(data) = poll_fn(|context| upload.poll_data(context)).await?
            {
                upload.buffer.borrow_mut().extend_from_slice(&data);
            }
            Ok(())
        };
        timeout(GATHER_TIME_MAX, fill_buffer)
            .await
            .unwrap_or(Ok(()))
    }

    /// Returns true if the body can be sent again, because all data sent so far is buffered.
    pub fn can_restart(&self) -> bool {
        self.upload
            .as_ref()
            .is_none_or(|upload| upload.is_replayable.get())
    }

    /// Rewinds the body for another attempt. All other handles to it fail from now on.
    pub fn restart(&mut self) {
        let Some(upload) = &self.upload else { return };
        upload.latest_attempt.set(upload.latest_attempt.get() + 1);
        upload.last_progress_at.set(Instant::now());
        self.buffer_offset = 0;
        self.has_sent_trailers = false;
        self.attempt = upload.latest_attempt.get();
    }

    /// Stops buffering the body, because the request will not be retried. The buffer may still hold
    /// unsent data, so this only sets its limit to zero. `keep_for_retry` then frees it when the
    /// next data arrives.
    pub fn stop_buffering(&self) {
        if let Some(upload) = &self.upload {
            upload.buffer_bytes_max.set(0);
        }
    }

    /// Returns false if the request has a body, and no part of it has been read yet.
    pub fn has_begun(&self) -> bool {
        self.upload
            .as_ref()
            .is_none_or(|upload| upload.has_begun.get())
    }

    /// Returns true if the client has sent the whole body.
    pub fn is_complete(&self) -> bool {
        self.upload
            .as_ref()
            .is_none_or(|upload| upload.completed_at.get().is_some())
    }

    /// Returns the time since the end of the upload. It is zero while the client is still sending,
    /// and `None` if the request has no body.
    pub fn time_since_upload(&self) -> Option<Duration> {
        let completed_at = self.upload.as_ref()?.completed_at.get();
        Some(completed_at.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    /// Returns true if the upload is waiting for the client to send more of the body.
    pub fn waits_for_client(&self) -> bool {
        self.upload
            .as_ref()
            .is_some_and(|upload| upload.waits_for_client.get())
    }

    /// Waits until no part of the body has been forwarded for `time`. A request without a body has
    /// been silent since `sent_at`.
    pub async fn silence(&self, sent_at: tokio::time::Instant, time: Duration, timers: &Timers) {
        let Some(upload) = &self.upload else {
            return timers.wait(sent_at, time).await;
        };
        while let Some(remaining) = time.checked_sub(upload.last_progress_at.get().elapsed()) {
            timers.wait(tokio::time::Instant::now(), remaining).await;
        }
    }
}

impl Deadline {
    /// Returns `None` if `time` is zero, which means that the request has no time limit.
    pub fn new(time: Duration, body: &RequestBody) -> Option<Deadline> {
        if time.is_zero() {
            return None;
        }
        Some(Deadline {
            time,
            began: Instant::now(),
            body: body.clone(),
        })
    }

    /// Waits until the deadline has passed.
    pub async fn reached(&self) {
        loop {
            let remaining = match self.start() {
                Some(start) => self.time.saturating_sub(start.elapsed()),
                None => self.time,
            };
            if remaining.is_zero() {
                return;
            }
            sleep(remaining).await;
        }
    }

    /// Returns the moment from which the request's timeout is measured. Returns `None` while the
    /// client is uploading the body, because the upload does not count towards the timeout.
    fn start(&self) -> Option<Instant> {
        let Some(upload) = &self.body.upload else {
            return Some(self.began);
        };
        if let Some(completed_at) = upload.completed_at.get() {
            return Some(completed_at);
        }
        // The request's timeout pauses while the client uploads the body. But the proxy asks for
        // the body only once it has connected to an instance, and the time spent connecting must
        // count. So until then, the timeout runs from the start of the request.
        let has_asked_for_body = upload.has_begun.get() || upload.waits_for_client.get();
        if has_asked_for_body {
            None
        } else {
            Some(self.began)
        }
    }
}

impl Upload {
    /// Reads the next data from the client, or returns `None` at the end of the body. Trailers are
    /// stored in `self.trailers`.
    fn poll_data(&self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let Allowance::BytesLeft(allowed_bytes) = self.allowance.get() else {
            return Poll::Ready(Err(TOO_LONG.into()));
        };
        let mut open_source = self.source.borrow_mut();
        let Some(source) = open_source.as_mut() else {
            return Poll::Ready(Ok(None));
        };
        let polled = source.poll_frame(context);
        self.waits_for_client.set(polled.is_pending());
        let frame = ready!(polled).transpose()?;
        let data = frame.and_then(|frame| self.take_data(frame));
        let has_ended = data.is_none();

        let bytes = data.as_ref().map_or(0, Bytes::len);
        if let Some(exchange) = self.exchange.get().and_then(Weak::upgrade) {
            exchange.note_received(bytes);
        }
        let Some(bytes_left) = allowed_bytes.checked_sub(bytes as u64) else {
            self.allowance.set(Allowance::Exceeded);
            return Poll::Ready(Err(TOO_LONG.into()));
        };
        self.allowance.set(Allowance::BytesLeft(bytes_left));

        self.has_begun.set(true);
        self.last_progress_at.set(Instant::now());
        self.connection_active_at.set(self.last_progress_at.get());
        // The upload is complete once all announced bytes have arrived, even if an HTTP/2 client
        // has yet to send its trailers or the end of its stream.
        if has_ended || source.bytes_left() == Some(0) {
            self.completed_at.set(Some(self.last_progress_at.get()));
        }
        if has_ended || source.is_end_stream() {
            *open_source = None;
        }
        Poll::Ready(Ok(data))
    }

    /// Returns the data of a frame. A frame without data holds the trailers, which end the body and
    /// are stored.
    fn take_data(&self, frame: Frame<Bytes>) -> Option<Bytes> {
        match frame.into_data() {
            Ok(data) => Some(data),
            Err(last_frame) => {
                self.store_trailers(last_frame.into_trailers().unwrap_or_default());
                None
            }
        }
    }

    /// Appends `data` to the retry buffer. Once it is clear that the whole body will not fit, frees
    /// the buffer instead, which rules out a retry.
    fn keep_for_retry(&self, buffer: &mut Vec<u8>, data: &[u8]) {
        let received_bytes = (buffer.len() + data.len()) as u64;
        let body_bytes_min = received_bytes.saturating_add(self.bytes_to_come().unwrap_or(0));
        let may_fit = body_bytes_min <= self.buffer_bytes_max.get() as u64;
        if self.is_replayable.get() && may_fit {
            buffer.extend_from_slice(data);
        } else {
            self.is_replayable.set(false);
            *buffer = Vec::new();
        }
    }

    /// Stores those of the client's trailers that may be forwarded, if any remain.
    fn store_trailers(&self, received: HeaderMap) {
        let mut trailers = clean_request_trailers(received);
        if let Some(filter) = self.trailer_filter.get() {
            filter(&mut trailers);
        }
        let remaining = if trailers.is_empty() {
            None
        } else {
            Some(trailers)
        };
        self.trailers.replace(remaining);
    }

    /// Returns how many bytes the client has yet to send, if that is known.
    fn bytes_to_come(&self) -> Option<u64> {
        self.source
            .borrow()
            .as_ref()
            .map_or(Some(0), Source::bytes_left)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(rest) = self.source.take() {
            spawn_boxed(rest.discard(self.discard_timeout));
        }
    }
}

impl Source {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self {
            Source::Http1(body) => body.poll_frame(context).map_err(Into::into),
            Source::Http2(inflow) => inflow.poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Source::Http1(body) => body.is_complete(),
            Source::Http2(inflow) => inflow.is_end_stream(),
        }
    }

    fn may_have_trailers(&self) -> bool {
        matches!(self, Source::Http2(_)) || self.bytes_left().is_none()
    }

    fn bytes_left(&self) -> Option<u64> {
        match self {
            Source::Http1(body) => body.bytes_left(),
            Source::Http2(inflow) => inflow.bytes_left(),
        }
    }

    /// Reads the rest of a body that nobody needs.
    async fn discard(mut self, time_max: Duration) {
        let read_to_end = async {
            loop {
                let next = poll_fn(|context| self.poll_frame(context));
                let Ok(Some(Ok(_))) = timeout(DISCARD_SILENCE_MAX, next).await else {
                    return;
                };
            }
        };
        // If the time runs out, the unfinished body is dropped. That closes the client's
        // connection, or resets its HTTP/2 stream.
        let _ = timeout(time_max, read_to_end).await;
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(upload) = &this.upload else {
            return Poll::Ready(None);
        };
        if upload.latest_attempt.get() != this.attempt {
            return Poll::Ready(Some(Err(
                "another attempt has taken the request over".into()
            )));
        }

        // First send what `gather` or earlier attempts have buffered.
        let mut buffer = upload.buffer.borrow_mut();
        let unsent = buffer.get(this.buffer_offset..).unwrap_or_default();
        if !unsent.is_empty() {
            this.buffer_offset += unsent.len();
            return Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(unsent)))));
        }
        let Some(data) = ready!(upload.poll_data(context))? else {
            if this.has_sent_trailers {
                return Poll::Ready(None);
            }
            this.has_sent_trailers = true;
            let trailers = upload.trailers.borrow().clone();
            return Poll::Ready(trailers.map(Frame::trailers).map(Ok));
        };

        // `keep_for_retry` frees the buffer if the body turns out to be too long for it. That is
        // safe here, because this attempt has already sent all buffered bytes.
        upload.keep_for_retry(&mut buffer, &data);
        this.buffer_offset = buffer.len();
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        // The body has ended once the client has sent all of it (`source` is `None`), and no
        // buffered data or trailers remain to be forwarded. `size_hint` is exactly 0 in that case.
        self.upload.as_ref().is_none_or(|upload| {
            upload.source.borrow().is_none() && self.size_hint().exact() == Some(0)
        })
    }

    fn size_hint(&self) -> SizeHint {
        let Some(upload) = &self.upload else {
            return SizeHint::with_exact(0);
        };
        if !self.has_sent_trailers && upload.trailers.borrow().is_some() {
            // HTTP/1.1 can only send trailers in a chunked body, which has no declared length.
            return SizeHint::default();
        }
        let buffered_bytes = upload
            .buffer
            .borrow()
            .len()
            .saturating_sub(self.buffer_offset) as u64;
        match upload.bytes_to_come() {
            Some(unread_bytes) => SizeHint::with_exact(unread_bytes + buffered_bytes),
            None => SizeHint::default(),
        }
    }
}

/// A copy of a request without its body.
pub(super) fn head_of<B>(request: &Request<B>) -> Request<()> {
    let mut head = Request::new(());
    *head.method_mut() = request.method().clone();
    *head.uri_mut() = request.uri().clone();
    *head.version_mut() = request.version();
    *head.headers_mut() = request.headers().clone();
    head
}
