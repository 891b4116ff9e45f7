//! Cloud auto-join with `provider=aws`: finds agents to join, by listing the running EC2 instances
//! or ECS tasks that have a given tag. The module `route53` uses the same credentials for DNS.

mod api;
mod credentials;
mod ec2;
mod ecs;
mod keys;
mod metadata;
mod process;
mod profile;
mod region;
mod route53;
mod settings;
mod signature;
mod sts;
#[cfg(test)]
mod tests;

use tribune_config::CloudJoin;

use self::api::{Api, Service};
use self::keys::Keys;
use self::region::Region;
pub use self::route53::{change_route53, check_route53};
use self::settings::AwsSettings;
use self::signature::Signer;
use crate::call::LOGIN_ACTION;
use crate::environment::Environment;
use crate::settings::base_url;
use crate::{Addresses, CloudError, SearchLog};

/// Searches AWS for the addresses of agents to join.
///
/// The configured region may come from an environment variable or the AWS profile, which may be
/// meant for another program. So if it yields no agents, the region in which this machine runs is
/// searched as well. The location in `log` names the region whose result is returned.
pub(crate) async fn discover(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let settings = AwsSettings::read(environment, log);
    let region = Region::find(join, &settings).await?;
    log.set_location(region.to_string());
    let (reusable_keys, configured_result) =
        match credentials::find(join, &settings, &region.name, log).await {
            Ok(keys) => {
                let result = list(join, &settings, &region, keys.clone()).await;
                (Some(keys), result)
            }
            // AWS's token service (STS) is regional, so another region may still yield credentials.
            Err(error) if may_be_from_sts(&error) => (None, Err(error)),
            Err(error) => return Err(error),
        };

    if is_conclusive(&configured_result, environment) {
        return configured_result;
    }
    // There is no fallback if the `retry_join` entry itself sets the region, or if the machine's
    // region is unknown or has already been searched.
    let Some(machine_region) = region.fallback(&settings).await else {
        return configured_result;
    };
    log.warn(format!(
        "the search found no agents in {region}, so it also tries {machine_region}: set region in \
         the entry to search only one"
    ));
    let keys = match reusable_keys {
        Some(keys) => keys,
        None => match credentials::find(join, &settings, &machine_region.name, log).await {
            Ok(keys) => keys,
            Err(error) => {
                log.set_location(machine_region.to_string());
                return Err(error);
            }
        },
    };
    match list(join, &settings, &machine_region, keys).await {
        // The search in the configured region has failed, and the fallback search in this machine's
        // region has found no agents. Return the error, which is more useful to the operator than
        // an empty result.
        Ok(found) if found.is_empty() && configured_result.is_err() => configured_result,
        Ok(found) if found.is_empty() => {
            log.set_location(format!("{region} and {machine_region}"));
            Ok(found)
        }
        machine_result => {
            log.set_location(machine_region.to_string());
            machine_result
        }
    }
}

/// True if `result`, from the configured region, leaves no reason to search another region.
fn is_conclusive(result: &Result<Addresses, CloudError>, environment: &Environment) -> bool {
    match result {
        Ok(found) => !found.is_empty(),
        // After an error, another region is normally worth searching, because an IAM policy often
        // denies access to regions that are not in use. The exception is an outage while
        // `AWS_REGION` is set. The operator has then probably chosen the region on purpose, and an
        // outage does not suggest that the choice was wrong.
        Err(error) => error.is_outage() && has_region_variable(environment),
    }
}

/// True if the environment variable `AWS_REGION` is set to the name of an AWS region. That is then
/// the configured region, unless the `retry_join` entry sets one.
fn has_region_variable(environment: &Environment) -> bool {
    environment
        .value("AWS_REGION")
        .is_some_and(looks_like_aws_region)
}

/// True for a name such as `eu-west-1`. False for one such as `auto`, which S3-compatible stores of
/// other vendors ask for.
fn looks_like_aws_region(name: &str) -> bool {
    name.rsplit_once('-')
        .is_some_and(|(_, number)| number.parse::<u8>().is_ok())
}

/// True if `error`, from the search for AWS credentials, is taken to come from AWS's token service
/// (STS). STS is the only source of credentials that depends on the region. `Throttled` counts too,
/// because that is how a 503 response from STS is reported. That error does not name its source,
/// but a wrong guess only costs one more search, in the machine's own region.
fn may_be_from_sts(error: &CloudError) -> bool {
    matches!(
        error,
        CloudError::Denied { .. }
            | CloudError::Throttled { .. }
            | CloudError::Failed {
                action: LOGIN_ACTION,
                ..
            }
    )
}

/// Lists the addresses of the matching EC2 instances or ECS tasks in one region.
async fn list(
    join: &CloudJoin,
    settings: &AwsSettings<'_>,
    region: &Region,
    keys: Keys,
) -> Result<Addresses, CloudError> {
    let service = match join.value("service") {
        Some("ecs") => Service::Ecs,
        _ => Service::Ec2,
    };
    let url = match join.value("endpoint") {
        Some(endpoint) => base_url(endpoint) + "/",
        None => service.endpoint(settings, &region.name),
    };
    let signer = Signer {
        keys,
        region: region.name.clone(),
        service,
    };
    let api = Api {
        url,
        signer,
        trusted: settings.trusted.clone(),
    };
    if service == Service::Ecs {
        ecs::discover(&api, join).await
    } else {
        ec2::discover(&api, join).await
    }
}
