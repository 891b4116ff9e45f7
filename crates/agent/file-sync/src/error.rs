//! Why an update has failed. The part that may contain values is kept apart from the cause.

use std::fmt;

use crate::folder::FolderError;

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
        UpdateError { cause: format!("{subject} {}", self.cause), ..self }
    }
}

impl fmt::Display for UpdateError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UpdateError { cause, output, .. } = self;
        if output.is_empty() { out.write_str(cause) } else { write!(out, "{cause}: {output}") }
    }
}

impl From<String> for UpdateError {
    fn from(cause: String) -> UpdateError {
        UpdateError { cause, ..UpdateError::default() }
    }
}

impl From<FolderError> for UpdateError {
    fn from(error: FolderError) -> UpdateError {
        error.0.into()
    }
}
