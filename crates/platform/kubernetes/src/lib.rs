//! A small client of Kubernetes' API, and the sync of its endpoints into the catalog. See ADR 32.
//!
//! Invariant: it only reads from Kubernetes.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod client;
mod error;
mod kubeconfig;
mod login;
pub mod sync;
mod yaml;

pub use self::client::{Collection, Kubernetes};
pub use self::error::KubernetesError;
