//! Runs the commands that are configured for a set of synced files: the check that validates new
//! files before they are installed, and the signal or command that makes a program reload them.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tribune_agent_core::file_sync::ERROR_BYTES_MAX;
use tribune_client::io_text;
use tribune_os::posix::{Errno, Pid, Signal, kill_process};

use crate::error::UpdateError;
use crate::settings::SyncSettings;

const BYTE_ORDER_MARK: char = '\u{feff}';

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
    let short_name = upper.trim_start_matches("SIG");
    SIGNALS
        .iter()
        .find(|(supported, _)| *supported == short_name)
        .map(|(_, signal)| *signal)
        .ok_or_else(|| UnknownSignal(name.to_owned()))
}

/// Runs the check command, if there is one, on the files at `staged`, which are not installed yet.
pub(crate) async fn check(settings: &SyncSettings, staged: &Path) -> Result<(), UpdateError> {
    let result = run(&settings.check, staged, settings.timeout.to_std()).await;
    result.map_err(|error| error.with_subject("the check"))
}

/// Tells the application that its files have changed. This first signals the process in `pid_file`,
/// and then runs the configured `command`. Each step is skipped if it is not configured.
pub(crate) async fn reload(settings: &SyncSettings) -> Result<(), UpdateError> {
    if let Some(pid_file) = &settings.pid_file {
        signal(pid_file, signal_named(&settings.signal)?).await?;
    }
    let result = run(
        &settings.command,
        settings.destination(),
        settings.timeout.to_std(),
    )
    .await;
    result.map_err(|error| error.with_subject("the new files are in place, but the command"))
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
    let Some(first_word) = text
        .trim_start_matches(BYTE_ORDER_MARK)
        .split_whitespace()
        .next()
    else {
        return Ok(());
    };
    let pid = first_word
        .parse()
        .ok()
        .filter(|id| *id > 0)
        .and_then(Pid::from_raw)
        .ok_or_else(|| failed("it has no process id".to_owned()))?;
    match kill_process(pid, signal) {
        // `SRCH` means that no such process is running.
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(failed(io_text(&error.into()))),
    }
}

/// Runs a command, with `{}` in its arguments replaced by `path`.
///
/// On failure, the error message is an incomplete sentence, such as "failed (exit status: 1)". The
/// caller should use `UpdateError::with_subject` to say which command it was about.
async fn run(words: &[String], path: &Path, timeout: Duration) -> Result<(), UpdateError> {
    let Some((name, arguments)) = words.split_first() else {
        return Ok(());
    };
    let mut command = Command::new(name);
    let path_text = path.to_string_lossy();
    command
        .args(arguments.iter().map(|word| word.replace("{}", &path_text)))
        .env("TRIBUNE_PATH", path);
    let mut output = Vec::new();
    let keep_end = |part: &[u8]| {
        output.extend_from_slice(part);
        output.drain(..output.len().saturating_sub(ERROR_BYTES_MAX));
    };
    let no_input = &[];
    let cause = match tribune_subprocess::run(command, no_input, timeout, keep_end).await {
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
