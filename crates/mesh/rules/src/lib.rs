//! The decisions of the service mesh: which configuration entries are valid, where they send
//! traffic, who may call whom, and what a proxy must do about it. See ADR 30.
//!
//! Invariant: every result is a function of its arguments. There is no clock, randomness or IO.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod chain;
pub mod entry;
mod fields;
pub mod gateway;
pub mod identity;
pub mod intention;
pub mod plan;
pub mod request;
#[cfg(test)]
mod tests;
pub mod write;

pub use tribune_state::config_entry::{EntryRow, EntryTables, WILDCARD, kind};

pub use self::fields::Fields;

/// Returns an error with this message, unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+).into());
        }
    };
}
pub(crate) use require;
