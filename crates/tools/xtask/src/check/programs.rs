//! Builds the test programs of the workspace, and runs single ones.
//!
//! `cargo test --package` would choose other features and build the libraries again, and it runs
//! one program at a time.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::affected::{Package, Selection};
use super::lints::Lints;
use crate::workspace;

/// Some tests of one test program.
#[derive(Clone)]
pub struct TestProgram<'a> {
    pub name: String,
    /// True if its package has examples that rustdoc tests.
    pub has_examples: bool,
    package: &'a Package,
    path: PathBuf,
    pub filters: &'a [&'a str],
}

impl<'a> TestProgram<'a> {
    /// Builds what is out of date, and passes on each selected program when it is ready.
    ///
    /// # Errors
    /// Also for a warning, since clippy reads only the packages that have changed.
    pub fn build(
        packages: &'a [Package],
        selection: &'a Selection<'_>,
        lints: &Lints<'_>,
        mut ready: impl FnMut(Self),
    ) -> Result<()> {
        let mut cargo = workspace::cargo();
        cargo.args(["test", "--quiet", "--no-run", "--message-format=json"]);
        lints.add_to(&mut cargo);
        let mut cargo = cargo.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let selected = |message: &Value| {
            let path = message["executable"]
                .as_str()
                .filter(|_| message["profile"]["test"] == true);
            let manifest = message["manifest_path"].as_str()?;
            let package = packages
                .iter()
                .find(|package| package.manifest_path == *manifest)?;
            Some(TestProgram {
                name: message["target"]["name"].as_str()?.to_owned(),
                has_examples: message["target"]["doctest"] == true,
                package,
                path: path?.into(),
                filters: selection.get(package.name.as_str())?,
            })
        };
        let mut complaints = BTreeSet::new();
        let mut waiting = Vec::new();
        let mut has_binary = false;
        for line in BufReader::new(cargo.stdout.take().context("no output")?).lines() {
            let message: Value = serde_json::from_str(&line?)?;
            // A library and its tests report the same.
            if let Some(text) = message["message"]["rendered"].as_str()
                && complaints.insert(text.to_owned())
            {
                eprint!("{text}");
            }
            // Cargo may finish the cluster tests before the binary that they start.
            has_binary |=
                message["target"]["name"] == "tribune" && message["profile"]["test"] == false;
            waiting.extend(selected(&message));
            waiting
                .extract_if(.., |it| has_binary || it.name != "cluster")
                .for_each(&mut ready);
        }
        ensure!(
            cargo.wait()?.success() && complaints.is_empty(),
            "see the messages above"
        );
        Ok(())
    }

    /// The command that runs it as cargo does.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.path);
        let folder = self.package.folder();
        command
            .current_dir(folder)
            .env("CARGO_MANIFEST_DIR", folder)
            .env("INSTA_UPDATE", "no");
        command.arg("--quiet").args(arguments);
        command
    }
}
