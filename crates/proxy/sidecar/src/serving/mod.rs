//! The path of a connection through the proxy. A `port` accepts it, its `listener` admits it, and a
//! `session` checks and routes each of its requests.

pub(crate) mod access_log;
mod headers;
pub(crate) mod listener;
mod normalizer;
pub(crate) mod port;
mod routing;
mod session;
#[cfg(test)]
mod tests;
pub mod traces;
