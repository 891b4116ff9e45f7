//! The settings of a `sync` block, which are also the flags of `tribune sync`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tribune_api::duration::GoDuration;
use tribune_state::Secret;

use crate::commands::{UnknownSignal, signal_named};

/// The longest name of a folder or file, and the longest prefix. Reports have both.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SyncSettings {
    /// None for a template without keys.
    pub prefix: Option<String>,
    pub folder: Option<PathBuf>,
    pub template: Option<PathBuf>,
    pub file: Option<PathBuf>,
    /// In octal digits. None keeps the mode of a file that exists.
    pub mode: Option<String>,
    /// `user`, `user:group` or `:group`.
    pub owner: String,
    /// `{}` in an argument stands for the new folder or file.
    pub check: Vec<String>,
    pub command: Vec<String>,
    pub signal: String,
    pub pid_file: Option<PathBuf>,
    /// For each of the two commands.
    pub timeout: GoDuration,
    /// The least time between two updates.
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
    /// # Errors
    /// The first mistake.
    pub fn parse(block: &Value) -> Result<SyncSettings, SettingsError> {
        if block.get("mode").is_some_and(Value::is_number) {
            return Err(SettingsError::UnquotedMode);
        }
        let mut settings = SyncSettings::deserialize(block)?;
        settings.prefix = settings.prefix.as_deref().map(folder_prefix);
        settings.mode_bits()?;
        if !settings.signal.is_empty() {
            signal_named(&settings.signal)?;
        }
        settings.mistake().map_or(Ok(()), Err)?;
        Ok(settings)
    }

    fn mistake(&self) -> Option<SettingsError> {
        let lengths = [
            self.destination().as_os_str().len(),
            self.prefix_text().len(),
        ];
        Some(match (&self.folder, &self.template, &self.file) {
            (Some(_), None, None) if self.prefix.is_none() => SettingsError::NoPrefix,
            (Some(_), Some(_), _) | (Some(_), _, Some(_)) | (None, None, _) | (None, _, None) => {
                SettingsError::NotOneDestination
            }
            (_, Some(template), Some(file)) if template == file => SettingsError::TemplateIsOutput,
            (_, _, Some(file)) if file.file_name().and_then(|name| name.to_str()).is_none() => {
                SettingsError::NoFileName
            }
            _ if self.destination().as_os_str().is_empty() => SettingsError::EmptyFolder,
            _ if lengths.iter().any(|bytes| *bytes > NAME_BYTES_MAX) => SettingsError::NameTooLong,
            _ if self.signal.is_empty() != self.pid_file.is_none() => {
                SettingsError::SignalWithoutProcess
            }
            _ if self.timeout.0 <= 0 || self.interval.0 < 0 => SettingsError::InvalidDuration,
            _ => return None,
        })
    }

    /// The folder or the file.
    pub fn destination(&self) -> &Path {
        self.folder
            .as_deref()
            .or(self.file.as_deref())
            .unwrap_or(Path::new(""))
    }

    pub(crate) fn prefix_text(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    pub(crate) fn mode_bits(&self) -> Result<Option<u32>, SettingsError> {
        let Some(mode) = &self.mode else {
            return Ok(None);
        };
        let bits = u32::from_str_radix(mode, 8)
            .ok()
            .filter(|bits| *bits <= 0o777);
        bits.map(Some)
            .ok_or_else(|| SettingsError::InvalidMode(mode.clone()))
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

/// A prefix that ends with a slash, or the empty one. Without the slash, `app` has `apple` too.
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
