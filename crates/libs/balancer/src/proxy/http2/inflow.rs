//! Receives the body of an HTTP/2 stream.
//!
//! Incoming frames are merged immediately, so that many small frames take no more memory than their
//! data. The sender's flow-control window only reopens when the data has been forwarded.
//!
//! A background task moves frames from h2 into the buffer `Arrived`, and wakes the reader, which
//! takes them out with `Inflow::poll_frame`.
//! Invariant: at most one window of data waits here.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use hyper::body::Frame;
use hyper::header::{CONTENT_LENGTH, HeaderMap};
use tokio::task::spawn_local;
use tokio_util::task::AbortOnDropHandle;

use super::is_too_large;
use crate::proxy::instance::errors::BoxError;

/// The reading end of the body of an HTTP/2 stream.
pub struct Inflow {
    arrived: Rc<RefCell<Arrived>>,
    /// The unread part of the announced `Content-Length`, or `None` without that header.
    bytes_left: Option<u64>,
    /// The background task that moves the body's DATA frames from h2 into `arrived` as soon as they
    /// come in. They are merged there, so that many small frames take no more memory than their
    /// data. `None` if the whole body arrived together with the headers.
    _collector: Option<AbortOnDropHandle<()>>,
}

/// The part of the body that has arrived, but has not been read yet.
struct Arrived {
    stream: RecvStream,
    data: BytesMut,
    /// What the reader gets after all data: the trailers, or why the body is incomplete. It is
    /// `None` until the stream ends, after a clean end without trailers, and once it has been read.
    last_item: Option<Result<Frame<Bytes>, BoxError>>,
    /// True once h2 has delivered everything, whether the stream ended cleanly or not.
    has_ended: bool,
    /// Wakes the reader, if it is waiting for data.
    reader: Option<Waker>,
    header_bytes_max: u32,
}

impl Inflow {
    pub fn new(stream: RecvStream, head: &HeaderMap, header_bytes_max: u32) -> Inflow {
        let data = BytesMut::new();
        let mut arrived = Arrived {
            stream,
            data,
            last_item: None,
            has_ended: false,
            reader: None,
            header_bytes_max,
        };
        // Take the frames that have already arrived. A background task is spawned to collect the
        // rest only if the body is still incomplete.
        let is_complete = arrived
            .collect(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        let arrived = Rc::new(RefCell::new(arrived));
        let collector = if is_complete {
            None
        } else {
            let arrived = arrived.clone();
            let collect = poll_fn(move |context| arrived.borrow_mut().collect(context));
            Some(AbortOnDropHandle::new(spawn_local(collect)))
        };
        let bytes_left = head
            .get(CONTENT_LENGTH)
            .and_then(|text| text.to_str().ok()?.parse().ok());
        Inflow {
            arrived,
            bytes_left,
            _collector: collector,
        }
    }

    pub fn poll_frame(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let arrived = &mut *self.arrived.borrow_mut();
        let data = match arrived.data.len() {
            0 if arrived.has_ended => return Poll::Ready(arrived.last_item.take()),
            0 => {
                arrived.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            1..=PART_BYTES_MAX => std::mem::take(&mut arrived.data),
            _ => arrived.data.split_to(PART_BYTES_MAX),
        };
        // Reopening the window only fails for a stream that has already ended.
        let _ = arrived.stream.flow_control().release_capacity(data.len());
        self.bytes_left = self
            .bytes_left
            .map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data.freeze()))))
    }

    pub fn is_end_stream(&self) -> bool {
        let arrived = self.arrived.borrow();
        arrived.has_ended && arrived.data.is_empty() && arrived.last_item.is_none()
    }

    /// Returns how many bytes of the body remain to be read, if that is known.
    pub fn bytes_left(&self) -> Option<u64> {
        if self.is_end_stream() {
            Some(0)
        } else {
            self.bytes_left
        }
    }
}

impl Arrived {
    /// Moves all available frames out of h2, and wakes the reader. Is ready when the stream ends.
    fn collect(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let end = self.poll_to_end(context);
        let has_news = end.is_ready() || !self.data.is_empty();
        if has_news && let Some(reader) = self.reader.take() {
            reader.wake();
        }
        let trailers_or_error = ready!(end);
        self.last_item = trailers_or_error.transpose();
        self.has_ended = true;
        Poll::Ready(())
    }

    /// Appends all available data to `self.data`. At the end of the stream, returns its trailers,
    /// if it has any.
    fn poll_to_end(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, BoxError>> {
        while let Some(data) = ready!(self.stream.poll_data(context)) {
            self.data.extend_from_slice(&data?);
        }
        Poll::Ready(match ready!(self.stream.poll_trailers(context))? {
            Some(trailers) if is_too_large(&trailers, self.header_bytes_max) => {
                Err("the trailers are longer than max_header_bytes".into())
            }
            trailers => Ok(trailers.map(Frame::trailers)),
        })
    }
}

/// The most data that the reader takes at once. Taken data no longer counts against the
/// flow-control window, so this must be much smaller than the window.
const PART_BYTES_MAX: usize = 32 << 10;
