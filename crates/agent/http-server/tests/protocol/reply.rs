//! The compression of answers, and the memory that they reserve.

use std::io::Read;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_ENCODING, HeaderMap, HeaderValue};
use tribune_http_server::memory::{MemoryBudget, Transfer};
use tribune_http_server::reply::{
    ANSWER_BYTES_FREE, GZIP_BYTES_MIN, Reply, SHARED_BYTES_FREE, accepts_gzip,
};

#[test]
fn only_long_bodies_are_compressed() {
    let small = Reply::text(StatusCode::OK, "a".repeat(GZIP_BYTES_MIN - 1)).gzipped();
    assert!(!small.headers.contains_key(CONTENT_ENCODING));
    let text = "a".repeat(GZIP_BYTES_MIN);
    let large = Reply::text(StatusCode::OK, text.clone()).gzipped();
    assert_eq!(large.headers[CONTENT_ENCODING], "gzip");
    let mut unpacked = String::new();
    flate2::read::GzDecoder::new(&*large.body)
        .read_to_string(&mut unpacked)
        .unwrap();
    assert_eq!(unpacked, text);
}

#[tokio::test(start_paused = true)]
async fn long_answers_have_a_budget_and_clients_that_do_not_read_lose_theirs() {
    let budget = MemoryBudget::new(ANSWER_BYTES_FREE * 3);
    let client = |last| Arc::new(Transfer::new(IpAddr::from([10, 0, 0, last])));
    let reply = |parts| Reply::text(StatusCode::OK, "a".repeat(ANSWER_BYTES_FREE * parts));
    let reading = client(1);
    let stalled = client(2);
    let mut first = budget.reservation(&reading);
    assert!(first.grow_to(ANSWER_BYTES_FREE * 2));
    first.client_is_done();
    assert!(!reply(2).reserve(&budget, &client(3)).await);
    assert!(
        reply(1).reserve(&budget, &client(3)).await,
        "a short one is free"
    );
    drop(first);
    let mut unread = reply(3);
    assert!(unread.reserve(&budget, &stalled).await);
    assert!(reply(2).reserve(&budget, &client(2)).await);
    stalled.gives_way().await;
}

#[tokio::test(start_paused = true)]
async fn a_shared_answer_counts_for_each_reader_only_if_it_is_very_long() {
    let budget = MemoryBudget::new(SHARED_BYTES_FREE);
    let client = Arc::new(Transfer::new(IpAddr::from([127, 0, 0, 1])));
    for (bytes, is_free) in [(SHARED_BYTES_FREE, true), (SHARED_BYTES_FREE + 1, false)] {
        let shared = Bytes::from(vec![b'a'; bytes]);
        let mut reply = Reply::encoded(shared.clone());
        assert_eq!(reply.reserve(&budget, &client).await, is_free, "{bytes}");
    }
}

#[test]
fn gzip_is_accepted_by_name_unless_its_quality_is_zero() {
    for (header, expected) in [
        ("gzip", true),
        ("deflate, GZip;q=0.5", true),
        ("gzip;q=0", false),
        ("identity", false),
    ] {
        let headers = HeaderMap::from_iter([(
            hyper::header::ACCEPT_ENCODING,
            HeaderValue::from_static(header),
        )]);
        assert_eq!(accepts_gzip(&headers), expected, "{header}");
    }
}
