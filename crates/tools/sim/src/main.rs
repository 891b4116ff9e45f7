//! The program of the simulator. Only this file and its modules read a real clock, to limit the
//! real time.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool tells its user"
)]

mod program;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    match program::run_program(&program::Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("tribune-sim: {error:#}");
            ExitCode::FAILURE
        }
    }
}
