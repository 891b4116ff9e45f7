//! Sends a body on a stream, as fast as the reader takes it.
//!
//! Invariant: a body that is incomplete ends with a reset, so that it never looks whole.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use h2::{Reason, SendStream};
use hyper::body::Body;
use hyper::header::CONTENT_LENGTH;
use tokio::task::yield_now;

use super::{Peer, list_bytes};
use crate::proxy::head::headers::prepare_for_http2;
use crate::proxy::instance::errors::BoxError;

/// `on_pause` runs whenever the reader has no room. If it completes, the stream is given up.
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
        let cause = error
            .downcast_ref::<h2::Error>()
            .filter(|cause| cause.is_reset());
        // With these two, the reader would take the body for complete, or the request for unseen.
        let is_clear =
            |reason: &Reason| ![Reason::NO_ERROR, Reason::REFUSED_STREAM].contains(reason);
        let reason = cause.and_then(h2::Error::reason).filter(is_clear);
        stream.send_reset(reason.unwrap_or(Reason::INTERNAL_ERROR));
    }
}

/// It is no error if the reader ends the stream.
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
    let mut frames = 0_u32;
    loop {
        frames = frames.wrapping_add(1);
        if frames.is_multiple_of(FRAMES_PER_TURN) {
            yield_now().await;
        }
        let next = poll_fn(|context| match stream.poll_reset(context) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending => Pin::new(&mut *body).poll_frame(context).map(Some),
        });
        let mut data = match next.await {
            None => return Ok(()),
            Some(None) => return Ok(stream.send_data(Bytes::new(), true)?),
            Some(Some(frame)) => match frame?.into_data() {
                Ok(data) => data,
                Err(last) => {
                    let mut trailers = last.into_trailers().unwrap_or_default();
                    trailers.remove(CONTENT_LENGTH);
                    prepare_for_http2(&mut trailers);
                    if !peer.accepts(list_bytes(&trailers)) {
                        return Err("the trailers are longer than their reader accepts".into());
                    }
                    return Ok(stream.send_trailers(trailers)?);
                }
            },
        };
        while !data.is_empty() {
            tokio::select! {
                biased;
                has_room = room(stream, peer, data.len()) => if !has_room { return Ok(()) },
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

/// Waits until some of these bytes can be sent. False if the reader ends the stream.
async fn room(stream: &mut SendStream<Bytes>, peer: &Peer, bytes: usize) -> bool {
    tokio::select! {
        biased;
        () = peer.writable() => {}
        _ = poll_fn(|context| stream.poll_reset(context)) => return false,
    }
    stream.reserve_capacity(bytes);
    stream.capacity() > 0 || matches!(poll_fn(|it| stream.poll_capacity(it)).await, Some(Ok(_)))
}

/// After so many, the connection gets a turn, and finds out whether its socket takes them.
const FRAMES_PER_TURN: u32 = 64;
