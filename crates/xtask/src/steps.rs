//! The tasks that only start other programs: verify, fix, sim, ui, bench.
//! Invariant: verify does not change the working tree, and reports an error if it does.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, bail};

use crate::{tidy, workspace};

/// The first part of CI, and the checks before a review. CI runs longer simulations in a separate
/// part.
pub fn verify(simulate: bool) -> Result<()> {
    let before = tree_state();
    workspace::step("format", formatter().arg("--check"))?;
    println!("== tidy");
    tidy::run()?;
    let mut clippy = workspace::cargo();
    clippy.args(["clippy", "--quiet", "--workspace", "--all-targets", "--", "-D", "warnings"]);
    workspace::step("clippy", &mut clippy)?;
    // Without `--all-targets`, which would skip documentation tests.
    let mut tests = workspace::cargo();
    tests.args(["test", "--quiet", "--workspace", "--no-fail-fast"]).env("INSTA_UPDATE", "no");
    workspace::step("tests", &mut tests)?;
    let mut docs = workspace::cargo();
    docs.args(["doc", "--quiet", "--workspace", "--no-deps"]).env("RUSTDOCFLAGS", "-D warnings");
    workspace::step("rustdoc", &mut docs)?;
    if simulate {
        workspace::step("simulation", simulator()?.args(["--seconds", "60"]))?;
    }
    let after = tree_state();
    if before != after {
        bail!("verify changed the working tree; a test writes into the sources:\n{after}");
    }
    println!("verify: everything passes");
    Ok(())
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

/// Runs the simulator with these arguments.
pub fn sim(args: &[String]) -> Result<()> {
    workspace::step("sim", simulator()?.args(args))
}

/// Checks the web UI's types and style, and tests it in a browser with the program of the tests.
pub fn ui() -> Result<()> {
    let program = workspace::program("tribune")?;
    for args in [&["ci", "--no-audit", "--no-fund"][..], &["run", "check"], &["test"]] {
        let mut npm = Command::new("npm");
        npm.current_dir(workspace::root().join("ui")).env("TRIBUNE", &program);
        workspace::step(&format!("npm {}", args.join(" ")), npm.args(args))?;
    }
    Ok(())
}

/// Builds the program and runs the benchmarks: a smoke run with the profile of the tests, which is
/// built already, and real measurements with the profile `dist`.
pub fn bench(args: &[String]) -> Result<()> {
    let is_smoke = args.iter().any(|arg| arg == "--smoke");
    let bench = if is_smoke { workspace::program("tribune-bench")? } else { optimised()? };
    let mut run = Command::new(&bench);
    run.arg("run").args(args);
    if !args.iter().any(|arg| arg.starts_with("--program")) {
        run.arg("--program").arg(bench.with_file_name("tribune"));
    }
    workspace::step("bench", &mut run)
}

/// Builds the program and the benchmarks with the profile `dist`.
fn optimised() -> Result<PathBuf> {
    let mut build = workspace::cargo();
    build.args(["build", "--quiet", "--profile", "dist", "--package", "tribune-bench"]);
    workspace::step("build", build.args(["--package", "tribune"]))?;
    Ok(workspace::target().join("dist").join("tribune-bench"))
}

fn simulator() -> Result<Command> {
    let mut command = Command::new(workspace::program("tribune-sim")?);
    command.current_dir(workspace::root());
    Ok(command)
}

/// Git's status of the working tree; empty without git.
fn tree_state() -> String {
    let mut git = Command::new("git");
    git.current_dir(workspace::root()).args(["status", "--porcelain"]);
    workspace::output(&mut git).unwrap_or_default()
}
