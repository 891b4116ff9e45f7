//! Programs from the Go module proxy, built in a temporary module.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::stage::Absent;
use crate::workspace;

/// What to build.
pub struct GoProgram {
    /// The path of the package.
    pub package: &'static str,
    pub version: &'static str,
    /// A main package that uses it; none to build the package itself.
    pub main: Option<&'static str>,
    /// Build tags, comma separated.
    pub tags: &'static str,
}

impl GoProgram {
    /// Fetches and builds the program, unless that is done already.
    pub fn prepare(&self, folder: &Path) -> Result<()> {
        let module = folder.join("module");
        let wanted = format!("{}@{}", self.package, self.version);
        fetch(&module, &[&wanted]).context(Absent)?;
        if let Some(main) = self.main {
            fs::write(module.join("main.go"), main)?;
        }
        let program = program(folder).display().to_string();
        let what = if self.main.is_some() { "." } else { self.package };
        run(&module, &["build", "-tags", self.tags, "-o", &program, what]).map(drop)
    }
}

/// The path of the built program.
pub fn program(folder: &Path) -> PathBuf {
    folder.join("program")
}

/// Makes a folder a module with these packages and the dependencies of their tests.
pub fn fetch(module: &Path, packages: &[&str]) -> Result<()> {
    workspace::once(&module.with_extension("fetched"), &packages.join("\n"), || {
        workspace::empty_folder(module)?;
        run(module, &["mod", "init", "scratch"])?;
        run(module, &[&["get", "-t"], packages].concat()).map(drop)
    })
}

/// Runs `go` in a module and returns what it printed.
pub fn run(module: &Path, arguments: &[&str]) -> Result<String> {
    workspace::output(command(module).args(arguments))
}

/// `go` in a folder. An installed Go fetches the version that the official client needs.
pub fn command(folder: &Path) -> Command {
    let mut go = Command::new("go");
    go.current_dir(folder).envs(ENVIRONMENT);
    go
}

/// The programs run for seconds, so they are built without optimisation and debug information.
pub const ENVIRONMENT: [(&str, &str); 3] = [
    ("GOTOOLCHAIN", "go1.27.3"),
    ("GOFLAGS", "'-gcflags=all=-N -l -dwarf=false' -ldflags=-w -buildvcs=false"),
    ("GOGC", "400"),
];
