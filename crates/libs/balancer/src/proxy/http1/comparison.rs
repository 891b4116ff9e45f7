//! Parses the same bytes with our own code and with hyper, for property tests and for the fuzzer.
//! Each check panics at any difference that this file does not list as intended.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use hyper::body::{Body as _, Frame, Incoming};
use hyper::header::CONTENT_LENGTH;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf, join, sink};

use super::reader::Reader;
use crate::limits::Limits;
use crate::request_lines::{self, RequestLines};

/// The part of a body that could be read, and whether that is the whole body.
#[derive(Debug, Default, PartialEq)]
struct Content {
    data: Vec<u8>,
    is_complete: bool,
}

/// A parsed response: its status, headers and body.
type Message = (StatusCode, HeaderMap, Content);

/// Checks that our parser and hyper read the same response from these bytes, apart from the known
/// cases in which only one of them accepts it.
///
/// # Panics
/// Panics if the two parsers differ in any other way.
pub fn compare_response(bytes: &[u8]) {
    let ours = block_on(read_ourselves(bytes));
    let hypers = block_on(read_with_hyper(bytes));
    let has = |text: &[u8]| contains_ignore_case(bytes, text);
    // hyper silently drops a header with a control character, while our parser rejects the whole
    // response on purpose.
    let has_control_character = bytes
        .iter()
        .any(|byte| byte.is_ascii_control() && !b"\t\r\n".contains(byte));
    // Our parser accepts chunked bodies in HTTP/1.0, because some old servers really send them.
    let has_coding_in_http10 = has(b"HTTP/1.0") && has(b"transfer-encoding");
    match (&ours, &hypers) {
        (Some((status, headers, body)), Some((their_status, their_headers, their_body))) => {
            assert_eq!(
                (status, fields(headers)),
                (their_status, fields(their_headers))
            );
            let common_bytes = body.data.len().min(their_body.data.len());
            let is_chunked = has(b"chunked");
            let are_both_complete = body.is_complete && their_body.is_complete;
            // Our parser and hyper accept different whitespace and line endings in a chunked body,
            // so one of them may fail earlier than the other. In that case, compare only the part
            // of the body that both have read.
            if is_chunked && !are_both_complete {
                assert_eq!(
                    body.data.get(..common_bytes),
                    their_body.data.get(..common_bytes)
                );
            } else {
                assert_eq!(body, their_body);
            }
        }
        (None, None) => {}
        (None, Some(_)) => {
            assert!(
                has_control_character || has_huge_number(bytes),
                "only hyper reads {hypers:?}"
            )
        }
        (Some(_), None) => assert!(has_coding_in_http10, "only we read {ours:?}"),
    }
}

/// Checks that `RequestLines`, which percent-encodes invalid characters in URLs, leaves request
/// bodies intact. hyper parses `bytes` once as they are and once after that encoding, and the
/// bodies from both runs are compared.
///
/// # Panics
/// Panics if a body changes or is lost.
pub fn compare_requests(bytes: &[u8]) {
    let plain_bodies = block_on(bodies_of_requests(bytes));
    for reader in [request_lines::Reader::Proxy, request_lines::Reader::Api] {
        let mut lines = RequestLines::new(reader);
        let mut encoded_bytes = Vec::new();
        // Feed the encoder in pieces, as a network would. Their size varies with the input's
        // length, so that different inputs are split at different places.
        let piece_bytes = 1 + bytes.len() % 50;
        for part in bytes.chunks(piece_bytes) {
            encoded_bytes.extend(lines.encode(part).unwrap_or_else(|| part.to_vec()));
        }
        let encoded_bodies = block_on(bodies_of_requests(&encoded_bytes));
        // The encoded input may yield more bodies, because hyper stops at the first invalid URL,
        // and the encoding may have made that URL valid.
        assert!(
            encoded_bodies.starts_with(&plain_bodies),
            "{reader:?}: {encoded_bodies:?} instead of {plain_bodies:?}"
        );
    }
}

fn contains_ignore_case(bytes: &[u8], text: &[u8]) -> bool {
    bytes
        .windows(text.len())
        .any(|part| part.eq_ignore_ascii_case(text))
}

/// Normalizes headers, so that those from our parser can be compared with those from hyper.
/// `Content-Length` is left out, because the bodies are compared anyway. Whitespace is removed,
/// because the two parsers may join folded lines differently.
fn fields(headers: &HeaderMap) -> BTreeSet<(&str, Vec<u8>)> {
    let kept = headers.iter().filter(|(name, _)| **name != CONTENT_LENGTH);
    kept.map(|(name, value)| (name.as_str(), without_whitespace(value.as_bytes())))
        .collect()
}

fn without_whitespace(value: &[u8]) -> Vec<u8> {
    value
        .iter()
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace())
        .collect()
}

/// Returns true if the bytes may contain a length beyond `i64::MAX`. Our parser rejects such a
/// length, because most clients would read it as negative.
fn has_huge_number(bytes: &[u8]) -> bool {
    const DIGITS_OF_I64_MAX: usize = 19;
    bytes
        .split(|byte| !byte.is_ascii_digit())
        .any(|digits| digits.len() >= DIGITS_OF_I64_MAX)
}

async fn read_ourselves(bytes: &[u8]) -> Option<Message> {
    let mut reader = Reader::new(bytes, &Limits::default());
    let ignore_interim_response = |_: StatusCode, _: HeaderMap| ();
    let ignore_wait = || ();
    let (head, ()) = reader
        .head(&mut Request::new(()), ignore_interim_response, ignore_wait)
        .await
        .ok()?
        .into_parts();
    Some((
        head.status,
        head.headers,
        content(|context| reader.poll_frame(context)).await,
    ))
}

async fn read_with_hyper(bytes: &[u8]) -> Option<Message> {
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    // hyper treats bytes that arrive before its request as an error, so the first read is delayed.
    let delay = PendingOnce { was_polled: false };
    let stream = TokioIo::new(join(delay.chain(bytes), sink()));
    let (mut sender, connection) = builder.handshake(stream).await.ok()?;
    let response = sender.send_request(Request::new(String::new()));
    let reading = async {
        let (head, body) = response.await.ok()?.into_parts();
        Some((head.status, head.headers, content_of(body).await))
    };
    // Without a sender, hyper's `connection` future ends after this one response.
    drop(sender);
    let (_, message) = tokio::join!(biased; connection, reading);
    message
}

/// Parses `bytes` as requests with hyper, and returns the bodies that are complete.
async fn bodies_of_requests(bytes: &[u8]) -> Vec<Vec<u8>> {
    let bodies = RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| async {
        let Content { data, is_complete } = content_of(request.into_body()).await;
        if is_complete {
            bodies.borrow_mut().push(data);
        }
        Ok::<_, Infallible>(Response::new(String::new()))
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder
        .half_close(true)
        .header_read_timeout(None)
        .max_headers(2 * bytes.len());
    // hyper returns an error at the first invalid request. Ignore the error, and return the bodies
    // of the requests before that one.
    let _ = builder
        .serve_connection(TokioIo::new(join(bytes, sink())), service)
        .await;
    bodies.take()
}

async fn content_of(mut body: Incoming) -> Content {
    content(|context| Pin::new(&mut body).poll_frame(context)).await
}

/// Reads the frames of a body from `next`, until the body ends or fails.
async fn content<E>(
    mut next: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Frame<bytes::Bytes>, E>>>,
) -> Content {
    let mut data = Vec::new();
    let is_complete = loop {
        match poll_fn(&mut next).await {
            Some(Ok(frame)) => data.extend(frame.into_data().unwrap_or_default()),
            Some(Err(_)) => break false,
            None => break true,
        }
    };
    Content { data, is_complete }
}

/// An empty stream that is not ready at its first poll.
struct PendingOnce {
    was_polled: bool,
}

impl AsyncRead for PendingOnce {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if self.was_polled {
            return Poll::Ready(Ok(()));
        }
        self.was_polled = true;
        Poll::Pending
    }
}

/// Polls a future in a busy loop. All input is in memory, so the future is never pending for long.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return output;
        }
    }
}
