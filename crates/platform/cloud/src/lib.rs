//! Cloud auto-join: asks a cloud's API for the addresses of agents. See ADR 32.
//!
//! Invariants: it only reads, no error contains a secret, and it keeps nothing between two
//! searches, so credentials that rotate need no restart.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod addresses;
mod aws;
mod azure;
mod call;
mod error;
mod gce;
#[cfg(test)]
mod mock;
mod oauth;
mod pods;
mod refusal;
mod settings;
mod xml;

use std::pin::Pin;

use tribune_config::{CloudJoin, Provider};

pub use self::addresses::Addresses;
pub use self::error::{CallError, CloudError, SettingsError};
pub use self::refusal::Refusal;

/// # Errors
/// If the cloud does not answer or refuses, or no machine matches.
pub fn discover(
    join: &CloudJoin,
) -> Pin<Box<dyn Future<Output = Result<Addresses, CloudError>> + Send + '_>> {
    Box::pin(async move {
        let mut found = match join.provider {
            Provider::Aws => aws::discover(join).await,
            Provider::Gce => gce::discover(join).await,
            Provider::Azure => azure::discover(join).await,
            Provider::Kubernetes => pods::discover(join).await,
        }?;
        // A machine that is still starting has no address.
        found.remove("");
        if found.is_empty() { Err(CloudError::NoMatch) } else { Ok(found) }
    })
}
