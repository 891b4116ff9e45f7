//! One directory in `tests/programs`. Its files declare what it needs:
//!
//! - `requirements.txt`: Python packages, in addition to the common ones
//! - `wheels.txt`: programs from PyPI, pinned by their hashes
//! - `conda.txt`, `debian.txt`: programs from conda-forge, and from Debian as `PACKAGE/RELEASE`
//! - `go/`: a Go module, which becomes the program `go-client`
//! - `pom.xml`: libraries for the `.java` files next to it
//! - `prepare.sh`: anything else; it runs in an empty directory
//! - `split.txt`: its test modules are slow, so each runs as a job of its own
//! - `alone.txt`: the test modules that must not run at the same time as any other job

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use super::{golang, install};
use crate::{isolate, workspace};

#[derive(Clone)]
pub struct Suite {
    pub name: String,
}

/// One run of pytest, with its own namespaces and time limit.
pub struct Job {
    pub suite: Suite,
    /// None for all test modules.
    module: Option<String>,
    /// True if the tests depend on time limits, which the load of other jobs would break.
    pub runs_alone: bool,
}

impl Job {
    pub fn name(&self) -> String {
        match &self.module {
            Some(module) => format!("{}/{module}", self.suite.name),
            None => self.suite.name.clone(),
        }
    }

    /// Runs pytest in new namespaces, with the directories from `prepare` at the start of `PATH`.
    /// Returns its summary.
    pub fn test(&self, tribune: &Path, mut path: Vec<PathBuf>) -> Result<String> {
        path.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
        let (tests, log) = match &self.module {
            Some(module) => (self.suite.source().join(module), format!("{module}.log")),
            None => (self.suite.source(), "pytest.log".to_owned()),
        };
        let mut pytest = isolate::command("pytest", TIME_MAX);
        pytest
            .args(["--quiet", "--maxfail=3", "--durations=10"])
            .arg(tests);
        pytest
            .env("PATH", env::join_paths(path)?)
            .env("TRIBUNE", tribune);
        pytest.env("SUITE_PREPARED", self.suite.prepared());
        // Without a cache, each Python process would compile even the standard library again.
        pytest.env("PYTHONPYCACHEPREFIX", install::root().join("pycache"));
        pytest.env_remove("PYTHONDONTWRITEBYTECODE");
        let done = pytest.output().context("start pytest")?;
        let printed = String::from_utf8_lossy(&done.stdout);
        fs::write(self.suite.output().join(log), &*printed)?;
        let errors = String::from_utf8_lossy(&done.stderr);
        ensure!(
            done.status.success(),
            "pytest: {}\n{printed}{errors}",
            done.status
        );
        Ok(printed.lines().last().unwrap_or_default().to_owned())
    }
}

impl Suite {
    /// All suites, in the order of their names.
    pub fn all() -> Result<Vec<Self>> {
        let names = file_names(&sources())?.into_iter();
        let is_suite = |name: &String| {
            sources().join(name).is_dir() && !name.starts_with('.') && name != "__pycache__"
        };
        Ok(names.filter(is_suite).map(|name| Self { name }).collect())
    }

    /// The first line of the docstring of each test module.
    pub fn summaries(&self) -> Result<Vec<String>> {
        let summary = |name: &String| {
            let text = fs::read_to_string(self.source().join(name))?;
            let line = text
                .lines()
                .next()
                .and_then(|line| line.strip_prefix("\"\"\""));
            let line = line.with_context(|| format!("{}/{name} has no docstring", self.name))?;
            Ok(line.trim_end_matches('"').to_owned())
        };
        self.modules()?.iter().map(summary).collect()
    }

    pub fn jobs(&self) -> Result<Vec<Job>> {
        let alone = self.modules_that_run_alone()?;
        let job = |module: Option<String>| Job {
            suite: self.clone(),
            runs_alone: module.as_ref().is_some_and(|name| alone.contains(name)),
            module,
        };
        if !self.source().join("split.txt").exists() {
            return Ok(vec![job(None)]);
        }
        Ok(self.modules()?.into_iter().map(Some).map(job).collect())
    }

    fn modules_that_run_alone(&self) -> Result<Vec<String>> {
        let list = self.source().join("alone.txt");
        if !list.exists() {
            return Ok(Vec::new());
        }
        let text =
            fs::read_to_string(&list).with_context(|| format!("cannot read {}", list.display()))?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// Installs what is missing, and returns the directories with the suite's programs.
    pub fn prepare(&self) -> Result<Vec<PathBuf>> {
        let source = self.source();
        let output = self.output();
        let declared = |name| Some(source.join(name)).filter(|file| file.exists());
        fs::create_dir_all(&output)?;
        let mut requirements = vec![sources().join("requirements.txt")];
        requirements.extend(declared("requirements.txt"));
        let mut path = vec![install::from_pypi(&requirements)?];
        if let Some(list) = declared("wheels.txt") {
            path.push(install::from_pypi(&[list])?);
        }
        if let Some(list) = declared("conda.txt") {
            path.push(install::from_conda(&list)?);
        }
        if let Some(list) = declared("debian.txt") {
            path.push(install::from_debian(&list)?);
        }
        if let Some(script) = declared("prepare.sh") {
            install::by_script(&script, &self.prepared())?;
        }
        if declared("pom.xml").is_some() {
            install::java(&source, &self.prepared())?;
        }
        if let Some(module) = declared("go") {
            let program = self.prepared().join("bin/go-client");
            workspace::output(golang::command(&module).args(["build", "-o"]).arg(program))?;
        }
        path.push(self.prepared().join("bin"));
        Ok(path)
    }

    fn modules(&self) -> Result<Vec<String>> {
        let names = file_names(&self.source())?.into_iter();
        Ok(names.filter(|name| name.starts_with("test_")).collect())
    }

    fn source(&self) -> PathBuf {
        sources().join(&self.name)
    }

    fn output(&self) -> PathBuf {
        install::root().join(&self.name)
    }

    /// The directory for what is built for this suite alone.
    fn prepared(&self) -> PathBuf {
        self.output().join("prepared")
    }
}

fn sources() -> PathBuf {
    workspace::root().join("tests/programs")
}

fn file_names(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        names.push(entry?.file_name().display().to_string());
    }
    names.sort();
    Ok(names)
}

/// The longest job takes about five minutes on an idle machine.
const TIME_MAX: Duration = Duration::from_secs(1200);
