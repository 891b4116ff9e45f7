//! Clients that send invalid, too large or too slow requests: each gets an error, none costs much
//! memory, and other clients stay fast. `TRIBUNE_ABUSE=whole` uses the full sizes.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tribune_testkit::http::Connection;
use tribune_testkit::uninterrupted;

use crate::{is_good, server, start, temp_dir};

/// The limit for the memory of all attacks together.
const GROWTH_MIB_MAX: u64 = 64;

/// How much slower other clients may become on an idle machine.
const SLOWER_MAX: u32 = 3;

/// Slowdowns below this time are noise.
const NOTICEABLE: Duration = Duration::from_millis(5);

/// The longest wait of other clients on a busy machine, in the small version.
const BUSY_MAX: Duration = Duration::from_secs(2);

/// The timeout of all clients: longer than the agent's own limits.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

struct Sizes {
    whole: bool,
    upload_mib: usize,
    idle: usize,
    stalled: usize,
}

fn sizes() -> Sizes {
    if std::env::var("TRIBUNE_ABUSE").is_ok_and(|text| text == "whole") {
        Sizes {
            whole: true,
            upload_mib: 1024,
            idle: 10_000,
            stalled: 100,
        }
    } else {
        Sizes {
            whole: false,
            upload_mib: 32,
            idle: 500,
            stalled: 20,
        }
    }
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn bad_input_is_refused_and_does_not_slow_down_others() {
    let sizes = sizes();
    let files = raise_open_files();
    let idle = sizes
        .idle
        .min(usize::try_from(files - 1_000).expect("a number"));
    if idle < sizes.idle {
        println!("only {idle} idle connections: {files} files may be open (ulimit -n)");
    }
    let dir = temp_dir();
    let limits = "limits { http_max_conns_per_client = 12000 }";
    let agent = start(&server(dir.path()).config(limits));
    let address = agent.http;
    let (before, _) = p99(address, &AtomicBool::new(false), 5_000);
    let resident = agent.process.memory_kib("VmRSS").expect("a figure");
    let abused = AtomicBool::new(true);
    let mut during = Duration::ZERO;
    let mut requests = 0;
    std::thread::scope(|scope| {
        let others = scope.spawn(|| p99(address, &abused, 5_000));
        let idlers: Vec<TcpStream> = (0..idle).map(|_| connect(address)).collect();
        let mut slow = Vec::new();
        for n in 0..sizes.stalled {
            slow.push(scope.spawn(move || stalled(address, n)));
        }
        answered_at_once(address);
        upload_without_end(address, sizes.upload_mib);
        for thread in slow {
            thread.join().expect("a client that stalls is told");
        }
        let mut used = idlers
            .last()
            .expect("a connection")
            .try_clone()
            .expect("a handle");
        assert_eq!(
            status(&exchange(
                &mut used,
                b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n"
            )),
            200
        );
        abused.store(false, Ordering::Relaxed);
        (during, requests) = others.join().expect("the others");
    });
    let growth_mib = agent
        .process
        .memory_kib("VmHWM")
        .expect("a figure")
        .saturating_sub(resident)
        / 1024;
    println!(
        "{idle} idle, {} stalled, {} MiB sent: memory + {growth_mib} MiB, \
         others' p99 {before:?} before and {during:?} during it ({requests} requests)",
        sizes.stalled, sizes.upload_mib
    );
    assert!(
        growth_mib <= GROWTH_MIB_MAX,
        "memory grew by {growth_mib} MiB"
    );
    let most = if sizes.whole {
        (before * SLOWER_MAX).max(NOTICEABLE)
    } else {
        BUSY_MAX
    };
    assert!(
        during <= most,
        "others waited {during:?}, {before:?} before"
    );
}

#[test]
fn the_201st_connection_of_an_address_gets_429() {
    raise_open_files();
    let dir = temp_dir();
    let agent = server(dir.path()).start().expect("ready");
    let request = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n";
    let mut connections: Vec<TcpStream> = (0..200).map(|_| connect(agent.http)).collect();
    for connection in &mut connections {
        assert_eq!(status(&exchange(connection, request)), 200);
    }
    let refused = exchange(&mut connect(agent.http), request);
    assert_eq!(status(&refused), 429, "{refused}");
    assert!(refused.contains("http_max_conns_per_client"), "{refused}");
}

/// Invalid requests, with their error texts.
fn answered_at_once(address: SocketAddr) {
    let deep = "[".repeat(100_000);
    let long = "k".repeat(2 << 20);
    let bomb = format!("Long: {}\r\n", "x".repeat(2 << 20));
    let many: String = (0..300).map(|n| format!("H{n}: x\r\n")).collect();
    for (name, target, headers, body, expected) in [
        (
            "a key longer than a head",
            format!("PUT /v1/kv/{long}"),
            "",
            "",
            &[431, 414][..],
        ),
        (
            "a key that is not text",
            "PUT /v1/kv/%ff%fe".into(),
            "",
            "1",
            &[200],
        ),
        ("the same, read", "GET /v1/kv/%ff%fe".into(), "", "", &[200]),
        (
            "flags past 64 bits",
            format!("PUT /v1/kv/a?flags={}", "9".repeat(30)),
            "",
            "1",
            &[500],
        ),
        (
            "an index past 64 bits",
            format!("GET /v1/kv/a?index={}", "9".repeat(30)),
            "",
            "",
            &[400],
        ),
        (
            "a wait past any",
            format!("GET /v1/kv/a?index=1&wait={}h", "9".repeat(30)),
            "",
            "",
            &[400],
        ),
        ("deep JSON", "PUT /v1/txn".into(), "", deep.as_str(), &[400]),
        (
            "a long header",
            "GET /v1/kv/a".into(),
            bomb.as_str(),
            "",
            &[431],
        ),
        (
            "many headers",
            "GET /v1/kv/a".into(),
            many.as_str(),
            "",
            &[431],
        ),
    ] {
        let length = body.len();
        let request = format!(
            "{target} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        );
        let answer = exchange(&mut connect(address), request.as_bytes());
        assert!(expected.contains(&status(&answer)), "{name}: {answer}");
        println!("{name}: {}", status(&answer));
    }
}

/// An endless chunked body.
fn upload_without_end(address: SocketAddr, mib: usize) {
    let mut connection = connect(address);
    let mut reader = connection.try_clone().expect("a handle");
    let answer = std::thread::spawn(move || read_some(&mut reader));
    let head = b"PUT /v1/kv/big HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
    connection.write_all(head).expect("sent");
    let chunk = [b"100000\r\n".as_slice(), &vec![b'x'; 1 << 20], b"\r\n"].concat();
    for _ in 0..mib {
        if connection.write_all(&chunk).is_err() {
            break;
        }
    }
    let answer = answer.join().expect("an answer");
    assert_eq!(status(&answer), 413, "{answer}");
    println!("a chunked body of {mib} MiB: 413");
}

/// A client that stalls in a head, in a body, or in a head after a complete request.
fn stalled(address: SocketAddr, n: usize) {
    let (begun, expected) = match n % 3 {
        0 => ("GET /v1/kv/a HTT", 408),
        1 => (
            "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nxx",
            408,
        ),
        _ => (
            "GET /v1/kv/first HTTP/1.1\r\nHost: x\r\n\r\nGET /v1/kv/a HTT",
            200,
        ),
    };
    let mut connection = connect(address);
    connection.write_all(begun.as_bytes()).expect("sent");
    let mut answers = Vec::new();
    let _ = connection.read_to_end(&mut answers);
    let answers = String::from_utf8_lossy(&answers);
    assert_eq!(status(&answers), expected, "{answers}");
    assert!(answers.contains("HTTP/1.1 408"), "{answers}");
}

/// The 99th percentile of one client's reads, and their number. It runs for the minimum count and
/// time.
fn p99(address: SocketAddr, go_on: &AtomicBool, least: usize) -> (Duration, usize) {
    let mut client = Connection::open(address).expect("a connection");
    let mut times = Vec::new();
    while times.len() < least || go_on.load(Ordering::Relaxed) {
        let started = Instant::now();
        let answer = client.send("GET", "/v1/kv/first", b"");
        assert!(is_good(&answer), "others are served: {answer:?}");
        times.push(started.elapsed());
    }
    times.sort();
    (
        times
            .get(times.len() * 99 / 100)
            .copied()
            .unwrap_or_default(),
        times.len(),
    )
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("a connection");
    stream
        .set_read_timeout(Some(ANSWER_TIME_MAX))
        .expect("a time-out");
    stream
        .set_write_timeout(Some(ANSWER_TIME_MAX))
        .expect("a time-out");
    stream
}

fn exchange(stream: &mut TcpStream, request: &[u8]) -> String {
    // The server may close the connection before it has read everything.
    let _ = stream.write_all(request);
    read_some(stream)
}

fn read_some(stream: &mut TcpStream) -> String {
    let mut buffer = vec![0; 4096];
    let bytes = uninterrupted(|| stream.read(&mut buffer)).unwrap_or_default();
    String::from_utf8_lossy(buffer.get(..bytes).unwrap_or_default()).into_owned()
}

fn status(answer: &str) -> u16 {
    answer
        .split(' ')
        .nth(1)
        .and_then(|text| text.parse().ok())
        .unwrap_or_default()
}

/// Raises the limit of open files as far as any test needs, and returns it.
pub fn raise_open_files() -> u64 {
    use tribune_os::process::limits;
    // The result shows a refusal.
    let _ = limits::raise_open_files(1 << 20);
    limits::open_files_max().unwrap_or(u64::MAX)
}
