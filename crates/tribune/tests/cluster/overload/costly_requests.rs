//! Small requests with costly answers, against a server with 1 GiB of memory. The server survives
//! and serves other clients, and after `kill -9` it restarts with little more memory than before.
//! `TRIBUNE_ABUSE=whole` uses the full sizes.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tribune_testkit::http::{Answer, Connection};

use super::bad_requests::raise_open_files;
use crate::{is_good, server, start, temp_dir};

/// The memory limit of the server.
const MEMORY_MIB: u64 = 1024;

/// The memory of a restart, relative to the running server.
const RESTART_RATIO_MAX: u64 = 3;

/// Any ratio is fine below this size. A build with debug information needs more memory.
const RESTART_MIB_FREE: u64 = 64;

/// The pause between two requests of other clients.
const OTHERS_PAUSE: Duration = Duration::from_millis(2);

/// All attackers have one address, as behind a proxy.
const CONNECTIONS: &str = "limits { http_max_conns_per_client = 4000 }";

/// The memory limit of a server with little data, whatever the requests.
const SMALL_STATE_MIB: u64 = 100;

/// The longest name: a request's target has at most 64 KiB.
const NAME_BYTES: usize = 60_000;

fn is_whole() -> bool {
    std::env::var("TRIBUNE_ABUSE").is_ok_and(|text| text == "whole")
}

/// The full size, or the part of it for a normal test run.
fn size(whole: usize, part: usize) -> usize {
    if is_whole() { whole } else { part }
}

/// Runs an attack while other clients send small requests, then kills and restarts the server.
/// Returns the memory of the server in MiB.
fn survives(
    name: &str,
    prepare: impl FnOnce(SocketAddr),
    attack: impl FnOnce(SocketAddr) + Send,
) -> u64 {
    let dir = temp_dir();
    let limited = server(dir.path()).ulimit(format!("-d {}", MEMORY_MIB * 1024));
    let agent = start(&limited.clone().config(CONNECTIONS));
    prepare(agent.http);
    let address = agent.http;
    let is_over = AtomicBool::new(false);
    let times = std::thread::scope(|scope| {
        let others: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| others(address, &is_over)))
            .collect();
        {
            let _end = End(&is_over);
            attack(address);
        }
        let mut times: Vec<Duration> = others
            .into_iter()
            .flat_map(|other| other.join().expect("others are served"))
            .collect();
        times.sort();
        times
    });
    let p99 = times
        .get(times.len() * 99 / 100)
        .copied()
        .unwrap_or_default();
    let running_mib = agent.process.memory_kib("VmHWM").expect("a figure") / 1024;
    agent.process.kill();
    let mut agent = limited.spawn().expect("the agent starts");
    let time = agent.first_write().expect("a write");
    let restart_mib = agent.process.memory_kib("VmHWM").expect("a figure") / 1024;
    println!(
        "{name}: others waited {p99:?} (p99 of {}, most {:?}); {running_mib} MiB while it ran, \
         {restart_mib} MiB and {time:?} for the start after kill -9",
        times.len(),
        times.last().copied().unwrap_or_default(),
    );
    assert!(restart_mib <= RESTART_MIB_FREE.max(running_mib * RESTART_RATIO_MAX));
    running_mib
}

/// Stops the other clients, even if the attack panics.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A client with small reads and writes. Returns the latencies.
fn others(address: SocketAddr, is_over: &AtomicBool) -> Vec<Duration> {
    let mut client = Connection::open(address).expect("a connection");
    let mut times = Vec::new();
    let (_never, pause) = std::sync::mpsc::channel::<()>();
    while times.len() < 10 || !is_over.load(Ordering::Relaxed) {
        let (method, body): (_, &[u8]) = if times.len() % 10 == 0 {
            ("PUT", b"1")
        } else {
            ("GET", b"")
        };
        let began = Instant::now();
        let answer = client.send(method, "/v1/kv/first", body);
        assert!(is_good(&answer), "{method}: {answer:?}");
        times.push(began.elapsed());
        let _ = pause.recv_timeout(OTHERS_PAUSE);
    }
    times
}

fn put(client: &mut Connection, path: &str, body: &[u8]) {
    let answer = client.send("PUT", path, body);
    assert!(is_good(&answer), "{path}: {answer:?}");
}

/// `count` keys below `t/` with values of so many bytes.
fn fill(address: SocketAddr, count: usize, bytes: usize) {
    let mut client = Connection::open(address).expect("a connection");
    for n in 0..count {
        put(&mut client, &format!("/v1/kv/t/{n}"), &vec![b'v'; bytes]);
    }
}

/// A transaction that reads a tree many times, optionally after a write.
fn reads(tree: &str, count: usize, write: Option<usize>) -> String {
    let mut ops = Vec::new();
    if let Some(n) = write {
        ops.push(format!(
            r#"{{"KV":{{"Verb":"set","Key":"other/{n}","Value":"eA=="}}}}"#
        ));
    }
    ops.extend(vec![
        format!(
            r#"{{"KV":{{"Verb":"get-tree","Key":"{tree}"}}}}"#
        );
        count
    ]);
    format!("[{}]", ops.join(","))
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_transaction_that_reads_a_large_tree_again_and_again_is_refused() {
    let prepare = |address| fill(address, 40, 500_000);
    survives("transactions", prepare, |address| {
        let mut client = Connection::open_for_long_work(address).expect("a connection");
        for body in [reads("t/", 128, None), reads("t/", 127, Some(0))] {
            let Answer { status, body, .. } = client
                .send("PUT", "/v1/txn", body.as_bytes())
                .expect("told");
            let text = String::from_utf8_lossy(&body).into_owned();
            assert_eq!(status, 409, "{text}");
            assert!(
                text.contains("the answer would be longer than 67108864 bytes"),
                "{text}"
            );
        }
        // Each of these is small enough, but all together are not. A debug build needs a second for
        // a few megabytes.
        let (tree, count) = if is_whole() { ("t/", 2) } else { ("t/2", 1) };
        std::thread::scope(|scope| {
            for n in 0..size(32, 4) {
                scope.spawn(move || {
                    let mut client = Connection::open_for_long_work(address).expect("a connection");
                    let body = reads(tree, count, (n % 2 == 0).then_some(n));
                    let txn = client.send("PUT", "/v1/txn", body.as_bytes());
                    let list = client.send("GET", &format!("/v1/kv/{tree}?recurse"), b"");
                    for Answer { status, body, .. } in
                        [txn, list].map(|answer| answer.expect("an answer"))
                    {
                        assert!(matches!(status, 200 | 429), "{status}");
                        assert!(status == 200 || body.starts_with(b"too many large responses"));
                    }
                });
            }
        });
    });
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn costly_expressions_do_not_delay_other_clients() {
    let rows = size(1_500, 300);
    let prepare = |address| {
        let mut client = Connection::open(address).expect("a connection");
        for n in 0..rows {
            let body = format!(
                r#"{{"Node":"n{n}","Address":"127.0.0.1","NodeMeta":{{"a":"{}"}},
                    "Service":{{"ID":"s{n}","Service":"s"}}}}"#,
                "x".repeat(500)
            );
            put(&mut client, "/v1/catalog/register", body.as_bytes());
        }
    };
    let terms: Vec<String> = (0..32)
        .map(|n| format!("NodeMeta.a%20matches%20`(.*)(.*)(.*)(.*)(.*){n}$`"))
        .collect();
    let filter = format!("/v1/catalog/service/s?filter={}", terms.join("%20or%20"));
    let costly = "(%5CpL%7B20%7D)%7B20%7D";
    let event = format!("/v1/event/fire/x?node={costly}&service={costly}&tag={costly}");
    let repeat = size(20, 3);
    survives("expressions", prepare, |address| {
        std::thread::scope(|scope| {
            for (method, path) in [("GET", &filter), ("GET", &filter), ("PUT", &event)] {
                scope.spawn(move || {
                    let mut client = Connection::open_for_long_work(address).expect("a connection");
                    for _ in 0..repeat {
                        let Answer { status, body, .. } =
                            client.send(method, path, b"").expect("an answer");
                        let text = String::from_utf8_lossy(&body);
                        let has_reason = text.starts_with("filter ") || text.contains(" steps: ");
                        assert!(status == 400 && has_reason, "{status}: {text}");
                    }
                });
            }
        });
    });
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn long_unknown_names_are_not_kept_in_memory() {
    let mib = survives(
        "long-names",
        |_| (),
        |address| {
            let mut client = Connection::open(address).expect("a connection");
            // A cache or the label of a metric could keep each of them.
            for n in 0..size(8_000, 1_000) {
                let answer =
                    client.send("GET", &format!("/v1/health/service/{n:0NAME_BYTES$}"), b"");
                assert!(is_good(&answer), "{answer:?}");
            }
        },
    );
    assert!(mib <= SMALL_STATE_MIB, "{mib} MiB");
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn queries_that_wait_hold_no_long_heads() {
    raise_open_files();
    let headers: String = (0..15)
        .map(|n| format!("H{n}: {}\r\n", "x".repeat(8_000)))
        .collect();
    let mib = survives(
        "long-heads",
        |_| (),
        |address| {
            let mut client = Connection::open(address).expect("a connection");
            let index = client
                .send("GET", "/v1/kv/none", b"")
                .expect("an answer")
                .index();
            let target = format!("/v1/kv/none?index={index}&wait=10m");
            let request = format!("GET {target} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
            let waiting: Vec<TcpStream> = (0..size(1_990, 1_000))
                .map(|_| {
                    let mut stream = TcpStream::connect(address).expect("a connection");
                    // The server may close a refused connection before everything is sent.
                    let _ = stream.write_all(request.as_bytes());
                    stream
                })
                .collect();
            put(&mut client, "/v1/kv/none", b"1");
            for mut stream in waiting {
                // Answered or closed.
                let _ = stream.read(&mut [0; 64]);
            }
        },
    );
    assert!(mib <= SMALL_STATE_MIB, "{mib} MiB");
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn stalled_uploads_do_not_block_others() {
    const VALUE_BYTES: usize = 512 << 10;
    let head =
        format!("PUT /v1/kv/slow HTTP/1.1\r\nHost: x\r\nContent-Length: {VALUE_BYTES}\r\n\r\n");
    survives(
        "slow-uploads",
        |_| (),
        |address| {
            let stalled: Vec<TcpStream> = (0..64)
                .map(|_| {
                    let mut stream = TcpStream::connect(address).expect("a connection");
                    stream.write_all(head.as_bytes()).expect("sent");
                    // The server may close it in favour of the next one.
                    let _ = stream.write_all(&vec![b'a'; VALUE_BYTES - 100]);
                    stream
                })
                .collect();
            let mut client = Connection::open(address).expect("a connection");
            for _ in 0..size(200, 20) {
                put(&mut client, "/v1/kv/large", &vec![b'b'; 200_000]);
            }
            drop(stalled);
        },
    );
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_restart_needs_no_memory_for_reads_in_transactions() {
    let prepare = |address| fill(address, size(1_000, 200), 1);
    survives("reads-in-the-log", prepare, |address| {
        let mut client = Connection::open_for_long_work(address).expect("a connection");
        for n in 0..size(500, 100) {
            put(&mut client, "/v1/txn", reads("t/", 127, Some(n)).as_bytes());
        }
    });
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_restart_needs_no_memory_for_updates_of_checks() {
    let check = |status: &str| {
        format!(
            r#"{{"Node":"n","Address":"127.0.0.1","SkipNodeUpdate":true,
                "Check":{{"CheckID":"c","Name":"c","Status":"{status}"}}}}"#
        )
    };
    let prepare = |address| {
        let mut client = Connection::open(address).expect("a connection");
        for n in 0..size(2_000, 400) {
            let mut body = String::new();
            write!(
                body,
                r#"{{"Node":"n","Address":"127.0.0.1","Service":{{"ID":"s{n}","Service":"s{n}"}}}}"#
            )
            .expect("a text");
            put(&mut client, "/v1/catalog/register", body.as_bytes());
        }
    };
    survives("checks", prepare, |address| {
        let mut client = Connection::open(address).expect("a connection");
        for n in 0..size(8_000, 1_500) {
            let status = if n % 2 == 0 { "critical" } else { "passing" };
            put(
                &mut client,
                "/v1/catalog/register",
                check(status).as_bytes(),
            );
        }
    });
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn the_start_reads_little_log_however_much_was_written() {
    survives(
        "one-key",
        |_| (),
        |address| {
            let mut client = Connection::open(address).expect("a connection");
            for n in 0..size(1_000, 150) {
                put(
                    &mut client,
                    "/v1/kv/only",
                    &vec![u8::try_from(n % 256).expect("a byte"); 500_000],
                );
            }
        },
    );
}
