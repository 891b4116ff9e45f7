//! The body of a stream as it arrives.
//!
//! Its frames are joined at once, so that many small ones need no more memory than their data. The
//! sender's window opens only when that is passed on.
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

pub struct Inflow {
    arrived: Rc<RefCell<Arrived>>,
    /// None without `Content-Length`.
    bytes_left: Option<u64>,
    /// None if all had arrived with the head.
    _collector: Option<AbortOnDropHandle<()>>,
}

struct Arrived {
    stream: RecvStream,
    data: BytesMut,
    /// The trailers, or why the body is incomplete.
    last: Option<Result<Frame<Bytes>, BoxError>>,
    has_ended: bool,
    reader: Option<Waker>,
    header_bytes_max: u32,
}

impl Inflow {
    pub fn new(stream: RecvStream, head: &HeaderMap, header_bytes_max: u32) -> Inflow {
        let data = BytesMut::new();
        let mut arrived = Arrived {
            stream,
            data,
            last: None,
            has_ended: false,
            reader: None,
            header_bytes_max,
        };
        let has_all = arrived
            .collect(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        let arrived = Rc::new(RefCell::new(arrived));
        let collector = (!has_all).then(|| {
            let arrived = arrived.clone();
            let collect = poll_fn(move |context| arrived.borrow_mut().collect(context));
            AbortOnDropHandle::new(spawn_local(collect))
        });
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
            0 if arrived.has_ended => return Poll::Ready(arrived.last.take()),
            0 => {
                arrived.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            1..=PART_BYTES_MAX => std::mem::take(&mut arrived.data),
            _ => arrived.data.split_to(PART_BYTES_MAX),
        };
        // This fails only for a stream that has ended.
        let _ = arrived.stream.flow_control().release_capacity(data.len());
        self.bytes_left = self
            .bytes_left
            .map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data.freeze()))))
    }

    pub fn is_end_stream(&self) -> bool {
        let arrived = self.arrived.borrow();
        arrived.has_ended && arrived.data.is_empty() && arrived.last.is_none()
    }

    /// The rest of the length that the head has announced.
    pub fn bytes_left(&self) -> Option<u64> {
        if self.is_end_stream() {
            Some(0)
        } else {
            self.bytes_left
        }
    }
}

impl Arrived {
    /// Takes all frames out of h2. Ready at the end of the stream.
    fn collect(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let end = self.poll_end(context);
        if (end.is_ready() || !self.data.is_empty())
            && let Some(reader) = self.reader.take()
        {
            reader.wake();
        }
        self.last = ready!(end).transpose();
        self.has_ended = true;
        Poll::Ready(())
    }

    fn poll_end(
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

/// A part leaves the window when the reader takes it, so it must be much smaller than the window.
const PART_BYTES_MAX: usize = 32 << 10;
