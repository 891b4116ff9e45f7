//! Runs the pytest suites in `tests/programs`, which test the agent with programs that people use
//! with Consul. It has no tests and no list of its own: every directory there is a suite.

mod golang;
mod install;
mod suite;

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;

pub use self::golang::{
    ENVIRONMENT as GO_ENVIRONMENT, command as go, fetch as fetch_go, run as run_go,
};
use self::suite::{Job, Suite};
use crate::{isolate, parallel, workspace};

#[derive(Args)]
pub struct Options {
    /// Run only the suite with this name, or else those whose names contain it; can be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Test this program instead of building the workspace's
    #[arg(long)]
    program: Option<PathBuf>,
    /// Only install what the suites need
    #[arg(long)]
    prepare: bool,
    /// List the suites and what their tests cover
    #[arg(long)]
    list: bool,
    /// Has no effect, since all suites run by default
    #[arg(long = "all", hide = true)]
    _all: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let suites = select(&Suite::all()?, &options.only)?;
    if options.list {
        for suite in &suites {
            println!("{}: {}", suite.name, suite.summaries()?.join("\n    "));
        }
        return Ok(());
    }
    let tribune = if options.prepare {
        None
    } else {
        ensure!(
            isolate::is_possible(),
            "the suites need namespaces: run them as root"
        );
        Some(workspace::program_or(options.program.as_deref())?)
    };
    let jobs = suites.iter().map(Suite::jobs).collect::<Result<Vec<_>>>()?;
    let (alone, together): (Vec<Job>, Vec<Job>) =
        jobs.into_iter().flatten().partition(|job| job.runs_alone);
    let run_job = |job: &Job| {
        let result = prepare_and_test(job, tribune.as_deref());
        match &result {
            Ok(summary) => println!("{}: {summary}", job.name()),
            Err(error) => println!("{}: FAILED: {error:#}", job.name()),
        }
        result
    };
    let mut results = parallel::map(&together, JOBS, run_job);
    results.extend(alone.iter().map(run_job));
    let jobs: Vec<&Job> = together.iter().chain(&alone).collect();
    let failed = jobs
        .iter()
        .zip(results)
        .filter(|(_, result)| result.is_err());
    let failed: Vec<String> = failed.map(|(job, _)| job.name()).collect();
    println!(
        "{} passed, {} failed",
        jobs.len() - failed.len(),
        failed.len()
    );
    ensure!(
        failed.is_empty(),
        "these suites failed: {}",
        failed.join(", ")
    );
    Ok(())
}

/// The suites that any of the patterns selects, or all if there is no pattern.
fn select(suites: &[Suite], patterns: &[String]) -> Result<Vec<Suite>> {
    let selects = |pattern: &str, name: &str| {
        let is_exact = suites.iter().any(|suite| suite.name == pattern);
        if is_exact {
            name == pattern
        } else {
            name.contains(pattern)
        }
    };
    for pattern in patterns {
        let is_known = suites.iter().any(|suite| selects(pattern, &suite.name));
        ensure!(
            is_known,
            "no suite matches {pattern:?}; `--list` shows their names"
        );
    }
    let is_selected = |suite: &&Suite| {
        patterns.is_empty() || patterns.iter().any(|pattern| selects(pattern, &suite.name))
    };
    Ok(suites.iter().filter(is_selected).cloned().collect())
}

/// Returns a summary in one line. Without a program to test, it only prepares the suite.
fn prepare_and_test(job: &Job, tribune: Option<&Path>) -> Result<String> {
    // Suites share installations, and installations share the caches of their packages.
    static PREPARING: Mutex<()> = Mutex::new(());
    let turn = PREPARING.lock();
    let started = Instant::now();
    let path = job.suite.prepare()?;
    let prepared = format!("prepared in {:.1} s", started.elapsed().as_secs_f64());
    drop(turn);
    match tribune {
        Some(tribune) => Ok(format!("{}, {prepared}", job.test(tribune, path)?)),
        None => Ok(prepared),
    }
}

/// The tests mostly wait, so this many jobs run at a time.
const JOBS: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(patterns: &[&str]) -> Result<Vec<String>> {
        let suites = ["consul", "go-kit", "py-consul"].map(|name| Suite {
            name: name.to_owned(),
        });
        let patterns: Vec<String> = patterns.iter().map(|&pattern| pattern.to_owned()).collect();
        Ok(select(&suites, &patterns)?
            .into_iter()
            .map(|suite| suite.name)
            .collect())
    }

    #[test]
    fn a_pattern_is_a_whole_name_or_else_a_part_of_names() {
        assert_eq!(selected(&[]).unwrap(), ["consul", "go-kit", "py-consul"]);
        assert_eq!(selected(&["consul"]).unwrap(), ["consul"]);
        assert_eq!(selected(&["cons"]).unwrap(), ["consul", "py-consul"]);
        assert_eq!(
            selected(&["py", "kit", "go-kit"]).unwrap(),
            ["go-kit", "py-consul"]
        );
        assert!(selected(&["consul", "typo"]).is_err());
    }

    #[test]
    fn a_split_suite_has_a_job_for_each_module() {
        let [whole, split] = ["vault", "migration"].map(|name| Suite {
            name: name.to_owned(),
        });
        let names = |suite: &Suite| {
            suite
                .jobs()
                .unwrap()
                .iter()
                .map(Job::name)
                .collect::<Vec<_>>()
        };
        assert_eq!(names(&whole), ["vault"]);
        assert_eq!(names(&split).len(), split.summaries().unwrap().len());
        assert!(names(&split).contains(&"migration/test_move.py".to_owned()));
    }

    #[test]
    fn only_the_listed_modules_run_alone() {
        let suites = Suite::all().unwrap();
        let jobs = suites.iter().flat_map(|suite| suite.jobs().unwrap());
        let alone = jobs.filter(|job| job.runs_alone);
        let names: Vec<String> = alone.map(|job| job.name()).collect();
        let expected = [
            "migration/test_in_place.py",
            "migration/test_move.py",
            "migration/test_old_servers.py",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn every_suite_has_tests_and_says_what_they_cover() {
        for suite in Suite::all().unwrap() {
            assert!(!suite.summaries().unwrap().is_empty(), "{}", suite.name);
        }
    }
}
