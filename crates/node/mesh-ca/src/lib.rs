//! The certificate authority of the service mesh: its settings, signing, and the change of roots.
//!
//! This crate parses and creates certificates. `tribune-mesh-ca-rotation` decides when to do so,
//! and the server stores the results.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod error;
pub mod rotation;
mod settings;
pub mod signing;

pub use self::error::CaError;
pub use self::settings::CaSettings;
