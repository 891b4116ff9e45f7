//! Calls the APIs of clouds: for the addresses of agents to join (ADR 32), and to publish the TXT
//! records with which a load balancer proves control of a domain (ADR 47).
//!
//! Invariants: this crate writes nothing to a cloud but TXT records, and no error contains a
//! secret. No credentials are kept between two calls, so rotating them needs no restart.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod addresses;
mod aws;
mod azure;
mod call;
mod cloudflare;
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
mod txt_records;
mod xml;

use std::pin::Pin;

use tribune_config::{CloudJoin, Provider};

pub use self::addresses::Addresses;
pub use self::aws::{change_route53, check_route53};
pub use self::cloudflare::{change_cloudflare, check_cloudflare};
use self::environment::Environment;
pub use self::error::{CallError, CloudError, SettingsError};
pub use self::gce::{change_cloud_dns, check_cloud_dns};
pub use self::log::SearchLog;
pub use self::refusal::Refusal;
pub use self::txt_records::{TxtAction, TxtChange};

/// Searches a cloud for the addresses of the agents that one `retry_join` entry describes. Pass the
/// same `log` to every search for that entry, so that each message is logged only once.
///
/// # Errors
/// Fails if the cloud does not answer or refuses the request, or if no machine matches.
pub fn discover<'a>(
    join: &'a CloudJoin,
    log: &'a mut SearchLog,
) -> Pin<Box<dyn Future<Output = Result<Addresses, CloudError>> + Send + 'a>> {
    Box::pin(async move { search(join, &Environment::of_process(), log).await })
}

/// Returns the environment variables for credentials that an operator may have set for another
/// program on this machine, without expecting the agent to read them. If the search for agents
/// fails while any of them is set, `search` normally tries again without them.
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

/// Asks the cloud for the addresses of agents to join.
///
/// Some environment variables, such as `AWS_DEFAULT_PROFILE`, may have been set for another program
/// and select the wrong credentials. If the search fails while any of them is set, it is repeated
/// without them. It is not repeated after a temporary failure, such as a timeout or a status 5xx,
/// because that says nothing about the credentials.
async fn search(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let set_variables: Vec<_> = shared_variables(join.provider)
        .iter()
        .copied()
        .filter(|name| environment.value(name).is_some())
        .collect();
    let error = match search_once(join, environment, log).await {
        Err(error) if !set_variables.is_empty() && !error.is_outage() => error,
        result => return result,
    };

    let mut reduced_environment = environment.clone();
    for name in &set_variables {
        reduced_environment.set(name, "");
    }
    let first_location = log.location.clone();
    let Ok(found) = search_once(join, &reduced_environment, log).await else {
        // The retry failed too. Return the original error, and restore the region or project that
        // the original attempt had recorded in `log`.
        log.location = first_location;
        return Err(error);
    };
    log.warn(format!(
        "the search finds agents only without {}: {error}",
        set_variables.join(", ")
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
    // A machine that is still starting has no address yet, and yields an empty string.
    found.remove("");
    if found.is_empty() {
        Err(CloudError::NoMatch)
    } else {
        Ok(found)
    }
}
