//! The error for an invalid configuration entry, and the checks that several kinds of entry share.

use tribune_mesh_model::entry::error_list;

pub(super) const NO_SAMENESS: &str = "sameness-groups are an enterprise-only feature";

/// Describes the rule that an entry breaks. Callers only display this error, so a message suffices.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidEntry(pub(crate) String);

impl InvalidEntry {
    /// Fails with a list of these errors, if there are any.
    pub(crate) fn unless_empty(errors: &[String]) -> Result<(), InvalidEntry> {
        if errors.is_empty() {
            Ok(())
        } else {
            Err(InvalidEntry(error_list(errors)))
        }
    }

    /// Prepends `prefix`, which says which part of the entry is invalid, to the message.
    pub(super) fn with_prefix(self, prefix: &str) -> InvalidEntry {
        InvalidEntry(format!("{prefix}{self}"))
    }
}

/// Returns an [`InvalidEntry`] with this message, unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::validation::InvalidEntry(format!($($message)+)).into());
        }
    };
}
pub(crate) use require;

pub(super) fn is_port(number: i64) -> bool {
    (1..=65535).contains(&number)
}
