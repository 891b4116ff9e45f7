//! Tests client libraries with a short program in the language of each.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use tribune_testkit::wait_until_equal;

use super::golang::{self, GoProgram};
use super::java::JavaProgram;
use super::python;
use super::sample::Sample;
use super::stage::{Absent, Stage, last_value};
use crate::workspace;

pub fn prepare_node(folder: &Path) -> Result<()> {
    workspace::once(&folder.join("fetched"), NODE_VERSION, || {
        let mut npm = Command::new("npm");
        npm.current_dir(folder).args(["install", "--silent", "--no-audit", "--no-fund"]);
        npm.args(["--ignore-scripts", "--prefix=.", &format!("consul@{NODE_VERSION}")]);
        workspace::output(&mut npm).context(Absent).map(drop)
    })
}

pub fn attempt_node(stage: &Stage) -> Result<String> {
    let _agent = stage.agent()?;
    let script = stage.write("client.js", include_str!("../../programs/client.js"))?;
    let said = say(Command::new("node").arg(script))?;
    Ok(format!("consul {NODE_VERSION} (npm): {said}"))
}

pub fn prepare_python2(folder: &Path) -> Result<()> {
    python::environment(folder, &[&format!("python-consul2=={PYTHON2_VERSION}")])
}

pub fn attempt_python2(stage: &Stage) -> Result<String> {
    let _agent = stage.agent()?;
    let script = stage.write("client.py", include_str!("../../programs/client.py"))?;
    let said = say(Command::new(stage.folder.join("venv/bin/python")).arg(script))?;
    Ok(format!("python-consul2 {PYTHON2_VERSION}: {said}"))
}

const CLIENT: JavaProgram = JavaProgram {
    project: include_str!("../../programs/client.xml"),
    class: "Client",
    source: include_str!("../../programs/Client.java"),
};

pub fn prepare_java(folder: &Path) -> Result<()> {
    CLIENT.prepare(folder)
}

pub fn attempt_java(stage: &Stage) -> Result<String> {
    let _agent = stage.agent()?;
    Ok(format!("consul-api (Maven): {}", say(&mut CLIENT.command(&stage.folder))?))
}

const GO_KIT: GoProgram = GoProgram {
    package: "github.com/go-kit/kit/sd/consul",
    version: "v0.13.0",
    main: Some(include_str!("../../programs/go_kit.go")),
    tags: "",
};

pub fn prepare_go_kit(folder: &Path) -> Result<()> {
    GO_KIT.prepare(folder)
}

pub fn attempt_go_kit(stage: &Stage) -> Result<String> {
    let agent = stage.agent()?;
    let a = Sample::start("a", ([127, 0, 0, 1], 9001))?;
    let b = Sample::start("b", ([127, 0, 0, 1], 9002))?;
    a.register(&agent, "web", &[])?;
    let mut command = Command::new(golang::program(&stage.folder));
    let mut running = stage.start("go-kit", &mut command)?;
    let mut knows = |what: &str, wanted: &str| {
        wait_until_equal(what, &wanted.to_owned(), || {
            running.check_running()?;
            Ok(last_value(&running.log(), "instances:"))
        })
    };
    knows("an instance is there", "127.0.0.1:9001")?;
    b.register(&agent, "web", &[])?;
    knows("an instance comes", "127.0.0.1:9001 127.0.0.1:9002")?;
    a.set_healthy(false);
    knows("an instance fails", "127.0.0.1:9002")?;
    b.deregister(&agent)?;
    knows("an instance goes", "")?;
    Ok(format!("go-kit {}: an instancer saw an instance come, fail and go", GO_KIT.version))
}

/// Runs a script and returns the last line of its output.
fn say(command: &mut Command) -> Result<String> {
    let said = workspace::output(command)?;
    said.lines().last().map(str::to_owned).context("the script said nothing")
}

const NODE_VERSION: &str = "2.0.1";
const PYTHON2_VERSION: &str = "0.1.5";
