//! Sends a body on an HTTP/2 stream, as fast as the receiver accepts it.
//!
//! Invariant: an incomplete body ends with a reset, so that it never looks complete.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use h2::{Reason, SendStream};
use hyper::HeaderMap;
use hyper::body::{Body, Frame};
use hyper::header::CONTENT_LENGTH;
use tokio::task::yield_now;

use super::{Peer, list_bytes};
use crate::proxy::head::headers::prepare_for_http2;
use crate::proxy::instance::errors::BoxError;

/// Sends a whole body on an HTTP/2 stream.
///
/// `on_pause` lets the caller limit how long the receiver may stall. Whenever flow control blocks
/// the stream, this function calls `on_pause` to get a future, such as a timer. If that future
/// completes before the stream is unblocked, the stream is reset.
pub async fn send_body<B, F>(
    stream: &mut SendStream<Bytes>,
    peer: &Peer,
    body: &mut B,
    on_pause: impl Fn() -> F,
) where
    B: Body<Data = Bytes, Error = BoxError> + Unpin,
    F: Future<Output = ()>,
{
    if let Err(error) = send_frames(stream, peer, body, on_pause).await {
        let reset = error
            .downcast_ref::<h2::Error>()
            .filter(|cause| cause.is_reset());
        // `NO_ERROR` would tell the receiver that the body is complete, and `REFUSED_STREAM` that
        // the request was never processed, so these two reasons are not passed on.
        let reason = reset
            .and_then(h2::Error::reason)
            .filter(|reason| ![Reason::NO_ERROR, Reason::REFUSED_STREAM].contains(reason));
        stream.send_reset(reason.unwrap_or(Reason::INTERNAL_ERROR));
    }
}

/// What happens next while a body is being sent.
enum BodyEvent {
    /// The body has produced data, trailers or an error.
    Frame(Result<Frame<Bytes>, BoxError>),
    /// The body has no more frames.
    End,
    /// The receiver has reset the stream.
    Reset,
}

/// Sends the data and the trailers of a body. A reset by the receiver does not count as an error.
async fn send_frames<B, F>(
    stream: &mut SendStream<Bytes>,
    peer: &Peer,
    body: &mut B,
    on_pause: impl Fn() -> F,
) -> Result<(), BoxError>
where
    B: Body<Data = Bytes, Error = BoxError> + Unpin,
    F: Future<Output = ()>,
{
    let mut frame_count = 0_u32;
    loop {
        frame_count = frame_count.wrapping_add(1);
        if frame_count.is_multiple_of(FRAMES_PER_TURN) {
            yield_now().await;
        }
        let next_event = poll_fn(|context| {
            if stream.poll_reset(context).is_ready() {
                return Poll::Ready(BodyEvent::Reset);
            }
            let polled = Pin::new(&mut *body).poll_frame(context);
            polled.map(|frame| frame.map_or(BodyEvent::End, BodyEvent::Frame))
        });
        let frame = match next_event.await {
            BodyEvent::Frame(frame) => frame?,
            BodyEvent::End => {
                let is_last = true;
                return Ok(stream.send_data(Bytes::new(), is_last)?);
            }
            BodyEvent::Reset => return Ok(()),
        };
        let mut data = match frame.into_data() {
            Ok(data) => data,
            Err(trailers_frame) => {
                let trailers = trailers_frame.into_trailers().unwrap_or_default();
                return send_trailers(stream, peer, trailers);
            }
        };
        // Send the data in parts, as flow control allows.
        while !data.is_empty() {
            tokio::select! {
                biased;
                is_open = wait_for_capacity(stream, peer, data.len()) => {
                    if !is_open {
                        return Ok(());
                    }
                }
                () = on_pause() => return Err("the reader has paused for too long".into()),
            }
            let part = data.split_to(data.len().min(stream.capacity()));
            let is_last = data.is_empty() && body.is_end_stream();
            stream.send_data(part, is_last)?;
            if is_last {
                return Ok(());
            }
        }
    }
}

/// Sends the trailers, which end the stream.
fn send_trailers(
    stream: &mut SendStream<Bytes>,
    peer: &Peer,
    mut trailers: HeaderMap,
) -> Result<(), BoxError> {
    trailers.remove(CONTENT_LENGTH);
    prepare_for_http2(&mut trailers);
    if !peer.accepts(list_bytes(&trailers)) {
        return Err("the trailers are longer than their reader accepts".into());
    }
    Ok(stream.send_trailers(trailers)?)
}

/// Waits until at least some of `bytes` can be sent. Returns false if the receiver has closed the
/// stream.
async fn wait_for_capacity(stream: &mut SendStream<Bytes>, peer: &Peer, bytes: usize) -> bool {
    tokio::select! {
        biased;
        () = peer.writable() => {}
        _ = poll_fn(|context| stream.poll_reset(context)) => return false,
    }
    stream.reserve_capacity(bytes);
    if stream.capacity() > 0 {
        return true;
    }
    let granted = poll_fn(|context| stream.poll_capacity(context)).await;
    matches!(granted, Some(Ok(_)))
}

/// A stream yields after this many frames, so that the connection's task can write them and notice
/// whether the socket is blocked.
const FRAMES_PER_TURN: u32 = 64;
