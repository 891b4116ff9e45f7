//! `tribune demo`: its welcome, the commands that it suggests, and what it has to show.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use anyhow::ensure;
use tribune_testkit::http::Connection;
use tribune_testkit::{AgentCommand, Process, Signal, command, free_port, wait_until};

use crate::{program, program_path, start, temp_dir};

/// Starts the demo as `cargo run` does: by a relative path that no other shell knows.
fn spawn_demo(http: u16, dns: u16, temporary: &Path, flags: &[&str]) -> Process {
    let mut shell = command("sh");
    let script = r#"cd "$(dirname "$0")" && exec "./$(basename "$0")" demo "$@""#;
    shell
        .args(["-c", script])
        .arg(program_path())
        .env("TMPDIR", temporary);
    let ports = format!(
        "http = {http} dns = {dns} server = {} serf_lan = {} serf_wan = -1 grpc = -1 \
         grpc_tls = -1 load_balancer = -1",
        free_port(),
        free_port()
    );
    shell
        .args(["-hcl", &format!("ports {{ {ports} }}")])
        .args(flags);
    Process::spawn("demo", &mut shell, None).expect("it starts")
}

/// The output of a shell that runs these lines, whatever their exit codes are.
fn paste(lines: &str) -> String {
    let mut shell = Process::spawn("sh", command("sh").args(["-c", lines]), None).expect("a shell");
    shell.wait().expect("its end");
    shell.log()
}

/// Waits until the response for `path` contains all of `texts`.
fn await_response(address: SocketAddr, path: &str, texts: &[&str]) {
    let waited = wait_until(&format!("{path} has {texts:?}"), || {
        let found = Connection::open(address)?.send("GET", path, b"")?.good()?;
        let compact = found.replace([' ', '\n'], "");
        ensure!(texts.iter().all(|text| compact.contains(text)), "{found}");
        Ok(())
    });
    waited.expect("in time");
}

#[test]
fn the_demo_greets_first_and_has_something_for_every_page() {
    let http = free_port();
    let dns = free_port();
    let temporary = temp_dir();
    let mut demo = spawn_demo(http, dns, temporary.path(), &[]);
    demo.wait_for_log("\nCtrl-C").expect("it says how it ends");
    let welcome = demo.log();
    assert!(welcome.starts_with("Welcome to Tribune."), "{welcome}");
    assert!(
        welcome.contains(&format!("dig @127.0.0.1 -p {dns} web.service.consul")),
        "{welcome}"
    );

    let agent = SocketAddr::from((Ipv4Addr::LOCALHOST, http));
    let outage = std::thread::spawn(move || await_outage(agent));
    for (path, texts) in [
        (
            "/v1/health/service/api?passing&tag=canary",
            &["api-3", r#""version":"2""#, "eu-a"][..],
        ),
        ("/v1/query/stable-api/execute", &["api-1", "api-2"]),
        ("/v1/session/list", &["theleaderofapi"]),
        ("/v1/kv/demo/?applied", &[r#""current""#]),
        ("/v1/agent/load-balancers", &["web-1", "web-2"]),
        (
            "/v1/load-balancers/routes?service=api",
            &[r#""HasSucceeded":true"#],
        ),
    ] {
        await_response(agent, path, texts);
    }
    assert_both_versions_answer(&welcome);
    assert_commands_explain(&welcome);
    await_calls(agent);
    outage.join().expect("an outage and its end");

    demo.signal(Signal::INT).expect("it runs");
    assert_eq!(demo.wait().expect("its end").code(), Some(0));
    assert_eq!(demo.log(), welcome, "it prints nothing else");
    TcpListener::bind(agent).expect("its port is free");
    assert_eq!(
        temporary.path().read_dir().expect("the directory").count(),
        0
    );
}

/// `flaky` passes, fails and passes again.
fn await_outage(agent: SocketAddr) {
    for is_passing in [true, false, true] {
        let expected = if is_passing {
            r#""demo""#
        } else {
            "isfailingonpurpose"
        };
        let path = format!("/v1/health/service/flaky?passing={is_passing}");
        await_response(agent, &path, &[expected]);
    }
}

/// Calls `api` through the mesh, at the address that the welcome names.
fn assert_both_versions_answer(welcome: &str) {
    let (_, rest) = welcome
        .split_once("'x-canary: yes' http://")
        .expect("the canary");
    let upstream = rest
        .split('/')
        .next()
        .and_then(|address| address.parse().ok());
    for version in ["version1", "version2"] {
        await_response(upstream.expect("an address"), "/", &[version]);
    }
}

fn assert_commands_explain(welcome: &str) {
    let (_, rest) = welcome.split_once("another shell:\n\n").expect("commands");
    let lines: Vec<_> = rest.lines().take_while(|line| !line.is_empty()).collect();
    let [export, status, why, history] = lines[..] else {
        panic!("{welcome}")
    };
    for (line, expected) in [
        (status, "web-2"),
        (status, "Calls from web to db are denied"),
        (why, "Broken: intention"),
        (history, "give up sooner when flaky is down"),
    ] {
        let waited = wait_until(line, || {
            let output = paste(&format!("{export}\n{line}"));
            ensure!(output.contains(expected), "{output}");
            Ok(())
        });
        waited.expect("in time");
    }
}

/// The demo's own calls are counted: `api` reaches `db`, and `web` is denied.
fn await_calls(agent: SocketAddr) {
    let waited = wait_until("calls are counted", || {
        let text = Connection::open(agent)?
            .send("GET", "/v1/connect/traffic", b"")?
            .good()?;
        let traffic: serde_json::Value = serde_json::from_str(&text)?;
        for (source, counter) in [("api", "Requests"), ("web", "Denied")] {
            let mut pairs = traffic["Pairs"].as_array().into_iter().flatten();
            let pair = pairs.find(|pair| pair["Source"] == source && pair["Destination"] == "db");
            ensure!(
                pair.and_then(|pair| pair[counter].as_u64()) > Some(0),
                "{text}"
            );
        }
        Ok(())
    });
    waited.expect("in time");
}

#[test]
fn the_demo_shows_its_log_on_request_and_needs_no_temporary_directory() {
    let missing = temp_dir().path().join("missing");
    let mut demo = spawn_demo(free_port(), free_port(), &missing, &["-log-level=info"]);
    demo.wait_for_log("\nCtrl-C").expect("the welcome");
    demo.wait_for_log("[INFO]").expect("the log");
}

#[test]
fn a_demo_that_cannot_start_says_why_and_does_not_greet() {
    // The agent opens this port after the one for HTTP.
    let dns = free_port();
    let temporary = temp_dir();
    let _taken = UdpSocket::bind((Ipv4Addr::LOCALHOST, dns)).expect("a free port");
    let mut demo = spawn_demo(free_port(), dns, temporary.path(), &[]);
    assert_eq!(demo.wait().expect("its end").code(), Some(1));
    let said = demo.log();
    assert!(
        said.contains("another port with -dns-port") && !said.contains("Welcome"),
        "{said}"
    );
}

#[test]
fn the_demo_writes_nothing_to_an_agent_that_has_its_port() {
    let agent = start(&AgentCommand::dev(program_path()));
    for (port, why) in [
        (i32::from(agent.http.port()), "Another program is listening"),
        (-1, "HTTP port"),
    ] {
        let mut command = program(&["demo", &format!("-http-port={port}")]);
        let mut demo = Process::spawn("demo", &mut command, None).expect("it starts");
        assert_eq!(demo.wait().expect("its end").code(), Some(1));
        assert!(demo.log().contains(why), "{}", demo.log());
    }
    assert!(
        !agent
            .get("/v1/kv/?keys")
            .expect("the keys")
            .contains("demo")
    );
    assert!(
        !agent
            .get("/v1/agent/services")
            .expect("the services")
            .contains("demo")
    );
}
