//! Writes HTTP/1.1 requests to an instance. The bytes collect in a buffer, which is sent when it is
//! large enough, or when the next part of the body has not arrived yet.
//!
//! Invariant: only this file determines a body's framing, whatever the request's headers claim.
//! Source: RFC 9112, sections 3, 6 and 7.1.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::Body as _;
use hyper::{Method, Request, header};
use tokio::io::AsyncWriteExt as _;

use super::body_format::{BodyFormat, WrongLength};
use super::error::Http1Error;
use super::fields::{put_field, put_length};
use crate::proxy::shared_stream::{SharedStream, WRITE_BYTES_MIN};
use crate::proxy::tls::{InstanceStream, shut_down_without_waiting};
use crate::proxy::upload::RequestBody;

pub struct Writer {
    stream: SharedStream<InstanceStream>,
    is_upgraded: bool,
}

impl Writer {
    pub fn new(stream: SharedStream<InstanceStream>) -> Writer {
        Writer {
            stream,
            is_upgraded: false,
        }
    }

    /// Hands the stream to an upgraded protocol, which becomes responsible for shutting it down.
    pub fn upgrade(&mut self) -> &mut SharedStream<InstanceStream> {
        self.is_upgraded = true;
        &mut self.stream
    }

    /// Puts the head of a request in the buffer.
    pub fn begin(&mut self, request: &Request<RequestBody>) -> BodyFormat {
        let output = &mut *self.stream.output();
        let method = request.method().as_str();
        let uri = request.uri();
        output.extend_from_slice(method.as_bytes());
        output.extend_from_slice(b" ");
        output.extend_from_slice(uri.path().as_bytes());
        if let Some(query) = uri.query() {
            output.extend_from_slice(b"?");
            output.extend_from_slice(query.as_bytes());
        }
        output.extend_from_slice(b" HTTP/1.1\r\n");
        // Some servers require a `Content-Length` for these methods, even if there is no body.
        let mut needs_length = matches!(
            *request.method(),
            Method::POST | Method::PUT | Method::PATCH
        );
        for (name, value) in request.headers() {
            if name == header::CONTENT_LENGTH || name == header::TRANSFER_ENCODING {
                needs_length = true;
            } else {
                put_field(name, value.as_bytes(), output);
            }
        }
        let Some(length) = request.body().size_hint().exact() else {
            output.extend_from_slice(b"transfer-encoding: chunked\r\n\r\n");
            return BodyFormat::chunked_with_trailers(request.headers());
        };
        if length > 0 || needs_length {
            put_length(length, output);
        }
        output.extend_from_slice(b"\r\n");
        BodyFormat::Length(length)
    }

    /// Sends the buffered request head to the instance, and then the body as it arrives from the
    /// client.
    ///
    /// # Errors
    /// Fails if the client's body is broken, or the instance stops reading.
    pub async fn send_body(
        &mut self,
        body: &mut RequestBody,
        mut format: BodyFormat,
    ) -> Result<(), Http1Error> {
        let mut received_trailers = None;
        while !format.is_complete() {
            if self.stream.output().len() >= WRITE_BYTES_MIN {
                self.flush().await?;
            }
            let mut poll_frame =
                |context: &mut Context<'_>| Pin::new(&mut *body).poll_frame(context);
            // Poll the body once without waiting, so that frames that are ready go out in one
            // write. If none is ready, flush before waiting, so that the instance gets the data so
            // far.
            let polled_once = poll_fn(|context| Poll::Ready(poll_frame(context))).await;
            let frame = match polled_once {
                Poll::Ready(frame) => frame,
                Poll::Pending => {
                    self.flush().await?;
                    poll_fn(poll_frame).await
                }
            };
            let Some(frame) = frame else { break };
            match frame.map_err(|_| Http1Error::RequestBody)?.into_data() {
                Ok(data) => self.put_data(&data, &mut format)?,
                // `into_data` hands the frame back if it holds trailers instead of data.
                Err(frame) => received_trailers = frame.into_trailers().ok(),
            }
        }
        format.put_end(received_trailers, &mut self.stream.output())?;
        self.flush().await?;
        Ok(())
    }

    /// Sends the buffered bytes to the instance.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.flush().await
    }

    /// Leaves the buffered bytes to this thread's next batch of writes. Whenever the calling task
    /// waits afterwards, it must call `poll_sent`.
    pub async fn send_in_batch(&self) {
        self.stream.send_in_batch().await;
    }

    /// Sends what a batch could not send. A batch that succeeds does not wake the task.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_sent(context)
    }

    pub fn is_sent(&self) -> bool {
        self.stream.is_sent()
    }

    fn put_data(&self, data: &[u8], format: &mut BodyFormat) -> Result<(), WrongLength> {
        let output = &mut *self.stream.output();
        let suffix = format.begin_data(data.len(), output)?;
        output.extend_from_slice(data);
        output.extend_from_slice(suffix);
        Ok(())
    }
}

impl From<WrongLength> for Http1Error {
    fn from(_: WrongLength) -> Http1Error {
        Http1Error::RequestBody
    }
}

impl Drop for Writer {
    /// Discards unsent bytes, and shuts the stream down.
    fn drop(&mut self) {
        if !self.is_upgraded {
            self.stream.output().clear();
            shut_down_without_waiting(&mut self.stream);
        }
    }
}
