//! Reads the HTTP/1 responses of an instance: first a head, and then the frames of its body.
//!
//! The parsers take their bytes from `unread`. If they need more, `poll_more` moves the leftover to
//! `buffer`, appends a read to it, and moves everything back. So `buffer` holds bytes only during a
//! read, which is in the middle of a message. `is_open` and `rest` are for use after a message, and
//! need to look only at `unread`.
//!
//! Invariant: at most `max_header_bytes` bytes wait to be parsed.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::body::Frame;
use hyper::{HeaderMap, Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::task::coop::unconstrained;

use super::error::Http1Error;
use super::framing::{Framing, LineEnds};
use super::head::{self, Head};
use crate::limits::Limits;

/// The initial size of a read. The size grows while reads keep filling the buffer.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

pub struct Reader<S> {
    stream: S,
    /// The bytes that have been received, but not parsed yet.
    unread: Bytes,
    /// The buffer that the next read from `stream` fills. Before a read, the bytes that could not
    /// be parsed yet are moved here from `unread`, so that the new bytes are appended to them.
    buffer: BytesMut,
    /// The size of the next read, which adapts to how much the recent reads have returned.
    next_read_bytes: usize,
    /// How the end of the current body is found. `Length(0)` if no more of a body is expected.
    framing: Framing,
    /// False once the connection cannot carry another request.
    keeps_alive: bool,
    head_bytes_max: usize,
    fields_max: usize,
}

impl<S: AsyncRead + Unpin> Reader<S> {
    pub fn new(stream: S, limits: &Limits) -> Reader<S> {
        Reader {
            stream,
            unread: Bytes::new(),
            buffer: BytesMut::new(),
            next_read_bytes: READ_BYTES_MIN,
            framing: Framing::Length(0),
            keeps_alive: true,
            head_bytes_max: limits.max_header_bytes as usize,
            fields_max: limits.max_headers as usize,
        }
    }

    /// Returns true if the last response allows another request on the connection.
    pub fn is_reusable(&self) -> bool {
        self.keeps_alive && self.unread.is_empty()
    }

    /// Returns true if the connection can carry another request, which requires the instance to be
    /// silent between responses. The check usually needs no system call, and makes the next bytes
    /// from the instance wake the task of `context`.
    pub fn is_open(&mut self, context: &mut Context<'_>) -> bool {
        self.keeps_alive = self.is_reusable() && self.is_silent(context);
        self.keeps_alive
    }

    /// Returns true if neither data nor the end of the stream is waiting to be read.
    ///
    /// If data is waiting, this check consumes one byte of it. Losing the byte does no harm: a
    /// backend must not send anything between responses, so the caller discards the connection
    /// anyway.
    fn is_silent(&mut self, context: &mut Context<'_>) -> bool {
        let stream = &mut self.stream;
        // Try to read one byte, to find out whether the backend has sent anything. Without
        // `unconstrained`, tokio returns `Pending` once the task has used up its scheduling budget.
        // The connection would then look silent even though data is waiting.
        let read = unconstrained(poll_fn(|context| {
            Pin::new(&mut *stream).poll_read(context, &mut ReadBuf::new(&mut [0]))
        }));
        pin!(read).poll(context).is_pending()
    }

    /// Waits for the head of the final response. Calls `pass_on` for each interim response, and
    /// `on_wait` whenever a read is pending.
    ///
    /// # Errors
    /// Fails if no valid head arrives.
    pub async fn head<B>(
        &mut self,
        request: &mut Request<B>,
        pass_on: impl Fn(StatusCode, HeaderMap),
        on_wait: impl Fn(&mut Context<'_>),
    ) -> Result<Response<()>, Http1Error> {
        loop {
            // Read before parsing: `unread` is empty at first, and later holds at most a partial
            // head.
            let read_more = poll_fn(|context| {
                let polled = self.poll_more(context);
                if polled.is_pending() {
                    on_wait(context);
                }
                polled
            });
            read_more.await?;
            // `take` empties the headers of `request`, to reuse their memory for the response.
            while let Some(head) = head::take(&mut self.unread, request, self.fields_max)? {
                match head {
                    Head::Final {
                        response,
                        framing,
                        keeps_alive,
                    } => {
                        self.framing = framing;
                        self.keeps_alive = keeps_alive;
                        return Ok(response);
                    }
                    Head::Interim(status, headers) => pass_on(status, headers),
                }
            }
            // Yield, so that an endless series of interim responses cannot starve the timeout.
            tokio::task::yield_now().await;
        }
    }

    pub fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Http1Error>>> {
        self.poll_body(context).map(Result::transpose)
    }

    /// Returns how many bytes of the body are still to come, if that is known.
    pub fn bytes_left(&self) -> Option<u64> {
        self.framing.bytes_left()
    }

    /// Returns the bytes that have been read past the response, and the stream that has the rest.
    pub fn rest(&mut self) -> (&[u8], &mut S) {
        (&self.unread, &mut self.stream)
    }

    /// Reads the next frame of the body, or `None` at its end.
    fn poll_body(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, Http1Error>> {
        loop {
            let frame = self
                .framing
                .take(&mut self.unread, LineEnds::Lenient, self.fields_max)?;
            let is_body_complete = self.bytes_left() == Some(0);
            if frame.is_some() || is_body_complete {
                return Poll::Ready(Ok(frame));
            }
            match ready!(self.poll_more(context)) {
                Err(Http1Error::Closed) if self.framing == Framing::UntilClose => {
                    self.framing = Framing::Length(0);
                }
                result => result?,
            }
        }
    }

    /// Reads at least one more byte from the stream, and appends it to `unread`, the bytes that are
    /// waiting to be parsed. `unread` is immutable, so its bytes are copied to `buffer` for the
    /// read, and the filled `buffer` then becomes the new `unread`.
    ///
    /// At most `head_bytes_max` bytes may wait to be parsed. A body can be longer than that,
    /// because it is parsed piece by piece as it arrives.
    fn poll_more(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Http1Error>> {
        self.buffer
            .extend_from_slice(&std::mem::take(&mut self.unread));
        let room = self.head_bytes_max - self.buffer.len();
        let read_bytes_max = self.next_read_bytes.min(room);
        if read_bytes_max == 0 {
            return Poll::Ready(Err(Http1Error::Invalid(
                "more headers than max_header_bytes allows",
            )));
        }
        self.buffer.reserve(read_bytes_max);
        let mut limited = (&mut self.buffer).limit(read_bytes_max);
        let count = ready!(pin!(self.stream.read_buf(&mut limited)).poll(context))?;
        // Size the buffer for the next read at twice the bytes that this read returned, but at no
        // less than half of its previous size.
        self.next_read_bytes = (2 * count)
            .max(self.next_read_bytes / 2)
            .clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        self.unread = self.buffer.split().freeze();
        Poll::Ready(if count == 0 {
            Err(Http1Error::Closed)
        } else {
            Ok(())
        })
    }
}
