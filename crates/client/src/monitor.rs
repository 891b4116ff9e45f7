//! The log of an agent while it is written. An agent that logs faster than the reader reads drops
//! lines.

/// See [`crate::agent::Agent::monitor`]. Its parts are whole lines, or parts of lines.
pub type LogStream = crate::Download;
