//! A certificate, a key or a token, which a kubeconfig either contains or points to.

use std::path::{Path, PathBuf};

use base64::prelude::*;
use tribune_client::outside::read_text;

use super::warning::Warning;
use crate::error::ConfigError;

#[derive(Default)]
pub(crate) enum Content {
    #[default]
    Missing,
    File(PathBuf),
    Base64 {
        /// The name of the kubeconfig key without its `-data` suffix, for error messages.
        key: &'static str,
        data: String,
    },
}

impl Content {
    /// Refers to the file at `path` within `directory`, or returns `Missing` if `path` is empty.
    pub(super) fn file(directory: &Path, path: &str) -> Content {
        if path.is_empty() {
            Content::Missing
        } else {
            Content::File(directory.join(path))
        }
    }

    /// Returns the inline `data` if it is not empty, and otherwise `self`, which refers to a file.
    /// A kubeconfig has a key for each form, such as `client-key` for the file and
    /// `client-key-data` for the inline data. `key` is the name of the key for the file.
    pub(super) fn or_inline(
        self,
        key: &'static str,
        data: String,
        warnings: &mut Vec<Warning>,
    ) -> Content {
        if data.is_empty() {
            return self;
        }
        if self.is_given() {
            warnings.push(Warning::Ignored {
                key,
                because: "the same key with -data is set",
            });
        }
        Content::Base64 { key, data }
    }

    pub fn is_given(&self) -> bool {
        !matches!(self, Content::Missing)
    }

    /// Returns the content as a string, which is empty for `Content::Missing`.
    pub fn read(&self) -> Result<String, ConfigError> {
        match self {
            Content::Missing => Ok(String::new()),
            Content::File(path) => read_text(path).map_err(ConfigError::Unreadable),
            Content::Base64 { key, data } => {
                let bytes = BASE64_STANDARD
                    .decode(data.replace(char::is_whitespace, ""))
                    .ok();
                let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
                text.ok_or(ConfigError::NotBase64 { key })
            }
        }
    }
}
