//! The decisions of the service mesh: which configuration entries are valid, where they send
//! traffic, who may call whom, and what a proxy must do about it. See ADR 30.
//!
//! Invariant: every result is a function of its arguments. There is no clock, randomness or IO.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod discovery_chain;
pub mod gateway;
pub mod http_matching;
pub mod intention;
pub mod proxy_plan;
pub mod validation;
pub mod warnings;
pub mod write;

/// A phrase that appears in every error about an exceeded limit. Agents receive only the text of an
/// error from the servers, and choose the HTTP status by looking for this phrase.
pub const OVER_LIMIT: &str = "which is the limit";

/// Returns `text`, or `default` if `text` is empty.
fn or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}
