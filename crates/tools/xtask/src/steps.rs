//! The tasks that only start other programs: verify, lint, fix, ui, bench.
//! Invariant: verify does not change the working tree, and reports an error if it does.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::{isolate, sim, tidy, workspace};

/// The lints and tests of the whole workspace, and a minute of simulation.
pub fn verify(simulate: bool) -> Result<()> {
    let before = tree_state();
    lint()?;
    let mut tests = workspace::cargo();
    tests
        .args(["test", "--quiet", "--no-fail-fast"])
        .env("INSTA_UPDATE", "no");
    workspace::step("tests", &mut tests)?;
    if simulate {
        sim::run(&sim::Options::for_one_minute())?;
    }
    let after = tree_state();
    if before != after {
        bail!("verify changed the working tree; a test writes into the sources:\n{after}");
    }
    println!("verify: everything passes");
    Ok(())
}

/// All checks that run no code. Rustdoc reads only the client and its types, as users do.
pub fn lint() -> Result<()> {
    style()?;
    workspace::step("clippy", &mut clippy(&[]))?;
    let mut docs = workspace::cargo();
    docs.args(["doc", "--quiet", "--no-deps"])
        .env("RUSTDOCFLAGS", "-D warnings");
    docs.args(["--package=tribune-api", "--package=tribune-client"]);
    workspace::step("rustdoc", &mut docs)
}

pub fn style() -> Result<()> {
    check_format().and_then(|()| tidy::run())
}

pub fn check_format() -> Result<()> {
    workspace::step("format", formatter().arg("--check")).context("run `cargo xtask fix`")
}

/// Without packages, it reads all.
pub fn clippy(packages: &[&str]) -> Command {
    let mut clippy = workspace::cargo();
    clippy.args(["clippy", "--quiet", "--all-targets"]);
    clippy.args(packages.iter().map(|name| format!("--package={name}")));
    clippy.args(["--", "-D", "warnings"]);
    clippy
}

/// Fixes the findings of `verify` that a tool can fix.
pub fn fix() -> Result<()> {
    workspace::step("format", &mut formatter())?;
    let mut clippy = workspace::cargo();
    clippy.args(["clippy", "--quiet", "--workspace", "--all-targets", "--fix"]);
    clippy.args(["--allow-dirty", "--allow-staged"]);
    workspace::step("clippy --fix", &mut clippy)?;
    workspace::step("format", &mut formatter())
}

/// rustfmt, with one order of imports: the standard library, other crates, this one. Its stable
/// version takes these two settings only as arguments.
fn formatter() -> Command {
    let mut format = workspace::cargo();
    let imports = "group_imports=StdExternalCrate,imports_granularity=Module";
    format.args(["fmt", "--all", "--", "--config", imports]);
    format
}

/// Checks the web UI's types and style, and tests it in a browser.
pub fn ui(program: Option<&Path>) -> Result<()> {
    for args in [&["ci", "--no-audit", "--no-fund"][..], &["run", "check"]] {
        let mut npm = Command::new("npm");
        npm.args(args).current_dir(workspace::root().join("ui"));
        workspace::step(&format!("npm {}", args.join(" ")), &mut npm)?;
    }
    ui_tests(program, "test")
}

/// Runs an npm script that tests the web UI in a browser. The npm packages must be installed.
pub fn ui_tests(program: Option<&Path>, script: &str) -> Result<()> {
    let program = workspace::program_or(program)?;
    // The script's agents use the default ports, as other tests on this machine may.
    let mut npm = isolate::command("npm", Duration::from_secs(30 * 60));
    npm.args(["run", script])
        .current_dir(workspace::root().join("ui"))
        .env("TRIBUNE", &program);
    workspace::step(&format!("npm run {script}"), &mut npm)
}

/// Builds the program and runs the benchmarks: a smoke run with the profile of the tests, which is
/// built already, and real measurements with the profile `release`.
pub fn bench(args: &[String]) -> Result<()> {
    let is_smoke = args.iter().any(|arg| arg == "--smoke");
    // Counts do not depend on the speed of the client.
    let counts = args.iter().any(|arg| arg == "--counts");
    let build = |name, is_debug| {
        if is_debug {
            workspace::program(name)
        } else {
            release(name)
        }
    };
    let mut run = Command::new(build("tribune-bench", is_smoke || counts)?);
    run.arg("run").args(args);
    if !args.iter().any(|arg| arg.starts_with("--program")) {
        run.arg("--program").arg(build("tribune", is_smoke)?);
    }
    workspace::step("bench", &mut run)
}

/// Builds a package's program as `cargo install` does. The recorded counts are for this build.
fn release(package: &str) -> Result<PathBuf> {
    let mut build = workspace::cargo();
    workspace::step(
        "build",
        build.args(["build", "--quiet", "--release", "--package", package]),
    )?;
    Ok(workspace::target().join("release").join(package))
}

/// Git's status of the working tree; empty without git.
fn tree_state() -> String {
    workspace::git(&["status", "--porcelain"]).unwrap_or_default()
}
