//! The decisions about copies between datacenters: what a copy takes from its source and what it
//! keeps, where a write goes, and which datacenter is the primary. See ADR 34.
//!
//! Tokens, policies, roles, configuration entries and keys all take the same path: a [`Follower`]
//! queries the source, `plan` compares the answer row by row, and the state stores the result.
//! Invariant: every result is a function of its arguments. There is no clock, randomness or IO.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod contents;
mod context;
pub mod differences;
mod follower;
pub mod logins;
mod parts;
mod plan;
pub mod promotion;
mod reconciler;
pub mod rolling_upgrade;
pub mod route;
pub mod settle;
mod status;
pub mod token_lookup;
mod verdict;

pub use self::context::{ServerContext, Settings};
pub use self::follower::{CopyError, CopyStatus, FollowInput, FollowStep, Follower};
pub use self::reconciler::{OwnershipReconciler, ReconcileStep, ownership_after_config_change};
pub use self::status::{FederationStatus, NoStatus, Peer, newer_claim};
pub use crate::rolling_upgrade::EarlierRows;
