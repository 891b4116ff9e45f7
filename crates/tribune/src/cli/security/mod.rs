//! The commands that make and change keys and certificates.

pub(crate) mod keygen;
pub(crate) mod keyring;
pub(crate) mod setup;
mod setup_files;
pub(crate) mod tls;
