//! The lines, and how they reach their file.

use std::sync::mpsc;
use std::time::Duration;

use hyper::header::HeaderValue;
use hyper::{Request, StatusCode};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::queue::SHARD_BYTES_MAX;
use crate::record::{Client, Labels, Recorder, RequestHead};

fn head() -> RequestHead {
    let request = Request::get("/a?b=1&token=s3cret")
        .header("host", "shop.example")
        .header("user-agent", "curl \"8\"")
        .header("authorization", "Bearer s3cret");
    let mut head = request.body(()).unwrap().into_parts().0;
    let head = RequestHead::new(&Recorder::default(), false, &mut head);
    RequestHead {
        id: Some(HeaderValue::from_static("id-1")),
        ..head
    }
}

fn summary(request: Option<&RequestHead>) -> Summary<'_> {
    Summary {
        client: Client {
            address: [10, 0, 200, 7].into(),
            is_trusted: false,
            is_tls: true,
        },
        request,
        labels: Labels {
            route: "routes[0]",
            service: "web",
            ..Labels::default()
        },
        end: Duration::from_millis(1_700_000_000_050),
        duration: Duration::from_micros(2_001_007),
        response: Some((StatusCode::OK, Duration::from_micros(420))),
        received_bytes: 0,
        sent_bytes: 1234,
        instance: b"10.0.0.1:80",
        problem: "",
    }
}

fn line(summary: &Summary<'_>, format: Format) -> String {
    String::from_utf8(Line::default().format(summary, format).to_vec()).unwrap()
}

#[test]
fn a_text_line_starts_with_the_combined_format() {
    let expected = concat!(
        r#"10.0.200.7 - - [14/Nov/2023:22:13:20 +0000] "GET /a?b=1&token=REDACTED HTTP/1.1" 200 "#,
        r#"1234 "-" "curl \x228\x22" scheme="https" host="shop.example" route="routes[0]" "#,
        r#"service="web" instance="10.0.0.1:80" received_bytes=0 wait_ms=0.420 "#,
        "duration_ms=2001.007 request_id=\"id-1\"\n"
    );
    assert_eq!(line(&summary(Some(&head())), Format::Text), expected);
    let left = line(
        &Summary {
            response: None,
            ..summary(None)
        },
        Format::Text,
    );
    assert!(left.contains(r#"] "-" 499 1234 "-" "-" route="#), "{left}");
}

#[test]
fn a_json_line_has_the_same_facts() {
    let expected = json!({
        "time": "2023-11-14T22:13:20.050Z", "client": "10.0.200.7", "method": "GET",
        "path": "/a?b=1&token=REDACTED", "protocol": "HTTP/1.1", "user_agent": "curl \"8\"",
        "status": 200, "sent_bytes": 1234, "scheme": "https", "host": "shop.example",
        "route": "routes[0]", "service": "web", "instance": "10.0.0.1:80", "received_bytes": 0,
        "wait_ms": 0.42, "duration_ms": 2001.007, "request_id": "id-1",
    });
    let line = line(&summary(Some(&head())), Format::Json);
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), expected);
}

#[test]
fn the_cached_time_follows_the_clock_and_the_format() {
    let mut reused = Line::default();
    for (second, format) in [(1, Format::Text), (2, Format::Text), (2, Format::Json)] {
        let summary = Summary {
            end: Duration::from_secs(second),
            ..summary(None)
        };
        assert_eq!(
            reused.format(&summary, format),
            line(&summary, format).as_bytes()
        );
    }
}

proptest! {
    #[test]
    fn no_text_leaves_its_field(mut instance: Vec<u8>, symbols: Vec<char>) {
        instance.extend(String::from_iter(symbols).bytes().chain(*b"\"\\\n"));
        let summary = Summary { instance: &instance, ..summary(None) };
        let (text, json) = (line(&summary, Format::Text), line(&summary, Format::Json));
        for line in [&text, &json] {
            let line = line.strip_suffix('\n').unwrap();
            prop_assert!(line.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        }
        prop_assert_eq!(text.matches('"').count(), 12);
        let decoded: Value = serde_json::from_str(&json).unwrap();
        prop_assert_eq!(decoded["instance"].as_str().unwrap(), String::from_utf8_lossy(&instance));
    }
}

#[test]
fn a_renamed_file_is_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let rotated = directory.path().join("log.1");
    let log = AccessLog::open(Sink::File(path.clone()), Format::Text).unwrap();
    assert!(!path.exists());
    log.writer.write(b"one\n");
    log.writer.worker.flush();
    std::fs::rename(&path, &rotated).unwrap();
    log.writer.write(b"two\n");
    log.writer.worker.flush();
    let read = |path| std::fs::read_to_string(path).unwrap();
    assert_eq!([read(rotated), read(path)], ["one\n", "two\n"]);
    for path in [
        directory.path().join("missing/log"),
        directory.path().to_owned(),
    ] {
        let error = AccessLog::open(Sink::File(path), Format::Text)
            .err()
            .unwrap();
        assert!(
            error.to_string().starts_with("cannot write the access log"),
            "{error}"
        );
    }
}

#[test]
fn a_stalled_disk_loses_only_the_lines_without_room() {
    let (sender, batches) = mpsc::channel();
    let (resume, stall) = mpsc::channel::<()>();
    let append = move |lines: &[u8]| {
        sender.send(lines.len()).unwrap();
        let _ = stall.recv();
        Ok(())
    };
    let writer = LineWriter::with_output(String::new(), 1, Box::new(append)).unwrap();
    assert!(writer.write(b"first\n"));
    assert_eq!(batches.recv(), Ok(6));
    let taken = (0..3000).filter(|_| writer.write(&[b'\n'; 1024])).count();
    assert_eq!(taken * 1024, SHARD_BYTES_MAX);
    // Neither does the end wait for the disk, nor does it lose what is queued.
    drop(writer);
    drop(resume);
    assert_eq!(Vec::from_iter(batches), [SHARD_BYTES_MAX]);
}
