//! The project's tasks behind `cargo xtask`: one subcommand each, run from anywhere inside.
//! Not shipped. No check writes to the tree; only `fix` and the `--update` flags do.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool tells its user"
)]

mod check;
mod checksums;
mod compat;
mod conformance;
mod dist;
mod frozen;
mod isolate;
mod parallel;
mod programs;
mod quickstart;
mod sim;
mod steps;
mod supply;
#[cfg(test)]
mod tests;
mod tidy;
mod tiers;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

const OVERVIEW: &str = "\
Three commands check a change:

  cargo xtask check  Before each commit: the format, the lints, and the affected tests
  .ci/run            Before you push: the gate, which CI runs for every push
  .ci/full           Before you finish a larger change: the release build and the long tests

CONTRIBUTING.md says what they need and how long they take. The other tasks below run a single
check, fix the code or build the packages. docs/development/checks.md describes them.";

#[derive(Parser)]
#[command(name = "cargo xtask", about = OVERVIEW, subcommand_help_heading = "Tasks")]
struct Xtask {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Check the format and the lints, and run the tests that your change can affect
    Check(check::Options),
    /// Run all lints, `cargo test` and a minute of simulation
    #[command(hide = true)]
    Verify {
        /// Skip the minute of simulation, if the whole simulation runs anyway
        #[arg(long)]
        without_simulation: bool,
    },
    /// Format the code, and apply clippy's automatic fixes
    Fix,
    /// Check the rules of the project's style
    #[command(hide = true)]
    Tidy,
    /// Check the format and the style, and run clippy and rustdoc
    Lint {
        /// Skip clippy and rustdoc, because the build and the tests have run them
        #[arg(long)]
        style_only: bool,
    },
    /// Check that `.ci/run` or `.ci/full` runs each test and each check
    #[command(hide = true)]
    Tiers,
    /// Check the licences and advisories of the dependencies
    #[command(hide = true)]
    Supply,
    /// Run the programs that were written for an earlier version
    Frozen(frozen::Options),
    /// Play the recordings of a real Consul and compare
    Compat(compat::Options),
    /// Run the official Go client's tests against the program
    Conformance(conformance::Options),
    /// Run the example programs and measure the documented times
    Quickstart(quickstart::Options),
    /// Test the program with others that people use with Consul
    Programs(programs::Options),
    /// Check the web UI, and test it in Chromium
    Ui {
        /// Test this program instead of building one
        #[arg(long)]
        program: Option<PathBuf>,
        /// Run only this script of ui/package.json, without `npm ci` and the lints
        #[arg(long)]
        script: Option<String>,
    },
    /// Build the packages and container images, into dist/
    Dist(dist::Options),
    /// Run the seeded simulation
    Sim(sim::Options),
    /// Run the benchmarks; `--smoke` tests them, `--counts` counts instructions
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

fn main() -> ExitCode {
    let task = Xtask::parse().task;
    let done = match task {
        Task::Check(options) => check::run(&options),
        Task::Verify { without_simulation } => steps::verify(!without_simulation),
        Task::Fix => steps::fix(),
        Task::Tidy => tidy::run(),
        Task::Lint { style_only } => {
            if style_only {
                steps::style()
            } else {
                steps::lint()
            }
        }
        Task::Tiers => tiers::run(
            Xtask::command()
                .get_subcommands()
                .map(|task| task.get_name()),
        ),
        Task::Supply => supply::run(),
        Task::Frozen(options) => frozen::run(&options),
        Task::Compat(options) => compat::run(&options),
        Task::Conformance(options) => conformance::run(&options),
        Task::Quickstart(options) => quickstart::run(&options),
        Task::Programs(options) => programs::run(&options),
        Task::Ui {
            program,
            script: Some(script),
        } => steps::ui_tests(program.as_deref(), &script),
        Task::Ui {
            program,
            script: None,
        } => steps::ui(program.as_deref()),
        Task::Dist(options) => dist::run(&options),
        Task::Sim(options) => sim::run(&options),
        Task::Bench { args } => steps::bench(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
