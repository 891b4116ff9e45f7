//! Responses mean the same however the network splits them.

use std::future::poll_fn;

use futures_util::FutureExt as _;
use proptest::prelude::*;
use tokio::io::AsyncWriteExt as _;

use super::*;

/// The status, the body, the trailers, and whether the connection can be reused.
async fn describe(
    method: &str,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<String, Http1Error> {
    let mut request = Request::builder().method(method).body(()).unwrap();
    let mut text = format!(
        "{} ",
        reader
            .head(&mut request, |_, _| (), |_| ())
            .await?
            .status()
            .as_str()
    );
    while let Some(frame) = poll_fn(|context| reader.poll_frame(context)).await {
        match frame?.into_data() {
            Ok(data) => text += &data.escape_ascii().to_string(),
            Err(frame) => text += &format!("{:?}", frame.into_trailers().unwrap()),
        }
    }
    tokio::task::yield_now().await;
    let is_open = reader.is_open(&mut Context::from_waker(Waker::noop()));
    Ok(text + if is_open { " kept" } else { " closed" })
}

/// The instance sends parts of this size, and closes the connection once the reader is stuck.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn read(method: &str, response: &[u8], part_bytes: usize) -> String {
    let (mut instance, stream) = tokio::io::duplex(part_bytes);
    let response = response.to_vec();
    let send = async move {
        let _ = instance.write_all(&response).await;
        let _ = tokio::time::timeout(std::time::Duration::from_secs(1), instance.read_u8()).await;
    };
    tokio::spawn(send.boxed());
    describe(method, &mut Reader::new(stream, &Limits::default()))
        .await
        .unwrap_or_else(|error| error.to_string())
}

const LENGTH: &str = "its response has an invalid Content-Length";
const CHUNK: &str = "its response has an invalid chunk";
const CLOSED: &str = "connection closed before message completed";

/// `|` ends a line.
const CASES: &[(&str, &str)] = &[
    ("1.1 200 OK|Content-Length: 2||ab", "200 ab kept"),
    (
        "1.1 200\ncontent-length : 2, 2\nbroken\n\nab",
        "200 ab kept",
    ),
    ("1.1 200 OK|Content-Length: 2||abc", "200 ab closed"),
    (
        "1.1 200 OK|Content-Length: 2|Connection: a, Close||ab",
        "200 ab closed",
    ),
    ("1.1 200 OK|Content-Length: 3||ab", CLOSED),
    ("1.1 200 OK|Content-Length: 2|Content-Length: 1||ab", LENGTH),
    ("1.1 200 OK|Content-Length: +2||ab", LENGTH),
    ("1.1 200 OK|Content-Length:||", LENGTH),
    ("1.1 200 OK|Content-Length: 18446744073709551615||", LENGTH),
    (
        "1.1 200 OK|Transfer-Encoding: chunked||000000000000000000001|a|0||",
        "200 a kept",
    ),
    ("1.1 200 OK|Content-Length:|\t2||ab", "200 ab kept"),
    (
        "1.1 200 OK|Content-Length: 2\x01||ab",
        "its response has a control character in its head",
    ),
    ("1.1 200 OK||ab", "200 ab closed"),
    ("1.1 200 OK|", CLOSED),
    ("1.1 304 Same|Content-Length: 2||", "304  kept"),
    (
        "1.1 100 Go||HTTP/1.1 103 Hint|A: b||HTTP/1.1 204 None||",
        "204  kept",
    ),
    (
        "1.0 200 OK|Transfer-Encoding: chunked||1|a|0||",
        "200 a closed",
    ),
    (
        "1.1 200 OK|Transfer-Encoding: identity|Content-Length: 1||ab",
        "200 ab closed",
    ),
    (
        "1.1 200 OK|Content-Length: 1|Transfer-Encoding: Chunked||01;x=y|a|1 |b|0||",
        "200 ab kept",
    ),
    (
        "1.1 200 OK|Transfer-Encoding: chunked||1|a|0|B: c||",
        "200 a{\"b\": \"c\"} kept",
    ),
    ("1.1 200 OK|Transfer-Encoding: chunked||1|a|0|", CLOSED),
    ("1.1 200 OK|Transfer-Encoding: chunked||1|ab|0||", CHUNK),
    ("1.1 200 OK|Transfer-Encoding: chunked||||", CHUNK),
    ("1.1 200 OK|Transfer-Encoding: chunked||1;\nb|a|0||", CHUNK),
    (
        "1.1 200 OK|Transfer-Encoding: chunked||10000000000000000||",
        CHUNK,
    ),
];

fn bytes_of(case: &str) -> Vec<u8> {
    format!("HTTP/{case}").replace('|', "\r\n").into_bytes()
}

#[test]
fn a_response_ends_where_its_head_says() {
    for (case, expected) in CASES {
        let response = bytes_of(case);
        for part_bytes in 1..=response.len() {
            assert_eq!(
                read("GET", &response, part_bytes),
                *expected,
                "{case}, {part_bytes}"
            );
        }
    }
    let head = bytes_of("1.1 200 OK|Content-Length: 2||");
    assert_eq!(read("HEAD", &head, 100), "200  kept");
}

#[test]
fn headers_extensions_and_trailers_have_a_limit() {
    for start in ["A: ", "|1;", "|0|A: "] {
        let case = format!(
            "1.1 200 OK|Transfer-Encoding: chunked|{start}{}",
            "a".repeat(70_000)
        );
        assert!(
            read("GET", &bytes_of(&case), 9000).ends_with("max_header_bytes allows"),
            "{start}"
        );
    }
}

proptest! {
    #[test]
    fn a_damaged_response_is_read_the_same_in_any_parts(
        (case, _) in proptest::sample::select(CASES),
        damage: [(proptest::sample::Index, u8); 2],
        part_bytes in 1..20_usize,
    ) {
        let mut response = bytes_of(case);
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut response) = *byte);
        prop_assert_eq!(read("GET", &response, part_bytes), read("GET", &response, 1000));
    }

    #[test]
    fn a_damaged_response_is_read_as_hyper_reads_it(
        (case, _) in proptest::sample::select(CASES),
        damage: [(proptest::sample::Index, u8); 2],
    ) {
        let mut response = bytes_of(case);
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut response) = *byte);
        comparison::compare_response(&response);
    }

    #[test]
    fn a_damaged_request_is_read_as_hyper_reads_it(damage: [(proptest::sample::Index, u8); 2]) {
        let requests = "PUT /a HTTP/1.1|Content-Length: 3||abc\
            PUT /c HTTP/1.1|Expect: 100-continue|Transfer-Encoding: chunked||2;d|ab|0|E: f||\
            GET /f HTTP/1.1||";
        let mut requests = requests.replace('|', "\r\n").into_bytes();
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut requests) = *byte);
        comparison::compare_requests(&requests);
    }

    #[test]
    fn a_damaged_request_keeps_its_body(damage: [(proptest::sample::Index, u8); 2]) {
        let requests = "PUT /a HTTP/1.1|Content-Length: 3||\"b\"\
            PUT /c HTTP/1.1|Expect: 100-continue|Transfer-Encoding: chunked||2;d|\"<|0|E: <||\
            GET /f HTTP/1.1||";
        let mut requests = requests.replace('|', "\r\n").into_bytes();
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut requests) = *byte);
        comparison::compare_requests(&requests);
    }

    #[test]
    fn chunks_add_up_to_the_body(chunks: [Vec<u8>; 3], part_bytes in 1..200_usize) {
        let mut response = bytes_of("1.1 200 OK|Transfer-Encoding: chunked||");
        for chunk in chunks.iter().filter(|it| !it.is_empty()).chain([&Vec::new()]) {
            response.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
        let expected = format!("200 {} kept", chunks.concat().escape_ascii());
        prop_assert_eq!(read("GET", &response, part_bytes), expected);
    }
}
