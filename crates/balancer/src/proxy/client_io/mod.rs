//! What is between a client and hyper, for what hyper lacks with HTTP/1.1: it encodes odd targets
//! of requests, sends interim answers such as `103 Early Hints` before the last one, and reads the
//! rest of a request that it has refused.

mod request_lines;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use hyper::StatusCode;
use hyper::header::HeaderMap;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use self::request_lines::RequestLines;
use super::headers::remove_connection_headers;
use super::limits::HEAD_BYTES_MAX;
use super::tls::ClientStream;
use super::upload::{DISCARD_SILENCE_MAX, DISCARD_TIME_MAX};
use crate::short_write::poll_write_parts;

/// The connection of a client, for hyper.
pub struct ClientIo {
    stream: ClientStream,
    requests: RequestLines,
    /// What hyper reads next.
    encoded: Bytes,
    interim: Arc<InterimAnswers>,
    /// The rest of those that are under way.
    sending: Bytes,
    /// How long the rest of a refused request may still take: in all, and without a byte.
    rest: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// The answers that a client gets before the last one.
#[derive(Debug, Default)]
pub struct InterimAnswers {
    waiting: Mutex<Vec<u8>>,
    has_some: AtomicBool,
    /// True while hyper has more to write.
    is_writing: AtomicBool,
}

impl InterimAnswers {
    /// The task that serves the client must call this: it sends the answer before it waits again.
    ///
    /// Source: RFC 9110, section 15.2.
    pub fn add(&self, status: StatusCode, mut headers: HeaderMap) {
        remove_connection_headers(&mut headers);
        let reason = status.canonical_reason().unwrap_or_default();
        let mut answer = format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).into_bytes();
        for (name, value) in &headers {
            answer.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        answer.extend(b"\r\n");
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        // They are only hints. An instance could send them without an end.
        if waiting.len() + answer.len() <= HEAD_BYTES_MAX {
            waiting.extend(answer);
            self.has_some.store(true, Relaxed);
        }
    }

    /// The last answer comes next. hyper appends it to an earlier one that is still under way, so
    /// that there is no place for others between them.
    pub fn end(&self) {
        if self.is_writing.load(Relaxed) {
            drop(self.take());
        }
    }

    fn take(&self) -> Bytes {
        if !self.has_some.load(Relaxed) {
            return Bytes::new();
        }
        self.has_some.store(false, Relaxed);
        std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner)).into()
    }
}

impl ClientIo {
    pub fn new(stream: ClientStream, interim: Arc<InterimAnswers>) -> ClientIo {
        let (requests, encoded, sending) = Default::default();
        ClientIo { stream, requests, encoded, interim, sending, rest: None }
    }

    /// Sends interim answers, unless another answer is under way.
    fn send_interim(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.interim.is_writing.load(Relaxed) {
            return Poll::Ready(Ok(()));
        }
        if self.sending.is_empty() {
            self.sending = self.interim.take();
        }
        while !self.sending.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.sending))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sending.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Remembers whether hyper has more to write than the system took.
    fn after_write(&self, written: &Poll<io::Result<usize>>, length: usize) {
        let is_writing = !matches!(written, Poll::Ready(Ok(count)) if *count == length);
        self.interim.is_writing.store(is_writing, Relaxed);
    }

    /// Reads the rest of a request. If a connection closes before that, the system of the client
    /// throws away the answer.
    fn poll_rest(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (until, silence) = self.rest.get_or_insert_with(|| {
            (Instant::now() + DISCARD_TIME_MAX, Box::pin(sleep(DISCARD_SILENCE_MAX)))
        });
        let mut buffer = [0; 8 << 10];
        while self.requests.is_inside() && silence.as_mut().poll(context).is_pending() {
            let mut read = ReadBuf::new(&mut buffer);
            match ready!(Pin::new(&mut self.stream).poll_read(context, &mut read)) {
                Ok(()) if !read.filled().is_empty() => {
                    self.requests.encode(read.filled());
                    silence.as_mut().reset((Instant::now() + DISCARD_SILENCE_MAX).min(*until));
                }
                // The client is gone.
                _ => break,
            }
        }
        Poll::Ready(())
    }
}

impl AsyncRead for ClientIo {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.encoded.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let read = buffer.filled().split_at(before).1;
            let Some(encoded) = this.requests.encode(read) else { return Poll::Ready(Ok(())) };
            buffer.set_filled(before);
            this.encoded = encoded.into();
        }
        let length = this.encoded.len().min(buffer.remaining());
        buffer.put_slice(&this.encoded.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientIo {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.send_interim(context))?;
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.after_write(&written, bytes.len());
        written
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.send_interim(context))?;
        let written = poll_write_parts(&mut this.stream, context, parts);
        this.after_write(&written, parts.iter().map(|part| part.len()).sum());
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper has written all that it has.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.send_interim(context))?;
        Pin::new(&mut this.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.rest.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(context))?;
        }
        if this.requests.is_inside() {
            ready!(this.poll_rest(context));
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::either::Either;

    use super::*;

    #[tokio::test]
    async fn an_interim_answer_never_comes_after_the_last_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let interim = Arc::<InterimAnswers>::default();
        let mut client_io = ClientIo::new(Either::Left(stream), interim.clone());
        // The client does not read, and gets another answer after this one.
        while client_io.write(&[b'x'; 64 << 10]).now_or_never().is_some() {}
        interim.add(StatusCode::EARLY_HINTS, HeaderMap::new());
        interim.end();
        let write = async {
            client_io.write_all(b"the next answer").await.unwrap();
            client_io.flush().await.unwrap();
            client_io.shutdown().await.unwrap();
        };
        let mut read = Vec::new();
        let ((), all) = tokio::join!(write, client.read_to_end(&mut read));
        assert!(all.is_ok() && read.ends_with(b"xthe next answer"));
    }
}
