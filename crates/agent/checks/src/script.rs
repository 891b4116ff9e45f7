//! One script check: a program with its arguments, without a shell. The exit code decides the
//! status; the check keeps the end of the output.
//! Source: Consul 2.1 documentation, "Define health checks", script checks;
//! transcripts/agent/runs.txt.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use tokio::process::Command;
use tribune_agent_core::ProbeOutcome;
use tribune_client::io_text;
use tribune_reporting::cause_of_file;
use tribune_state::catalog::CheckStatus;

use super::output::Tail;

/// Runs the program. Dropping the future kills it. The error is the check's output.
pub(super) async fn probe(args: &[String], bytes_max: usize) -> Result<ProbeOutcome, String> {
    let (program, arguments) = args.split_first().ok_or("no program to run")?;
    let mut command = Command::new(program);
    command.args(arguments);
    let no_input = b"";
    let no_time_limit = Duration::MAX;
    let mut tail = Tail::new(bytes_max);
    let run = tribune_subprocess::run(command, no_input, no_time_limit, |bytes| tail.push(bytes));
    let exit_status = match run.await {
        Ok(status) => status.ok_or("it did not exit")?,
        Err(error) => {
            let output = spawn_failure(program, &error);
            return Ok(ProbeOutcome {
                obstacle: Some(cause_of_file(&error)),
                ..ProbeOutcome::new(CheckStatus::Critical, output)
            });
        }
    };
    let mut output = tail.text();
    if output.is_empty()
        && let Some(signal) = exit_status.signal()
    {
        output = format!("signal: {signal}");
    }
    Ok(ProbeOutcome::new(of_exit_code(exit_status.code()), output))
}

/// The check's output for a program that could not be started. A name without a slash is searched
/// in `PATH`, and gets a message of its own if it is not found there.
/// Source: Consul's behaviour, as recorded in transcripts/agent/runs.txt, for a program that is
/// given by its path.
fn spawn_failure(program: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound if !program.contains('/') => {
            format!("exec: {program:?}: executable file not found in $PATH")
        }
        _ => format!("fork/exec {program}: {}", io_text(error)),
    }
}

/// The status for the exit code of a program.
pub(super) fn of_exit_code(code: Option<i32>) -> CheckStatus {
    match code {
        Some(0) => CheckStatus::Passing,
        Some(1) => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    }
}
