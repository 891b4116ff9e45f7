//! Parses the same bytes with our own code and with hyper, for property tests and for the fuzzer.
//! Each check panics at any difference that this file does not list as intended.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use hyper::body::{Body as _, Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf, join, sink};

use super::reader::Reader;
use crate::limits::Limits;
use crate::proxy::connection::http1::input::{Received, SharedInput};
use crate::proxy::head::prepare::empty_head;
use crate::request_lines::{self, RequestLines};

/// The part of a body that could be read, and whether that is the whole body.
#[derive(Debug, Default, PartialEq)]
struct Content {
    data: Vec<u8>,
    is_complete: bool,
}

/// A parsed response: its status, headers and body.
type Message = (StatusCode, HeaderMap, Content);

/// A parsed request whose body is complete.
#[derive(Debug)]
struct WholeRequest {
    head: Parts,
    body: Vec<u8>,
}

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
    // hyper ignores a list of codings with a byte that is not ASCII, while our parser reads its
    // last item. The proxy then refuses the response because of the unknown coding.
    let has_unreadable_coding = |headers: &HeaderMap| {
        let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
        codings.any(|coding| coding.to_str().is_err())
    };
    match (&ours, &hypers) {
        (Some((_, headers, _)), _) if has_unreadable_coding(headers) => {}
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

/// Checks that our parser and hyper read the same requests from these bytes, and that
/// `RequestLines` finds the same bodies in them.
///
/// # Panics
/// Panics at any difference that is not intended.
pub fn compare_requests(bytes: &[u8]) {
    check_request_lines(bytes);

    let ours = block_on(read_requests_ourselves(bytes));
    let hypers = block_on(read_requests_with_hyper(bytes));
    // hyper rejects some of the characters that our parser percent-encodes in a request line.
    let has_encoded_character = bytes
        .iter()
        .any(|byte| !byte.is_ascii() || b"\"<>`".contains(byte));
    for (our, their) in ours.iter().zip(&hypers) {
        assert_eq!(our.body, their.body);
        assert_eq!(our.head.headers, their.head.headers);
        assert_eq!(our.head.version, their.head.version);
        if !has_encoded_character {
            assert_eq!(our.head.method, their.head.method);
            assert_eq!(our.head.uri, their.head.uri);
        }
    }
    assert!(
        ours.len() <= hypers.len() || has_encoded_character,
        "only we read the last of {ours:?}"
    );
    // hyper overlooks `close` in a `Connection` header with a byte that is not ASCII.
    let may_close_unnoticed = !bytes.is_ascii() && contains_ignore_case(bytes, b"close");
    assert!(
        hypers.len() <= ours.len() || may_close_unnoticed || has_huge_number(bytes),
        "only hyper reads the last of {hypers:?}"
    );
}

/// Checks that `RequestLines`, which percent-encodes invalid characters in URLs, leaves request
/// bodies intact. hyper parses `bytes` once as they are and once after that encoding, and the
/// bodies from both runs are compared.
fn check_request_lines(bytes: &[u8]) {
    let bodies_in = |bytes: &[u8]| -> Vec<Vec<u8>> {
        let requests = block_on(read_requests_with_hyper(bytes));
        requests.into_iter().map(|request| request.body).collect()
    };
    let plain_bodies = bodies_in(bytes);
    for reader in [request_lines::Reader::Proxy, request_lines::Reader::Api] {
        let mut lines = RequestLines::new(reader);
        let mut encoded_bytes = Vec::new();
        // Feed the encoder in pieces, as a network would. Their size varies with the input's
        // length, so that different inputs are split at different places.
        let piece_bytes = 1 + bytes.len() % 50;
        for part in bytes.chunks(piece_bytes) {
            encoded_bytes.extend(lines.encode(part).unwrap_or_else(|| part.to_vec()));
        }
        let encoded_bodies = bodies_in(&encoded_bytes);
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
    let ignore_wait = |_: &mut Context<'_>| ();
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

/// Parses `bytes` as the proxy does, up to the first request that is invalid or the last one.
async fn read_requests_ourselves(mut bytes: &[u8]) -> Vec<WholeRequest> {
    let input = SharedInput::new(&[], &Limits::default());
    while let Ok(Received::Bytes) = poll_fn(|context| input.poll_read(&mut bytes, context)).await {}

    let mut requests = Vec::new();
    loop {
        let mut head = empty_head();
        let Ok(Some(terms)) = input.take_head(&mut head) else {
            break;
        };
        let mut data = Vec::new();
        if let Some(mut body) = input.begin_body(terms.framing) {
            let received = content(|context| body.poll_frame(context)).await;
            if !received.is_complete {
                break;
            }
            data = received.data;
        }
        requests.push(WholeRequest { head, body: data });
        if !terms.recipient.keeps_alive {
            break;
        }
    }
    requests
}

/// Parses `bytes` with hyper, and returns the requests that are complete.
async fn read_requests_with_hyper(bytes: &[u8]) -> Vec<WholeRequest> {
    let requests = RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let Content { data, is_complete } = content_of(body).await;
        if is_complete {
            requests
                .borrow_mut()
                .push(WholeRequest { head, body: data });
        }
        // After a successful `CONNECT`, hyper would read no more requests.
        let mut response = Response::new(String::new());
        *response.status_mut() = StatusCode::BAD_REQUEST;
        Ok::<_, Infallible>(response)
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.half_close(true).header_read_timeout(None);
    // hyper returns an error at the first invalid request. Ignore the error, and return the
    // requests before that one.
    let _ = builder
        .serve_connection(TokioIo::new(join(bytes, sink())), service)
        .await;
    requests.take()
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
