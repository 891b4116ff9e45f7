//! Re-exports either the Linux or the portable implementation. Both have the same functions.

#[cfg(linux_forms)]
pub(super) use super::linux::*;
#[cfg(not(linux_forms))]
pub(super) use super::portable::*;
