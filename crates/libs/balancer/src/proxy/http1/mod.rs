//! An HTTP/1.1 connection to an instance. The client's task drives it, so a request crosses no
//! channel and needs no copy (ADR 15).
//!
//! The writer lives in a shared slot. Sending a request takes it out, and puts it back once the
//! whole request has been written or left to a batch. So an empty slot means that no other request
//! can be sent. If the instance responds before it has the whole body, a separate task finishes the
//! upload.
//!
//! Invariant: a connection is reused only if both messages are complete and no byte follows them.

pub(super) mod body_format;
#[cfg(any(test, feature = "fuzzing"))]
pub mod comparison;
mod error;
pub(super) mod fields;
pub(super) mod framing;
mod head;
pub(super) mod names;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body as _, Frame};
use hyper::{Request, Response};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::task::{JoinHandle, spawn_local};

pub use self::error::Http1Error;
use self::reader::Reader;
use self::writer::Writer;
use super::connection::{Http1Link, Interim};
use super::shared_stream::SharedStream;
use super::socket::Probe;
use super::tls::{InstanceStream, instance_probe};
use super::tunnel;
use super::upload::RequestBody;
use crate::limits::Limits;

pub struct Http1 {
    pub address: String,
    /// Monitors the socket, for example to learn that it has become too old for new requests.
    probe: Probe,
    reader: Reader<SharedStream<InstanceStream>>,
    /// The sending half of the connection, or `None` if no request can be sent now. It is gone for
    /// good after a failed write, or once a client's half-close has been passed on to the instance.
    writer: Rc<RefCell<Option<Writer>>>,
    /// Sends the rest of a request whose response has already begun.
    upload: Option<JoinHandle<Result<(), Http1Error>>>,
    /// The connection of the latest request's client, whose half-close is passed on to the
    /// instance. `None` for an HTTP/2 client, which resets its stream instead.
    client: Option<Rc<Http1Link>>,
}

impl Http1 {
    pub fn new(address: &str, stream: InstanceStream, limits: &Limits) -> Box<Http1> {
        let probe = instance_probe(&stream);
        let stream = SharedStream::new(stream);
        let writer = Rc::new(RefCell::new(Some(Writer::new(stream.clone()))));
        let address = address.to_owned();
        let reader = Reader::new(stream, limits);
        Box::new(Http1 {
            address,
            probe,
            reader,
            writer,
            upload: None,
            client: None,
        })
    }

    /// Returns true if the last request has been written in full, and the connection's sending side
    /// is still open for another one.
    pub fn can_send_next(&self) -> bool {
        self.writer.borrow().as_ref().is_some_and(Writer::is_sent)
    }

    /// True if new requests should take another connection.
    pub fn is_retired(&self) -> bool {
        self.probe.is_retired()
    }

    /// Returns false if the instance has announced that it will close the connection, or has sent
    /// more than its response.
    pub fn is_reusable(&self) -> bool {
        self.reader.is_reusable()
    }

    /// Like `is_reusable`, but also returns false if the instance has closed the connection or sent
    /// bytes since its response.
    pub fn is_open(&mut self) -> bool {
        self.reader.is_open(&mut Context::from_waker(Waker::noop()))
    }

    /// Sends a request, and waits for the head of the response. To save an allocation, the
    /// response's headers reuse the memory of the request's headers.
    ///
    /// # Errors
    /// Fails if no valid response head arrives. The request is unchanged in that case.
    pub async fn send(
        &mut self,
        request: &mut Request<RequestBody>,
        interim: &Interim<'_>,
    ) -> Result<Response<()>, Http1Error> {
        // Check with this task's own waker, which `next_wakeup` below relies on.
        let is_open = poll_fn(|context| Poll::Ready(self.reader.is_open(context))).await;
        if !is_open {
            return Err(Http1Error::NotSent);
        }
        let mut writer = self.writer.take().ok_or(Http1Error::NotSent)?;
        let body_format = writer.begin(request);
        self.client = interim.link().cloned();
        let Http1 {
            reader,
            writer: writer_slot,
            client,
            ..
        } = self;
        let on_interim = |status, headers| interim.pass_on(status, headers);
        let on_wait =
            |context: &mut Context<'_>| keep_writing(writer_slot, client.as_deref(), context);
        let has_no_body = request.body().is_end_stream();
        if has_no_body {
            // Waiting for the batch gives the instance more time to close the idle connection, so
            // only a request that can be retried takes that risk. A batch would also delay a
            // half-close that must follow the request.
            let must_close = client
                .as_deref()
                .is_some_and(Http1Link::should_forward_close);
            if request.method().is_idempotent() && !must_close {
                writer.send_in_batch().await;
                writer_slot.replace(Some(writer));
                // No response can arrive before the batch has left, so do not read yet. The check
                // above has arranged that the response wakes this task. If the batch cannot send
                // the request, the batch arranges a wakeup too.
                next_wakeup().await;
            } else if writer.flush().await.is_ok() {
                writer_slot.replace(Some(writer));
            }
            // Read the response even if the write fails, because an instance that has stopped
            // reading may still have sent an error response.
            return reader.head(request, on_interim, on_wait).await;
        }

        // The upload of the body may outlive this call, so it owns the writer, and puts it back
        // into the slot itself.
        let writer_slot = Rc::clone(writer_slot);
        let mut body = request.body().clone();
        let mut upload = Box::pin(async move {
            match writer.send_body(&mut body, body_format).await {
                Ok(()) => {
                    writer_slot.replace(Some(writer));
                }
                // The instance has stopped reading. Discard the rest of the body, because many
                // clients read the response only after they have sent everything.
                Err(Http1Error::Io(_)) => loop {
                    let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
                    let has_more = matches!(frame, Some(Ok(_)));
                    if !has_more {
                        break;
                    }
                },
                Err(error) => return Err(error),
            }
            Ok(())
        });
        // Send the body and wait for the response at the same time. Either may finish first.
        let mut reading_head = pin!(reader.head(request, on_interim, on_wait));
        tokio::select! {
            biased;
            head = &mut reading_head => {
                // The instance has responded early, so the upload continues in its own task.
                if head.is_ok() {
                    self.upload = Some(spawn_local(upload));
                }
                head
            }
            sent = &mut upload => {
                sent?;
                reading_head.await
            }
        }
    }

    /// Reads the next frame of the response's body. Fails if the client's request body has failed.
    pub fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Http1Error>>> {
        if let Some(upload) = &mut self.upload
            && let Poll::Ready(ended) = Pin::new(upload).poll(context)
        {
            self.upload = None;
            // An upload task that was aborted does not count as a failure.
            if let Ok(Err(error)) = ended {
                return Poll::Ready(Some(Err(error)));
            }
        }
        let frame = self.reader.poll_frame(context);
        if frame.is_pending() {
            keep_writing(&self.writer, self.client.as_deref(), context);
        }
        frame
    }

    /// The bytes that are left of the response's body, if that is known.
    pub fn bytes_left(&self) -> Option<u64> {
        self.reader.bytes_left()
    }

    pub fn abort_upload(&self) {
        if let Some(upload) = &self.upload {
            upload.abort();
        }
    }

    /// After `101 Switching Protocols`, copies bytes both ways until both sides have closed.
    pub async fn tunnel(&mut self, client: (impl AsyncRead + AsyncWrite, Probe)) {
        if let Some(upload) = self.upload.take() {
            // The upload's result can be ignored. If the upload has failed, `self.writer` stays
            // empty, and the function returns just below.
            let _ = upload.await;
        }
        let Some(mut writer) = self.writer.take() else {
            return;
        };
        let (unread, reading) = self.reader.rest();
        let instance = tokio::io::join(unread.chain(reading), writer.upgrade());
        tunnel::carry(client, (instance, self.probe.clone())).await;
    }
}

/// Waits until the calling task is polled again. The caller must have arranged for a wakeup.
fn next_wakeup() -> impl Future<Output = ()> {
    let mut has_waited = false;
    poll_fn(move |_| {
        if has_waited {
            return Poll::Ready(());
        }
        has_waited = true;
        Poll::Pending
    })
}

/// Does what is left to do for a request while its response is awaited: sends the bytes that a
/// batch could not send, and then forwards a client's half-close.
///
/// Dropping the `Writer` shuts the sending side down. Only the instance can decide whether a client
/// that has done so should still get a response.
fn keep_writing(
    slot: &RefCell<Option<Writer>>,
    client: Option<&Http1Link>,
    context: &mut Context<'_>,
) {
    let mut slot = slot.borrow_mut();
    let Some(writer) = &*slot else { return };
    let should_shut_down = match writer.poll_sent(context) {
        Poll::Pending => false,
        Poll::Ready(Ok(())) => client.is_some_and(Http1Link::should_forward_close),
        Poll::Ready(Err(_)) => true,
    };
    if should_shut_down {
        *slot = None;
    }
}

impl Drop for Http1 {
    /// Aborts the upload of the request if the response is incomplete. After a complete response
    /// the upload may run on, because an instance can answer before it has the whole body.
    fn drop(&mut self) {
        let is_response_complete = self.bytes_left() == Some(0);
        if !is_response_complete {
            self.abort_upload();
        }
    }
}
