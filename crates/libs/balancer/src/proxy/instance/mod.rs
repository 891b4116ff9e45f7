//! Delivers a request to an instance: connections, attempts and retries.

pub mod attempt;
pub mod dialer;
pub mod errors;
pub mod login;
pub mod retries;
pub mod routed;
pub mod upstream;
