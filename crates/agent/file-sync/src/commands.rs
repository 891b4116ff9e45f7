//! Runs a block's check command, and notifies a program of new files by a signal or a command.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tribune_agent_core::file_sync::ERROR_BYTES_MAX;
use tribune_client::io_text;
use tribune_os::posix::{Errno, Pid, Signal, kill_process};

use crate::error::UpdateError;
use crate::settings::SyncSettings;

const SIGNALS: [(&str, Signal); 7] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("TERM", Signal::TERM),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("WINCH", Signal::WINCH),
];

/// The error for a signal name that Tribune does not support.
#[derive(Debug, thiserror::Error)]
#[error("signal {0:?} is not one of {known}", known = SIGNALS.map(|(name, _)| name).join(", "))]
pub struct UnknownSignal(String);

/// Looks up a signal by a name such as `HUP` or `SIGHUP`.
///
/// # Errors
/// If the name is not that of a supported signal.
pub fn signal_named(name: &str) -> Result<Signal, UnknownSignal> {
    let upper = name.to_ascii_uppercase();
    let found = SIGNALS
        .iter()
        .find(|(known, _)| *known == upper.trim_start_matches("SIG"));
    found
        .map(|(_, signal)| *signal)
        .ok_or_else(|| UnknownSignal(name.to_owned()))
}

pub(crate) async fn check(settings: &SyncSettings, new: &Path) -> Result<(), UpdateError> {
    let ran = run(&settings.check, new, settings.timeout.to_std()).await;
    ran.map_err(|error| error.with_subject("the check"))
}

pub(crate) async fn reload(settings: &SyncSettings) -> Result<(), UpdateError> {
    if let Some(pid_file) = &settings.pid_file {
        signal(pid_file, signal_named(&settings.signal)?).await?;
    }
    let ran = run(
        &settings.command,
        settings.destination(),
        settings.timeout.to_std(),
    )
    .await;
    ran.map_err(|error| error.with_subject("the new files are in place, but the command"))
}

/// Sends a signal to the process in a PID file. It is not an error if the program is not running,
/// because it will read the new files when it starts.
async fn signal(pid_file: &Path, signal: Signal) -> Result<(), UpdateError> {
    let failed = |reason: String| {
        UpdateError::from(format!(
            "cannot signal the process of {}: {reason}",
            pid_file.display()
        ))
    };
    let text = match tokio::fs::read_to_string(pid_file).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        text => text.map_err(|error| failed(io_text(&error)))?,
    };
    // The process id is the first word. The file may be empty, as `nginx -t` leaves it.
    // Source: Filesystem Hierarchy Standard 3.0, 3.15.2.
    let Some(first) = text
        .trim_start_matches('\u{feff}')
        .split_whitespace()
        .next()
    else {
        return Ok(());
    };
    let pid = first
        .parse()
        .ok()
        .filter(|id| *id > 0)
        .and_then(Pid::from_raw)
        .ok_or_else(|| failed("it has no process id".to_owned()))?;
    match kill_process(pid, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(failed(io_text(&error.into()))),
    }
}

/// Runs a command, with `{}` in its arguments replaced by `path`. An error's text lacks a subject,
/// such as "failed (…)", and the caller adds one with `UpdateError::with_subject`.
async fn run(words: &[String], path: &Path, timeout: Duration) -> Result<(), UpdateError> {
    let Some((name, arguments)) = words.split_first() else {
        return Ok(());
    };
    let mut command = Command::new(name);
    let shown = path.to_string_lossy();
    command
        .args(arguments.iter().map(|word| word.replace("{}", &shown)))
        .env("TRIBUNE_PATH", path);
    let mut output = Vec::new();
    let keep_end = |part: &[u8]| {
        output.extend_from_slice(part);
        output.drain(..output.len().saturating_sub(ERROR_BYTES_MAX));
    };
    let cause = match tribune_subprocess::run(command, &[], timeout, keep_end).await {
        Ok(Some(status)) if status.success() => return Ok(()),
        Ok(Some(status)) => format!("failed ({status})"),
        Ok(None) => format!("took more than {timeout:?}"),
        Err(error) => format!("{name:?} cannot start: {}", io_text(&error)),
    };
    Err(UpdateError {
        output: String::from_utf8_lossy(&output).trim().to_owned(),
        ..cause.into()
    })
}
