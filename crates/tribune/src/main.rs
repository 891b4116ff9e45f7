//! The program: an agent, and the command line to one. It decides nothing; see `cli`.

#![forbid(unsafe_code)]

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    match std::env::args_os().nth(1) {
        Some(first) if first == tribune_file_sync::RENDER_ARGUMENT => {
            tribune_file_sync::render_main()
        }
        _ => cli::main(),
    }
}
