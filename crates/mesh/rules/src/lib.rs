//! The decisions of the service mesh: which configuration entries are valid, where they send
//! traffic, who may call whom, and what a proxy must do about it. See ADR 30.
//!
//! Invariant: every result is a function of its arguments. There is no clock, randomness or IO.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod chain;
pub mod gateway;
pub mod intention;
pub mod plan;
pub mod request;
pub mod validation;
pub mod warnings;
pub mod write;

/// Each refusal past a limit contains this. Agents get only its text from the servers, and choose
/// the status by it.
pub const OVER_LIMIT: &str = "which is the limit";

/// The text, or the default if it is empty.
fn or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}
