//! The feed: the names of its rows, and its behaviour with a slow server.

use std::sync::Arc;

use http_body_util::BodyExt as _;
use hyper::Method;
use tokio::time::advance;
use tribune_cluster::feed_streams::BOOKMARK_INTERVAL;
use tribune_http_api::Api;
use tribune_http_endpoints::ROUTES;

use super::memory::{MemoryCluster, api, config, parts, send};

#[tokio::test(start_paused = true)]
async fn a_bookmark_does_not_end_the_read_of_a_reader_that_catches_up() {
    let cluster = Arc::new(MemoryCluster::new());
    let api = Arc::new(Api::new(ROUTES, config(""), cluster.clone(), None, parts()));
    let put = async |key: &str| {
        send(&api, Method::PUT, &format!("/v1/kv/{key}"), b"1").await;
        for _ in 0..5 {
            advance(BOOKMARK_INTERVAL).await;
        }
    };
    let mut stream = send(&api, Method::GET, "/v1/feed?topic=kv:", b"")
        .await
        .stream
        .unwrap();
    let mut next = async || {
        let part = stream.frame().await.unwrap().unwrap().into_data().unwrap();
        String::from_utf8_lossy(&part).into_owned()
    };
    let is_bookmark = |part: &str| part.starts_with("event: bookmark");
    while !is_bookmark(&next().await) {}
    // Its group gets two batches while it does not read.
    put("first").await;
    put("second").await;
    cluster.holds_answers.send_replace(true);
    for _ in 0..3 {
        assert!(is_bookmark(&next().await));
    }
    put("third").await;
    cluster.holds_answers.send_replace(false);
    assert!(is_bookmark(&next().await));
    let keys = |part: String| ["first", "second", "third"].map(|key| part.contains(key));
    assert_eq!(
        keys(next().await),
        [true, true, false],
        "the read from before the third"
    );
    assert_eq!(keys(next().await), [false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn only_keys_that_are_not_utf8_have_percent_encoded_names() {
    for (key_in_path, name) in [
        ("a%2520b", "a%20b"),
        ("%FF%FE", "%FF%FE"),
        ("%25FF%FE", "%25FF%FE"),
    ] {
        let api = api("");
        send(&api, Method::PUT, &format!("/v1/kv/{key_in_path}"), b"1").await;
        let reply = send(&api, Method::GET, "/v1/feed?topic=kv:", b"").await;
        let mut stream = reply.stream.unwrap();
        let mut events = String::new();
        while !events.contains("event: bookmark") {
            let part = stream.frame().await.unwrap().unwrap().into_data().unwrap();
            events.push_str(&String::from_utf8_lossy(&part));
        }
        assert!(events.contains(&format!(r#""Name":"{name}""#)), "{events}");
    }
}
