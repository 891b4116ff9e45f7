//! Connections from the client's side. Tests of limits use real sockets; tests of timeouts use
//! pipes in memory and tokio's paused clock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tribune_http_server::body::{BODIES_BYTES_MAX, IncomingBody, RequestBody, too_large};
use tribune_http_server::listen::Socket;
use tribune_http_server::memory::{MemoryBudget, SPEED_TIME_MIN, Transfer};
use tribune_http_server::reply::{Reply, ReplyBody, TYPE_TEXT};
use tribune_http_server::server::{CONNECTIONS_MAX, HEAD_TIME_MAX};
use tribune_http_server::stream::WRITE_STALL_MAX;
use tribune_http_server::{HangUp, Listener, Server, ServerLimits, Service};

use crate::pipe::Pipe;

/// The longest body that is echoed.
const BODY_BYTES_MAX: usize = 512 << 10;

struct Echo {
    bodies: Arc<MemoryBudget>,
    connections_per_client_max: usize,
}

impl Default for Echo {
    fn default() -> Echo {
        Echo {
            bodies: MemoryBudget::new(BODIES_BYTES_MAX),
            connections_per_client_max: 0,
        }
    }
}

fn default_limits() -> ServerLimits {
    ServerLimits {
        header_bytes_max: tribune_config::validation::HEADER_BYTES_DEFAULT,
        connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
    }
}

impl Service for Echo {
    fn connections_per_client_max(&self) -> usize {
        self.connections_per_client_max
    }

    fn serve(
        self: Arc<Self>,
        transfer: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, HangUp>> + Send {
        // This handler behaves like a blocking query of the API.
        if request.uri().query() == Some("index=7") {
            transfer.cancel_on_half_close();
        }
        self.answer(transfer, request)
    }
}

impl Echo {
    async fn answer(
        self: Arc<Self>,
        transfer: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> Result<Response<ReplyBody>, HangUp> {
        let path = request.uri().path();
        if path == "/hang-up" {
            return Err(HangUp);
        }
        if let Some(bytes) = path.strip_prefix("/bytes/") {
            return Ok(response(vec![b'x'; bytes.parse().unwrap()]));
        }
        if path == "/slow" {
            let _ =
                tokio::time::timeout(Duration::from_secs(5), std::future::pending::<()>()).await;
        }
        if path == "/stream" {
            return Ok(stream_of(&["one ", "two ", "three"]));
        }
        if path == "/count-parts" {
            let body = IncomingBody::new(request.into_body(), false, self.bodies.clone(), transfer);
            let parts = RequestBody::Incoming(body).into_parts().then(|_| {
                tokio::time::timeout(Duration::from_millis(1), std::future::pending::<()>())
            });
            return Ok(response(parts.count().await.to_string()));
        }
        if path == "/body" || path == "/park" {
            let parks = path == "/park";
            let bodies = self.bodies.clone();
            let body = IncomingBody::new(request.into_body(), false, bodies, transfer);
            let read = RequestBody::Incoming(body.clone())
                .read(BODY_BYTES_MAX, too_large)
                .await;
            if parks {
                drop(read);
                std::future::pending::<()>().await;
                return Err(HangUp);
            }
            return Ok(match read {
                Ok(body) => response(body),
                Err(error) => Reply::text(error.status(), error.to_string()).into_response(),
            });
        }
        let whole = request
            .uri()
            .path_and_query()
            .map_or(path, |target| target.as_str());
        Ok(response(whole.to_owned()))
    }
}

fn response(body: impl Into<Bytes>) -> Response<ReplyBody> {
    Reply::encoded(body.into()).into_response()
}

/// A body with long pauses between its parts.
fn stream_of(parts: &'static [&'static str]) -> Response<ReplyBody> {
    let parts = stream::iter(parts).then(|part| async move {
        tokio::time::advance(HEAD_TIME_MAX * 3).await;
        Bytes::from_static(part.as_bytes())
    });
    Reply::streaming(TYPE_TEXT, parts).into_response()
}

async fn started(limits: ServerLimits) -> (std::net::SocketAddr, CancellationToken) {
    started_with(Echo::default(), limits).await
}

async fn started_with(
    echo: Echo,
    limits: ServerLimits,
) -> (std::net::SocketAddr, CancellationToken) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let server = Server::new(Arc::new(echo), limits, shutdown.clone());
    tokio::spawn(server.run(Listener::Tcp(listener, None)));
    (address, shutdown)
}

async fn answer(stream: &mut TcpStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut buffer = vec![0; 4096];
    let read = tokio::time::timeout(Duration::from_secs(5), stream.read(&mut buffer));
    let bytes = read.await.unwrap().unwrap();
    String::from_utf8_lossy(&buffer[..bytes]).into_owned()
}

#[tokio::test]
async fn a_connection_serves_several_requests() {
    let (address, shutdown) = started(default_limits()).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    for path in ["/a", "/b"] {
        let text = answer(
            &mut stream,
            &format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"),
        )
        .await;
        assert!(
            text.starts_with("HTTP/1.1 200") && text.ends_with(path),
            "{text}"
        );
    }
    shutdown.cancel();
}

#[tokio::test]
async fn no_target_of_a_connection_needs_to_be_escaped() {
    let (address, shutdown) = started(default_limits()).await;
    for (target, seen) in [
        ("/a?f=b>\"1\"", "/a?f=b%3E%221%22"),
        ("/a?f=b", "/a?f=b"),
        ("/<", "/%3C"),
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let text = answer(
            &mut stream,
            &format!("GET {target} HTTP/1.1\r\nHost: x\r\n\r\n"),
        )
        .await;
        assert!(
            text.starts_with("HTTP/1.1 200") && text.ends_with(seen),
            "{text}"
        );
        let next = answer(&mut stream, "GET /<#{ HTTP/1.1\r\nHost: x\r\n\r\n").await;
        assert!(next.ends_with("/%3C%23%7B"), "{next}");
    }
    // Escaped, it is longer than what is read at once.
    let mut stream = TcpStream::connect(address).await.unwrap();
    let long = format!("/?{}", ">".repeat(20_000));
    stream
        .write_all(format!("GET {long} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut text = String::new();
    while !text.ends_with(&"%3E".repeat(20_000)) {
        let mut part = vec![0; 4096];
        let bytes = stream.read(&mut part).await.unwrap();
        assert!(bytes > 0, "{text}");
        text.push_str(&String::from_utf8_lossy(&part[..bytes]));
    }
    shutdown.cancel();
}

#[tokio::test]
async fn a_service_can_hang_up_without_an_answer() {
    let (address, shutdown) = started(default_limits()).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    assert_eq!(
        answer(&mut stream, "GET /hang-up HTTP/1.1\r\nHost: x\r\n\r\n").await,
        ""
    );
    shutdown.cancel();
}

#[tokio::test]
async fn a_connection_above_the_limit_gets_429_until_another_closes() {
    let echo = Echo {
        connections_per_client_max: 1,
        ..Echo::default()
    };
    let (address, shutdown) = started_with(echo, default_limits()).await;
    let request = "GET /a HTTP/1.1\r\nHost: x\r\n\r\n";
    let mut first = TcpStream::connect(address).await.unwrap();
    assert!(
        answer(&mut first, request)
            .await
            .starts_with("HTTP/1.1 200")
    );
    let mut second = TcpStream::connect(address).await.unwrap();
    assert!(answer(&mut second, "").await.starts_with("HTTP/1.1 429"));
    drop(first);
    let freed = async {
        loop {
            let mut next = TcpStream::connect(address).await.unwrap();
            if answer(&mut next, request).await.starts_with("HTTP/1.1 200") {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(5), freed)
        .await
        .unwrap();
    shutdown.cancel();
}

#[tokio::test]
async fn a_head_above_the_limit_is_refused() {
    let limits = ServerLimits {
        header_bytes_max: 8192,
        ..default_limits()
    };
    let (address, shutdown) = started(limits).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let long = "x".repeat(9000);
    let request = format!("GET /a HTTP/1.1\r\nHost: x\r\nLong: {long}\r\n\r\n");
    assert!(
        answer(&mut stream, &request)
            .await
            .starts_with("HTTP/1.1 431")
    );
    shutdown.cancel();
}

#[tokio::test]
async fn shutting_down_ends_idle_connections() {
    let (address, shutdown) = started(default_limits()).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    answer(&mut stream, "GET /a HTTP/1.1\r\nHost: x\r\n\r\n").await;
    shutdown.cancel();
    assert_eq!(answer(&mut stream, "").await, "");
}

#[tokio::test]
async fn a_unix_socket_is_served_like_a_port() {
    let path = std::env::temp_dir().join(format!("tribune-wire-{}", std::process::id()));
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path).unwrap();
    let shutdown = CancellationToken::new();
    let server = Server::new(
        Arc::new(Echo::default()),
        default_limits(),
        shutdown.clone(),
    );
    tokio::spawn(server.run(Listener::Unix(listener)));
    let mut stream = UnixStream::connect(&path).await.unwrap();
    let ask = "GET /a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    stream.write_all(ask.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let _ = std::fs::remove_file(&path);
    assert!(
        text.starts_with("HTTP/1.1 200") && text.ends_with("/a"),
        "{text}"
    );
    shutdown.cancel();
}

/// A connection in memory, with a buffer of this size in each direction.
fn piped(bytes: usize) -> (DuplexStream, tokio::task::JoinHandle<()>) {
    piped_to(Arc::default(), bytes)
}

fn piped_to(echo: Arc<Echo>, bytes: usize) -> (DuplexStream, tokio::task::JoinHandle<()>) {
    let (near, far) = tokio::io::duplex(bytes);
    let server = Server::new(echo, default_limits(), CancellationToken::new());
    let client = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
    (
        near,
        tokio::spawn(async move { server.keep(Pipe(far), client, None).await }),
    )
}

async fn rest_of(stream: &mut DuplexStream) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

const GET: &str = "GET /a HTTP/1.1\r\nHost: x\r\n\r\n";

#[tokio::test(start_paused = true)]
async fn an_incomplete_head_times_out_also_after_another_request() {
    for before in [
        "",
        GET,
        "PUT /b HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nok",
    ] {
        let (mut stream, _ended) = piped(4096);
        stream
            .write_all(format!("{before}GET /next HTTP").as_bytes())
            .await
            .unwrap();
        let start = Instant::now();
        let text = rest_of(&mut stream).await;
        // After another request, the time starts only once the connection has been idle for as
        // long.
        let times = if before.is_empty() { 1 } else { 2 };
        assert_eq!(start.elapsed(), HEAD_TIME_MAX * times, "{before}");
        assert_eq!(
            text.matches("HTTP/1.1 200").count(),
            usize::from(!before.is_empty())
        );
        assert!(text.contains("HTTP/1.1 408 Request Timeout"), "{text}");
        assert!(
            text.ends_with("within 10 seconds of the first byte\n"),
            "{text}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn each_request_restarts_the_time_for_the_next_head() {
    let (mut stream, _ended) = piped(4096);
    let mut answers = Vec::new();
    for number in 0..5 {
        tokio::time::advance(HEAD_TIME_MAX * 3 / 4).await;
        let request = format!("GET /{number} HTTP/1.1\r\nHost: x\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        read_until(&mut stream, &mut answers, format!("\n/{number}").as_bytes()).await;
    }
    stream.write_all(b"GET /next HTTP").await.unwrap();
    let start = Instant::now();
    assert!(rest_of(&mut stream).await.contains("408 Request Timeout"));
    assert_eq!(start.elapsed(), HEAD_TIME_MAX * 2);
}

/// Reads until the answers contain a string.
async fn read_until(stream: &mut DuplexStream, answers: &mut Vec<u8>, text: &[u8]) {
    while !answers.windows(text.len()).any(|part| part == text) {
        let bytes = stream.read_buf(answers).await.unwrap();
        assert!(bytes > 0, "{}", String::from_utf8_lossy(answers));
    }
}

#[tokio::test(start_paused = true)]
async fn bodies_arrive_unchanged_in_any_two_parts() {
    let body = "{\"a\": \"b\"}\r\n\r\nGET /<{\"x\"}> HTTP/1.1\r\n\r\nPUT /{|} HTTP/1.1\r\n";
    let length = format!(
        "PUT /body HTTP/1.1\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let chunked = "PUT /body HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
    let (first, second) = body.split_at(15);
    let chunks = format!(
        "{:x}\r\n{first}\r\n{:x}\r\n{second}\r\n0\r\n\r\n",
        first.len(),
        second.len()
    );
    for (head, sent) in [(length.as_str(), body), (chunked, chunks.as_str())] {
        for cut in 0..=sent.len() {
            let (mut stream, _ended) = piped(1 << 16);
            // The head follows another request, and the rest is sent after that request's answer.
            stream
                .write_all(format!("{GET}{head}{}", sent.split_at(cut).0).as_bytes())
                .await
                .unwrap();
            let mut answers = Vec::new();
            read_until(&mut stream, &mut answers, b"\r\n\r\n/a").await;
            stream.write_all(&sent.as_bytes()[cut..]).await.unwrap();
            read_until(&mut stream, &mut answers, body.as_bytes()).await;
        }
    }
}

/// Announces a body of `BODY_BYTES_MAX` on a new connection, and sends `sent` bytes of it.
async fn upload(echo: &Arc<Echo>, sent: usize) -> DuplexStream {
    let head = format!("PUT /body HTTP/1.1\r\nContent-Length: {BODY_BYTES_MAX}\r\n\r\n");
    let (mut stream, _) = piped_to(echo.clone(), 1 << 20);
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b'x'; sent]).await.unwrap();
    stream
}

#[tokio::test(start_paused = true)]
async fn an_upload_outlasts_the_stalled_ones_that_wait_for_memory_before_it() {
    // With the good upload, 199 stalled ones fill the 200 connections that an address may open.
    for stalled_count in [64, 199] {
        let echo = Arc::new(Echo::default());
        let mut stalled = Vec::new();
        for _ in 0..stalled_count {
            stalled.push(upload(&echo, BODY_BYTES_MAX - 1).await);
        }
        let mut stream = upload(&echo, BODY_BYTES_MAX).await;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        let status = String::from_utf8_lossy(&status);
        assert_eq!(status, "HTTP/1.1 200", "behind {stalled_count} uploads");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_uploads_lose_their_memory_to_others_of_the_same_address() {
    let echo = Arc::new(Echo::default());
    let mut stalled = Vec::new();
    for _ in 0..BODIES_BYTES_MAX / BODY_BYTES_MAX {
        stalled.push(upload(&echo, BODY_BYTES_MAX - 1).await);
    }
    for _ in 0..10 {
        tokio::time::advance(SPEED_TIME_MIN).await;
    }
    let start = Instant::now();
    for _ in 0..3 {
        let mut stream = upload(&echo, BODY_BYTES_MAX).await;
        let mut answer = vec![0; BODY_BYTES_MAX];
        stream.read_exact(&mut answer).await.unwrap();
        assert!(answer.starts_with(b"HTTP/1.1 200"));
    }
    assert!(
        start.elapsed() <= Duration::from_secs(1),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_long_body_counts_until_its_request_is_answered() {
    let echo = Arc::new(Echo {
        bodies: MemoryBudget::new(BODY_BYTES_MAX),
        ..Echo::default()
    });
    let body = vec![b'x'; BODY_BYTES_MAX];
    let (mut parked, _) = piped_to(echo.clone(), 1 << 20);
    let head = |path| format!("PUT {path} HTTP/1.1\r\nContent-Length: {BODY_BYTES_MAX}\r\n\r\n");
    parked
        .write_all(&[head("/park").as_bytes(), &body].concat())
        .await
        .unwrap();
    let (mut other, _) = piped_to(echo, 1 << 20);
    other
        .write_all(&[head("/body").as_bytes(), &body].concat())
        .await
        .unwrap();
    read_until(
        &mut other,
        &mut Vec::new(),
        b"too many large request bodies",
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_continues_without_its_buffers() {
    let (mut stream, ended) = piped(4096);
    for _ in 0..3 {
        stream.write_all(GET.as_bytes()).await.unwrap();
        let mut buffer = vec![0; 4096];
        let bytes = stream.read(&mut buffer).await.unwrap();
        assert!(buffer[..bytes].starts_with(b"HTTP/1.1 200"));
        tokio::time::advance(HEAD_TIME_MAX * 3).await;
    }
    drop(stream);
    ended.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stream_with_long_pauses_does_not_time_out() {
    let (mut stream, _ended) = piped(4096);
    let ask = "GET /stream HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    stream.write_all(ask.as_bytes()).await.unwrap();
    let text = rest_of(&mut stream).await;
    assert!(text.starts_with("HTTP/1.1 200"), "{text}");
    for part in ["one ", "two ", "three"] {
        assert!(text.contains(part), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_its_answer_is_disconnected() {
    let (mut stream, ended) = piped(1024);
    stream
        .write_all(b"GET /bytes/1000000 HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    let start = Instant::now();
    ended.await.unwrap();
    assert_eq!(start.elapsed(), WRITE_STALL_MAX);
    assert_eq!(rest_of(&mut stream).await.len(), 1024);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_slowly_gets_its_answer() {
    let (mut stream, _ended) = piped(1 << 16);
    stream
        .write_all(b"GET /bytes/1000000 HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    let mut bytes = 0;
    let mut buffer = vec![0; 1 << 16];
    while bytes < 1_000_000 {
        tokio::time::advance(WRITE_STALL_MAX / 2).await;
        let read = stream.read(&mut buffer).await.unwrap();
        assert!(read > 0, "ended after {bytes} bytes");
        bytes += read;
    }
}

#[tokio::test(start_paused = true)]
async fn pipelined_requests_are_not_read_while_a_request_waits() {
    let (mut stream, _ended) = piped(1024);
    stream
        .write_all(b"GET /park HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    let flood = async {
        let mut sent = 0;
        while let Ok(()) = stream.write_all(GET.as_bytes()).await {
            sent += GET.len();
            assert!(sent < 256 << 10, "the server reads without a limit");
        }
    };
    assert!(
        tokio::time::timeout(Duration::from_secs(60), flood)
            .await
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn requests_that_arrive_while_another_waits_are_answered_unchanged() {
    let (mut stream, _ended) = piped(8192);
    stream
        .write_all(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    // The server reads only a part of this target ahead, and escaping makes that part longer.
    let quotes = "\"".repeat(700);
    let next = format!("GET /{quotes}end HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(next.as_bytes()).await.unwrap();

    let answers = rest_of(&mut stream).await;
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");
    assert!(answers.ends_with(&format!("/{}end", "%22".repeat(700))));
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_survives_a_half_close_if_another_request_follows_it() {
    let (mut stream, _ended) = piped(1024);
    let requests = format!("GET /slow?index=7 HTTP/1.1\r\nHost: x\r\n\r\n{GET}");
    stream.write_all(requests.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let answers = rest_of(&mut stream).await;
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_reads_slowly_gets_the_body_in_large_parts() {
    const BYTES: usize = 400_000;
    let (mut stream, _ended) = piped(2 * BYTES);
    let request = format!(
        "PUT /count-parts HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
         Content-Length: {BYTES}\r\n\r\n{}",
        "x".repeat(BYTES)
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let answer = rest_of(&mut stream).await;
    let parts: usize = answer.lines().last().unwrap().parse().unwrap();
    assert!(parts <= BYTES / 4096, "{parts} parts");
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_ends_as_soon_as_its_client_leaves() {
    let (mut stream, ended) = piped(1024);
    stream
        .write_all(b"GET /park?index=7 HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(!ended.is_finished());

    let left = Instant::now();
    drop(stream);
    ended.await.unwrap();
    assert_eq!(left.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn an_empty_line_after_a_blocking_query_does_not_hide_that_its_client_leaves() {
    let (mut stream, ended) = piped(1024);
    let query = b"GET /park?index=7 HTTP/1.1\r\nHost: x\r\n\r\n";
    stream.write_all(query).await.unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    stream.write_all(b"\r\n").await.unwrap();
    drop(stream);
    let ended = tokio::time::timeout(Duration::from_secs(1), ended).await;
    assert!(ended.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_connect_request_pipelined_behind_a_slow_request_is_answered() {
    let (mut stream, _ended) = piped(1024);
    let slow = b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n";
    stream.write_all(slow).await.unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    let connect = b"CONNECT x:80 HTTP/1.1\r\nHost: x\r\n\r\n";
    stream.write_all(connect).await.unwrap();
    let answers = rest_of(&mut stream).await;
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");
}

#[tokio::test(start_paused = true)]
async fn an_empty_line_after_a_body_leaves_the_connection_idle() {
    let (mut stream, _ended) = piped(4096);
    let put = b"PUT /body HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nok\r\n";
    stream.write_all(put).await.unwrap();
    read_until(&mut stream, &mut Vec::new(), b"\r\n\r\nok").await;
    let unasked = tokio::time::timeout(HEAD_TIME_MAX * 5, stream.read_u8()).await;
    assert!(unasked.is_err(), "{unasked:?}");
    stream.write_all(GET.as_bytes()).await.unwrap();
    read_until(&mut stream, &mut Vec::new(), b"\r\n\r\n/a").await;
}

/// The most bytes of an idle connection besides its socket.
const IDLE_BYTES_MAX: usize = 1024;

#[tokio::test]
async fn an_idle_connection_needs_little_memory() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let server = Server::new(Arc::new(Echo::default()), default_limits(), shutdown);
    let (_client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
    let (stream, client) = accepted.unwrap();
    let connection = server.connection(Socket::Left(stream), None, client);
    let bytes = size_of_val(&connection);
    assert!(bytes <= IDLE_BYTES_MAX, "{bytes} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_closes_its_side_gets_its_answer_unless_its_query_blocks() {
    for (target, expected, seconds) in [
        ("/slow?index=0", "/slow?index=0", 5),
        ("/bytes/90000", "xxxx", 0),
        ("/slow?index=7", "", 0),
        ("/park", "", 15),
    ] {
        let (mut stream, ended) = piped(1024);
        let began = Instant::now();
        stream
            .write_all(format!("GET {target} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
            .await
            .unwrap();
        stream.shutdown().await.unwrap();
        let answer = rest_of(&mut stream).await;
        assert!(
            answer.ends_with(expected) && answer.is_empty() == expected.is_empty(),
            "{target}"
        );
        assert!(answer.len() > 90_000 || expected != "xxxx");
        ended.await.unwrap();
        assert_eq!(began.elapsed().as_secs(), seconds, "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_could_be_misread_reaches_no_handler() {
    for (headers, status) in [
        ("Transfer-Encoding: gzip, chunked", "501"),
        (
            "Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked",
            "501",
        ),
        ("Transfer-Encoding: chunked\r\nHost: other", "400"),
    ] {
        let (mut stream, _ended) = piped(1024);
        let request =
            format!("PUT /body HTTP/1.1\r\nHost: x\r\n{headers}\r\n\r\n1\r\na\r\n0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(
            rest_of(&mut stream).await.get(9..12),
            Some(status),
            "{headers}"
        );
    }
}
