//! The history of keys, pushes, and the nodes that apply them, with real processes.

mod access;
mod command_output;
mod file_systems;
mod files;
mod history;
mod locks;
mod mistakes;
mod staged_rollouts;
mod sync_and_run;
mod templates;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;
use tribune_testkit::http::request;
use tribune_testkit::{
    Agent, AgentCommand, Process, WAIT_MAX, command, wait_until, wait_until_equal,
};

use crate::{program_path, temp_dir};

/// Servers and client agents. Dropping it ends them.
struct Fleet {
    commands: Vec<AgentCommand>,
    servers: Vec<Agent>,
    nodes: Vec<Agent>,
    data: TempDir,
}

impl Fleet {
    /// Starts the servers, and waits until they are ready.
    fn start(servers: usize, config: &str) -> Fleet {
        let data = temp_dir();
        let commands = AgentCommand::cluster(&program_path(), data.path(), servers);
        let commands: Vec<_> = commands
            .into_iter()
            .map(|server| server.config(config))
            .collect();
        let mut servers: Vec<_> = commands
            .iter()
            .map(|it| it.spawn().expect("it starts"))
            .collect();
        servers
            .iter_mut()
            .for_each(|server| server.wait_until_ready().expect("ready"));
        Fleet {
            commands,
            servers,
            nodes: Vec::new(),
            data,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    fn node(&self, name: &str) -> AgentCommand {
        let data = self.path(&format!("{name}.data"));
        AgentCommand::client(program_path(), name, &data, &self.commands)
    }

    /// A client agent that keeps the folder of its name equal to `app/`.
    fn syncing(&self, name: &str, settings: &str) -> AgentCommand {
        self.node(name).config(&self.block(name, settings))
    }

    fn block(&self, folder: &str, settings: &str) -> String {
        let folder = self.path(folder);
        format!(r#"sync {{ prefix = "app/" folder = {folder:?} interval = "10ms" {settings} }}"#)
    }

    /// A setting that adds the files of each update as a line to `NAME.seen`. Then its command
    /// waits while `NAME.held` exists.
    fn recorder(&self, name: &str) -> String {
        let script =
            r#"echo $(cat "$0"/*) >> "$0.seen"; while [ -e "$0.held" ]; do sleep 0.05; done"#;
        format!(
            r#"timeout = "2m" command = ["sh", "-c", {script:?}, {:?}]"#,
            self.path(name)
        )
    }

    fn seen(&self, name: &str) -> Vec<String> {
        read(&self.path(&format!("{name}.seen")))
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Starts client agents, and returns the address of the first.
    fn add(&mut self, nodes: &[AgentCommand]) -> SocketAddr {
        let mut started: Vec<_> = nodes
            .iter()
            .map(|it| it.spawn().expect("it starts"))
            .collect();
        started
            .iter_mut()
            .for_each(|node| node.wait_until_ready().expect("ready"));
        self.nodes.append(&mut started);
        nodes[0].http()
    }

    /// Writes files to the folder `source`, and returns its path.
    fn source(&self, files: &[(&str, &str)]) -> String {
        std::fs::create_dir_all(self.path("source")).expect("a folder");
        for (name, content) in files {
            std::fs::write(self.path("source").join(name), content).expect("a file");
        }
        self.path("source").display().to_string()
    }
}

/// Starts a command of the program. Its first word may have a blank, as in `kv push`.
fn spawn(http: SocketAddr, words: &[&str]) -> Process {
    let mut run = command(program_path());
    run.args(words[0].split(' '))
        .arg(format!("-http-addr={http}"))
        .args(&words[1..]);
    Process::spawn(words[0], &mut run, None).expect("it starts")
}

/// Runs a command that must end with this code, and returns its output.
#[track_caller]
fn run(http: SocketAddr, code: i32, words: &[&str]) -> String {
    finish(spawn(http, words), code)
}

#[track_caller]
pub fn finish(mut process: Process, code: i32) -> String {
    assert_eq!(
        process.wait().expect("its end").code(),
        Some(code),
        "{}",
        process.log()
    );
    process.log()
}

#[track_caller]
pub fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

fn send(http: SocketAddr, method: &str, path: &str, body: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &request(http, method, path, &[], Some(body))?.good()?,
    )?)
}

#[track_caller]
fn get(http: SocketAddr, path: &str) -> Value {
    send(http, "GET", path, "").expect(path)
}

/// Writes keys below `app/` at one index, and returns it.
fn push(http: SocketAddr, query: &str, keys: &[(&str, &str)]) -> Result<u64> {
    let edit = |(name, value): &(&str, &str)| {
        let key = format!("app/{name}");
        let value = STANDARD.encode(value);
        json!({ "Key": key, "Value": value })
    };
    let edits = Value::from_iter(keys.iter().map(edit)).to_string();
    let written = send(http, "PUT", &format!("/v1/kv-push/app/?{query}"), &edits)?;
    Ok(written["Index"].as_u64().expect("an index"))
}

/// What the feed sends for a query, up to this value.
pub fn replay(http: SocketAddr, query: &str, last: &str) -> Result<String> {
    let mut stream = TcpStream::connect(http)?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    write!(stream, "GET /v1/feed?values=both&{query} HTTP/1.0\r\n\r\n")?;
    let mut lines = BufReader::new(stream);
    let mut events = String::new();
    while !events.contains(&STANDARD.encode(last)) {
        ensure!(lines.read_line(&mut events)? > 0, "{events}");
    }
    Ok(events)
}

/// Waits until the nodes that apply `app/` have these states, in the order of their names.
#[track_caller]
fn await_states(http: SocketAddr, query: &str, states: &[&str]) {
    let look = || {
        let applied = send(http, "GET", &format!("/v1/kv/app/?applied&{query}"), "")?;
        ensure!(column(&applied["Nodes"], "State") == states, "{applied}");
        Ok(())
    };
    wait_until("the reports", look).expect("in time");
}

/// One field of each row.
pub fn column(rows: &Value, field: &str) -> Vec<Value> {
    rows.as_array()
        .expect("a list")
        .iter()
        .map(|row| row[field].clone())
        .collect()
}

/// Empty if there is no such file.
pub fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

#[track_caller]
fn await_file(path: &Path, content: &str) {
    let what = path.display().to_string();
    wait_until_equal(&what, &content.to_owned(), || Ok(read(path))).expect("in time");
}
