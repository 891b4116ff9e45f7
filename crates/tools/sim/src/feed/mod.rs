//! Simulates the feed: servers that apply one log at their own pace, client agents with views and
//! keepers, and readers that stop after any event. Servers, agents and links fail, and tokens lose
//! permissions. Each answer is compared with the state at its index.
//!
//! The log is always committed: the other worlds test consensus.

mod agent;
mod history;
mod reader;
mod server;
mod stale_read;
pub mod world;
