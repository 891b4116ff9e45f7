//! The entry point. It runs the command line, unless the program has started itself as a helper
//! process.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use tribune_cli_kv::lock::watchdog;
use tribune_command_line::dispatch;

fn main() -> ExitCode {
    tribune_os::machine::allowance::limit_arenas();
    tribune_os::process::program::remember();
    match std::env::args_os().nth(1) {
        Some(first) if first == tribune_file_sync::RENDER_ARGUMENT => {
            tribune_file_sync::render_main()
        }
        Some(first) if first == watchdog::ARGUMENT => watchdog::main(),
        _ => dispatch::main(),
    }
}
