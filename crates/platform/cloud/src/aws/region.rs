//! Finds the region: in the entry, the environment, the profile, or the metadata of this machine.

use tribune_client::outside::variable;
use tribune_config::CloudJoin;

use super::metadata;
use super::profile::Profile;
use crate::error::CloudError;

pub(super) async fn find(join: &CloudJoin, profile: &Profile) -> Result<String, CloudError> {
    let configured = join
        .value("region")
        .map(str::to_owned)
        .or_else(|| variable("AWS_REGION"))
        .or_else(|| variable("AWS_DEFAULT_REGION"))
        .or_else(|| profile.region.clone());
    if let Some(region) = configured {
        return Ok(region);
    }
    match variable("ECS_CONTAINER_METADATA_URI_V4") {
        Some(url) => metadata::task_region(&url).await,
        None => metadata::instance_region().await,
    }
}
