//! The bytes that an HTTP/1 client has sent, and that have not been processed yet.
//!
//! Only the connection's task reads from the socket, and it takes the heads of the requests. A body
//! is taken by an `Http1Body`, which may belong to another task, so the two wake each other.
//!
//! Invariant: at most `max_header_bytes` bytes wait to be processed.

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use hyper::body::Frame;
use hyper::http::request::Parts;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tribune_os::net::end_of_input::allow_missing_close_notify;

use super::head::{self, InvalidHead, RequestTerms};
use crate::limits::Limits;
use crate::proxy::http1::framing::{Framing, LineEnds};

/// The initial size of a read. The size grows while reads keep filling the buffer.
const READ_BYTES_MIN: usize = 8 << 10;
const READ_BYTES_MAX: usize = 64 << 10;
/// An incomplete head of up to this size is checked after each read, so that a client with another
/// protocol is refused at once. Checking a long one again and again would be too expensive.
const CHECKED_START_BYTES_MAX: usize = 1 << 10;
/// Limits the line that starts a chunk, and the trailers of a request.
const CHUNK_LINES_BYTES_MAX: usize = 16 << 10;

/// A handle to the input of one connection.
#[derive(Clone)]
pub struct SharedInput(Rc<RefCell<Input>>);

struct Input {
    unread: BytesMut,
    position: Position,
    /// How many bytes at the start of `unread` are known not to contain the end of a head.
    searched_bytes: usize,
    /// The room that `unread` gets for the next read. It grows with large reads, until
    /// `reset_buffer` is called.
    reserve_bytes: usize,
    /// True once no more bytes will arrive.
    is_closed: bool,
    /// The task that waits for more of the current body.
    body_task: Option<Waker>,
    /// The connection's task, while it waits for a part of the current body to be taken.
    connection_task: Option<Waker>,
    bytes_max: usize,
    fields_max: usize,
}

/// What the next byte of the input belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Head,
    Body,
    /// A request was invalid, or its body was dropped before its end.
    Unknown,
}

/// A request that the proxy cannot read.
#[derive(Debug)]
pub struct InvalidRequest {
    pub reason: InvalidHead,
    /// True if its method is `HEAD`, so that the refusal must not have a body.
    pub wants_only_head: bool,
}

/// The result of a read from the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Received {
    Bytes,
    End,
}

/// The body of a request, which is taken from the input of its connection.
pub struct Http1Body {
    input: SharedInput,
    framing: Framing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("the connection closed before the end of the request's body")]
    Incomplete,
    #[error("the body of the request has an invalid chunk or invalid trailers")]
    Invalid,
}

impl SharedInput {
    /// `prefix` contains the bytes that have already been read from the client.
    pub fn new(prefix: &[u8], limits: &Limits) -> SharedInput {
        SharedInput(Rc::new(RefCell::new(Input {
            unread: prefix.into(),
            position: Position::Head,
            searched_bytes: 0,
            reserve_bytes: READ_BYTES_MIN,
            is_closed: false,
            body_task: None,
            connection_task: None,
            bytes_max: limits.max_header_bytes as usize,
            fields_max: limits.max_headers as usize,
        })))
    }

    /// Reads once from `stream`. If the input is full, this waits until a part of the current body
    /// is taken.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn poll_read(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Received>> {
        let input = &mut *self.0.borrow_mut();
        if input.is_closed {
            return Poll::Ready(Ok(Received::End));
        }
        let room = input.bytes_max.saturating_sub(input.unread.len());
        if room == 0 {
            input.connection_task = Some(context.waker().clone());
            return Poll::Pending;
        }
        if input.unread.capacity() - input.unread.len() < input.reserve_bytes / 2 {
            input.unread.reserve(input.reserve_bytes);
        }

        let length_before = input.unread.len();
        let mut space = (&mut input.unread).limit(room);
        let read = ready!(pin!(stream.read_buf(&mut space)).poll(context));
        allow_missing_close_notify(read.map(drop))?;
        let count = input.unread.len() - length_before;
        input.reserve_bytes = (2 * count).clamp(input.reserve_bytes, READ_BYTES_MAX);
        input.is_closed = count == 0;
        wake(&mut input.body_task);
        Poll::Ready(Ok(if input.is_closed {
            Received::End
        } else {
            Received::Bytes
        }))
    }

    /// Takes the head of the next request, if it is complete, and stores it in the empty `parts`.
    ///
    /// # Errors
    /// Fails if the input is not the start of a valid request.
    #[inline]
    pub fn take_head(&self, parts: &mut Parts) -> Result<Option<RequestTerms>, InvalidRequest> {
        let input = &mut *self.0.borrow_mut();
        // Some clients send an empty line after a body.
        input.unread.advance(empty_lines_bytes(&input.unread));
        let wants_only_head = input.unread.starts_with(b"HEAD ");
        input.take_head(parts).map_err(|reason| {
            input.position = Position::Unknown;
            InvalidRequest {
                reason,
                wants_only_head,
            }
        })
    }

    /// Returns the body of the request whose head has just been taken, if it has one.
    pub fn begin_body(&self, framing: Framing) -> Option<Http1Body> {
        if framing == Framing::Length(0) {
            return None;
        }
        self.0.borrow_mut().position = Position::Body;
        Some(Http1Body {
            input: self.clone(),
            framing,
        })
    }

    /// Becomes ready once the current body has been taken in full, has failed or has been dropped.
    pub fn poll_end_of_body(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_in_body() {
            return Poll::Ready(());
        }
        self.0.borrow_mut().connection_task = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns true once no more bytes will arrive.
    pub fn is_closed(&self) -> bool {
        self.0.borrow().is_closed
    }

    pub fn is_in_body(&self) -> bool {
        self.0.borrow().position == Position::Body
    }

    /// Returns true if it has become unclear where the client's next request begins.
    pub fn has_lost_track(&self) -> bool {
        self.0.borrow().position == Position::Unknown
    }

    /// Returns true if any part of a request has arrived whose head has not been taken yet.
    pub fn has_next_request_begun(&self) -> bool {
        let input = self.0.borrow();
        input.position == Position::Head && empty_lines_bytes(&input.unread) < input.unread.len()
    }

    /// Takes all unprocessed bytes, which belong to another protocol.
    pub fn take_rest(&self) -> Bytes {
        std::mem::take(&mut self.0.borrow_mut().unread).freeze()
    }

    /// Records that no more bytes will arrive.
    pub fn close(&self) {
        let input = &mut *self.0.borrow_mut();
        input.is_closed = true;
        wake(&mut input.body_task);
    }
}

impl Input {
    #[inline]
    fn take_head(&mut self, parts: &mut Parts) -> Result<Option<RequestTerms>, InvalidHead> {
        if self.unread.is_empty() {
            self.reset_buffer();
            return Ok(None);
        }
        if let Some(length) = head_length(&self.unread, self.searched_bytes) {
            self.searched_bytes = 0;
            let bytes = self.unread.split_to(length).freeze();
            let terms = head::parse(bytes, parts, self.fields_max)?;
            // The empty line has arrived, so a head that is still incomplete is invalid.
            return match terms {
                Some(terms) => Ok(Some(terms)),
                None => Err(httparse::Error::NewLine.into()),
            };
        }

        if self.unread.len() >= self.bytes_max {
            return Err(InvalidHead::TooLong);
        }
        // The last two bytes may turn out to be the start of the empty line.
        self.searched_bytes = self.unread.len().saturating_sub(2);
        if self.unread.len() <= CHECKED_START_BYTES_MAX {
            // Parse only to find an error early.
            let start = Bytes::copy_from_slice(&self.unread);
            head::parse(start, parts, self.fields_max)?;
        }
        Ok(None)
    }

    /// Makes the next request start at the beginning of a small buffer. That memory is most likely
    /// in the CPU's cache, and an idle connection does not keep the buffer of a large upload.
    fn reset_buffer(&mut self) {
        if self.reserve_bytes > READ_BYTES_MIN {
            self.reserve_bytes = READ_BYTES_MIN;
            self.unread = BytesMut::new();
        }
        self.unread.reserve(READ_BYTES_MIN);
    }
}

impl Http1Body {
    pub fn poll_frame(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.is_complete() {
            return Poll::Ready(None);
        }
        let input = &mut *self.input.0.borrow_mut();
        let taken = self
            .framing
            .take(&mut input.unread, LineEnds::Strict, input.fields_max);
        wake(&mut input.connection_task);
        let is_complete = self.is_complete();
        if is_complete {
            input.position = Position::Head;
        }

        // If no frame can be taken, any unread bytes are an incomplete chunk line or trailers.
        let is_line_too_long = input.unread.len() >= CHUNK_LINES_BYTES_MAX.min(input.bytes_max);
        let error = match taken {
            Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
            Ok(None) if is_complete => return Poll::Ready(None),
            Ok(None) if is_line_too_long => BodyError::Invalid,
            Ok(None) if input.is_closed => BodyError::Incomplete,
            Ok(None) => {
                input.body_task = Some(context.waker().clone());
                return Poll::Pending;
            }
            Err(_) => BodyError::Invalid,
        };
        input.position = Position::Unknown;
        Poll::Ready(Some(Err(error)))
    }

    pub fn is_complete(&self) -> bool {
        self.bytes_left() == Some(0)
    }

    /// Returns how many bytes of the body are still to come, if that is known.
    pub fn bytes_left(&self) -> Option<u64> {
        self.framing.bytes_left()
    }
}

impl Drop for Http1Body {
    fn drop(&mut self) {
        if !self.is_complete() {
            let input = &mut *self.input.0.borrow_mut();
            input.position = Position::Unknown;
            wake(&mut input.connection_task);
        }
    }
}

fn wake(task: &mut Option<Waker>) {
    if let Some(task) = task.take() {
        task.wake();
    }
}

/// Returns the length of the empty lines at the start of `bytes`.
fn empty_lines_bytes(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let [b'\n', after @ ..] | [b'\r', b'\n', after @ ..] = rest {
        rest = after;
    }
    bytes.len() - rest.len()
}

/// Returns the length of `bytes` up to and including their first empty line, which ends a head. The
/// search starts at `searched_bytes`, which must not be past the line feed before the empty line.
fn head_length(bytes: &[u8], searched_bytes: usize) -> Option<usize> {
    let mut rest = bytes.get(searched_bytes..)?;
    loop {
        rest = rest.get(memchr::memchr(b'\n', rest)? + 1..)?;
        if let [b'\n', after @ ..] | [b'\r', b'\n', after @ ..] = rest {
            return Some(bytes.len() - after.len());
        }
    }
}
