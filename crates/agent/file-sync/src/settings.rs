//! The settings of a `sync` block, which are also the flags of `tribune sync`.
//!
//! A block either mirrors the keys under `prefix` into `folder`, or renders `template` to `file`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tribune_api::duration::GoDuration;
use tribune_state::Secret;

use crate::commands::{UnknownSignal, signal_named};

/// The maximum length of the destination path and of the KV prefix in a `sync` block. Both are part
/// of the sync status that the agent sends to the leader.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SyncSettings {
    /// The KV prefix to follow. `None` for a template that uses no keys.
    pub prefix: Option<String>,
    pub folder: Option<PathBuf>,
    pub template: Option<PathBuf>,
    pub file: Option<PathBuf>,
    /// The mode of the files, in octal digits. If `None`, an existing file keeps its mode.
    pub mode: Option<String>,
    /// The owner of the files, as `user`, `user:group` or `:group`.
    pub owner: String,
    /// The command that validates new files before they are put in place. `{}` in an argument
    /// stands for the new directory or file.
    pub check: Vec<String>,
    /// The command that runs after the files have changed.
    pub command: Vec<String>,
    /// The name of the signal that the process in `pid_file` gets after the files have changed.
    /// Empty for no signal.
    pub signal: String,
    pub pid_file: Option<PathBuf>,
    /// The time limit for `check`, and separately for `command`.
    pub timeout: GoDuration,
    /// The minimum time between two updates.
    pub interval: GoDuration,
    pub token: Secret<String>,
}

impl Default for SyncSettings {
    fn default() -> SyncSettings {
        SyncSettings {
            prefix: None,
            folder: None,
            template: None,
            file: None,
            mode: None,
            owner: String::new(),
            check: Vec::new(),
            command: Vec::new(),
            signal: String::new(),
            pid_file: None,
            timeout: GoDuration::from_secs(30),
            interval: Duration::from_millis(200).into(),
            token: Secret::new(String::new()),
        }
    }
}

impl SyncSettings {
    /// Parses and validates a `sync` block.
    ///
    /// # Errors
    /// The first mistake found in the block.
    pub fn parse(block: &Value) -> Result<SyncSettings, SettingsError> {
        if block.get("mode").is_some_and(Value::is_number) {
            return Err(SettingsError::UnquotedMode);
        }
        let mut settings = SyncSettings::deserialize(block)?;
        settings.prefix = settings.prefix.as_deref().map(folder_prefix);
        // The mode and the signal are parsed here only to find mistakes in them.
        settings.mode_bits()?;
        if !settings.signal.is_empty() {
            signal_named(&settings.signal)?;
        }
        settings.validate()?;
        Ok(settings)
    }

    fn validate(&self) -> Result<(), SettingsError> {
        match (&self.folder, &self.template, &self.file) {
            (Some(_), None, None) => {
                if self.prefix.is_none() {
                    return Err(SettingsError::NoPrefix);
                }
            }
            (None, Some(template), Some(file)) => {
                if template == file {
                    return Err(SettingsError::TemplateIsOutput);
                }
                if file.file_name().and_then(|name| name.to_str()).is_none() {
                    return Err(SettingsError::NoFileName);
                }
            }
            _ => return Err(SettingsError::NotOneDestination),
        }

        let destination = self.destination().as_os_str();
        if destination.is_empty() {
            return Err(SettingsError::EmptyFolder);
        }
        if destination.len() > NAME_BYTES_MAX || self.prefix_text().len() > NAME_BYTES_MAX {
            return Err(SettingsError::NameTooLong);
        }
        let has_signal = !self.signal.is_empty();
        let has_pid_file = self.pid_file.is_some();
        if has_signal != has_pid_file {
            return Err(SettingsError::SignalWithoutProcess);
        }
        if self.timeout.0 <= 0 || self.interval.0 < 0 {
            return Err(SettingsError::InvalidDuration);
        }
        Ok(())
    }

    /// Returns the path that these settings sync to: the destination directory, or the template's
    /// output file.
    pub fn destination(&self) -> &Path {
        self.folder
            .as_deref()
            .or(self.file.as_deref())
            .unwrap_or(Path::new(""))
    }

    pub(crate) fn prefix_text(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Parses `mode` into permission bits. Returns `None` if no mode is set.
    pub(crate) fn mode_bits(&self) -> Result<Option<u32>, SettingsError> {
        let Some(mode) = &self.mode else {
            return Ok(None);
        };
        match u32::from_str_radix(mode, 8) {
            Ok(bits) if bits <= 0o777 => Ok(Some(bits)),
            _ => Err(SettingsError::InvalidMode(mode.clone())),
        }
    }
}

/// A mistake in a `sync` block, or in the flags of `tribune sync`.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// An unknown key, or a value of the wrong type.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error("mode needs quotes, such as \"0640\"")]
    UnquotedMode,
    #[error("mode {0:?} is not an octal mode such as \"0640\"")]
    InvalidMode(String),
    #[error(transparent)]
    Signal(#[from] UnknownSignal),
    #[error("signal and pid_file must be set together")]
    SignalWithoutProcess,
    #[error("a folder needs a prefix")]
    NoPrefix,
    #[error("specify a prefix and a folder, or a template and a file")]
    NotOneDestination,
    #[error("the template and the output are the same file")]
    TemplateIsOutput,
    #[error("file must name a file")]
    NoFileName,
    #[error("folder is empty")]
    EmptyFolder,
    #[error("the path or the prefix is longer than {NAME_BYTES_MAX} bytes")]
    NameTooLong,
    #[error("timeout must be positive, and interval must not be negative")]
    InvalidDuration,
}

/// Normalises a prefix so that it is empty or ends with a slash. Without the slash, the prefix
/// `app` would also match the key `apple`.
pub fn folder_prefix(prefix: &str) -> String {
    match prefix.trim_matches('/') {
        "" => String::new(),
        folder => format!("{folder}/"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mistake_is_named() {
        for (block, expected) in [
            (json!({ "folder": "a" }), "needs a prefix"),
            (
                json!({ "prefix": "a", "template": "t" }),
                "a template and a file",
            ),
            (json!({ "prefix": "a", "folder": "" }), "folder is empty"),
            (json!({ "template": "t", "file": ".." }), "must name a file"),
            (
                json!({ "prefix": "a", "folder": "a", "mode": 644 }),
                "needs quotes",
            ),
            (
                json!({ "prefix": "a", "folder": "a", "mode": "4755" }),
                "is not an octal mode",
            ),
            (
                json!({ "prefix": "a", "folder": "a", "signal": "HUP" }),
                "must be set together",
            ),
            (
                json!({ "prefix": "a", "folder": "a", "signal": "HOP" }),
                "\"HOP\"",
            ),
            (
                json!({ "prefix": "a", "foldr": "a" }),
                "unknown field `foldr`",
            ),
        ] {
            let error = SyncSettings::parse(&block).unwrap_err().to_string();
            assert!(error.contains(expected), "{block}: {error}");
        }
        let settings = SyncSettings::parse(&json!({ "prefix": "/app", "folder": "a" })).unwrap();
        assert_eq!(settings.prefix_text(), "app/");
    }
}
