//! The decisions of the built-in CA: which certificate chain a datacenter signs with, when a root
//! is replaced or retired, and how a promotion changes the CA's settings. Both the server and the
//! simulator carry out these decisions. See ADR 8.
//!
//! Invariant: a root stays trusted while a certificate in any datacenter depends on it.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod chains;
mod context;
pub mod datacenters;
pub mod holds;
pub mod promotion;
pub mod renewal;
pub mod retirement;

pub use self::context::{CaContext, CertificateFacts, CertificateReader, change_ledger};
