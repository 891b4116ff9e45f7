//! The socket of an HTTP/1 client. Whatever the connection waits for, it keeps reading from the
//! socket. A request's body can therefore arrive while its response is sent, and a client that
//! leaves is noticed.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::HeaderMap;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, split};
use tokio::time::{Instant, timeout, timeout_at};

use super::half_close::HalfCloseTimer;
use super::head::{InvalidHead, RequestHead};
use super::input::SharedInput;
use super::{ConnectionError, Upgraded};
use crate::limits::Limits;
use crate::proxy::connection::Http1Link;
use crate::proxy::tls::ClientStream;
use crate::proxy::upload::DISCARD_SILENCE_MAX;
use crate::short_write::poll_write_parts;

/// After a write, the output buffer keeps at most this much memory.
const KEPT_OUTPUT_BYTES_MAX: usize = 16 << 10;
const DISCARD_BUFFER_BYTES: usize = 8 << 10;

pub struct Transport<'a> {
    stream: ClientStream,
    link: &'a Http1Link,
    input: &'a SharedInput,
    /// The bytes that go out with the next write.
    pub output: Vec<u8>,
    /// True while the socket has not accepted all interim (1xx) responses.
    is_sending_interim: bool,
    half_close: HalfCloseTimer,
}

impl<'a> Transport<'a> {
    pub fn new(
        stream: ClientStream,
        link: &'a Http1Link,
        input: &'a SharedInput,
        limits: &Limits,
    ) -> Transport<'a> {
        Transport {
            stream,
            link,
            input,
            output: Vec::new(),
            is_sending_interim: false,
            half_close: HalfCloseTimer::new(limits.half_close_timeout),
        }
    }

    /// Waits for the head of the next request. There is none if the client closes the connection,
    /// or if `is_ending` returns true before the request has begun to arrive.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn next_head(
        &mut self,
        spare_headers: &mut HeaderMap,
        is_ending: impl Fn() -> bool,
    ) -> impl Future<Output = io::Result<Result<Option<RequestHead>, InvalidHead>>> {
        poll_fn(move |context| {
            loop {
                let head = self.input.take_head(spare_headers);
                if !matches!(head, Ok(None)) {
                    return Poll::Ready(Ok(head));
                }
                match self.input.poll_read(&mut self.stream, context)? {
                    Poll::Ready(true) => {}
                    Poll::Pending if !is_ending() || self.input.has_next_request() => {
                        return Poll::Pending;
                    }
                    Poll::Ready(false) | Poll::Pending => return Poll::Ready(Ok(Ok(None))),
                }
            }
        })
    }

    /// Waits for a response, or for the next part of one, which `poll` yields. Meanwhile, this
    /// sends interim responses, and watches for a client that leaves.
    ///
    /// # Errors
    /// Fails if the client is gone.
    pub(super) fn wait_for<T>(
        &mut self,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = Result<T, ConnectionError>> {
        poll_fn(move |context| match poll(context) {
            Poll::Ready(value) => Poll::Ready(Ok(value)),
            Poll::Pending => {
                self.attend_to_client(context)?;
                Poll::Pending
            }
        })
    }

    fn attend_to_client(&mut self, context: &mut Context<'_>) -> Result<(), ConnectionError> {
        if self.is_sending_interim || self.link.has_interim() {
            self.is_sending_interim = self.poll_send_interim(context)?.is_pending();
        }
        read_ahead(&mut self.stream, self.input, self.link, context)?;
        // A half-close concerns only the client's last request, and only once its body is taken.
        let has_sent_everything = self.link.has_ended()
            && self.input.poll_end_of_body(context).is_ready()
            && !self.input.has_next_request();
        if has_sent_everything && self.half_close.poll_expired(self.link, context).is_ready() {
            return Err(ConnectionError::ClientGone);
        }
        Ok(())
    }

    /// Sends the interim responses that the request has queued. The link's queue, which has a
    /// limit, is emptied only after the socket has accepted the previous ones.
    #[cold]
    fn poll_send_interim(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.output.is_empty() {
                self.link.move_interim_to(&mut self.output);
            }
            if self.output.is_empty() {
                return Pin::new(&mut self.stream).poll_flush(context);
            }
            let sent_bytes = ready!(Pin::new(&mut self.stream).poll_write(context, &self.output))?;
            self.output.drain(..check_progress(sent_bytes)?);
            self.half_close.restart();
        }
    }

    /// Returns the buffer to which the head of the final response must be appended. Any interim
    /// responses that are still unsent come before it.
    pub fn begin_response(&mut self) -> &mut Vec<u8> {
        self.is_sending_interim = false;
        if self.link.has_interim() {
            self.link.move_interim_to(&mut self.output);
        }
        &mut self.output
    }

    /// Sends `output`, followed by `data` and `suffix`.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the client has read nothing for too long.
    pub async fn flush_with(&mut self, data: &[u8], suffix: &[u8]) -> io::Result<()> {
        if self.output.is_empty() && data.is_empty() {
            return Ok(());
        }
        let mut parts = [&self.output, data, suffix].map(IoSlice::new);
        let mut unsent = &mut parts[..];
        poll_fn(|context| {
            let sent = poll_send(&mut self.stream, &mut unsent, context);
            if sent.is_pending() {
                read_ahead(&mut self.stream, self.input, self.link, context)?;
            }
            sent
        })
        .await?;
        self.output.clear();
        self.output.shrink_to(KEPT_OUTPUT_BYTES_MAX);
        self.half_close.restart();
        Ok(())
    }

    /// Keeps reading until nobody needs more of the current request's body.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn await_end_of_body(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            read_ahead(&mut self.stream, self.input, self.link, context)?;
            self.input.poll_end_of_body(context).map(Ok)
        })
        .await
    }

    /// Gives the socket up after `101 Switching Protocols`.
    pub fn into_upgraded(self) -> Upgraded {
        Upgraded::new(self.stream, self.input.take_rest())
    }

    /// Shuts the sending side down, and calls `on_sent` once the kernel has sent all data.
    ///
    /// Closing a socket with unread input sends a reset, and the client's kernel would then throw
    /// the response away. So if the client may still be sending, its input is discarded, at most
    /// until `discard_until`.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn close(
        &mut self,
        discard_until: Instant,
        on_sent: impl FnOnce(),
    ) -> io::Result<()> {
        let may_be_sending = self.input.has_lost_track() || self.input.has_next_request();
        let (reading, mut writing) = split(&mut self.stream);
        let shut_down = async {
            self.link.is_closing.set(true);
            writing.shutdown().await?;
            self.link.is_closing.set(false);
            on_sent();
            Ok(())
        };
        // Both steps run at once, because many clients read only after they have sent everything.
        let discard_input = async {
            if may_be_sending {
                let _ = timeout_at(discard_until, discard(reading)).await;
            }
            Ok(())
        };
        tokio::try_join!(shut_down, discard_input).map(drop)
    }
}

/// Reads as much as has arrived and fits into `input`, and tells `link` about the end of the input.
fn read_ahead(
    stream: &mut ClientStream,
    input: &SharedInput,
    link: &Http1Link,
    context: &mut Context<'_>,
) -> io::Result<()> {
    while let Poll::Ready(has_more) = input.poll_read(stream, context)? {
        if !has_more {
            let is_news = !link.has_ended.replace(true);
            if is_news {
                // Another poll lets the request see the flag.
                context.waker().wake_by_ref();
            }
            break;
        }
    }
    Ok(())
}

/// Writes and flushes `unsent`, and advances it past the bytes that the socket has accepted.
fn poll_send(
    stream: &mut ClientStream,
    unsent: &mut &mut [IoSlice<'_>],
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !unsent.is_empty() {
        let sent_bytes = ready!(poll_write_parts(stream, context, unsent))?;
        IoSlice::advance_slices(unsent, check_progress(sent_bytes)?);
    }
    Pin::new(stream).poll_flush(context)
}

fn check_progress(sent_bytes: usize) -> io::Result<usize> {
    if sent_bytes == 0 {
        return Err(io::ErrorKind::WriteZero.into());
    }
    Ok(sent_bytes)
}

/// Reads and discards the input until it ends, fails or pauses for too long.
async fn discard(mut stream: impl AsyncRead + Unpin) {
    let mut buffer = vec![0; DISCARD_BUFFER_BYTES];
    while let Ok(Ok(1..)) = timeout(DISCARD_SILENCE_MAX, stream.read(&mut buffer)).await {}
}
