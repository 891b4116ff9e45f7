//! The commands that create and change keys and certificates.

pub mod keygen;
pub mod keyring;
pub mod setup;
mod setup_files;
mod setup_front_door;
mod setup_gossip_key;
mod setup_join_token;
mod setup_primary;
mod setup_secrets;
pub mod tls;
