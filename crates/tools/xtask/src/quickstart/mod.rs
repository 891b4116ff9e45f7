//! Runs the example programs against a new agent and measures the documented times: the Go client's
//! times first, then the Rust client's. It prints all times, and fails only far beyond the
//! documented ones, since machines are busy.

mod findings;
mod go;
mod rust;

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use tribune_testkit::AgentCommand;

use self::findings::Findings;
use crate::{isolate, programs, workspace};

#[derive(Args)]
pub struct Options {
    /// Test this program instead of building one
    #[arg(long)]
    program: Option<PathBuf>,
    /// For the run's own process within the namespaces
    #[arg(long, hide = true)]
    inside: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let folder = workspace::target().join("quickstart");
    if options.inside {
        let program = options
            .program
            .as_deref()
            .context("--inside needs --program")?;
        return play(program, &folder);
    }
    let program = workspace::program_or(options.program.as_deref())?;
    let examples = [
        "--bin=register",
        "--bin=discover",
        "--bin=config",
        "--bin=balanced",
    ];
    let mut build = workspace::cargo();
    workspace::step(
        "build the Rust examples",
        build.args(["build", "--quiet"]).args(examples),
    )?;
    build_go(&folder)?;
    if !isolate::is_possible() {
        println!("no namespaces here: the examples use the ports of this machine");
        check_ports()?;
    }
    let mut inside = isolate::this_tool(TIME_MAX);
    inside
        .args(["quickstart", "--inside", "--program"])
        .arg(program);
    workspace::step("examples", &mut inside)
}

fn build_go(folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder)?;
    for module in GO_MODULES {
        let mut test = programs::go(&workspace::root().join(module));
        test.args(["test", "./..."]);
        workspace::step(&format!("test {module}"), &mut test).context("the examples need Go")?;
    }
    let mut go = programs::go(&workspace::root().join("examples/go"));
    let programs = ["./register", "./discover", "./config", "./balanced"];
    go.arg("build").arg("-o").arg(folder).args(programs);
    workspace::step("build the Go examples", &mut go).context("the examples need Go")
}

/// The examples use default ports.
fn check_ports() -> Result<()> {
    for port in PORTS {
        let is_free = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
        ensure!(
            is_free,
            "port {port} is in use: end what listens there, or run as root"
        );
    }
    Ok(())
}

fn play(program: &Path, go_examples: &Path) -> Result<()> {
    let mut findings = Findings::default();
    let mut agent = AgentCommand::dev(program).usual_ports().start()?;
    go::play(&agent, go_examples, &mut findings)?;
    rust::play(&agent, &workspace::target().join("debug"), &mut findings)?;
    agent.process.interrupt().context("stop the agent")?;
    go::balances_at_two_agents(program)?;
    print!("{findings}");
    findings.judge()
}

/// The modules that have tests.
pub const GO_MODULES: [&str; 2] = ["sdk/go/api", "sdk/go/feed"];
/// HTTP and DNS of the agent, and the ports of the examples.
const PORTS: &[u16] = &[8500, 8600, 8080, 8081];
/// Several times the usual duration.
const TIME_MAX: Duration = Duration::from_secs(300);
