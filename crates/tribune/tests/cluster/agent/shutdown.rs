//! The shutdown of an agent: waiting requests are answered, streams end, and the ports are free at
//! once. Also an agent that must not start.

use std::io::{BufReader, Read as _};
use std::net::TcpListener;
use std::process::Stdio;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tribune_testkit::http::{Answer, Connection};
use tribune_testkit::{Agent, Signal, wait_until};

use crate::{is_good, program, server, start, stop, temp_dir};

/// The time limit for a shutdown, on a busy machine too.
const END_TIME_MAX: Duration = Duration::from_secs(10);

/// The number of waiting queries of each kind.
const WAITING: usize = 20;

/// Sends a request on a new connection, and reads the answer in the background.
pub fn ask(agent: &Agent, path: &str) -> JoinHandle<anyhow::Result<Answer>> {
    let mut client = agent.connect().expect("a connection");
    // After a first request, the agent has certainly accepted the connection.
    let first = client.send("GET", "/v1/status/leader", b"");
    assert!(is_good(&first), "{first:?}");
    std::thread::spawn(client.begin_get(path).expect("sent"))
}

/// The index and the body of an answer, on a new connection.
pub fn get(agent: &Agent, path: &str) -> (u64, String) {
    let mut client = agent.connect().expect("a connection");
    let answer = client.send("GET", path, b"").expect("an answer");
    (answer.index(), answer.good().expect(path))
}

pub fn queries_blocking(agent: &Agent) -> usize {
    gauge(agent, "", "rpc.queries_blocking")
}

pub fn gauge(agent: &Agent, token: &str, name: &str) -> usize {
    let (_, body) = get(agent, &format!("/v1/agent/metrics?token={token}"));
    // A dev agent indents its JSON.
    let body = String::from_iter(body.split_whitespace());
    let (_, rest) = body
        .split_once(&format!("{name}\",\"Value\":"))
        .expect("the gauge");
    rest.chars()
        .take_while(char::is_ascii_digit)
        .collect::<String>()
        .parse()
        .expect("a number")
}

#[test]
fn waiting_requests_are_answered_at_shutdown() {
    let dir = temp_dir();
    let mut agent = start(&server(dir.path()));
    agent
        .put("/v1/agent/service/register", "{\"Name\":\"s\"}")
        .expect("registered");
    let (key, _) = get(&agent, "/v1/kv/first");
    let (service, _) = get(&agent, "/v1/health/service/consul");
    let (event, _) = get(&agent, "/v1/event/list");
    let (_, definition) = get(&agent, "/v1/agent/service/s");
    let (_, hash) = definition
        .split_once("\"ContentHash\":\"")
        .expect("its hash");
    let hash: String = hash.chars().take_while(|symbol| *symbol != '"').collect();
    let hashed = ask(&agent, &format!("/v1/agent/service/s?hash={hash}&wait=5m"));
    let mut waiting = vec![ask(
        &agent,
        &format!("/v1/event/list?index={event}&wait=5m"),
    )];
    for _ in 0..WAITING {
        waiting.push(ask(&agent, &format!("/v1/kv/first?index={key}&wait=5m")));
        let path = format!("/v1/health/service/consul?passing&index={service}&wait=5m");
        waiting.push(ask(&agent, &path));
    }
    let waited = wait_until("all wait", || {
        let count = queries_blocking(&agent);
        anyhow::ensure!(count >= 2 * WAITING, "{count} wait");
        Ok(())
    });
    waited.expect("in time");

    let began = Instant::now();
    agent.process.signal(Signal::TERM).expect("it runs");
    for (number, waiting) in waiting.into_iter().enumerate() {
        let answer = waiting.join().expect("an end").expect("an answer");
        // Nothing has changed.
        assert!(
            [event, key, service].contains(&answer.index()),
            "{number}: {answer:?}"
        );
        assert!(
            !answer.good().expect("200").is_empty(),
            "{number}: an empty answer"
        );
    }
    let same = hashed.join().expect("an end").expect("an answer");
    assert_eq!(same.good().expect("200"), definition);
    let address = agent.http;
    assert_eq!(agent.process.wait().expect("its end").code(), Some(0));
    assert!(
        began.elapsed() < END_TIME_MAX,
        "it took {:?}",
        began.elapsed()
    );
    TcpListener::bind(address).expect("its port is free");
}

#[test]
fn a_monitor_ends_well_with_its_agent() {
    for is_killed in [false, true] {
        let dir = temp_dir();
        let agent = start(&server(dir.path()));
        let mut command = program(&["monitor", "-log-level=debug"]);
        command.env("CONSUL_HTTP_ADDR", agent.http.to_string());
        let mut monitor = command.stderr(Stdio::piped()).spawn().expect("it starts");
        let mut lines = BufReader::new(monitor.stdout.take().expect("its output"));
        let mut line = String::new();
        // Read something first, to be sure that it listens.
        get_until(&agent, &mut lines, &mut line);
        if is_killed {
            agent.process.kill()
        } else {
            stop(agent)
        }
        let ended = monitor.wait_with_output().expect("its end");
        let said = String::from_utf8_lossy(&ended.stderr).into_owned();
        let expected = "Remote side ended the monitor! This usually means that the\n\
            remote side has exited or crashed.\n";
        assert_eq!((ended.status.code(), said.as_str()), (Some(0), expected));
        if !is_killed {
            let mut rest = String::new();
            lines.read_to_string(&mut rest).expect("the rest");
            assert!(
                rest.contains(" shutting down"),
                "the last line was lost: {rest}"
            );
        }
    }
}

/// Reads the first line of a log stream. A request causes the line, once the stream is open.
fn get_until(agent: &Agent, lines: &mut impl std::io::BufRead, line: &mut String) {
    let address = agent.http;
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let asking = std::thread::spawn(move || {
        let pause = Duration::from_millis(20);
        let over = std::sync::mpsc::RecvTimeoutError::Timeout;
        let mut client = Connection::open(address).expect("a connection");
        while is_done.recv_timeout(pause) == Err(over) {
            client
                .send("GET", "/v1/status/leader", b"")
                .expect("an answer");
        }
    });
    lines.read_line(line).expect("a line");
    drop(done);
    asking.join().expect("its end");
    assert!(!line.is_empty(), "nothing was logged");
}

#[test]
fn an_agent_that_would_be_open_where_it_should_be_closed_does_not_start() {
    let tls = "auto_config { enabled = true }";
    let said = program(&["agent", "-dev", "-hcl", tls])
        .stderr(Stdio::piped())
        .output();
    let said = said.expect("its end");
    let text = String::from_utf8_lossy(&said.stderr).into_owned();
    assert_eq!(said.status.code(), Some(1));
    assert!(text.contains("auto_config"), "{text}");
}
