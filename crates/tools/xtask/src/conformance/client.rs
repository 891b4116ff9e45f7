//! Fetches the official client as a Go module into the build folder, compiles its tests there, and
//! runs them in separate namespaces, so that ports are free and no process survives. The repository
//! has no code of the client, and the module cache stays unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::fixtures;
use super::list::Package;
use crate::programs::{fetch_go, run_go};
use crate::{isolate, workspace};

/// The compiled tests and their environment.
pub struct Client {
    folder: PathBuf,
    /// The first folder of PATH, with the program as `consul`, or empty.
    bin: PathBuf,
}

/// One of the two modules of the client.
#[derive(Clone, Copy, Debug)]
pub struct Module {
    pub path: &'static str,
    version: &'static str,
    /// The folder for it, below that of the build.
    folder: &'static str,
}

/// The newest, for Consul 2.1.
pub const NEWEST: Module = Module {
    path: "github.com/hashicorp/consul/api",
    version: "v1.35.0",
    folder: "conformance",
};
/// The one for Consul 2.0, under the path of a new major version.
pub const V2: Module = Module {
    path: "github.com/hashicorp/consul/api/v2",
    version: "v2.0.0",
    folder: "conformance-v2",
};

/// Tests of [`V2`] that expect values of Consul 2.0: a service's hash, and the kinds of service.
/// The same tests of [`NEWEST`] expect the values of 2.1, so no server can pass both.
pub const V2_OUTDATED: [&str; 2] = ["TestAPI_AgentService", "TestAPI_OperatorUsage"];

/// The result of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestResult {
    Passed,
    Failed,
    Skipped,
}

impl Client {
    /// Fetches and compiles everything, unless that is done already.
    pub fn prepare(of: Module, program: Option<&Path>) -> Result<Self> {
        let folder = workspace::target().join(of.folder);
        let bin = folder.join("bin");
        let module = folder.join("module");
        workspace::empty_folder(&bin)?;
        if let Some(program) = program {
            std::os::unix::fs::symlink(program, bin.join("consul"))?;
        }
        let client = Self { folder, bin };
        let path = |package: Package| format!("{}{}", of.path, package.below());
        let packages = Package::ALL.map(|package| format!("{}@{}", path(package), of.version));
        fetch_go(&module, &packages.each_ref().map(String::as_str))
            .context("Go is needed to run the official client's tests")?;
        // The tests read the fixtures next to the client, so they run in a copy of it.
        workspace::once(&client.folder.join("copied"), of.version, || {
            let source = run_go(&module, &["list", "-m", "-f", "{{.Dir}}", of.path])?;
            let copy = client.folder.join("client/api");
            workspace::empty_folder(&copy)?;
            workspace::copy_folder(Path::new(source.trim()), &copy)
        })?;
        for package in Package::ALL {
            let program = client.program(package);
            run_go(&module, &["test", "-c", "-o", &program, &path(package)])?;
        }
        fixtures::write(&client.folder.join("client/test"))?;
        Ok(client)
    }

    /// The names of all tests.
    pub fn tests(&self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for package in Package::ALL {
            let mut list = Command::new(self.program(package));
            let listed = workspace::output(list.args(["-test.list", "."]))?;
            names.extend(listed.lines().map(str::to_owned));
        }
        Ok(names)
    }

    /// Runs some tests of one package, and returns the result of each and the whole output.
    pub fn run(
        &self,
        package: Package,
        names: &[&str],
        parallel: usize,
    ) -> Result<(BTreeMap<String, TestResult>, String)> {
        let mut command = isolate::command(&self.program(package), TIMEOUT + TIMEOUT / 10);
        command.args(["-test.v", "-test.count=1"]);
        command.arg(format!("-test.parallel={parallel}"));
        command.arg(format!("-test.timeout={}s", TIMEOUT.as_secs()));
        command.arg(format!("-test.run=^({})$", names.join("|")));
        command.current_dir(self.folder.join("client/api").join(package.folder()));
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", self.bin.display()));
        let done = command.output().context("run the client's tests")?;
        let mut printed = String::from_utf8_lossy(&done.stdout).into_owned();
        printed.push_str(&String::from_utf8_lossy(&done.stderr));
        Ok((results(&printed), printed))
    }

    fn program(&self, package: Package) -> String {
        let name = match package {
            Package::Api => "api.test",
            Package::Watch => "watch.test",
        };
        self.folder.join(name).display().to_string()
    }
}

/// The result of each top-level test.
fn results(printed: &str) -> BTreeMap<String, TestResult> {
    let mut results = BTreeMap::new();
    for line in printed.lines() {
        let Some(rest) = line.strip_prefix("--- ") else {
            continue;
        };
        let Some((word, rest)) = rest.split_once(": ") else {
            continue;
        };
        let name = rest.split(' ').next().unwrap_or_default();
        let result = match word {
            "PASS" => TestResult::Passed,
            "SKIP" => TestResult::Skipped,
            _ => TestResult::Failed,
        };
        results.insert(name.to_owned(), result);
    }
    results
}

/// All tests take four minutes on two cores.
const TIMEOUT: Duration = Duration::from_secs(20 * 60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_word_of_a_top_level_test_counts() {
        let printed = "=== RUN   TestA\n    --- FAIL: TestA/sub (0.0s)\n--- PASS: TestA (0.10s)\n\
                       --- FAIL: TestB (1.00s)\n--- SKIP: TestC (0.00s)\npanic: x\n";
        let found = results(printed);
        let expected = [
            ("TestA".to_owned(), TestResult::Passed),
            ("TestB".to_owned(), TestResult::Failed),
            ("TestC".to_owned(), TestResult::Skipped),
        ];
        assert_eq!(found, BTreeMap::from(expected));
    }
}
