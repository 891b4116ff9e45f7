//! The commands that make and change keys and certificates.

pub(crate) mod keygen;
pub(crate) mod keyring;
pub(crate) mod setup;
mod setup_files;
mod setup_primary;
pub(crate) mod tls;
