//! Cloud auto-join: asks a cloud's API for the addresses of agents. See ADR 32.
//!
//! Invariants: it only reads, no error contains a secret, and it keeps no credentials between two
//! searches, so their rotation needs no restart.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod addresses;
mod aws;
mod azure;
mod call;
mod environment;
mod error;
mod gce;
mod jwt;
mod log;
#[cfg(test)]
mod mock;
#[cfg(test)]
mod mock_machine;
mod oauth;
mod pods;
mod refusal;
mod settings;
mod xml;

use std::pin::Pin;

use tribune_config::{CloudJoin, Provider};

pub use self::addresses::Addresses;
use self::environment::Environment;
pub use self::error::{CallError, CloudError, SettingsError};
pub use self::log::SearchLog;
pub use self::refusal::Refusal;

/// All searches for one entry share a `log`.
///
/// # Errors
/// If the cloud does not answer or refuses, or no machine matches.
pub fn discover<'a>(
    join: &'a CloudJoin,
    log: &'a mut SearchLog,
) -> Pin<Box<dyn Future<Output = Result<Addresses, CloudError>> + Send + 'a>> {
    Box::pin(async move { search(join, &Environment::of_process(), log).await })
}

/// Credentials that only some tools read, so they may be meant for another program.
fn shared_variables(provider: Provider) -> &'static [&'static str] {
    match provider {
        Provider::Aws => &["AWS_DEFAULT_PROFILE", "AWS_ACCESS_KEY", "AWS_SECRET_KEY"],
        Provider::Gce => &["CLOUDSDK_CONFIG"],
        Provider::Azure => &[
            "ARM_CLIENT_CERTIFICATE_PATH",
            "AZURE_CLIENT_CERTIFICATE_PATH",
        ],
        Provider::Kubernetes => &[],
    }
}

/// Searches again without the shared variables if they are refused or find nothing. An outage is
/// no reason for that.
async fn search(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let names = shared_variables(join.provider).iter().copied();
    let names: Vec<_> = names
        .filter(|name| environment.value(name).is_some())
        .collect();
    let error = match search_once(join, environment, log).await {
        Err(error) if !names.is_empty() && !error.is_outage() => error,
        result => return result,
    };
    let mut without = environment.clone();
    names.iter().for_each(|name| without.set(name, ""));
    let location = log.location.clone();
    let Ok(found) = search_once(join, &without, log).await else {
        log.location = location;
        return Err(error);
    };
    log.warn(format!(
        "the search finds agents only without {}: {error}",
        names.join(", ")
    ));
    Ok(found)
}

async fn search_once(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let mut found = match join.provider {
        Provider::Aws => aws::discover(join, environment, log).await,
        Provider::Gce => gce::discover(join, environment, log).await,
        Provider::Azure => azure::discover(join, environment, log).await,
        Provider::Kubernetes => pods::discover(join, log).await,
    }?;
    // A machine that is still starting has no address.
    found.remove("");
    if found.is_empty() {
        Err(CloudError::NoMatch)
    } else {
        Ok(found)
    }
}
