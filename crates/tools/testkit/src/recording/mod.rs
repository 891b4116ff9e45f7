//! Recordings of a real Consul: reads them, sends their requests, and compares the answers. Their
//! format is described in `crates/tribune/tests/compat/transcripts/README.md`.

mod client;
mod compare;
mod dns;
mod pattern;
#[cfg(test)]
mod tests;
mod transcript;

pub use self::client::Client;
pub use self::compare::{Answer, compare};
pub use self::dns::dig;
pub use self::pattern::Bindings;
pub use self::transcript::{Exchange, Modes, Request, Transcript, expand};
