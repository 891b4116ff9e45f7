//! The body of a request, on its way from the client to an instance.
//!
//! Its beginning is kept, so that a request with a short body can be sent again. If the request has
//! its answer before all of it came, the rest is read and thrown away: many clients read the answer
//! only after they have sent everything, or take a reset of HTTP/2 for a failure.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::HeaderMap;
use tokio::time::{sleep, timeout};

use super::head::headers::clean_trailers;
use super::http2::Inflow;
use super::instance::errors::BoxError;
use super::router::Exchange;
use super::task::spawn_boxed;
use crate::limits::Limits;

/// The body of a request to an instance. A copy of it belongs to the same request.
#[derive(Clone, Default)]
pub struct RequestBody {
    /// None if there is no body.
    upload: Option<Rc<Upload>>,
    /// How much of the kept data the instance has.
    given_bytes: usize,
    has_given_trailers: bool,
    /// The number of the attempt to send it.
    attempt: u32,
}

/// Where a body comes from.
pub enum Source {
    Http1(Incoming),
    Http2(Inflow),
}

/// The time for all attempts and the whole response. As in Envoy, it counts from the end of the
/// request, so it does not limit an upload.
pub struct Deadline {
    pub time: Duration,
    began: Instant,
    body: RequestBody,
}

struct Upload {
    /// None after its end.
    rest: RefCell<Option<Source>>,
    /// A copy, since each part would keep a buffer of the connection.
    kept: RefCell<Vec<u8>>,
    kept_bytes_max: Cell<usize>,
    trailers: RefCell<Option<HeaderMap>>,
    /// False once a part was given and not kept.
    is_whole: Cell<bool>,
    has_begun: Cell<bool>,
    /// When all its data had come.
    completed_at: Cell<Option<Instant>>,
    /// When its last part came.
    last_at: Cell<Instant>,
    active_at: Rc<Cell<Instant>>,
    /// True if the instance could read more than the client has sent.
    waits_for_client: Cell<bool>,
    /// The newest. Others read nothing any more.
    attempt: Cell<u32>,
    discard_timeout: Duration,
    /// How much more the client may send. None once it has sent too much.
    allowed_bytes: Cell<Option<u64>>,
    exchange: OnceCell<Weak<dyn Exchange>>,
    trailer_filter: OnceCell<TrailerFilter>,
}

/// Removes the trailers that a client must not send on its route.
pub type TrailerFilter = Box<dyn Fn(&mut HeaderMap)>;

impl RequestBody {
    /// `active_at` tells the connection when a part came. A body may go on after its response.
    pub fn new(source: Source, limits: &Limits, active_at: &Rc<Cell<Instant>>) -> RequestBody {
        if source.is_end_stream() {
            return RequestBody::default();
        }
        let upload = Upload {
            rest: RefCell::new(Some(source)),
            kept: RefCell::default(),
            kept_bytes_max: Cell::new(limits.max_retry_bytes as usize),
            trailers: RefCell::default(),
            is_whole: Cell::new(true),
            has_begun: Cell::new(false),
            completed_at: Cell::new(None),
            last_at: Cell::new(Instant::now()),
            active_at: active_at.clone(),
            waits_for_client: Cell::new(false),
            attempt: Cell::new(0),
            discard_timeout: limits.discard_timeout,
            allowed_bytes: Cell::new(Some(u64::MAX)),
            exchange: OnceCell::new(),
            trailer_filter: OnceCell::new(),
        };
        RequestBody {
            upload: Some(Rc::new(upload)),
            ..RequestBody::default()
        }
    }

    /// Makes it fail, instead of passing on a part that exceeds this length.
    pub fn limit(&self, bytes_max: u64) {
        self.upload
            .iter()
            .for_each(|upload| upload.allowed_bytes.set(Some(bytes_max)));
    }

    /// Only the first filter counts. It is not made for a request that cannot have trailers.
    pub fn filter_trailers(&self, make: impl FnOnce() -> TrailerFilter) {
        let Some(upload) = &self.upload else { return };
        if upload
            .rest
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
            .is_some_and(|upload| upload.allowed_bytes.get().is_none())
    }

    /// Tells an exchange about each part that comes.
    pub fn report_to(&self, exchange: &Rc<dyn Exchange>) {
        if let Some(upload) = &self.upload {
            upload.exchange.get_or_init(|| Rc::downgrade(exchange));
        }
    }

    /// Waits a moment for the end of a body without a length. Old servers need one.
    ///
    /// # Errors
    /// If the client does not send it correctly.
    pub async fn gather(&self) -> Result<(), BoxError> {
        let Some(upload) = &self.upload else {
            return Ok(());
        };
        let all = async {
            while upload.kept.borrow().len() < GATHER_BYTES_MAX
                && let Some(data) = poll_fn(|context| upload.poll_data(context)).await?
            {
                upload.kept.borrow_mut().extend_from_slice(&data);
            }
            Ok(())
        };
        timeout(GATHER_TIME_MAX, all).await.unwrap_or(Ok(()))
    }

    /// False if a part has been sent that was not kept.
    pub fn can_restart(&self) -> bool {
        self.upload
            .as_ref()
            .is_none_or(|upload| upload.is_whole.get())
    }

    /// Begins another attempt. All other copies fail from now on.
    pub fn restart(&mut self) {
        let Some(upload) = &self.upload else { return };
        upload.attempt.set(upload.attempt.get() + 1);
        upload.last_at.set(Instant::now());
        self.given_bytes = 0;
        self.has_given_trailers = false;
        self.attempt = upload.attempt.get();
    }

    /// There will be no other attempt.
    pub fn stop_keeping(&self) {
        self.upload
            .iter()
            .for_each(|upload| upload.kept_bytes_max.set(0));
    }

    /// False while the client has sent nothing of a body.
    pub fn has_begun(&self) -> bool {
        self.upload
            .as_ref()
            .is_none_or(|upload| upload.has_begun.get())
    }

    /// True if the client has sent all of it.
    pub fn is_complete(&self) -> bool {
        self.upload
            .as_ref()
            .is_none_or(|upload| upload.completed_at.get().is_some())
    }

    /// Zero while the client is still sending, and None without a body.
    pub fn time_since_upload(&self) -> Option<Duration> {
        let completed_at = self.upload.as_ref()?.completed_at.get();
        Some(completed_at.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    /// True if the instance waits for the client.
    pub fn waits_for_client(&self) -> bool {
        self.upload
            .as_ref()
            .is_some_and(|upload| upload.waits_for_client.get())
    }

    /// Waits until nothing was sent for this time.
    pub async fn silence(&self, time: Duration) {
        let Some(upload) = &self.upload else {
            return sleep(time).await;
        };
        while let Some(left) = time.checked_sub(upload.last_at.get().elapsed()) {
            sleep(left).await;
        }
    }
}

impl Deadline {
    /// None if the time is zero.
    pub fn new(time: Duration, body: &RequestBody) -> Option<Deadline> {
        (!time.is_zero()).then(|| Deadline {
            time,
            began: Instant::now(),
            body: body.clone(),
        })
    }

    pub async fn reached(&self) {
        // Before there is a connection, nobody reads the body, which may well be complete.
        let start_of = |upload: &Rc<Upload>| {
            let is_unread = !upload.has_begun.get() && !upload.waits_for_client.get();
            upload
                .completed_at
                .get()
                .or(is_unread.then_some(self.began))
        };
        loop {
            let start = self.body.upload.as_ref().map_or(Some(self.began), start_of);
            match start.map_or(self.time, |start| self.time.saturating_sub(start.elapsed())) {
                Duration::ZERO => return,
                left => sleep(left).await,
            }
        }
    }
}

impl Upload {
    /// The next data from the client; none at the end. Trailers are kept.
    fn poll_data(&self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let allowed_bytes = self.allowed_bytes.get().ok_or(TOO_LONG)?;
        let mut rest = self.rest.borrow_mut();
        let Some(source) = rest.as_mut() else {
            return Poll::Ready(Ok(None));
        };
        let frame = source.poll_frame(context);
        self.waits_for_client.set(frame.is_pending());
        let data = match ready!(frame).transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => Some(data),
            Some(Err(last)) => {
                let mut trailers = clean_trailers(last.into_trailers().unwrap_or_default());
                if let Some(filter) = self.trailer_filter.get() {
                    filter(&mut trailers);
                }
                self.trailers
                    .replace(Some(trailers).filter(|trailers| !trailers.is_empty()));
                None
            }
            None => None,
        };
        let bytes = data.as_ref().map_or(0, Bytes::len);
        if let Some(exchange) = self.exchange.get().and_then(Weak::upgrade) {
            exchange.note_received(bytes);
        }
        self.allowed_bytes
            .set(allowed_bytes.checked_sub(bytes as u64));
        self.allowed_bytes.get().ok_or(TOO_LONG)?;
        self.has_begun.set(true);
        self.last_at.set(Instant::now());
        self.active_at.set(self.last_at.get());
        if data.is_none() || source.bytes_left() == Some(0) {
            self.completed_at.set(Some(self.last_at.get()));
        }
        rest.take_if(|source| data.is_none() || source.is_end_stream());
        Poll::Ready(Ok(data))
    }

    fn bytes_to_come(&self) -> Option<u64> {
        self.rest
            .borrow()
            .as_ref()
            .map_or(Some(0), Source::bytes_left)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(rest) = self.rest.take() {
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
            Source::Http1(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Source::Http2(inflow) => inflow.poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Source::Http1(body) => body.is_end_stream(),
            Source::Http2(inflow) => inflow.is_end_stream(),
        }
    }

    fn may_have_trailers(&self) -> bool {
        matches!(self, Source::Http2(_)) || self.bytes_left().is_none()
    }

    fn bytes_left(&self) -> Option<u64> {
        match self {
            Source::Http1(body) => body.size_hint().exact(),
            Source::Http2(inflow) => inflow.bytes_left(),
        }
    }

    /// Reads the rest of a body that nobody needs.
    async fn discard(mut self, time_max: Duration) {
        let all = async {
            loop {
                let next = poll_fn(|context| self.poll_frame(context));
                let Ok(Some(Ok(_))) = timeout(DISCARD_SILENCE_MAX, next).await else {
                    return;
                };
            }
        };
        // After that, the connection or the stream ends.
        let _ = timeout(time_max, all).await;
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
        if upload.attempt.get() != this.attempt {
            return Poll::Ready(Some(Err(
                "another attempt has taken the request over".into()
            )));
        }
        let mut kept = upload.kept.borrow_mut();
        if let Some(rest @ [_, ..]) = kept.get(this.given_bytes..) {
            this.given_bytes += rest.len();
            return Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(rest)))));
        }
        let Some(data) = ready!(upload.poll_data(context))? else {
            let are_due = !std::mem::replace(&mut this.has_given_trailers, true);
            let trailers = upload.trailers.borrow().clone().filter(|_| are_due);
            return Poll::Ready(trailers.map(Frame::trailers).map(Ok));
        };
        let length = (kept.len() + data.len()) as u64;
        let length = length.saturating_add(upload.bytes_to_come().unwrap_or(0));
        if upload.is_whole.get() && length <= upload.kept_bytes_max.get() as u64 {
            kept.extend_from_slice(&data);
        } else {
            upload.is_whole.set(false);
            *kept = Vec::new();
        }
        this.given_bytes = kept.len();
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.upload.as_ref().is_none_or(|upload| {
            upload.rest.borrow().is_none() && self.size_hint().exact() == Some(0)
        })
    }

    fn size_hint(&self) -> SizeHint {
        let Some(upload) = &self.upload else {
            return SizeHint::with_exact(0);
        };
        let has_trailers = !self.has_given_trailers && upload.trailers.borrow().is_some();
        let kept_bytes = upload.kept.borrow().len().saturating_sub(self.given_bytes) as u64;
        let length = upload
            .bytes_to_come()
            .filter(|_| !has_trailers)
            .map(|rest| rest + kept_bytes);
        length.map_or_else(SizeHint::default, SizeHint::with_exact)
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

const TOO_LONG: &str = "the body is longer than its limit";
const GATHER_BYTES_MAX: usize = 16 << 10;
/// Clients that talk with an instance wait for it so much longer, once.
const GATHER_TIME_MAX: Duration = Duration::from_millis(50);
/// A client that sends what nobody needs may pause for this time. nginx has the same.
pub const DISCARD_SILENCE_MAX: Duration = Duration::from_secs(5);
