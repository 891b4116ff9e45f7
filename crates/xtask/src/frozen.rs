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
    let clients = [("Rust", build_rust()?), ("Go", build_go()?)];
    let tribune = workspace::program_or(options.program.as_deref())?;
    for (language, client) in clients {
        let agent = AgentCommand::dev(&tribune).start()?;
        workspace::step(language, command(client).env("CONSUL_HTTP_ADDR", agent.http.to_string()))?;
    }
    let mut script = isolate::command("bash", SCRIPT_TIME_MAX);
    workspace::step("script", script.arg(folder().join("script/run.sh")).arg(tribune))
}

/// Checks it alone too: in the workspace, the client has features that users do not turn on.
fn build_rust() -> Result<PathBuf> {
    let check = ["check", "--quiet", "--package=tribune-frozen"];
    workspace::step("check with default features", workspace::cargo().args(check))?;
    workspace::program("tribune-frozen")
}

fn build_go() -> Result<PathBuf> {
    let (module, program) = (folder().join("go"), workspace::target().join("frozen-go"));
    programs::run_go(&module, &["vet", "-modfile=consul21.mod", "-tags=consul21", "."])?;
    workspace::step("build with Go", programs::go(&module).args(["build", "-o"]).arg(&program))?;
    Ok(program)
}

/// Fails if a source file was changed, removed, or added without a checksum.
pub fn check_unchanged() -> Result<()> {
    let files = workspace::files()?;
    compare(&folder(), files.iter().filter_map(|path| path.strip_prefix("frozen/")))
}

fn compare<'a>(folder: &Path, files: impl Iterator<Item = &'a str>) -> Result<()> {
    let sums = checksums::read(&folder.join("SHA256SUMS"))?;
    for path in files.filter(|path| SOURCES.iter().any(|ending| path.ends_with(ending))) {
        ensure!(sums.contains_key(path), "frozen/{path} is missing from frozen/SHA256SUMS");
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
const SOURCES: [&str; 3] = [".rs", ".go", ".sh"];
/// It takes half a minute on an idle machine.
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
        write("SHA256SUMS", &format!("{}  a.sh\n", checksums::sha256(b"true")));
        assert!(check("go.mod").unwrap_err().contains("a.sh was changed"));
        write("a.sh", "false");
        assert!(check("a.sh").unwrap_err().contains("a.sh was changed"));
        write("a.sh", "true");
        assert_eq!((check("a.sh"), check("go.mod")), (Ok(()), Ok(())));
        assert!(check("b.rs").unwrap_err().contains("b.rs is missing"));
    }
}
