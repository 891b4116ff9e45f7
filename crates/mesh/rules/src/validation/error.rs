//! The error of an invalid entry, and the rules that several kinds share.

use tribune_mesh_model::entry::error_list;

pub(super) const NO_SAMENESS: &str = "sameness-groups are an enterprise-only feature";

/// The rule that an entry breaks. Its writer can only show it, so one variant is enough.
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

    /// Says which part of the entry is meant.
    pub(super) fn after(self, place: &str) -> InvalidEntry {
        InvalidEntry(format!("{place}{self}"))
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
