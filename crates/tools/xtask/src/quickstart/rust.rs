//! The programs of `examples/rust`: registration, discovery by a watch, and balanced requests; a
//! greeting that follows its key, and changes of the key under a lock and by compare-and-set.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use tribune_testkit::Agent;

use super::findings::Findings;
use super::go::{self, start};

pub fn play(agent: &Agent, programs: &Path, findings: &mut Findings) -> Result<()> {
    println!("== Rust: discover waits, then register");
    // It watches, so it can start before the service exists.
    let mut discover = start(programs, "discover", &[])?;
    let mut register = start(programs, "register", &[])?;
    go::listens(agent, &mut register, "rust", findings)?;
    go::found(&discover.finish()?)?;
    let balanced = start(programs, "balanced", &[])?.finish()?;
    let answers = balanced
        .lines()
        .filter(|line| line.contains(go::GREETING))
        .count();
    ensure!(
        answers == BALANCED_REQUESTS,
        "balanced did not get all answers: {balanced:?}"
    );
    go::leaves(agent, register, findings)?;
    println!("== Rust: a greeting set under a lock, by many at once");
    agent.put(go::KEY, "before")?;
    let mut serve = start(programs, "config", &["serve"])?;
    serve.wait_for_log("listening")?;
    // At its start, compare-and-set with index 0 did not change the existing key.
    go::greets("before")?;
    let setters = SETTERS
        .iter()
        .map(|word| start(programs, "config", &["set", word]));
    for mut setter in setters.collect::<Result<Vec<_>>>()? {
        setter.finish()?;
    }
    let started = Instant::now();
    start(programs, "config", &["set", "after"])?.finish()?;
    go::greets("after")?;
    findings.add("rust: config set, then served", go::SOON, started.elapsed());
    serve.interrupt()
}

/// The requests that `balanced` sends.
const BALANCED_REQUESTS: usize = 4;
/// Several processes compete for the lock.
const SETTERS: &[&str] = &["one", "two", "three", "four", "five"];
