//! `provider=aws`: the running EC2 instances or ECS tasks with a tag.

mod api;
mod credentials;
mod ec2;
mod ecs;
mod keys;
mod metadata;
mod profile;
mod region;
mod signature;
mod sts;

use tribune_config::CloudJoin;

use self::api::{Api, Service};
use self::profile::Profile;
use self::signature::Signer;
use crate::settings::base_url;
use crate::{Addresses, CloudError};

pub(crate) async fn discover(join: &CloudJoin) -> Result<Addresses, CloudError> {
    let profile = Profile::current()?;
    let region = region::find(join, &profile).await?;
    let keys = credentials::find(join, &profile, &region).await?;
    let service = match join.value("service") {
        Some("ecs") => Service::Ecs,
        _ => Service::Ec2,
    };
    let url = match join.value("endpoint") {
        Some(endpoint) => base_url(endpoint) + "/",
        None => service.endpoint(&region),
    };
    let api = Api { url, signer: Signer { keys, region, service } };
    if service == Service::Ecs {
        ecs::discover(&api, join).await
    } else {
        ec2::discover(&api, join).await
    }
}
