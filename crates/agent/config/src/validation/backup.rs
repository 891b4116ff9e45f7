//! Validates the `backup` block. A mistake in it would otherwise go unnoticed until a backup is
//! needed.

use std::time::Duration;

use tribune_api::duration::GoDuration;

use crate::error::Findings;
use crate::runtime::RuntimeConfig;
use crate::settings::Settings;

const TIME_MIN: Duration = Duration::from_secs(1);

/// Adds the mistakes in the `backup` block to `findings`. If the block limits the age of backups
/// (`keep_for`) but not their number (`keep`), this also lifts the default limit on their number.
pub(super) fn complete(config: &mut RuntimeConfig, settings: &Settings, findings: &mut Findings) {
    let backup = &mut config.backup;
    let is_set = |name: &str| settings.is_set(&format!("backup.{name}"));
    let has_retention = is_set("keep") || is_set("keep_for");
    let has_other_keys = ["interval", "timeout", "directory", "command"]
        .into_iter()
        .any(is_set);
    for key in ["backup.interval", "backup.keep_for"] {
        if is_negative(settings, key) {
            findings.rule(format!("{key} must not be negative"));
        }
    }
    if backup.command.first().is_some_and(String::is_empty) {
        findings.rule("backup.command must begin with a program");
    }
    let is_disabled = backup.interval.is_zero();
    if is_disabled {
        return;
    }

    let has_directory = backup.directory.is_some();
    let has_command = !backup.command.is_empty();
    let has_destination = has_directory || has_command;
    if has_directory && has_command {
        findings.rule("backup has a directory and a command: choose one");
    } else if has_command && has_retention {
        findings.rule(
            "backup.keep and backup.keep_for need a directory: a command deletes its own files",
        );
    } else if !has_destination && (has_retention || has_other_keys) {
        findings.rule("backup needs a directory or a command");
    } else if has_destination && !config.role.server {
        findings
            .warnings
            .push("backup has no effect on a client agent".to_owned());
    }
    if backup.interval < TIME_MIN || backup.timeout < TIME_MIN {
        findings.rule("backup.interval and backup.timeout must be at least 1s");
    }
    // If only an age limit is given, the default limit on the number of backups does not apply.
    // Zero stands for no limit.
    if is_set("keep_for") && !is_set("keep") {
        backup.keep = 0;
    }
}

/// Whether the duration under `key` is negative. `RuntimeConfig` holds zero for such a value.
fn is_negative(settings: &Settings, key: &str) -> bool {
    let text: String = settings.get(key);
    text.parse().is_ok_and(|GoDuration(time_ns)| time_ns < 0)
}
