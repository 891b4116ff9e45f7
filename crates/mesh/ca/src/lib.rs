//! The certificate authority of the service mesh: its settings, signing, and the change of roots.
//!
//! It reads and makes certificates. `tribune-mesh-ca-core` decides, and the server stores them.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod error;
pub mod rotation;
mod settings;
pub mod signing;

pub use self::error::CaError;
pub use self::settings::CaSettings;
