//! Runs Go, with one toolchain and one set of flags, so that all tasks share its build cache.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::workspace;

/// Makes a folder a module with these packages and the dependencies of their tests.
pub fn fetch(module: &Path, packages: &[&str]) -> Result<()> {
    workspace::once(
        &module.with_extension("fetched"),
        &packages.join("\n"),
        || {
            workspace::empty_folder(module)?;
            run(module, &["mod", "init", "scratch"])?;
            run(module, &[&["get", "-t"], packages].concat()).map(drop)
        },
    )
}

/// Runs `go` in a module and returns what it printed.
pub fn run(module: &Path, arguments: &[&str]) -> Result<String> {
    workspace::output(command(module).args(arguments))
}

/// `go` in a folder.
pub fn command(folder: &Path) -> Command {
    let mut go = Command::new("go");
    go.current_dir(folder).envs(ENVIRONMENT);
    go
}

/// The programs run for seconds, so they are built without optimisation and debug information.
pub const ENVIRONMENT: [(&str, &str); 2] = [
    (
        "GOFLAGS",
        "'-gcflags=all=-N -l -dwarf=false' -ldflags=-w -buildvcs=false",
    ),
    ("GOGC", "400"),
];
