//! The programs of `examples/go`: the getting-started program with a normal start, a late start and
//! a kill; the program that discovers it; and the web server with its greeting in a key.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tribune_testkit::recording::dig;
use tribune_testkit::{Agent, Process, command, http, wait_until, wait_until_equal};

use super::findings::Findings;
use crate::workspace;

pub fn play(agent: &Agent, programs: &Path, findings: &mut Findings) -> Result<()> {
    println!("== Go: register, three times over, and discover");
    for round in 1..=ROUNDS {
        let mut register = start(programs, "register", &[])?;
        listens(
            agent,
            &mut register,
            &format!("go, round {round}"),
            findings,
        )?;
        if round == 1 {
            found(&start(programs, "discover", &[])?.finish()?)?;
        }
        leaves(agent, register, findings)?;
    }
    println!("== Go: its port opens {DELAY:?} after it registered");
    let late = start_late(agent, programs, findings)?;
    println!("== Go: killed");
    killed(agent, late, findings)?;
    println!("== Go: a greeting from the key/value store");
    config(agent, programs, findings)
}

/// Runs the script that shares requests between two agents.
pub fn balances_at_two_agents(program: &Path) -> Result<()> {
    println!("== Go: two copies of balanced at two agents");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folder = program
        .parent()
        .context("the folder of the program")?
        .to_owned();
    let path = std::env::join_paths([folder].into_iter().chain(std::env::split_paths(&path)))?;
    let mut script = command("./two-agents.sh");
    script
        .current_dir(workspace::root().join("examples/go/balanced"))
        .env("PATH", path);
    // Its build then comes from the cache.
    script.envs(crate::programs::GO_ENVIRONMENT);
    let answers = Process::spawn("two-agents.sh", &mut script, None)?.finish()?;
    for port in ["9081", "9082"] {
        let count = answers.lines().filter(|line| line.ends_with(port)).count();
        ensure!(
            count == 5,
            "{count} of 10 answers come from port {port}: {answers}"
        );
    }
    Ok(())
}

pub fn start(programs: &Path, name: &str, arguments: &[&str]) -> Result<Process> {
    Process::spawn(name, command(programs.join(name)).args(arguments), None)
}

/// The time from the moment the server listens until clients find it.
pub fn listens(
    agent: &Agent,
    register: &mut Process,
    who: &str,
    findings: &mut Findings,
) -> Result<()> {
    let listening = register.wait_for_log("listening")?;
    wait_until_equal("the service is offered", &true, || is_offered(agent))?;
    findings.add(
        format!("{who}: listening, then passing"),
        SOON,
        listening.elapsed(),
    );
    wait_until_equal("the service is in DNS", &true, || resolves(agent))?;
    findings.add(
        format!("{who}: listening, then in DNS"),
        SOON,
        listening.elapsed(),
    );
    Ok(())
}

/// An interrupted program deregisters its service itself.
pub fn leaves(agent: &Agent, mut register: Process, findings: &mut Findings) -> Result<()> {
    let signalled = Instant::now();
    register.interrupt()?;
    wait_until_gone(agent)?;
    findings.add("interrupted, then gone", SOON, signalled.elapsed());
    Ok(())
}

/// The output of `discover` after a greeting, for each way of discovery.
pub fn found(said: &str) -> Result<()> {
    for way in ["health: ", "dns: "] {
        let found = said
            .lines()
            .any(|line| line.starts_with(way) && line.contains(GREETING));
        ensure!(found, "discover did not find the service by {way}{said:?}");
    }
    Ok(())
}

/// A service with a slow start is neither removed nor discoverable before it listens.
fn start_late(agent: &Agent, programs: &Path, findings: &mut Findings) -> Result<Process> {
    let mut register = start(
        programs,
        "register",
        &[&format!("-delay={}s", DELAY.as_secs())],
    )?;
    let registered = register.wait_for_log("registered")?;
    while registered.elapsed() < DELAY - ALMOST {
        let after = registered.elapsed();
        ensure!(
            is_critical(agent)?,
            "not critical {after:?} after it registered"
        );
        ensure!(
            !resolves(agent)?,
            "DNS names a service that does not listen yet"
        );
        thread::sleep(PAUSE);
    }
    listens(agent, &mut register, "go, late", findings)?;
    Ok(register)
}

fn killed(agent: &Agent, register: Process, findings: &mut Findings) -> Result<()> {
    register.kill();
    let critical = wait_until_equal("the service is critical", &true, || is_critical(agent))?;
    ensure!(
        !is_offered(agent)? && !resolves(agent)?,
        "a critical service is still offered"
    );
    findings.add("killed, then critical", CHECK_TIME, critical);
    let gone = wait_until_gone(agent)?;
    findings.add("critical, then gone", CHECK_TIME, gone);
    Ok(())
}

fn config(agent: &Agent, programs: &Path, findings: &mut Findings) -> Result<()> {
    agent.put(KEY, "good morning")?;
    let config = start(programs, "config", &[])?;
    findings.add(
        "go: config serves what the key holds",
        SOON,
        greets("good morning")?,
    );
    agent.put(KEY, "good evening")?;
    findings.add(
        "go: config serves what the key was changed to",
        SOON,
        greets("good evening")?,
    );
    config.kill();
    Ok(())
}

/// Waits until the web server of `config` gives this answer.
pub fn greets(greeting: &str) -> Result<Duration> {
    let to = ([127, 0, 0, 1], CONFIG_PORT).into();
    wait_until_equal("the greeting is served", &greeting.to_owned(), || {
        Ok(http::request(to, "GET", "/", &[], None)?
            .good()?
            .trim()
            .to_owned())
    })
}

fn is_critical(agent: &Agent) -> Result<bool> {
    // An agent with `-dev` indents its answers.
    Ok(agent.get(HEALTH)?.contains(r#""Status": "critical""#))
}

/// Whether a request for passing instances returns one.
fn is_offered(agent: &Agent) -> Result<bool> {
    Ok(agent.get(&format!("{HEALTH}?passing"))?.trim() != "[]")
}

/// Whether DNS names an instance of the service.
fn resolves(agent: &Agent) -> Result<bool> {
    let dns = (agent.http.ip(), DNS_PORT).into();
    let lines = dig(dns, "my-service.service.consul. SRV")?;
    Ok(lines
        .iter()
        .any(|line| line.starts_with("answer ") && line != "answer 0"))
}

/// Waits until neither the catalog, nor the agent, nor DNS know the service.
fn wait_until_gone(agent: &Agent) -> Result<Duration> {
    wait_until("the service is gone", || {
        let known = agent.get(HEALTH)? + &agent.get("/v1/agent/services")?;
        ensure!(
            !known.contains("my-service") && !resolves(agent)?,
            "{known}"
        );
        Ok(())
    })
}

/// The health of the service that the examples register.
const HEALTH: &str = "/v1/health/service/my-service";
pub const GREETING: &str = "hello from my-service";
pub const KEY: &str = "/v1/kv/config/greeting";
const CONFIG_PORT: u16 = 8081;
const DNS_PORT: u16 = 8600;
/// Several starts, of which the slowest counts.
const ROUNDS: u32 = 3;
/// Less than the interval of the check, and more than most programs take.
const DELAY: Duration = Duration::from_secs(8);
/// The test stops to expect a closed port this long before the port opens.
const ALMOST: Duration = Duration::from_millis(500);
/// The interval of checks of a service that does not listen yet.
const PAUSE: Duration = Duration::from_millis(20);
/// A change takes effect within a second.
pub const SOON: Duration = Duration::from_secs(1);
/// The interval and the timeout of the example's check; the time that it may be critical; and two
/// seconds for its removal.
const CHECK_TIME: Duration = Duration::from_secs(12);
