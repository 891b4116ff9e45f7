//! Runs the check command, and tells a program of new files.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tribune_agent_core::sync::ERROR_BYTES_MAX;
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

/// A name that is not one of the signals that a program can be sent.
#[derive(Debug, thiserror::Error)]
#[error("signal {0:?} is not one of {known}", known = SIGNALS.map(|(name, _)| name).join(", "))]
pub struct UnknownSignal(String);

/// The signal with a name such as `HUP` or `SIGHUP`.
///
/// # Errors
/// If there is none.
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
    ran.map_err(|why| why.after("the check"))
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
    ran.map_err(|why| why.after("the new files are in place, but the command"))
}

/// A program that does not run needs no signal: it reads the files at its start.
async fn signal(pid_file: &Path, signal: Signal) -> Result<(), UpdateError> {
    let failed = |why: String| {
        UpdateError::from(format!(
            "cannot signal the process of {}: {why}",
            pid_file.display()
        ))
    };
    let text = match tokio::fs::read_to_string(pid_file).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        text => text.map_err(|error| failed(io_text(&error)))?,
    };
    // Source: Filesystem Hierarchy Standard 3.0, 3.15.2. `nginx -t` leaves an empty file.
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
        .and_then(Pid::from_raw);
    match kill_process(
        pid.ok_or_else(|| failed("it has no process id".to_owned()))?,
        signal,
    ) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(failed(io_text(&error.into()))),
    }
}

/// The error goes on after "the command".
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
    let why = match tribune_subprocess::run(command, &[], timeout, keep_end).await {
        Ok(Some(status)) if status.success() => return Ok(()),
        Ok(Some(status)) => format!("failed ({status})"),
        Ok(None) => format!("took more than {timeout:?}"),
        Err(error) => format!("{name:?} cannot start: {}", io_text(&error)),
    };
    Err(UpdateError {
        output: String::from_utf8_lossy(&output).trim().to_owned(),
        ..why.into()
    })
}
