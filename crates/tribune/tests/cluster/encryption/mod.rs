//! TLS between agents, the keys of gossip, `setup`, the audit log and `-hardened`.

mod audit;
mod chains;
mod consul_port;
mod datacenters;
mod keyring;
mod mesh;
mod refusals;
mod rollout;
mod setup;

use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{Agent, AgentCommand, command, wait_until, wait_until_equal};

use crate::{program_path, temp_dir};

const OLD_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAA==";
const NEW_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
const STRICT: &str =
    "tls { internal_rpc { verify_incoming = true verify_server_hostname = true } }";
const CLOSED: &str =
    r#"acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;

/// Runs a command in a folder. Returns both streams; they are the error if it fails.
fn try_run(folder: &Path, words: &str) -> Result<String, String> {
    std::fs::create_dir_all(folder).expect("a folder");
    let mut run = command(program_path());
    let output = run.args(words.split(' ')).current_dir(folder).output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn run(folder: &Path, words: &str) -> String {
    try_run(folder, words).expect(words)
}

/// Makes a CA in a folder, with the certificates of a server and of a client agent.
fn make_ca(folder: &Path) {
    for words in ["tls ca create", "tls cert create -server", "tls cert create -client"] {
        run(folder, words);
    }
    let key = std::fs::read_to_string(folder.join("consul-agent-ca-key.pem")).expect("a key");
    assert!(key.starts_with("-----BEGIN EC PRIVATE KEY"), "Consul signs with no other form");
}

/// Trusts the CA in a folder.
fn trust(folder: &Path) -> String {
    format!("tls {{ defaults {{ ca_file = {:?} }} }}\n", folder.join("consul-agent-ca.pem"))
}

/// Shows a certificate in a folder, such as `server-consul-0`.
fn show(folder: &Path, name: &str) -> String {
    let [certificate, key] = ["", "-key"].map(|end| folder.join(format!("dc1-{name}{end}.pem")));
    format!("tls {{ defaults {{ cert_file = {certificate:?} key_file = {key:?} }} }}\n")
}

fn send(
    to: SocketAddr,
    token: &str,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<Answer> {
    request(to, method, path, &[("X-Consul-Token".into(), token.into())], Some(body))
}

/// The answer to a request, which is repeated until it succeeds.
fn eventually(to: SocketAddr, token: &str, method: &str, path: &str, body: &str) -> Value {
    let mut text = String::new();
    wait_until(path, || send(to, token, method, path, body)?.good().map(|good| text = good))
        .expect("in time");
    serde_json::from_str(&text).unwrap_or_default()
}

fn await_text(to: SocketAddr, token: &str, path: &str, text: &str) {
    let has_it = || Ok(send(to, token, "GET", path, "")?.text().contains(text));
    wait_until_equal(&format!("{text} in {path}"), &true, has_it).expect("in time");
}
