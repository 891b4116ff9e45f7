//! Traffic through real sidecars and gateways.

mod call_counts;
mod limits;
mod messages;
mod orphaned_proxies;
mod outage;
mod outcomes;
mod routing;
mod token_repairs;
mod why_connection;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use serde_json::{Value, json};
use tribune_testkit::http::Answer;
use tribune_testkit::{
    Agent, AgentCommand, Process, command, free_port, wait_until, wait_until_equal,
};

use crate::support::calls::{CLOSED, await_text, eventually, send, try_run};
use crate::support::tls::{STRICT, make_ca, show, trust};
use crate::{program_path, temp_dir};

/// A web server that returns its name and the head of each request. The path `/flaky` fails every
/// second time, and `/hold` never ends. Returns its port.
pub fn application(name: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let count = std::sync::Arc::new(std::sync::atomic::AtomicU32::new(0));
    let serve = move |stream: std::net::TcpStream| {
        let mut lines = BufReader::new(&stream);
        let mut head = format!("{name}\n");
        while lines.read_line(&mut head).is_ok_and(|bytes| bytes > 0) {
            if head.ends_with("\r\n\r\n") {
                let fails = head.contains(" /flaky")
                    && count
                        .fetch_add(1, std::sync::atomic::Ordering::Relaxed)
                        .is_multiple_of(2);
                let status = if fails { 500 } else { 200 };
                let length = head.len() + usize::from(head.contains(" /hold"));
                let _ = (&stream).write_all(
                    format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{head}")
                        .as_bytes(),
                );
                head = format!("{name}\n");
            }
        }
    };
    std::thread::spawn(move || {
        for (stream, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(stream));
        }
    });
    port
}

/// Registers an application with its sidecar. An id such as `db-2` is an instance of db.
pub fn register(agent: SocketAddr, id: &'static str, proxy: Value) {
    let service = json!({
        "ID": id, "Name": id.split('-').next(), "Port": application(id), "Meta": { "id": id },
        "Connect": { "SidecarService": { "Port": free_port(), "Proxy": proxy } },
    });
    eventually(
        agent,
        "root",
        "PUT",
        "/v1/agent/service/register",
        &service.to_string(),
    );
}

/// Registers web with one upstream, and returns the address of that.
pub fn register_web(agent: SocketAddr, destination: &str) -> SocketAddr {
    let port = free_port();
    let upstream = json!({ "DestinationName": destination, "LocalBindPort": port });
    register(agent, "web", json!({ "Upstreams": [upstream] }));
    local(port)
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

pub fn proxy(agent: SocketAddr, token: &str, flags: &str) -> Process {
    let mut run = command(program_path());
    run.args(format!("connect proxy -http-addr={agent} -token={token} {flags}").split(' '));
    Process::spawn("proxy", &mut run, None).expect("a proxy")
}

/// Runs a command, such as `intention create`, with its arguments.
pub fn cli(agent: SocketAddr, name: &str, words: &str) -> Result<String, String> {
    try_run(
        &std::env::temp_dir(),
        format!("{name} -http-addr={agent} -token=root {words}").trim_end(),
    )
}

pub fn write_entry(agent: SocketAddr, kind: &str, name: &str, hcl: &str) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(
        &file,
        format!("\u{feff}Kind = {kind:?}\r\nName = {name:?}\r\n{hcl}"),
    )
    .expect("a file");
    cli(agent, "config write", &file.path().to_string_lossy()).expect("an entry");
}

pub fn await_output(agent: SocketAddr, name: &str, words: &str, part: &str) {
    let look = || {
        let (Ok(text) | Err(text)) = cli(agent, name, words);
        anyhow::ensure!(text.contains(part), "{text}");
        Ok(())
    };
    wait_until(part, look).expect("in time");
}

/// Waits until the agent reports a failing activity of this part and name with the cause `code`.
/// `meanwhile` runs before each look, for example to make a call. Returns the activity's error.
pub fn await_failing(
    agent: SocketAddr,
    (part, name): (&str, &str),
    code: &str,
    meanwhile: impl Fn(),
) -> String {
    let mut error = String::new();
    let look = || {
        meanwhile();
        let failing = failing_activities(agent);
        let found = failing.iter().find(|row| {
            row["Activity"]["Part"] == part
                && row["Activity"]["Name"] == name
                && row["LastFailure"]["Failure"]["Cause"]["Code"] == code
        });
        let row = found.ok_or_else(|| anyhow::anyhow!("{}", json!(failing)))?;
        error = row["LastFailure"]["Failure"]["Error"].to_string();
        Ok(())
    };
    wait_until(code, look).expect("in time");
    error
}

/// Returns the activities of the mesh that are failing, from all reports that the agent knows.
fn failing_activities(agent: SocketAddr) -> Vec<Value> {
    let list = eventually(agent, "root", "GET", "/v1/status/activity", "");
    let reports = list["Reports"].as_array().into_iter().flatten();
    let rows = reports.flat_map(|known| known["Report"]["Activities"].as_array());
    let is_failing_in_mesh = |row: &&Value| {
        let part = &row["Activity"]["Part"];
        row["Failing"].is_object() && (part == "mesh-calls" || part == "proxy-updates")
    };
    rows.flatten().filter(is_failing_in_mesh).cloned().collect()
}
