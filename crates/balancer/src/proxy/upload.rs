//! The body of a request, on its way from the client to an instance.
//!
//! Its beginning is kept, so that a request with a short body can be sent again. If the request has
//! its answer before all of it came, the rest is read and thrown away: many clients read the answer
//! only after they have sent everything, or take a reset of HTTP/2 for a failure.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::HeaderMap;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// The body of a request to an instance. A copy of it belongs to the same request.
#[derive(Clone, Debug, Default)]
pub struct RequestBody {
    /// None if there is no body.
    upload: Option<Rc<Upload>>,
    /// How many of the kept parts the instance has.
    given: usize,
    /// The number of the attempt to send it.
    attempt: u32,
}

#[derive(Debug)]
struct Upload {
    /// None only at the end.
    rest: RefCell<Option<Incoming>>,
    kept: RefCell<Vec<Part>>,
    kept_bytes: Cell<usize>,
    /// False once a part was given and not kept.
    is_whole: Cell<bool>,
    is_complete: Cell<bool>,
    /// When its last part came.
    last_at: Cell<Instant>,
    /// True if the instance could read more than the client has sent.
    waits_for_client: Cell<bool>,
    /// The newest. Others read nothing any more.
    attempt: Cell<u32>,
}

#[derive(Clone, Debug)]
enum Part {
    Data(Bytes),
    Trailers(HeaderMap),
}

impl RequestBody {
    pub fn new(body: Incoming) -> RequestBody {
        if body.is_end_stream() {
            return RequestBody::default();
        }
        let upload = Upload {
            rest: RefCell::new(Some(body)),
            kept: RefCell::default(),
            kept_bytes: Cell::new(0),
            is_whole: Cell::new(true),
            is_complete: Cell::new(false),
            last_at: Cell::new(Instant::now()),
            waits_for_client: Cell::new(false),
            attempt: Cell::new(0),
        };
        RequestBody { upload: Some(Rc::new(upload)), given: 0, attempt: 0 }
    }

    /// Waits a moment for the end of a body without a length. Old servers need one.
    ///
    /// # Errors
    /// If the client does not send it correctly.
    pub async fn gather(&self) -> Result<(), hyper::Error> {
        let Some(upload) = &self.upload else { return Ok(()) };
        let all = async {
            while !upload.is_complete.get() && upload.kept_bytes.get() < KEPT_BYTES_MAX {
                if let Some(part) = poll_fn(|context| upload.poll_rest(context)).await {
                    upload.keep(part?);
                }
            }
            Ok(())
        };
        timeout(GATHER_TIME_MAX, all).await.unwrap_or(Ok(()))
    }

    /// The same body from its start, for another attempt. None if it is too long for that.
    pub fn again(&self) -> Option<RequestBody> {
        let Some(upload) = &self.upload else { return Some(RequestBody::default()) };
        let attempt = upload.attempt.get() + 1;
        upload.attempt.set(attempt);
        upload.last_at.set(Instant::now());
        let again = RequestBody { upload: self.upload.clone(), given: 0, attempt };
        upload.is_whole.get().then_some(again)
    }

    /// True if the client has sent all of it.
    pub fn is_complete(&self) -> bool {
        self.upload.as_ref().is_none_or(|upload| upload.is_complete.get())
    }

    /// True if the instance waits for the client.
    pub fn waits_for_client(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.waits_for_client.get())
    }

    /// Waits until nothing was sent for this time.
    pub async fn silence(&self, time: Duration) {
        let Some(upload) = &self.upload else { return sleep(time).await };
        while let Some(left) = time.checked_sub(upload.last_at.get().elapsed()) {
            sleep(left).await;
        }
    }
}

impl Upload {
    /// The next part from the client.
    fn poll_rest(&self, context: &mut Context<'_>) -> Poll<Option<Result<Part, hyper::Error>>> {
        let mut rest = self.rest.borrow_mut();
        let Some(body) = rest.as_mut() else { return Poll::Ready(None) };
        let frame = Pin::new(&mut *body).poll_frame(context);
        self.waits_for_client.set(frame.is_pending());
        let frame = ready!(frame).transpose()?;
        self.last_at.set(Instant::now());
        self.is_complete.set(frame.is_none() || body.is_end_stream());
        Poll::Ready(frame.map(|frame| {
            let part = frame.into_data().map(Part::Data);
            let other =
                |frame: Frame<Bytes>| Part::Trailers(frame.into_trailers().unwrap_or_default());
            Ok(part.unwrap_or_else(other))
        }))
    }

    fn keep(&self, part: Part) {
        self.kept_bytes.set(self.kept_bytes.get() + part.length());
        self.kept.borrow_mut().push(part);
    }

    /// What is known of the length after the first parts.
    fn length_after(&self, given: usize) -> Option<u64> {
        let kept = self.kept.borrow();
        let mut length = 0;
        for part in kept.iter().skip(given) {
            match part {
                Part::Data(data) => length += u64::try_from(data.len()).ok()?,
                Part::Trailers(_) => return None,
            }
        }
        if self.is_complete.get() {
            return Some(length);
        }
        Some(length + self.rest.borrow().as_ref()?.size_hint().exact()?)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(rest) = self.rest.take()
            && !self.is_complete.get()
        {
            spawn_local(discard(rest));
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

/// Reads the rest of a body that nobody needs.
async fn discard(mut body: Incoming) {
    let all = async {
        loop {
            let next = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
            let Ok(Some(Ok(_))) = timeout(DISCARD_SILENCE_MAX, next).await else { return };
        }
    };
    // After that, the connection ends.
    let _ = timeout(DISCARD_TIME_MAX, all).await;
}

impl Part {
    fn length(&self) -> usize {
        match self {
            Part::Data(data) => data.len(),
            Part::Trailers(trailers) => {
                trailers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum()
            }
        }
    }

    fn into_frame(self) -> Frame<Bytes> {
        match self {
            Part::Data(data) => Frame::data(data),
            Part::Trailers(trailers) => Frame::trailers(trailers),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        let Some(upload) = this.upload.as_ref().filter(|body| body.attempt.get() == this.attempt)
        else {
            return Poll::Ready(None);
        };
        if let Some(part) = upload.kept.borrow().get(this.given) {
            this.given += 1;
            return Poll::Ready(Some(Ok(part.clone().into_frame())));
        }
        let Some(part) = ready!(upload.poll_rest(context)).transpose()? else {
            return Poll::Ready(None);
        };
        if upload.is_whole.get() && upload.kept_bytes.get() + part.length() <= KEPT_BYTES_MAX {
            upload.keep(part.clone());
            this.given += 1;
        } else {
            upload.is_whole.set(false);
            upload.kept.borrow_mut().clear();
        }
        Poll::Ready(Some(Ok(part.into_frame())))
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        let length = self.upload.as_ref().map_or(Some(0), |upload| upload.length_after(self.given));
        length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// Longer bodies are not kept, so their requests are not sent again.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// Clients that talk with an instance wait for it so much longer, once.
const GATHER_TIME_MAX: Duration = Duration::from_millis(50);
/// How long a client may go on to send what nobody needs. nginx has the same times.
pub const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);
pub const DISCARD_SILENCE_MAX: Duration = Duration::from_secs(5);
