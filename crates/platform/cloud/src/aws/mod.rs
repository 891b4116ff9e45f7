//! `provider=aws`: the running EC2 instances or ECS tasks with a tag.

mod api;
mod credentials;
mod ec2;
mod ecs;
mod keys;
mod metadata;
mod process;
mod profile;
mod region;
mod settings;
mod signature;
mod sts;
#[cfg(test)]
mod tests;

use tribune_config::CloudJoin;

use self::api::{Api, Service};
use self::keys::Keys;
use self::region::Region;
use self::settings::AwsSettings;
use self::signature::Signer;
use crate::call::LOGIN_ACTION;
use crate::environment::Environment;
use crate::settings::base_url;
use crate::{Addresses, CloudError, SearchLog};

pub(crate) async fn discover(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let settings = AwsSettings::read(environment, log);
    let region = Region::find(join, &settings).await?;
    log.set_location(region.to_string());
    let (keys, result) = match credentials::find(join, &settings, &region.name, log).await {
        Ok(keys) => (
            Some(keys.clone()),
            list(join, &settings, &region, keys).await,
        ),
        Err(error) if is_from_sts(&error) => (None, Err(error)),
        Err(error) => return Err(error),
    };
    // Unlike the other sources of a region, this variable is usually set for the agent itself.
    let has_outage = result.as_ref().is_err_and(CloudError::is_outage);
    if has_outage
        && environment
            .value("AWS_REGION")
            .is_some_and(looks_like_aws_region)
    {
        return result;
    }
    // After any other error, the agents may be elsewhere. A policy often allows only the regions in
    // use, and a region that is meant for another store, such as `auto`, does not exist.
    if result.as_ref().is_ok_and(|found| !found.is_empty()) {
        return result;
    }
    let Some(own_region) = region.fallback(&settings).await else {
        return result;
    };
    log.warn(format!(
        "the search found no agents in {region}, so it also tries {own_region}: set region in the \
         entry to search only one"
    ));
    let keys = match keys {
        Some(keys) => keys,
        None => {
            let found = credentials::find(join, &settings, &own_region.name, log).await;
            found.inspect_err(|_| log.set_location(own_region.to_string()))?
        }
    };
    match list(join, &settings, &own_region, keys).await {
        Ok(found) if found.is_empty() && result.is_err() => result,
        Ok(found) if found.is_empty() => {
            log.set_location(format!("{region} and {own_region}"));
            Ok(found)
        }
        own_result => {
            log.set_location(own_region.to_string());
            own_result
        }
    }
}

/// True for `eu-west-1`, and false for `auto`, which other stores ask for.
fn looks_like_aws_region(name: &str) -> bool {
    name.rsplit_once('-')
        .is_some_and(|(_, number)| number.parse::<u8>().is_ok())
}

/// Of the sources of credentials, only STS depends on the region. A 503 counts as throttling.
fn is_from_sts(error: &CloudError) -> bool {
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
