//! Checks that each test and each check belongs to a tier of CI: `.ci/run` or `.ci/full`.
//! It asks the scripts and cargo what they run, so it keeps no list of tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::workspace;

/// `tasks` are the subcommands of this tool.
pub fn run<'a>(tasks: impl Iterator<Item = &'a str>) -> Result<()> {
    let list = |tier| workspace::output(Command::new(workspace::root().join(tier)).arg("--list"));
    let parts = list(".ci/run")? + &list(".ci/full")?;
    let commands: Vec<Vec<&str>> = parts
        .lines()
        .map(|line| line.split(' ').collect())
        .collect();
    let all = listed(&["--tests", "--"])?;
    let mut orphans = checks_without_part(tasks, &commands);
    orphans.extend(tests_without_part(&commands, &all)?);
    let mut by_function: BTreeMap<&str, Vec<&Test>> = BTreeMap::new();
    for test in &all {
        by_function.entry(test.function()).or_default().push(test);
    }
    for path in workspace::files()? {
        if path.ends_with(".rs") {
            let source = fs::read_to_string(workspace::root().join(&path))?;
            let is_built = |name: &&str| {
                by_function
                    .get(*name)
                    .into_iter()
                    .flatten()
                    .any(|test| test.may_be(name, &path))
            };
            let unbuilt = tests_in(&source).into_iter().filter(|name| !is_built(name));
            orphans
                .extend(unbuilt.map(|name| format!("{name} in {path}: cargo does not build it")));
        } else if let Some(place) = proper_place(&path) {
            orphans.push(format!("{path}: move it to {place}"));
        }
    }
    ensure!(
        orphans.is_empty(),
        "neither .ci/run nor .ci/full runs\n  {}",
        orphans.join("\n  ")
    );
    println!(
        "tiers: {} Rust tests and {} parts; nothing is left out",
        all.len(),
        commands.len()
    );
    Ok(())
}

/// A Rust test.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Test {
    /// The directory of its package, relative to the workspace.
    package: PathBuf,
    program: String,
    name: String,
}

impl Test {
    /// The name of the test without its modules.
    fn function(&self) -> &str {
        self.name.rsplit("::").next().unwrap_or_default()
    }

    /// True if it has the name of this function, and the package of its file.
    fn may_be(&self, function: &str, file: &str) -> bool {
        self.function() == function && Path::new(file).starts_with(&self.package)
    }
}

/// Each task and each of the other checks needs a part that runs all of it.
fn checks_without_part<'a>(
    tasks: impl Iterator<Item = &'a str>,
    commands: &[Vec<&str>],
) -> Vec<String> {
    let tasks = tasks.filter(|task| !OTHER_TASKS.contains(task));
    let checks = tasks
        .map(|task| format!("{XTASK} {task}"))
        .chain(OTHER_CHECKS.map(str::to_owned));
    let is_whole = |command: &&Vec<&str>| !NARROWING.iter().any(|flag| command.contains(flag));
    let is_run = |check: &str| {
        let has_words = |command: &Vec<&str>| check.split(' ').all(|word| command.contains(&word));
        commands.iter().filter(is_whole).any(has_words)
    };
    checks.filter(|check| !is_run(check)).collect()
}

/// Also names the filters that select no test.
fn tests_without_part(commands: &[Vec<&str>], all: &BTreeSet<Test>) -> Result<Vec<String>> {
    let ignored = listed(&["--tests", "--", "--ignored"])?;
    let mut missing: Vec<_> = all
        .iter()
        .filter(|test| !test.name.contains(MEASUREMENTS))
        .collect();
    let mut orphans = Vec::new();
    // Each listing starts every test program, so parts with the same arguments share one.
    let selections: BTreeSet<_> = commands
        .iter()
        .filter_map(|command| test_arguments(command))
        .collect();
    for arguments in selections {
        let mut covered = listed(&arguments)?;
        // The list also names the tests that the run would ignore.
        covered.retain(|test| arguments.contains(&"--ignored") || !ignored.contains(test));
        missing.retain(|test| !covered.contains(test));
        let filters = arguments.iter().filter(|word| word.ends_with("::"));
        let unused = filters.filter(|filter| !all.iter().any(|test| test.name.contains(**filter)));
        orphans.extend(unused.map(|filter| format!("{filter}, since no test has that name")));
    }
    orphans.extend(
        missing
            .iter()
            .map(|test| format!("the test {} of {}", test.name, test.program)),
    );
    Ok(orphans)
}

/// The arguments with which a command calls `cargo test`, without its runner and always with `--`.
/// They never select the examples in the documentation, which rustdoc would compile to list them.
fn test_arguments<'a>(command: &[&'a str]) -> Option<Vec<&'a str>> {
    if command.contains(&XTASK) && command.contains(&"--tests") {
        return Some(crate::sim::SLOW_TESTS.into());
    }
    let start = command
        .windows(2)
        .position(|words| words == ["cargo", "test"])?
        + 2;
    let end = command
        .iter()
        .position(|word| *word == "--config")
        .unwrap_or(command.len());
    let rest = command.iter().skip(end).skip_while(|word| **word != "--");
    let words = command[start..end].iter().chain(rest).copied();
    let mut arguments: Vec<_> = words.filter(|word| !OUTPUT_FLAGS.contains(word)).collect();
    if !arguments.contains(&"--") {
        arguments.push("--");
    }
    if arguments[0] == "--" {
        arguments.insert(0, "--tests");
    }
    Some(arguments)
}

/// The tests that `cargo test` selects with these arguments, which include `--`.
fn listed(arguments: &[&str]) -> Result<BTreeSet<Test>> {
    let mut cargo = workspace::cargo();
    cargo
        .args(["test", "--config", NAMING_RUNNER])
        .args(arguments)
        .arg("--list");
    Ok(parse_list(
        &workspace::output(&mut cargo)?,
        &workspace::root(),
    ))
}

fn parse_list(printed: &str, root: &Path) -> BTreeSet<Test> {
    let mut package = Path::new("");
    let mut program = "";
    let mut tests = BTreeSet::new();
    for line in printed.lines() {
        if let Some(path) = line.strip_prefix("package: ") {
            package = Path::new(path)
                .strip_prefix(root)
                .unwrap_or(Path::new(path));
        } else if let Some(path) = line.strip_prefix("program: ") {
            program = path.rsplit('/').next().unwrap_or(path);
        } else if let Some(name) = line.strip_suffix(": test") {
            let program = program.to_owned();
            let name = name.to_owned();
            tests.insert(Test {
                package: package.to_owned(),
                program,
                name,
            });
        }
    }
    tests
}

/// The names of the test functions in a file. Cargo misses them if no `mod` declares the file, or
/// if its target has `test = false`.
fn tests_in(source: &str) -> Vec<&str> {
    let mut lines = source.lines().map(str::trim_start);
    let mut names = Vec::new();
    while lines.any(|line| line == "#[test]" || line.starts_with("#[tokio::test")) {
        let signature = lines.find_map(|line| line.split_once("fn ")?.1.split_once('('));
        names.extend(
            signature
                .map(|(name, _)| name)
                .filter(|name| !name.starts_with('$')),
        );
    }
    names
}

/// Where a test in another language has to be, if no part would find it at this path.
fn proper_place(path: &str) -> Option<&'static str> {
    let (folder, file) = path.rsplit_once('/').unwrap_or(("", path));
    let (is_found, place) = if file.ends_with("_test.go") {
        let is_within = |module: &&str| Path::new(folder).starts_with(module);
        (
            crate::quickstart::GO_MODULES.iter().any(is_within),
            "a module that `quickstart` tests",
        )
    } else if file.ends_with(".test.js") {
        (
            ["ui/tests", "ui/tests/manual"].contains(&folder),
            "ui/tests",
        )
    } else if file.starts_with("test_") && file.ends_with(".py") {
        let suite = folder.strip_prefix("tests/programs/");
        (suite.is_some(), "a suite in tests/programs")
    } else {
        return None;
    };
    (!is_found).then_some(place)
}

/// These tasks change files, or only combine checks that have parts of their own.
const OTHER_TASKS: [&str; 4] = ["check", "fix", "tidy", "verify"];
/// How the scripts call this tool.
const XTASK: &str = "target/debug/tribune-xtask";
/// The checks that are not a task of their own, by the words of their commands.
const OTHER_CHECKS: [&str; 17] = [
    ".ci/check-site",
    ".ci/lint-scripts",
    ".ci/other-systems macos-lints",
    ".ci/other-systems macos-link",
    ".ci/other-systems portable",
    ".ci/other-systems windows",
    "packaging/test-launchd.sh",
    "packaging/test.sh",
    "target/debug/tribune-sim --short",
    "bench --smoke",
    "bench --counts",
    "sim --plant-rate",
    "sim --guards",
    "compat --capability all",
    "conformance --v2",
    "ui --script test:parallel",
    "ui --script test:timed",
];
/// With one of these, a task does only some of its work.
const NARROWING: [&str; 4] = ["--prepare", "--only", "--file", "--list"];
/// These flags of `cargo test` do not change which tests it selects.
const OUTPUT_FLAGS: [&str; 2] = ["--quiet", "--no-fail-fast"];
/// Benchmarks in the form of tests. They print figures for the documentation.
const MEASUREMENTS: &str = "::measure_";
/// Prints the package and the path of each test program before its list.
const NAMING_RUNNER: &str = r#"target.'cfg(unix)'.runner = [
    'sh', '-c', 'echo "package: $CARGO_MANIFEST_DIR"; echo "program: $0"; exec "$0" "$@"']"#;

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<&str> {
        line.split(' ').collect()
    }

    #[test]
    fn a_check_needs_a_part_that_runs_all_of_it() {
        let own = [
            "ui: env A=b target/debug/tribune-xtask ui",
            "third-party: target/debug/tribune-xtask programs --prepare",
            "packages: packaging/test.sh dist",
        ];
        let others = OTHER_CHECKS
            .into_iter()
            .filter(|check| *check != "bench --counts");
        let commands: Vec<_> = others.chain(own).map(words).collect();
        let missing = checks_without_part(["ui", "programs", "dist", "fix"].into_iter(), &commands);
        let expected = [
            &format!("{XTASK} programs"),
            &format!("{XTASK} dist"),
            "bench --counts",
        ];
        assert_eq!(missing, expected);
    }

    #[test]
    fn the_arguments_of_cargo_test_are_found_in_a_command() {
        for (command, expected) in [
            (
                "a: cargo test --quiet --config runner = [x]",
                Some("--tests --"),
            ),
            (
                "b: cargo test --lib --config runner = [x] -- --skip a",
                Some("--lib -- --skip a"),
            ),
            (
                "c: nice cargo test --lib -- --ignored",
                Some("--lib -- --ignored"),
            ),
            ("d: target/debug/tribune-xtask sim --guards", None),
            (
                "e: target/debug/tribune-xtask sim --tests",
                Some("--test=simulated -- --ignored"),
            ),
        ] {
            assert_eq!(test_arguments(&words(command)), expected.map(words));
        }
    }

    #[test]
    fn a_test_belongs_to_its_package_and_program() {
        let printed = "package: /w/a\nprogram: x/a-1\nm::t: test\n\n1 test\n\
                       package: /w/b\nprogram: x/b-2\nm::t: test\n";
        let tests = Vec::from_iter(parse_list(printed, Path::new("/w")));
        assert_eq!(
            Vec::from_iter(tests.iter().map(|test| &test.program)),
            ["a-1", "b-2"]
        );
        assert!(tests[0].may_be("t", "a/src/m.rs"));
        assert!(!tests[0].may_be("t", "b/src/m.rs") && !tests[0].may_be("m", "a/src/m.rs"));
    }

    #[test]
    fn test_functions_are_found_behind_their_attributes() {
        let source = "fn helper() {}\n  #[test]\n  #[ignore]\n  fn one() {}\n\
                      \n#[tokio::test(start_paused = true)]\nasync fn two() {}\
                      \n#[test]\nfn $name() {}";
        assert_eq!(tests_in(source), ["one", "two"]);
    }

    #[test]
    fn a_test_in_another_language_must_be_where_a_part_looks() {
        for (path, is_found) in [
            ("sdk/go/api/api_test.go", true),
            ("sdk/go/apis/api_test.go", false),
            ("ui/tests/pages.test.js", true),
            ("ui/tests/manual/site.test.js", true),
            ("ui/tests/more/pages.test.js", false),
            ("tests/programs/vault/test_vault.py", true),
            ("tests/programs/test_loose.py", false),
            ("README.md", true),
        ] {
            assert_eq!(proper_place(path).is_none(), is_found, "{path}");
        }
    }
}
