//! Runs the programs in `frozen/`, which stand for the programs and scripts of users.
//! Invariant: their sources never change.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use tribune_testkit::{AgentCommand, command};

use crate::{checksums, isolate, programs, workspace};

#[derive(Args)]
pub struct Options {
    /// Test this program instead of building one
    #[arg(long)]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    check_unchanged()?;
    check_default_features()?;
    let rust = workspace::program("tribune-frozen")?;
    let rust_ef922e8e = workspace::program("tribune-frozen-ef922e8e")?;
    let rust_6c502830 = workspace::program("tribune-frozen-6c502830")?;
    let go = build_go()?;
    let tribune = workspace::program_or(options.program.as_deref())?;
    let agent = || AgentCommand::dev(&tribune);
    let config = format!(
        "-config-file={}",
        folder().join("ef922e8e/rust/agent.hcl").display()
    );
    run_client("Rust", &rust, agent())?;
    run_client("Rust of ef922e8e", &rust_ef922e8e, agent().arg(config))?;
    workspace::step("Rust of 6c502830", &mut command(rust_6c502830))?;
    run_client("Go", &go, agent())?;
    for name in ["script", "ef922e8e/script", "6c502830/script"] {
        let mut script = isolate::command("bash", SCRIPT_TIME_MAX);
        workspace::step(
            name,
            script.arg(folder().join(name).join("run.sh")).arg(&tribune),
        )?;
    }
    Ok(())
}

/// Runs a program against a fresh agent. Both work in an empty directory.
fn run_client(name: &str, program: &Path, agent: AgentCommand) -> Result<()> {
    let directory = workspace::target().join("frozen");
    workspace::empty_folder(&directory)?;
    let agent = agent.folder(&directory).start()?;
    let mut client = command(program);
    workspace::step(
        name,
        client
            .current_dir(directory)
            .env("CONSUL_HTTP_ADDR", agent.http.to_string()),
    )
}

/// In the workspace, the client has features that users do not turn on. This check shares almost
/// nothing with the debug build, so it has a directory of its own, where the gate can start it
/// during that build.
fn check_default_features() -> Result<()> {
    let mut check = workspace::cargo();
    check.args([
        "check",
        "--quiet",
        "--package=tribune-frozen",
        "--target-dir",
    ]);
    check.arg(workspace::target().join("default-features"));
    workspace::step("check with default features", &mut check)
}

fn build_go() -> Result<PathBuf> {
    let module = folder().join("go");
    let program = workspace::target().join("frozen-go");
    // Only the types matter. `go vet` would also analyse every library, which takes twice as long.
    let newer_client = [
        "build",
        "-modfile=consul21.mod",
        "-tags=consul21",
        "-o=/dev/null",
    ];
    programs::run_go(&module, &newer_client)?;
    workspace::step(
        "build with Go",
        programs::go(&module).args(["build", "-o"]).arg(&program),
    )?;
    Ok(program)
}

/// Fails if a source file was changed, removed, or added without a checksum.
pub fn check_unchanged() -> Result<()> {
    let files = workspace::files()?;
    compare(
        &folder(),
        files.iter().filter_map(|path| path.strip_prefix("frozen/")),
    )
}

fn compare<'a>(folder: &Path, files: impl Iterator<Item = &'a str>) -> Result<()> {
    let sums = checksums::read(&folder.join("SHA256SUMS"))?;
    for path in files.filter(|path| SOURCES.iter().any(|ending| path.ends_with(ending))) {
        ensure!(
            sums.contains_key(path),
            "frozen/{path} is missing from frozen/SHA256SUMS"
        );
    }
    if let Some(path) = checksums::first_changed(folder, sums) {
        bail!("frozen/{path} was changed: restore it, and keep Tribune compatible with it");
    }
    Ok(())
}

fn folder() -> PathBuf {
    workspace::root().join("frozen")
}

/// Manifests are not frozen: they follow the versions of the dependencies.
const SOURCES: [&str; 5] = [".rs", ".go", ".sh", ".py", ".hcl"];
/// Each takes about half a minute on an idle machine.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_removed_or_unlisted_source_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let write =
            |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        let check = |file| compare(folder.path(), [file].into_iter()).map_err(|e| e.to_string());
        write(
            "SHA256SUMS",
            &format!("{}  a.sh\n", checksums::sha256(b"true")),
        );
        assert!(check("go.mod").unwrap_err().contains("a.sh was changed"));
        write("a.sh", "false");
        assert!(check("a.sh").unwrap_err().contains("a.sh was changed"));
        write("a.sh", "true");
        assert_eq!((check("a.sh"), check("go.mod")), (Ok(()), Ok(())));
        assert!(check("b.rs").unwrap_err().contains("b.rs is missing"));
    }
}
