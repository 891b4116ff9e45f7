//! Finds the AWS region to search. It comes from the `retry_join` entry, the environment, the AWS
//! profile, or the metadata service of this machine, in that order.

use std::fmt;
use std::time::Duration;

use tribune_config::CloudJoin;

use super::metadata;
use super::settings::AwsSettings;
use crate::call::METADATA_TIME_MAX;
use crate::error::CloudError;

/// The timeout for asking the EC2 metadata service for this machine's region, when that is only
/// needed as a fallback. It is short because nothing answers outside AWS, and waiting would delay
/// the next attempt to find agents to join.
const FALLBACK_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) struct Region {
    pub name: String,
    source: RegionSource,
}

enum RegionSource {
    /// The region is given in the `retry_join` entry.
    Entry,
    /// The region comes from the environment variable or AWS profile key with this name. That
    /// setting may be meant for other programs. So if no agents are found in the region, this
    /// machine's own region is searched too.
    Setting(String),
    /// The metadata service has reported the region in which this machine runs.
    Machine,
}

impl Region {
    pub async fn find(join: &CloudJoin, settings: &AwsSettings<'_>) -> Result<Region, CloudError> {
        if let Some(name) = join.value("region") {
            return Ok(Region {
                name: name.to_owned(),
                source: RegionSource::Entry,
            });
        }

        // `AWS_DEFAULT_REGION` ranks below `AWS_REGION` and above the AWS profile, both of which
        // `settings.value` reads.
        let has_aws_region = settings.environment.value("AWS_REGION").is_some();
        let default_region = settings.environment.value("AWS_DEFAULT_REGION");
        let (name, setting) = if !has_aws_region && let Some(name) = default_region {
            (name, "AWS_DEFAULT_REGION".to_owned())
        } else if let Some(name) = settings.value("region") {
            (name, settings.name("region"))
        } else {
            let name = metadata::region(settings, METADATA_TIME_MAX).await?;
            return Ok(Region {
                name,
                source: RegionSource::Machine,
            });
        };
        Ok(Region {
            name: name.to_owned(),
            source: RegionSource::Setting(setting),
        })
    }

    /// Returns the region to search if no agents were found in `self`. That is this machine's own
    /// region, which is where Consul would look.
    ///
    /// The fallback is only for a region from an environment variable or the AWS profile, because
    /// those may be meant for another program. Returns `None` for any other region, or if the
    /// machine's region is unknown or equals `self`.
    pub async fn fallback(&self, settings: &AwsSettings<'_>) -> Option<Region> {
        let RegionSource::Setting(_) = self.source else {
            return None;
        };
        let name = metadata::region(settings, FALLBACK_TIME_MAX).await.ok()?;
        if name == self.name {
            return None;
        }
        Some(Region {
            name,
            source: RegionSource::Machine,
        })
    }
}

impl fmt::Display for Region {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.source {
            RegionSource::Entry => write!(out, "the region {name}"),
            RegionSource::Setting(setting) => write!(out, "the region {name} (from {setting})"),
            RegionSource::Machine => write!(out, "this machine's region {name}"),
        }
    }
}
