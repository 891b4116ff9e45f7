//! A push writes many keys at one index, either at once or as a staged rollout. This module also
//! tracks the nodes that apply keys.
//!
//! The values of a staged rollout are stored next to the keys, and only the nodes of the steps so
//! far get them. The last step writes the keys. The leader decides when a step has passed.
//! Invariant: a push writes all of its keys or none, apart from held locks.

pub(crate) mod errors;
pub(crate) mod locks;
mod parts;
mod progress;
mod read;
mod rows;
pub(crate) mod rules;
mod witnesses;
mod write;

pub use tribune_api::push::{
    ApplicationStatus, KeysVersion, Listener, NodeProgress, NodeState, SyncStatus,
};

pub use self::errors::{STOPPED_BY_HAND, has_failed};
pub use self::parts::commands;
pub use self::progress::{Follower, HeldReport, NodeReport, TargetVersion, progress};
pub(crate) use self::read::answer;
pub use self::read::{NodeSteps, OriginProof, PushBody, PushQuery};
pub(crate) use self::rows::PushRecord;
pub use self::rows::{Edit, End, PushTables, Rollout, RolloutPlan};
pub use self::witnesses::{lost_node, lost_service};
pub use self::write::{PushCommand, check_edits};
pub(crate) use self::write::{apply, drop_abandoned, stop_all};
