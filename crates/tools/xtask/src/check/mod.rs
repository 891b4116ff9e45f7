//! The check before a commit: the format, the lints, and the tests that a change can affect.
//! Invariant: it changes no file.

mod affected;
mod lints;
mod programs;

use std::process::{Command, Stdio};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;

use self::affected::{Package, Selection};
use self::lints::Lints;
use self::programs::TestProgram;
use crate::{parallel, steps, tidy, workspace};

#[derive(Args)]
pub struct Options {
    /// Check all that differs from this commit
    #[arg(long, value_name = "COMMIT", default_value = "HEAD")]
    since: String,
}

pub fn run(options: &Options) -> Result<()> {
    let started = Instant::now();
    let changed = changed_files(&options.since)?;
    let files: Vec<&str> = changed.split_terminator('\0').collect();
    if files.is_empty() {
        println!(
            "check: nothing differs from {}; --since names another commit",
            options.since
        );
        return Ok(());
    }
    let packages = Package::all()?;
    let selection = affected::select(&packages, &files);
    println!(
        "check: testing {}",
        Vec::from_iter(selection.keys().copied()).join(", ")
    );
    let style: [fn() -> Result<()>; 2] = [steps::check_format, tidy::run];
    parallel::map(&style, 2, |check| check())
        .into_iter()
        .collect::<Result<()>>()?;
    let names = affected::linted(&packages, &files);
    let linted = packages
        .iter()
        .filter(|package| names.contains(&&*package.name))
        .collect();
    let lints = Lints::new(linted, workspace::target().join("linted"))?;
    let results = build_and_test(&packages, &selection, &lints, &files);
    let failed: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    let failed: Vec<_> = failed.iter().map(|error| format!("{error:#}")).collect();
    ensure!(failed.is_empty(), "{}", failed.join("; "));
    for (path, command) in OTHER_CHECKS {
        if files.iter().any(|file| file.starts_with(path)) {
            println!("check: the change in {path} also needs `{command}`");
        }
    }
    println!("check: passed in {:.0?}", started.elapsed());
    Ok(())
}

/// Runs each test program as soon as it is built: the build alone leaves the processors idle.
fn build_and_test(
    packages: &[Package],
    selection: &Selection<'_>,
    lints: &Lints<'_>,
    files: &[&str],
) -> Vec<Result<()>> {
    let (queue, queued) = mpsc::channel::<Job<'_>>();
    let queued = Mutex::new(queued);
    let next = || queued.lock().ok()?.recv().ok();
    thread::scope(|scope| {
        let work = || {
            std::iter::from_fn(next)
                .map(|job| job.run())
                .collect::<Vec<_>>()
        };
        let mut workers: Vec<_> = (0..parallel::cores()).map(|_| scope.spawn(work)).collect();
        let mut later = Vec::new();
        let mut has_examples = false;
        let built = TestProgram::build(packages, selection, lints, |program| {
            has_examples |= program.has_examples;
            if program.name == "cluster" {
                later.extend(tests_pages(files).then(|| Job::IgnoredPages(program.clone())));
                // The tests with real processes mostly wait, so they run next to all the rest.
                workers.push(scope.spawn(|| vec![Job::Tests(program).run()]));
            } else {
                let _ = queue.send(Job::Tests(program));
            }
        });
        drop(queue);
        let mut results = vec![built.context("the build failed")];
        if results.iter().all(Result::is_ok) {
            let missed = lints.missed(files);
            later.extend((!missed.is_empty()).then_some(Job::Clippy(missed)));
            later.extend(has_examples.then_some(Job::Examples));
            results.extend(later.iter().rev().map(Job::run));
        } else {
            std::iter::from_fn(next).for_each(drop);
        }
        let joined = workers.into_iter().map(thread::ScopedJoinHandle::join);
        let panicked = |_| vec![Err(anyhow!("a check has panicked"))];
        results.extend(joined.flat_map(|results| results.unwrap_or_else(panicked)));
        results
    })
}

/// True if a page has changed, and its commands can run here.
fn tests_pages(files: &[&str]) -> bool {
    if !files.iter().any(|file| affected::is_page(file)) {
        return false;
    }
    let missing = PAGE_PROGRAMS.into_iter().find(|name| !is_installed(name));
    if let Some(name) = missing {
        println!("check: some pages are not tested: {name} is not installed");
    }
    missing.is_none()
}

/// Each path ends with a zero byte. A moved file counts in both places.
fn changed_files(since: &str) -> Result<String> {
    let diff = [
        "diff",
        "-z",
        "--name-only",
        "--no-renames",
        "--end-of-options",
        since,
        "--",
    ];
    let new = workspace::git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok(workspace::git(&diff)? + &new)
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

enum Job<'a> {
    Tests(TestProgram<'a>),
    IgnoredPages(TestProgram<'a>),
    Clippy(Vec<&'a str>),
    Examples,
}

impl Job<'_> {
    fn name_and_command(&self) -> (&str, Command) {
        match self {
            Job::Tests(program) => (&program.name, program.command(program.filters)),
            Job::IgnoredPages(program) => ("pages", program.command(&["--ignored", "manual::"])),
            Job::Clippy(packages) => ("clippy", steps::clippy(packages)),
            Job::Examples => {
                let mut cargo = workspace::cargo();
                cargo.args(["test", "--quiet", "--doc"]);
                ("examples", cargo)
            }
        }
    }

    /// Prints one line, or all output after a failure.
    fn run(&self) -> Result<()> {
        let (name, mut command) = self.name_and_command();
        let started = Instant::now();
        // Real processes have real deadlines: the unit tests give way to them.
        let is_urgent = !matches!(self, Job::Tests(_)) || name == "cluster";
        if !is_urgent {
            command.env("RUST_TEST_THREADS", parallel::cores().to_string());
        }
        let mut output = || command.stdin(Stdio::null()).output();
        let output = if is_urgent {
            output()
        } else {
            parallel::in_background(output)
        };
        let output = output.with_context(|| format!("cannot start {name}"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() {
            println!(
                "== {name}\n{text}{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        ensure!(output.status.success(), "{name} failed");
        let results = text
            .lines()
            .filter_map(|line| line.strip_prefix("test result: ok. "));
        let counts = results.flat_map(|result| result.split("; ").take(3));
        let counts: Vec<_> = counts.filter(|count| !count.starts_with("0 ")).collect();
        println!(
            "{name:<20} {:>3} s  {}",
            started.elapsed().as_secs(),
            counts.join(", ")
        );
        Ok(())
    }
}

/// What the commands of the ignored pages need.
const PAGE_PROGRAMS: [&str; 4] = ["curl", "dig", "openssl", "python3"];

/// Checks that need more than Rust, or an optimised build.
const OTHER_CHECKS: &[(&str, &str)] = &[
    (".ci/", ".ci/run scripts tiers"),
    (".github/", ".ci/run scripts"),
    ("crates/core/replica/", "cargo xtask sim --tests"),
    ("crates/tools/sim/", "cargo xtask sim --tests"),
    ("crates/tribune/tests/compat/", "cargo xtask compat"),
    ("deny.toml", "cargo xtask supply"),
    ("tests/conformance/", "cargo xtask conformance"),
    ("tests/programs/", "cargo xtask programs --only NAME"),
    ("ui/", "cargo xtask ui"),
    ("sdk/", "cargo xtask quickstart && cargo xtask frozen"),
    ("examples/", "cargo xtask quickstart"),
    ("packaging/", "cargo xtask dist && packaging/test.sh dist"),
    ("Cargo.lock", "cargo xtask supply"),
];
