//! Decides how an agent keeps its proxies up to date: what it reads for each proxy, what it sends,
//! when it renews a certificate, and what it remembers about a proxy. Both `tribune-mesh-control`
//! and the simulator carry out these decisions. See ADR 30.
//!
//! Invariant: this crate has no clock, randomness or IO. Updaters and the roster measure time on a
//! monotonic clock. Only the validity of a certificate uses wall-clock time.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod budget;
mod calendar;
pub mod endpoints;
mod failover;
mod planner;
mod renewal;
mod roster;
pub mod service_health;
#[cfg(test)]
mod shortage_tests;
mod subscriptions;
#[cfg(test)]
mod tests;
mod updater;
#[cfg(test)]
mod updater_tests;

pub use self::budget::{Budget, Holder, OverBudget, Reservation};
pub use self::calendar::Calendar;
pub use self::planner::AgentFacts;
pub use self::renewal::Renewal;
pub use self::roster::{
    Admission, ConnectingProxy, ConnectionId, DESCRIBED_ID_START, ProxyFailure, ProxyRecord,
    Refusal, Roster, RosterChange,
};
pub use self::service_health::FailoverRank;
pub use self::subscriptions::{
    ReadError, Reader, Reading, Subscription, SubscriptionId, TokenObstacle, Topic,
};
pub use self::updater::{Effect, Input, ProxyUpdater, Subject, UPDATER_BYTES_MIN, UpdaterStatus};
