//! Builds the test programs of the workspace, and runs single ones.
//!
//! `cargo test --package` would choose other features and build the libraries again, and it runs
//! one program at a time.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;
use serde_json::Value;

use super::affected::{Package, Selection};
use crate::workspace;

/// Some tests of one test program.
pub struct TestProgram<'a> {
    pub name: String,
    /// True if its package has examples that rustdoc tests.
    pub has_examples: bool,
    package: &'a Package,
    path: PathBuf,
    pub filters: &'a [&'a str],
}

impl<'a> TestProgram<'a> {
    /// Builds what is out of date, and returns the selected programs.
    pub fn build(packages: &'a [Package], selection: &'a Selection<'_>) -> Result<Vec<Self>> {
        let mut cargo = workspace::cargo();
        cargo.args(["test", "--quiet", "--no-run", "--message-format=json-render-diagnostics"]);
        let messages = workspace::output(cargo.stderr(Stdio::inherit()))?;
        let selected = |message: Value| {
            let path =
                message["executable"].as_str().filter(|_| message["profile"]["test"] == true);
            let manifest = message["manifest_path"].as_str()?;
            let package = packages.iter().find(|package| package.manifest_path == *manifest)?;
            Some(TestProgram {
                name: message["target"]["name"].as_str()?.to_owned(),
                has_examples: message["target"]["doctest"] == true,
                package,
                path: path?.into(),
                filters: selection.get(package.name.as_str())?,
            })
        };
        let messages = messages.lines().map(serde_json::from_str).collect::<Result<Vec<_>, _>>()?;
        Ok(messages.into_iter().filter_map(selected).collect())
    }

    /// The command that runs it as cargo does.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let (mut command, folder) = (Command::new(&self.path), self.package.folder());
        command.current_dir(folder).env("CARGO_MANIFEST_DIR", folder).env("INSTA_UPDATE", "no");
        command.arg("--quiet").args(arguments);
        command
    }
}
