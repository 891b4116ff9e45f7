//! rs-consul's own live tests, from its source package, against one agent.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::known::{self, TestResult};
use super::stage::{Absent, Stage};
use crate::workspace;

pub fn prepare(folder: &Path) -> Result<()> {
    let source = folder.join("source");
    workspace::once(&folder.join("fetched"), VERSION, || {
        workspace::empty_folder(&source)?;
        workspace::copy_folder(&fetch(folder).context(Absent)?, &source)?;
        // The package requests a certain toolchain, which its code does not need.
        fs::remove_file(source.join("rust-toolchain"))?;
        let manifest = source.join("Cargo.toml");
        let text = fs::read_to_string(&manifest)?;
        Ok(fs::write(&manifest, text + "\n[workspace]\n")?)
    })?;
    let mut build = cargo(&source, folder);
    build.args(["test", "--quiet", "--no-run", "--locked", "--test", "test_runner"]);
    workspace::output(&mut build).map(drop)
}

/// Lets cargo download the package as a dependency of a temporary one, and returns its path.
fn fetch(folder: &Path) -> Result<PathBuf> {
    let scratch = folder.join("scratch");
    fs::create_dir_all(scratch.join("src"))?;
    fs::write(scratch.join("src/lib.rs"), "")?;
    let manifest = format!(
        "[package]\nname = \"scratch\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\
         [dependencies]\nrs-consul = \"={VERSION}\"\n[workspace]\n"
    );
    fs::write(scratch.join("Cargo.toml"), manifest)?;
    let mut metadata = cargo(&scratch, folder);
    metadata.args(["metadata", "--format-version=1"]);
    let metadata = workspace::output(&mut metadata).context("cargo metadata")?;
    let metadata: serde_json::Value = serde_json::from_str(&metadata)?;
    let packages = metadata["packages"].as_array().context("no packages")?;
    let ours = packages.iter().find(|package| package["name"] == "rs-consul");
    let manifest = ours.and_then(|package| package["manifest_path"].as_str());
    let manifest = Path::new(manifest.context("no rs-consul")?);
    Ok(manifest.parent().context("no folder")?.to_owned())
}

fn cargo(inside: &Path, folder: &Path) -> Command {
    let mut cargo = workspace::cargo();
    cargo.current_dir(inside).env("CARGO_TARGET_DIR", folder.join("build"));
    cargo
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let known = known::parse(include_str!("../../programs/rs-consul.txt"))?;
    let config = stage.folder.join("source/testdata/config.hcl");
    let _agent = stage.agent_command().arg(format!("-config-file={}", config.display())).start()?;
    let mut tests = cargo(&stage.folder.join("source"), &stage.folder);
    tests.args(["test", "--offline", "--locked", "--test", "test_runner"]);
    // A failing test must neither stop nor disturb the others.
    tests.args(["--", "--test-threads=1"]);
    let done = tests.output().context("start cargo")?;
    let printed = String::from_utf8_lossy(&done.stdout);
    stage.write("tests.log", &printed)?;
    let results = results(&printed);
    if results.is_empty() {
        bail!("cargo: {}", String::from_utf8_lossy(&done.stderr).trim());
    }
    Ok(format!("rs-consul {VERSION}: {}", known::judge(&results, &known)?))
}

/// The lines `test a::b ... ok`.
fn results(printed: &str) -> BTreeMap<String, TestResult> {
    let line = |line: &str| {
        let (name, word) = line.strip_prefix("test ")?.split_once(" ... ")?;
        let result = match word {
            "ok" => TestResult::Passed,
            "ignored" => return None,
            _ => TestResult::Failed,
        };
        Some((name.to_owned(), result))
    };
    printed.lines().filter_map(line).collect()
}

const VERSION: &str = "0.15.0";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_the_test_runner_is_parsed() {
        let printed = "running 3 tests\ntest a::b ... ok\ntest c ... FAILED\n\
                       test d ... ignored\ntest result: FAILED. 1 passed\n";
        let expected = [("a::b", TestResult::Passed), ("c", TestResult::Failed)];
        let expected = expected.map(|(name, result)| (name.to_owned(), result));
        assert_eq!(results(printed), BTreeMap::from(expected));
    }
}
