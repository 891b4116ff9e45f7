//! Why an update has failed. The part that may contain values is kept apart from the cause.

use std::fmt;

use crate::commands::UnknownSignal;
use crate::folder::FolderError;
use crate::owner::UnknownOwner;
use crate::settings::SettingsError;

#[derive(Debug, Default)]
pub(crate) struct UpdateError {
    pub cause: String,
    /// What a program or a template has said.
    pub output: String,
    /// True if it is not the fault of this version of the keys.
    pub may_pass: bool,
}

impl UpdateError {
    pub fn after(self, subject: &str) -> UpdateError {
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
