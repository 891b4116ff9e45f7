//! Runs commands in a directory, and sends requests with a token.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::Value;
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{command, wait_until, wait_until_equal};

use crate::program_path;

/// Access control that denies by default. The management token is `root`.
pub const CLOSED: &str =
    r#"acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;

/// Runs a command in a folder. Returns both streams; they are the error if it fails.
pub fn try_run(folder: &Path, words: &str) -> Result<String, String> {
    std::fs::create_dir_all(folder).expect("a folder");
    let mut run = command(program_path());
    let output = run
        .args(words.split(' '))
        .current_dir(folder)
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

pub fn run(folder: &Path, words: &str) -> String {
    try_run(folder, words).expect(words)
}

pub fn send(
    to: SocketAddr,
    token: &str,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<Answer> {
    request(
        to,
        method,
        path,
        &[("X-Consul-Token".into(), token.into())],
        Some(body),
    )
}

/// The answer to a request, which is repeated until it succeeds.
pub fn eventually(to: SocketAddr, token: &str, method: &str, path: &str, body: &str) -> Value {
    let mut text = String::new();
    wait_until(path, || {
        send(to, token, method, path, body)?
            .good()
            .map(|good| text = good)
    })
    .expect("in time");
    serde_json::from_str(&text).unwrap_or_default()
}

pub fn await_text(to: SocketAddr, token: &str, path: &str, text: &str) {
    let has_it = || Ok(send(to, token, "GET", path, "")?.text().contains(text));
    wait_until_equal(&format!("{text} in {path}"), &true, has_it).expect("in time");
}
