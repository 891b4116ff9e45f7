//! The error of a failed update. Output that may contain key values is kept apart from the cause.

use std::fmt;

use crate::commands::UnknownSignal;
use crate::folder::FolderError;
use crate::owner::UnknownOwner;
use crate::settings::SettingsError;

#[derive(Debug, Default)]
pub(crate) struct UpdateError {
    pub cause: String,
    /// The output of a failed command, or the error message of a template. It may contain the
    /// values of KV keys.
    pub output: String,
    /// True if the error may go away on a retry, even if the KV keys stay the same.
    pub is_transient: bool,
}

impl UpdateError {
    /// Completes the error message by saying what has failed. For example, the `subject` "the
    /// command" turns the message "took more than 30s" into "the command took more than 30s".
    pub fn with_subject(self, subject: &str) -> UpdateError {
        UpdateError {
            cause: format!("{subject} {}", self.cause),
            ..self
        }
    }
}

impl fmt::Display for UpdateError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UpdateError { cause, output, .. } = self;
        if output.is_empty() {
            out.write_str(cause)
        } else {
            write!(out, "{cause}: {output}")
        }
    }
}

impl From<String> for UpdateError {
    fn from(cause: String) -> UpdateError {
        UpdateError {
            cause,
            ..UpdateError::default()
        }
    }
}

impl From<FolderError> for UpdateError {
    fn from(error: FolderError) -> UpdateError {
        error.0.into()
    }
}

impl From<SettingsError> for UpdateError {
    fn from(error: SettingsError) -> UpdateError {
        error.to_string().into()
    }
}

impl From<UnknownOwner> for UpdateError {
    fn from(error: UnknownOwner) -> UpdateError {
        error.to_string().into()
    }
}

impl From<UnknownSignal> for UpdateError {
    fn from(error: UnknownSignal) -> UpdateError {
        error.to_string().into()
    }
}
