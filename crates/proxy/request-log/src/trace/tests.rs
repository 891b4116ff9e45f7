//! The settings, and the way of spans to a collector on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use hyper::{Request, StatusCode};
use prost::Message as _;

use super::otlp::{ExportRequest, STATUS_ERROR, ScopeSpans, Span};
use super::*;
use crate::record::{Client, Labels, Record, Recorder};

fn settings(variables: &[(&str, &str)]) -> Result<Option<TraceSettings>, SetupError> {
    let lookup = |wanted: &str| {
        let found = variables
            .iter()
            .find(|(name, _)| wanted == format!("OTEL_{name}"));
        found.map(|(_, value)| (*value).to_owned())
    };
    traces_of_environment(&lookup, None)
}

fn recorder(collector: &TcpListener) -> Arc<Recorder> {
    let url = format!("http://ann:p%40ss@{}", collector.local_addr().unwrap());
    let settings = settings(&[("EXPORTER_OTLP_ENDPOINT", &url)])
        .unwrap()
        .unwrap();
    let tracer = Some(Tracer::start(settings, "lb").unwrap());
    Arc::new(Recorder {
        tracer,
        ..Recorder::default()
    })
}

fn serve(recorder: &Arc<Recorder>, target: &str, status: StatusCode, kind: SpanKind) {
    let request = Request::get(target).header("host", "shop.example");
    let mut head = request.body(()).unwrap().into_parts().0;
    let client = Client {
        address: [10, 0, 0, 1].into(),
        is_trusted: true,
        is_tls: false,
    };
    let record = Record::begin(recorder.clone(), client, Some(&mut head));
    record.answer(status, &mut HeaderMap::new(), "");
    record.end(Labels {
        kind,
        ..Labels::default()
    });
}

/// Takes one request, and returns its head and its spans.
fn collect(recorder: &Recorder, collector: &TcpListener, status: u16) -> (String, Vec<Span>) {
    recorder
        .tracer
        .as_ref()
        .unwrap()
        .worker
        .wake(crate::worker::WakePriority::Now);
    let mut stream = BufReader::new(collector.accept().unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).unwrap(), 0);
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body).unwrap();
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
    stream.get_mut().write_all(response.as_bytes()).unwrap();
    let spans = ExportRequest::decode(&*body)
        .unwrap()
        .resource_spans
        .unwrap()
        .scope_spans;
    (head, ScopeSpans::decode(&*spans).unwrap().spans)
}

fn text<'a>(span: &'a Span, key: &str) -> Option<&'a str> {
    span.attributes
        .iter()
        .find(|found| found.key == key)?
        .value
        .as_ref()?
        .text
        .as_deref()
}

#[test]
fn a_batch_is_repeated_after_an_outage_but_not_after_a_refusal() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let recorder = recorder(&collector);
    serve(
        &recorder,
        "/a?token=s3cret",
        StatusCode::NOT_FOUND,
        SpanKind::Server,
    );
    let (head, first) = collect(&recorder, &collector, 503);
    assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
    assert!(
        head.contains("authorization: Basic YW5uOnBAc3M=\r\n"),
        "{head}"
    );
    assert_eq!(text(&first[0], "url.query"), Some("token=REDACTED"));
    assert!(first[0].status.is_none());
    serve(&recorder, "/b", StatusCode::NOT_FOUND, SpanKind::Client);
    std::thread::scope(|threads| {
        // It ends the back-off.
        threads.spawn(|| recorder.tracer.as_ref().unwrap().worker.flush());
        assert_eq!(
            collect(&recorder, &collector, 400).1[0].span_id,
            first[0].span_id
        );
        let (_, next) = collect(&recorder, &collector, 200);
        assert_eq!(text(&next[0], "url.full"), Some("http://shop.example:80/b"));
        assert_eq!(
            (next.len(), next[0].status.as_ref().unwrap().code),
            (1, STATUS_ERROR)
        );
    });
}

#[test]
fn requests_do_not_wait_for_a_silent_collector() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let recorder = recorder(&collector);
    let target = format!("/{}", "a".repeat(2000));
    let serve_many = |count| {
        (0..count).for_each(|_| serve(&recorder, &target, StatusCode::OK, SpanKind::Server));
    };
    serve_many(100);
    let _silent = collector.accept().unwrap();
    serve_many(1200);
    let mut waiting = crate::queue::Batch::default();
    recorder.tracer.as_ref().unwrap().queue.shards()[0].take(&mut waiting);
    assert!(waiting.dropped > 0 && waiting.bytes.len() <= crate::queue::SHARD_BYTES_MAX);
}

#[test]
fn an_endpoint_gets_the_path_for_traces() {
    for (endpoint, expected) in [
        ("http://c:4318", Some("http://c:4318/v1/traces")),
        (
            "https://u:p@c/otlp/?a=1",
            Some("https://c/otlp/v1/traces?a=1"),
        ),
        ("http://[::1]/v1/traces", Some("http://[::1]/v1/traces")),
        ("c:4318", None),
        ("grpc://c", None),
        ("http://c:99999", None),
        ("http://:4318", None),
        ("http://ann:4711?x@c", None),
    ] {
        let url = Collector::at(endpoint)
            .ok()
            .map(|collector| collector.url.to_string());
        assert_eq!(url.as_deref(), expected, "{endpoint}");
    }
}

#[test]
fn the_standard_variables_apply() {
    let endpoint = ("EXPORTER_OTLP_ENDPOINT", "http://c");
    let found = settings(&[
        endpoint,
        ("EXPORTER_OTLP_TRACES_ENDPOINT", "http://d/exact"),
        ("EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20a=, b = 2"),
        ("RESOURCE_ATTRIBUTES", "service.name=web,zone=a"),
        ("TRACES_SAMPLER", "parentbased_traceidratio"),
        ("TRACES_SAMPLER_ARG", "0.25"),
    ]);
    let TraceSettings {
        collector,
        sampling,
        service_name,
        resource,
    } = found.unwrap().unwrap();
    assert_eq!(collector.url, "http://d/exact");
    assert_eq!(
        [&collector.headers["authorization"], &collector.headers["b"]],
        ["Bearer a=", "2"]
    );
    assert_eq!(
        sampling,
        Sampling {
            ratio: 0.25,
            follows_parent: true
        }
    );
    assert_eq!(
        (service_name.unwrap(), resource),
        ("web".into(), vec![("zone".into(), "a".into())])
    );
    assert!(settings(&[("TRACES_SAMPLER", "other")]).unwrap().is_none());
    for off in [("SDK_DISABLED", "TRUE"), ("TRACES_EXPORTER", "none")] {
        assert!(settings(&[endpoint, off]).unwrap().is_none());
    }
    for wrong in [
        ("EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("EXPORTER_OTLP_HEADERS", "Authorization: Basic s3cret=="),
        ("EXPORTER_OTLP_TRACES_ENDPOINT", "u:s3cret@c"),
        ("TRACES_SAMPLER", "xray"),
    ] {
        let error = settings(&[endpoint, wrong]).err().unwrap().to_string();
        assert!(
            error.starts_with(&format!("OTEL_{} must be", wrong.0)),
            "{error}"
        );
        assert!(!error.contains("s3cret"));
    }
}
