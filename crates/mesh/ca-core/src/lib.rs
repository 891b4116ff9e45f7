//! The decisions of the built-in CA: with which chain a datacenter signs, when a root is replaced
//! or retired, and what a promotion does with the settings. The server carries them out, and so
//! does the simulator. See ADR 8.
//!
//! Invariant: a root stays trusted while a certificate in any datacenter depends on it.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod chains;
pub mod datacenters;
pub mod holds;
pub mod promotion;
pub mod renewal;
pub mod retirement;
mod site;

pub use self::site::{CaSite, CertificateFacts, CertificateReader, change_ledger};
