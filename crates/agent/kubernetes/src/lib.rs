//! A small client of Kubernetes' API, and the sync of its endpoints into the catalog. See ADR 32.
//!
//! Invariant: this crate only reads from Kubernetes, and never changes anything there.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod catalog_sync;
mod client;
mod error;
mod events;
mod json;
mod kubeconfig;
mod log;
mod login;
pub mod objects;
mod plugin;
mod request;

pub use self::client::Kubernetes;
pub use self::error::{ConfigError, KubernetesError, PluginError, ResponseError};
pub use self::log::KubeconfigLog;
pub use self::request::Selection;
