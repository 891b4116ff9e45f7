//! The socket of an HTTP/1 client. Whatever the connection waits for, it keeps reading from the
//! socket. A request's body can therefore arrive while its response is sent, and a client that
//! leaves is noticed.

use std::cell::RefMut;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll};

use hyper::http::request::Parts;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::error::ConnectionError;
use super::half_close::HalfCloseTimer;
use super::head::RequestTerms;
use super::input::{InvalidRequest, Received, SharedInput};
use super::upgraded::Upgraded;
use crate::limits::Limits;
use crate::proxy::connection::Http1Link;
use crate::proxy::shared_stream::{SharedStream, WRITE_BYTES_MIN};
use crate::proxy::tls::ClientStream;
use crate::proxy::upload::DISCARD_SILENCE_MAX;

const DISCARD_BUFFER_BYTES: usize = 8 << 10;

pub struct Transport {
    stream: SharedStream<ClientStream>,
    link: Rc<Http1Link>,
    input: SharedInput,
    half_close: HalfCloseTimer,
}

/// What a client sends after its previous request.
pub enum Next {
    Request(RequestTerms),
    Invalid(InvalidRequest),
    /// No more requests will come.
    End,
}

impl Transport {
    pub fn new(
        stream: ClientStream,
        link: Rc<Http1Link>,
        input: SharedInput,
        limits: &Limits,
    ) -> Transport {
        Transport {
            stream: SharedStream::new(stream),
            link,
            input,
            half_close: HalfCloseTimer::new(limits.half_close_timeout),
        }
    }

    /// Waits for the head of the next request, and stores it in the empty `parts`. There is no next
    /// request if the client closes the connection, or if `is_ending` returns true before the
    /// request has begun to arrive.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn next_head(
        &mut self,
        parts: &mut Parts,
        is_ending: impl Fn() -> bool,
    ) -> impl Future<Output = io::Result<Next>> {
        poll_fn(move |context| {
            self.keep_sending(context)?;
            loop {
                match self.input.take_head(parts) {
                    Ok(Some(terms)) => return Poll::Ready(Ok(Next::Request(terms))),
                    Err(invalid) => return Poll::Ready(Ok(Next::Invalid(invalid))),
                    Ok(None) => {}
                }
                match self.input.poll_read(&mut self.stream, context)? {
                    Poll::Ready(Received::Bytes) => {}
                    Poll::Ready(Received::End) => return Poll::Ready(Ok(Next::End)),
                    Poll::Pending if is_ending() && !self.input.has_next_request_begun() => {
                        return Poll::Ready(Ok(Next::End));
                    }
                    Poll::Pending => return Poll::Pending,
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
        self.keep_sending(context)?;
        // While the client does not read, interim responses stay in a queue that has a limit.
        if self.link.has_interim() && !self.stream.is_blocked() {
            self.link.move_interim_to(&mut self.stream.output());
            let _is_sent = self.stream.poll_send_output(context)?;
            self.half_close.restart();
        }
        self.read_ahead(context)?;

        // The time after a half-close counts only once the request's body has been taken.
        // `poll_end_of_body` also arranges a wakeup for that moment.
        let has_sent_everything =
            self.input.is_closed() && self.input.poll_end_of_body(context).is_ready();
        let waits_for_instance = has_sent_everything && !self.stream.is_blocked();
        if waits_for_instance && self.half_close.poll_expired(&self.link, context).is_ready() {
            return Err(ConnectionError::ClientGone);
        }
        Ok(())
    }

    /// Continues to send an earlier response that its batch could not send in full.
    ///
    /// This also updates `is_delivering` in the link. That flag is only read after `serve` has
    /// woken this task for a shutdown, so it is up to date by then.
    fn keep_sending(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let _is_sent = self.stream.poll_sent(context)?;
        self.link.is_delivering.set(self.stream.is_blocked());
        Ok(())
    }

    /// Reads as much as has arrived and fits into the input. If the client has closed its sending
    /// side after the current request, records that in the link.
    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            match self.input.poll_read(&mut self.stream, context)? {
                Poll::Pending => return Ok(()),
                Poll::Ready(Received::Bytes) => {}
                Poll::Ready(Received::End) => break,
            }
        }
        let is_last_request = !self.input.has_next_request_begun();
        let was_last_request = self.link.has_client_closed.replace(is_last_request);
        if is_last_request && !was_last_request {
            // Another poll lets the request see the flag.
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Returns the buffer to which the bytes of the final response are appended. Any interim
    /// responses that are still unsent come before them.
    pub fn output(&self) -> RefMut<'_, Vec<u8>> {
        let mut output = self.stream.output();
        if self.link.has_interim() {
            self.link.move_interim_to(&mut output);
        }
        output
    }

    /// Appends `data` to the output, and sends the output if that is enough for a write.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the client has read nothing for too long.
    pub async fn buffer_or_send(&mut self, data: &[u8]) -> io::Result<()> {
        if self.stream.output().len() + data.len() >= WRITE_BYTES_MIN {
            return self.send(data).await;
        }
        self.stream.output().extend_from_slice(data);
        Ok(())
    }

    /// Sends the output.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the client has read nothing for too long.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.send(&[]).await
    }

    /// Sends the output at the end of a response. A short output is left to the next batch.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the client has read nothing for too long.
    pub async fn end_response(&mut self) -> io::Result<()> {
        let output_bytes = self.stream.output().len();
        if output_bytes >= WRITE_BYTES_MIN {
            self.flush().await?;
        } else if output_bytes > 0 {
            self.stream.send_in_batch().await;
        }
        self.half_close.restart();
        Ok(())
    }

    /// Sends the output, followed by `data`.
    async fn send(&mut self, mut data: &[u8]) -> io::Result<()> {
        poll_fn(|context| {
            let sent = self.stream.poll_send(context, &mut data);
            if sent.is_pending() {
                self.read_ahead(context)?;
            }
            sent
        })
        .await?;
        self.half_close.restart();
        Ok(())
    }

    /// Keeps reading until nobody needs more of the current request's body.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn await_end_of_body(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            self.keep_sending(context)?;
            self.read_ahead(context)?;
            self.input.poll_end_of_body(context).map(Ok)
        })
        .await
    }

    /// Sends the buffered `101 Switching Protocols`, and then hands the socket over.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn upgrade(&mut self) -> io::Result<Upgraded> {
        self.flush().await?;
        Ok(Upgraded::new(self.stream.clone(), self.input.take_rest()))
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
        let may_be_sending = self.input.has_lost_track() || self.input.has_next_request_begun();
        let reading = self.stream.clone();
        let shut_down = async {
            self.link.is_delivering.set(true);
            self.stream.shutdown().await?;
            self.link.is_delivering.set(false);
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

/// Reads and discards the input until it ends, fails or pauses for too long.
async fn discard(mut stream: impl AsyncRead + Unpin) {
    let mut buffer = vec![0; DISCARD_BUFFER_BYTES];
    while let Ok(Ok(1..)) = timeout(DISCARD_SILENCE_MAX, stream.read(&mut buffer)).await {}
}
