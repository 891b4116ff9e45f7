//! Tests the program with the tests of the official Go client. Each test runs once. A test without
//! a result, or one that skips itself, has not passed.

mod client;
mod fixtures;
mod list;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;

use self::client::{Client, TestResult};
use self::list::{ClientTest, Package};
use crate::{isolate, workspace};

#[derive(Args)]
pub struct Options {
    /// Run the tests that need one of these capabilities, those `promised`, or `all`
    #[arg(long, default_value = "engine")]
    capability: String,
    /// Run only tests whose name contains this
    #[arg(long)]
    only: Option<String>,
    /// Add passing exchanges to the list of those that must pass
    #[arg(long)]
    update: bool,
    /// Print the output of failing tests
    #[arg(long)]
    verbose: bool,
    /// Tests at a time
    #[arg(long, default_value_t = 3)]
    parallel: usize,
    /// Test this program instead of building one
    #[arg(long)]
    program: Option<PathBuf>,
    /// Take the tests of version 2 of the client, `api/v2`
    #[arg(long)]
    v2: bool,
    /// Put no program into PATH, which shows the tests that need none
    #[arg(long)]
    no_program: bool,
    /// Only fetch and build the tests
    #[arg(long)]
    prepare: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let mut tests = list::tests(&options.capability)?;
    if let Some(only) = &options.only {
        tests.retain(|test| test.name.contains(only));
    }
    let program = if options.no_program || options.prepare {
        None
    } else {
        Some(workspace::program_or(options.program.as_deref())?)
    };
    let module = if options.v2 {
        client::V2
    } else {
        client::NEWEST
    };
    let client = Client::prepare(module, program.as_deref())?;
    if options.prepare {
        return Ok(());
    }
    if options.v2 {
        // It is older, and lacks the tests of Consul 2.1.
        let known = client.tests()?;
        tests.retain(|test| known.contains(&test.name));
        tests.retain(|test| !client::V2_OUTDATED.contains(&test.name.as_str()));
    }
    if !isolate::is_possible() {
        println!("no namespaces here: leftovers of failed tests may disturb later ones");
    }
    let mut passed = BTreeSet::new();
    for package in Package::ALL {
        let names = names_of(&tests, package);
        if !names.is_empty() {
            let (results, printed) = client.run(package, &names, options.parallel)?;
            passed.extend(passed_of(&results));
            let failed: Vec<&str> = names
                .into_iter()
                .filter(|name| !passed.contains(*name))
                .collect();
            if options.verbose && !failed.is_empty() {
                println!("{printed}");
            }
            if !options.no_program {
                print_failures(&failed, &printed);
            }
        }
    }
    judge(&tests, &passed, options)
}

/// Prints the name of each failed test, and the lines of the output that explain it.
fn print_failures(names: &[&str], printed: &str) {
    for name in names {
        println!("{name}: failed");
        for line in complaint(printed, name) {
            println!("    {line}");
        }
    }
}

fn judge(tests: &[ClientTest], passed: &BTreeSet<String>, options: &Options) -> Result<()> {
    let passed: BTreeSet<String> = tests
        .iter()
        .map(|test| &test.name)
        .filter(|name| passed.contains(*name))
        .cloned()
        .collect();
    if options.no_program {
        println!("{}", passed.iter().cloned().collect::<Vec<_>>().join("\n"));
        println!("{} tests pass without a program", passed.len());
        return Ok(());
    }
    if options.update {
        println!(
            "{} tests added to those that must pass",
            list::add_passing(&passed)?
        );
    }
    let promised = list::passing()?;
    let broken: Vec<&str> = tests
        .iter()
        .map(|test| test.name.as_str())
        .filter(|name| promised.contains(*name) && !passed.contains(*name))
        .collect();
    for name in &broken {
        println!("must pass but does not: {name}");
    }
    let alone = list::client_only()?;
    let ours = tests.iter().filter(|test| alone.contains(&test.name));
    let (ours, good) = ours.fold((0, 0), |(all, good), test| {
        (all + 1, good + usize::from(passed.contains(&test.name)))
    });
    println!("of these, {good} of {ours} never contact a server");
    println!(
        "{} passed, {} failed",
        passed.len(),
        tests.len() - passed.len()
    );
    if !broken.is_empty() {
        bail!("a test that passed before does not pass");
    }
    Ok(())
}

fn names_of(tests: &[ClientTest], package: Package) -> Vec<&str> {
    tests
        .iter()
        .filter(|test| test.package == package)
        .map(|test| test.name.as_str())
        .collect()
}

fn passed_of(results: &BTreeMap<String, TestResult>) -> impl Iterator<Item = String> {
    results
        .iter()
        .filter(|(_, result)| **result == TestResult::Passed)
        .map(|(name, _)| name.clone())
}

/// The lines that explain why a test failed. The output of parallel tests is interleaved.
fn complaint<'a>(printed: &'a str, test: &str) -> Vec<&'a str> {
    let mut current_test = "";
    let mut lines = Vec::new();
    for line in printed.lines() {
        if let Some(name) = announced_test(line) {
            current_test = name;
        } else if current_test == test && explains_failure(line) {
            lines.push(line);
        }
    }
    lines.truncate(COMPLAINT_LINES_MAX);
    lines
}

/// Go prints a line such as `=== CONT  TestA/case` or `--- FAIL: TestA (0.1s)` before the output of
/// another test. Returns the name of its top-level test.
fn announced_test(line: &str) -> Option<&str> {
    let announcement = line
        .strip_prefix("=== ")
        .or_else(|| line.strip_prefix("--- FAIL"))?;
    let name = announcement.split_whitespace().nth(1)?;
    name.split('/').next()
}

fn explains_failure(line: &str) -> bool {
    let line = line.trim_start();
    // The last two are the lines of a difference between two values.
    ["panic:", "Error:", "Messages:", "- ", "+ "]
        .iter()
        .any(|start| line.starts_with(start))
        || line
            .split_once(".go:")
            .is_some_and(|(_, rest)| rest.contains(": "))
}

/// Enough to see the cause.
const COMPLAINT_LINES_MAX: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complaint_has_only_the_lines_of_its_own_test() {
        let printed = [
            "=== RUN   TestA",
            "    a_test.go:1: first",
            "=== CONT  TestAB",
            "    b_test.go:2: other",
            "=== NAME  TestA/case",
            "    a line of the agent's log",
            "    Error: second",
            "--- FAIL: TestAB (0.10s)",
            "panic: boom",
        ]
        .join("\n");
        assert_eq!(
            complaint(&printed, "TestA"),
            ["    a_test.go:1: first", "    Error: second"]
        );
        assert_eq!(
            complaint(&printed, "TestAB"),
            ["    b_test.go:2: other", "panic: boom"]
        );
    }
}
