//! Spring Boot with its settings in keys: a running application sees every change at once.
//!
//! It watches several prefixes in turn, most of them empty. If changes of other keys did not end a
//! wait at an empty prefix, that wait would delay all others. It uses a client agent, so it waits
//! on views.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tribune_testkit::{wait_until, wait_until_equal};

use super::acl;
use super::java::JavaProgram;
use super::stage::{Stage, last_value, seconds};

const SPRING: JavaProgram = JavaProgram {
    project: include_str!("../../programs/spring.xml"),
    class: "Application",
    source: include_str!("../../programs/Application.java"),
};

pub fn prepare(folder: &Path) -> Result<()> {
    SPRING.prepare(folder)
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let (_server, agent) = stage.client_agent()?;
    acl::put(&agent, KEY, "0")?;
    let mut command = SPRING.command(&stage.folder);
    command.args(["--spring.application.name=app", "--spring.config.import=consul:"]);
    let token = acl::create_token(&agent, "spring")?;
    command.arg(format!("--spring.cloud.consul.config.acl-token={token}"));
    let mut running = stage.start("spring", &mut command)?;
    let mut shown = || -> Result<String> {
        running.check_running()?;
        Ok(last_value(&running.log(), "data: "))
    };
    wait_until_equal("the first value is shown", &"0".to_owned(), &mut shown)?;
    // The application misses a change between its first read and its first wait, with any agent.
    let (mut tries, mut tried) = (0, Instant::now());
    wait_until("the application waits for changes", || {
        if tried.elapsed() > ROUND {
            (tries, tried) = (tries + 1, Instant::now());
            acl::put(&agent, KEY, &format!("try {tries}"))?;
        }
        let value = shown()?;
        ensure!(value.starts_with("try"), "it shows {value}");
        Ok(())
    })?;
    let mut slowest = Duration::ZERO;
    for change in 1..=CHANGES {
        let value = change.to_string();
        acl::put(&agent, KEY, &value)?;
        slowest = slowest.max(wait_until_equal("a change is shown", &value, &mut shown)?);
    }
    ensure!(slowest <= SHOWN_WITHIN, "a change was shown after {}", seconds(slowest));
    let slowest = seconds(slowest);
    Ok(format!(
        "Spring Boot: each of {CHANGES} changes of a key is shown, the slowest in {slowest}"
    ))
}

const KEY: &str = "/v1/kv/config/app/data";
/// The pause between two rounds of the application's reads.
const ROUND: Duration = Duration::from_secs(1);
const CHANGES: u32 = 4;
/// A round and its pause take a second at most; the rest allows for a busy machine. A wait at an
/// empty prefix that times out takes 55 s.
const SHOWN_WITHIN: Duration = Duration::from_secs(5);
