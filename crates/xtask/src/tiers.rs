//! Checks that each test and each check belongs to a tier of CI: `.ci/run` or `.ci/full`.
//! It asks the scripts and cargo what they run, so it keeps no list of tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::workspace;

/// `tasks` are the subcommands of this tool.
pub fn run<'a>(tasks: impl Iterator<Item = &'a str>) -> Result<()> {
    let list = |tier| workspace::output(Command::new(workspace::root().join(tier)).arg("--list"));
    let parts = list(".ci/run")? + &list(".ci/full")?;
    let commands: Vec<Vec<&str>> = parts.lines().map(|line| line.split(' ').collect()).collect();
    let all = listed(&["--tests", "--"])?;
    let built: BTreeSet<_> = all.iter().filter_map(|test| test.name.rsplit("::").next()).collect();
    let mut orphans = tasks_without_part(tasks, &commands);
    orphans.extend(tests_without_part(&commands)?);
    for path in workspace::files()? {
        if path.ends_with(".rs") {
            let source = fs::read_to_string(workspace::root().join(&path))?;
            let unknown = tests_in(&source).into_iter().filter(|name| !built.contains(name));
            orphans
                .extend(unknown.map(|name| format!("{name} in {path}: cargo does not build it")));
        } else if let Some(place) = proper_place(&path) {
            orphans.push(format!("{path}: move it to {place}"));
        }
    }
    ensure!(orphans.is_empty(), "neither .ci/run nor .ci/full runs\n  {}", orphans.join("\n  "));
    println!("tiers: {} Rust tests and {} parts; nothing is left out", all.len(), commands.len());
    Ok(())
}

/// A Rust test, and the program that contains it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Test {
    program: String,
    name: String,
}

fn tasks_without_part<'a>(
    tasks: impl Iterator<Item = &'a str>,
    commands: &[Vec<&str>],
) -> Vec<String> {
    let is_run = |task| commands.iter().any(|command| task_of(command) == Some(task));
    let missing = tasks.filter(|task| !OTHER_TASKS.contains(task) && !is_run(*task));
    missing.map(|task| format!("cargo xtask {task}")).collect()
}

fn task_of<'a>(command: &[&'a str]) -> Option<&'a str> {
    command.iter().skip_while(|word| !word.ends_with("/tribune-xtask")).nth(1).copied()
}

/// The gate's `cargo test` runs all tests but the ignored ones. Each of those needs another part.
fn tests_without_part(commands: &[Vec<&str>]) -> Result<Vec<String>> {
    let mut missing = listed(&["--tests", "--", "--ignored", "--skip", MEASUREMENTS])?;
    for arguments in commands.iter().filter_map(|command| ignored_tests_of(command)) {
        let covered = listed(arguments)?;
        missing.retain(|test| !covered.contains(test));
    }
    Ok(missing.iter().map(|test| format!("the test {} of {}", test.name, test.program)).collect())
}

/// The arguments for `cargo test`, if a command runs ignored tests.
fn ignored_tests_of<'a>(command: &'a [&'a str]) -> Option<&'a [&'a str]> {
    if task_of(command) == Some("sim") && command.contains(&"--tests") {
        return Some(&crate::sim::SLOW_TESTS);
    }
    let arguments =
        &command[command.windows(2).position(|words| words == ["cargo", "test"])? + 2..];
    arguments.contains(&"--ignored").then_some(arguments)
}

/// The tests that `cargo test` selects with these arguments, which include `--`.
fn listed(arguments: &[&str]) -> Result<BTreeSet<Test>> {
    let mut cargo = workspace::cargo();
    cargo.args(["test", "--config", NAMING_RUNNER]);
    cargo.args(arguments.iter().filter(|word| **word != "--quiet")).arg("--list");
    Ok(parse_list(&workspace::output(&mut cargo)?))
}

fn parse_list(printed: &str) -> BTreeSet<Test> {
    let (mut program, mut tests) = ("", BTreeSet::new());
    for line in printed.lines() {
        if let Some(path) = line.strip_prefix("program: ") {
            program = path.rsplit('/').next().unwrap_or(path);
        } else if let Some(name) = line.strip_suffix(": test") {
            tests.insert(Test { program: program.to_owned(), name: name.to_owned() });
        }
    }
    tests
}

/// The names of the test functions in a file. Cargo misses them if no `mod` declares the file, or if
/// its target has `test = false`.
fn tests_in(source: &str) -> Vec<&str> {
    let (mut lines, mut names) = (source.lines().map(str::trim_start), Vec::new());
    while lines.any(|line| line == "#[test]" || line.starts_with("#[tokio::test")) {
        let signature = lines.find_map(|line| line.split_once("fn ")?.1.split_once('('));
        names.extend(signature.map(|(name, _)| name).filter(|name| !name.starts_with('$')));
    }
    names
}

/// Where a test in another language has to be, if no part would find it at this path.
fn proper_place(path: &str) -> Option<&'static str> {
    let (folder, file) = path.rsplit_once('/').unwrap_or(("", path));
    let (is_found, place) = if file.ends_with("_test.go") {
        let is_within = |module: &&str| Path::new(folder).starts_with(module);
        (crate::quickstart::GO_MODULES.iter().any(is_within), "a module that `quickstart` tests")
    } else if file.ends_with(".test.js") {
        (folder == "ui/tests", "ui/tests")
    } else if file.starts_with("test_") && file.ends_with(".py") {
        let suite = folder.strip_prefix("crates/xtask/suites/");
        (suite.is_some(), "a suite in crates/xtask/suites")
    } else {
        return None;
    };
    (!is_found).then_some(place)
}

/// These tasks change files, or only combine checks that have parts of their own.
const OTHER_TASKS: [&str; 4] = ["check", "fix", "tidy", "verify"];
/// Benchmarks in the form of tests. They print figures for the documentation.
const MEASUREMENTS: &str = "::measure_";
/// Prints the path of each test program before its list.
const NAMING_RUNNER: &str =
    r#"target.'cfg(unix)'.runner = ['sh', '-c', 'echo "program: $0"; exec "$0" "$@"']"#;

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<&str> {
        line.split(' ').collect()
    }

    #[test]
    fn a_task_needs_a_part_that_runs_it() {
        let commands =
            ["ui: env A=b target/debug/tribune-xtask ui", "dist: packaging/test.sh dist"];
        let missing = tasks_without_part(["ui", "dist", "fix"].into_iter(), &commands.map(words));
        assert_eq!(missing, ["cargo xtask dist"]);
    }

    #[test]
    fn only_commands_that_ask_for_ignored_tests_cover_them() {
        for (command, expected) in [
            ("a: cargo test --quiet", None),
            ("b: cargo test --test cluster -- end::", None),
            ("c: nice cargo test --lib -- --ignored", Some("--lib -- --ignored")),
            ("d: target/debug/tribune-xtask sim --guards", None),
            ("e: target/debug/tribune-xtask sim --tests", Some("--test=simulated -- --ignored")),
        ] {
            assert_eq!(ignored_tests_of(&words(command)), expected.map(words).as_deref());
        }
    }

    #[test]
    fn tests_with_one_name_in_two_programs_differ() {
        let printed = "program: x/a-1\nm::t: test\n\n1 test\nprogram: x/b-2\nm::t: test\n";
        let test = |program: &str| Test { program: program.to_owned(), name: "m::t".to_owned() };
        assert_eq!(parse_list(printed), BTreeSet::from([test("a-1"), test("b-2")]));
    }

    #[test]
    fn test_functions_are_found_behind_their_attributes() {
        let source = "fn helper() {}\n  #[test]\n  #[ignore]\n  fn one() {}\n\
                      \n#[tokio::test(start_paused = true)]\nasync fn two() {}\n#[test]\nfn $name() {}";
        assert_eq!(tests_in(source), ["one", "two"]);
    }

    #[test]
    fn a_test_in_another_language_must_be_where_a_part_looks() {
        for (path, is_found) in [
            ("sdk/go/api/api_test.go", true),
            ("sdk/go/apis/api_test.go", false),
            ("ui/tests/pages.test.js", true),
            ("ui/tests/more/pages.test.js", false),
            ("crates/xtask/suites/vault/test_vault.py", true),
            ("crates/xtask/suites/test_loose.py", false),
            ("README.md", true),
        ] {
            assert_eq!(proper_place(path).is_none(), is_found, "{path}");
        }
    }
}
