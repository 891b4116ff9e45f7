//! The live log of an agent. The agent drops lines if it logs faster than the client reads.

/// The log stream that [`crate::agent::Agent::monitor`] returns. A chunk may end in the middle of
/// a line.
pub type LogStream = crate::Download;
