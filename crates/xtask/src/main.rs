//! The project's tasks behind `cargo xtask`: one subcommand each, run from anywhere inside.
//! Not shipped. `verify` never writes to the tree; only `fix` and the `--update` flags do.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a tool tells its user")]

mod compat;
mod conformance;
mod dist;
mod isolate;
mod programs;
mod quickstart;
mod steps;
mod tidy;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Tasks of this workspace")]
struct Xtask {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run all checks that a change must pass; writes nothing
    Verify {
        /// Skip the minute of simulation, if the whole simulation runs anyway
        #[arg(long)]
        without_simulation: bool,
    },
    /// Format the code, and apply clippy's automatic fixes
    Fix,
    /// Check the rules of the project's style
    Tidy,
    /// Play the recordings of a real Consul and compare
    Compat(compat::Options),
    /// Run the official Go client's tests against the program
    Conformance(conformance::Options),
    /// Run the example programs and measure the documented times
    Quickstart(quickstart::Options),
    /// Test the program with others that people use with Consul
    Programs(programs::Options),
    /// Check the web UI, and test it in Chromium
    Ui,
    /// Build the packages and container images, into dist/
    Dist(dist::Options),
    /// Run the seeded simulation
    Sim {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run the benchmarks; `--smoke` for a quick test of them
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

fn main() -> ExitCode {
    let task = Xtask::parse().task;
    let done = match task {
        Task::Verify { without_simulation } => steps::verify(!without_simulation),
        Task::Fix => steps::fix(),
        Task::Tidy => tidy::run(),
        Task::Compat(options) => compat::run(&options),
        Task::Conformance(options) => conformance::run(&options),
        Task::Quickstart(options) => quickstart::run(&options),
        Task::Programs(options) => programs::run(&options),
        Task::Ui => steps::ui(),
        Task::Dist(options) => dist::run(&options),
        Task::Sim { args } => steps::sim(&args),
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
