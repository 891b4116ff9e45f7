//! Requests mean the same however the network splits them, and responses get a framing that their
//! client can read.

use std::task::Waker;

use futures_util::FutureExt as _;
use hyper::{HeaderMap, StatusCode};
use proptest::prelude::*;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::yield_now;

use super::input::Received;
use super::*;
use crate::limits::Limits;
use crate::proxy::batch;
use crate::proxy::head::headers::clean_request_trailers;
use crate::proxy::socket::Socket;

/// Describes the requests in `bytes`, which arrive in parts of this size.
fn read(bytes: &[u8], part_bytes: usize) -> String {
    let context = &mut Context::from_waker(Waker::noop());
    let input = SharedInput::new(&[], &Limits::default());
    let mut parts = bytes.chunks(part_bytes);
    let mut part: &[u8] = &[];
    let mut read_more = |context: &mut Context<'_>| {
        if part.is_empty() {
            part = parts.next().unwrap_or_default();
        }
        let read = input.poll_read(&mut part, context);
        matches!(read, Poll::Ready(Ok(Received::Bytes)))
    };

    let mut text = String::new();
    loop {
        let mut head = empty_head();
        let terms = match input.take_head(&mut head) {
            Ok(Some(terms)) => terms,
            Ok(None) if read_more(context) => continue,
            Ok(None) => return text,
            Err(invalid) => return text + invalid.reason.status().as_str(),
        };
        text += &format!("{} {} [", head.method, head.uri);
        let mut body = input.begin_body(terms.framing);
        while let Some(open_body) = &mut body {
            match open_body.poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => text += &data.escape_ascii().to_string(),
                    Err(frame) => text += &format!("{:?}", frame.into_trailers().unwrap()),
                },
                Poll::Ready(Some(Err(error))) => return format!("{text}{error:?}"),
                Poll::Ready(None) => body = None,
                Poll::Pending => _ = read_more(context),
            }
        }
        text += "] ";
        if !terms.recipient.keeps_alive {
            return text + "closed";
        }
    }
}

/// `|` ends a line.
const REQUESTS: &[(&str, &str)] = &[
    ("GET /a HTTP/1.1||GET /b HTTP/1.1||", "GET /a [] GET /b [] "),
    ("||\nGET /a HTTP/1.1\nA: b\n\n|", "GET /a [] "),
    ("GET /a HTTP/1.1|A: b|", ""),
    ("GET /?\"<é> HTTP/1.1||", "GET /?%22%3C%C3%A9%3E [] "),
    ("GET / HTTP/1.0||", "GET / [] closed"),
    ("GET / HTTP/1.0|Connection: Keep-Alive||", "GET / [] "),
    (
        "GET / HTTP/1.1|Connection: a, close|Connection: keep-alive||",
        "GET / [] closed",
    ),
    (
        "PUT / HTTP/1.1|Content-Length: 2|Content-Length: 02||ab|GET / HTTP/1.1||",
        "PUT / [ab] GET / [] ",
    ),
    (
        "PUT / HTTP/1.1|Content-Length: 3||ab",
        "PUT / [abIncomplete",
    ),
    (
        "PUT / HTTP/1.1|Content-Length: 1|Content-Length: 2||",
        "400",
    ),
    ("PUT / HTTP/1.1|Content-Length: 1, 1||", "400"),
    ("PUT / HTTP/1.1|Content-Length: +1||", "400"),
    ("PUT / HTTP/1.1|Content-Length : 1||", "400"),
    ("PUT / HTTP/1.1|A: b| Content-Length: 1||", "400"),
    ("PUT / HTTP/1.0|Transfer-Encoding: chunked||", "400"),
    ("PUT / HTTP/1.1|Transfer-Encoding: chunked, gzip||", "400"),
    (
        "PUT / HTTP/1.1|Transfer-Encoding: chunked|Transfer-Encoding:||",
        "400",
    ),
    (
        "PUT / HTTP/1.1|Transfer-Encoding: Chunked||1;x|a|1|b|0|C: d||GET / HTTP/1.1||",
        "PUT / [ab{\"c\": \"d\"}] GET / [] ",
    ),
    (
        "PUT / HTTP/1.1|Content-Length: 1|Transfer-Encoding: chunked||1|a|0||GET / HTTP/1.1||",
        "PUT / [a] closed",
    ),
    (
        "PUT / HTTP/1.1|Transfer-Encoding: chunked|Content-Length: x||1|a|0||GET / HTTP/1.1||",
        "PUT / [a] closed",
    ),
    (
        "PUT / HTTP/1.1|Transfer-Encoding: chunked||1|ab|0||",
        "PUT / [aInvalid",
    ),
    (
        "PUT / HTTP/1.1|Transfer-Encoding: chunked||1\na|0||",
        "PUT / [Invalid",
    ),
    (
        "PUT / HTTP/1.1|Transfer-Encoding: chunked||0|\nGET / HTTP/1.1||",
        "PUT / [Invalid",
    ),
    ("GET / HTTP/1.2||", "400"),
    ("\x16\x03\x01", "400"),
];

fn bytes_of(case: &str) -> Vec<u8> {
    case.replace('|', "\r\n").into_bytes()
}

#[test]
fn a_request_ends_where_its_head_says() {
    for (case, expected) in REQUESTS {
        let bytes = bytes_of(case);
        for part_bytes in 1..=bytes.len() {
            assert_eq!(read(&bytes, part_bytes), *expected, "{case}, {part_bytes}");
        }
    }
}

#[test]
fn heads_chunk_extensions_and_trailers_have_a_limit() {
    let endless = "a".repeat(70_000);
    let chunked = "PUT / HTTP/1.1|Transfer-Encoding: chunked||";
    for (case, expected) in [
        (format!("GET /{endless}"), "431"),
        (format!("GET / HTTP/1.1|A: {endless}||"), "431"),
        (format!("GET / HTTP/1.1|{}|", "A: b|".repeat(101)), "431"),
        (format!("GET /{} HTTP/1.1||", "<".repeat(22_000)), "414"),
        (format!("{chunked}1;{endless}"), "PUT / [Invalid"),
        (format!("{chunked}0|A: {endless}"), "PUT / [Invalid"),
    ] {
        assert_eq!(read(&bytes_of(&case), 9000), expected);
    }
}

#[test]
fn no_request_follows_a_body_that_was_dropped_before_its_end() {
    let request = bytes_of("PUT / HTTP/1.1|Content-Length: 18||GET / HTTP/1.1||");
    let input = SharedInput::new(&request, &Limits::default());
    let terms = input.take_head(&mut empty_head()).unwrap().unwrap();
    drop(input.begin_body(terms.framing));
    assert!(input.has_lost_track() && !input.has_next_request_begun());
}

#[test]
fn a_raised_limit_for_headers_also_applies_to_trailers() {
    let fields = "A: b|".repeat(150);
    let request = bytes_of(&format!(
        "PUT / HTTP/1.1|Transfer-Encoding: chunked||0|{fields}|"
    ));
    for (max_headers, is_accepted) in [(100, false), (150, true)] {
        let limits = Limits {
            max_headers,
            ..Limits::default()
        };
        let input = SharedInput::new(&request, &limits);
        let terms = input.take_head(&mut empty_head()).unwrap().unwrap();
        let mut body = input.begin_body(terms.framing).unwrap();
        let frame = body.poll_frame(&Context::from_waker(Waker::noop()));
        assert_eq!(matches!(frame, Poll::Ready(Some(Ok(_)))), is_accepted);
    }
}

#[test]
fn forwarding_fields_are_removed_only_from_the_trailers_of_requests() {
    let trailers = header_map(&["x-forwarded-for: a", "set-cookie: b", "te: c"]);
    assert!(clean_request_trailers(trailers.clone()).is_empty());
    let kept = header_map(&["x-forwarded-for: a"]);
    assert_eq!(clean_response_trailers(trailers), kept);
}

#[tokio::test(flavor = "local")]
async fn a_response_that_its_batch_cannot_send_still_counts_as_being_delivered() {
    spawn_local(batch::send_batches());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let _client_that_never_reads = TcpStream::connect(address).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    let limits = Limits::default();
    let socket = Socket::new(stream, limits.dead_peer_timeout, None);
    let link = Rc::<Http1Link>::default();
    let input = SharedInput::new(b"GET /incomplete", &limits);
    let mut transport = Transport::new(ClientStream::Left(socket), link.clone(), input, &limits);

    // Send short responses until the socket has no room for the end of one.
    while transport.output().is_empty() {
        assert!(!link.is_delivering.get());
        transport.output().resize(4000, b'a');
        transport.end_response().await.unwrap();
        // The batch's task is ready to run, so it runs before this one continues.
        yield_now().await;
        // Waiting for the next head updates the flag. The incomplete request keeps it waiting.
        let mut head = empty_head();
        assert!(
            transport
                .next_head(&mut head, || true)
                .now_or_never()
                .is_none()
        );
    }
    assert!(link.is_delivering.get());
}

proptest! {
    #[test]
    fn damaged_requests_are_read_the_same_in_any_parts(
        (case, _) in proptest::sample::select(REQUESTS),
        damage: [(proptest::sample::Index, u8); 2],
        part_bytes in 1..20_usize,
    ) {
        let mut bytes = bytes_of(case);
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        prop_assert_eq!(read(&bytes, part_bytes), read(&bytes, 1000));
    }
}

/// Encodes the response to `request`, with the body `ab` and two trailers. `headers` are lines of
/// the form `name: value`.
fn respond(request: &str, status: u16, headers: &[&str], length: Option<u64>) -> String {
    let request = bytes_of(&format!("{request}||")).into();
    let parsed = head::parse(request, &mut empty_head(), 10);
    let recipient = parsed.unwrap().unwrap().recipient;
    let (mut head, ()) = Response::new(()).into_parts();
    head.status = StatusCode::from_u16(status).unwrap();
    head.headers = header_map(&[&["date: now"], headers].concat());

    let mut output = Vec::new();
    let (mut format, after_response) = response::put_head(&head, length, recipient, &mut output);
    if !format.is_complete() {
        let suffix = format.begin_data(2, &mut output).unwrap();
        output.extend([b"ab", suffix].concat());
    }
    let trailers = header_map(&["a: 1", "b: 2"]);
    format.put_end(Some(trailers), &mut output).unwrap();
    let text = String::from_utf8(output).unwrap().replace("\r\n", "|");
    format!("{} {after_response:?}", text.replace("date: now|", ""))
}

fn header_map(lines: &[&str]) -> HeaderMap {
    let fields = lines.iter().map(|line| line.split_once(": ").unwrap());
    fields
        .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
        .collect()
}

#[test]
fn the_body_decides_the_framing_whatever_the_headers_claim() {
    let claims = ["content-length: 7", "transfer-encoding: gzip"];
    assert_eq!(
        respond("GET / HTTP/1.1", 200, &claims, Some(2)),
        "HTTP/1.1 200 OK|content-length: 2||ab NextRequest"
    );
    assert_eq!(
        respond("GET / HTTP/1.1", 200, &claims, None),
        "HTTP/1.1 200 OK|transfer-encoding: chunked||2|ab|0|| NextRequest"
    );
}

#[test]
fn some_responses_never_have_a_body() {
    let length = ["content-length: 7"];
    assert_eq!(
        respond("HEAD / HTTP/1.1", 200, &length, Some(0)),
        "HTTP/1.1 200 OK|content-length: 7|| NextRequest"
    );
    assert_eq!(
        respond("HEAD / HTTP/1.1", 404, &[], Some(2)),
        "HTTP/1.1 404 Not Found|content-length: 2|| NextRequest"
    );
    assert_eq!(
        respond("HEAD / HTTP/1.0|Connection: keep-alive", 200, &[], None),
        "HTTP/1.0 200 OK|connection: keep-alive|| NextRequest"
    );
    assert_eq!(
        respond("GET / HTTP/1.1", 304, &length, Some(2)),
        "HTTP/1.1 304 Not Modified|| NextRequest"
    );
    assert_eq!(
        respond("GET / HTTP/1.1|Connection: close", 101, &[], Some(0)),
        "HTTP/1.1 101 Switching Protocols|| SwitchProtocols"
    );
}

#[test]
fn a_response_says_whether_its_connection_stays_open() {
    let old_client = "GET / HTTP/1.0|Connection: keep-alive";
    assert_eq!(
        respond(old_client, 200, &[], Some(2)),
        "HTTP/1.0 200 OK|content-length: 2|connection: keep-alive||ab NextRequest"
    );
    assert_eq!(
        respond(old_client, 200, &["trailer: a"], None),
        "HTTP/1.0 200 OK|connection: close||ab Close"
    );
    assert_eq!(
        respond("GET / HTTP/1.1", 204, &["connection: Close"], Some(0)),
        "HTTP/1.1 204 No Content|connection: Close|| Close"
    );
}

#[test]
fn only_announced_trailers_reach_a_client_that_accepts_them() {
    let announced = ["trailer: a"];
    let accepted = respond("GET / HTTP/1.1|TE: trailers", 200, &announced, None);
    assert!(
        accepted.ends_with("|2|ab|0|a: 1|| NextRequest"),
        "{accepted}"
    );
    let unwanted = respond("GET / HTTP/1.1", 200, &announced, None);
    assert!(unwanted.ends_with("|2|ab|0|| NextRequest"), "{unwanted}");
}

#[test]
fn a_body_of_the_wrong_length_is_an_error() {
    let output = &mut Vec::new();
    assert!(BodyFormat::Length(1).begin_data(2, output).is_err());
    assert!(BodyFormat::Length(1).put_end(None, output).is_err());
}
