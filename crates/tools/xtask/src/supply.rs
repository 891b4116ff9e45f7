//! Checks the dependencies against deny.toml: licences, sources, banned crates and advisories.

use std::process::Command;

use anyhow::{Context, Result};

use crate::workspace;

pub fn run() -> Result<()> {
    workspace::output(Command::new("cargo-deny").arg("--version"))
        .context("this needs cargo-deny: run `cargo install --locked cargo-deny`")?;
    workspace::step("licences", deny().args(["licenses", "bans", "sources"]))?;
    let mut fetch = Command::new("timeout");
    fetch
        .current_dir(workspace::root())
        .args([FETCH_TIME_MAX, "cargo-deny", "fetch", "db"]);
    if let Err(error) = workspace::output(&mut fetch) {
        // The words of git for a network error, and the exit code of `timeout`.
        if !["unable to access", "status: 124"]
            .iter()
            .any(|it| error.to_string().contains(it))
        {
            return Err(error);
        }
        println!("warning: advisories are not checked: cannot reach their database\n{error:#}");
        return Ok(());
    }
    workspace::step("advisories", deny().arg("advisories"))
}

fn deny() -> Command {
    let mut deny = workspace::cargo();
    deny.args(["deny", "--log-level", "error", "check"]);
    deny
}

/// The database has a few megabytes.
const FETCH_TIME_MAX: &str = "60s";
