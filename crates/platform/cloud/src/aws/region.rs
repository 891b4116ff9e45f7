//! Finds the region: in the entry, the environment, the profile, or the metadata of this machine.

use std::fmt;
use std::time::Duration;

use tribune_config::CloudJoin;

use super::metadata;
use super::settings::AwsSettings;
use crate::call::METADATA_TIME_MAX;
use crate::error::CloudError;

/// For a request that outside AWS only delays the next search.
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) struct Region {
    pub name: String,
    source: RegionSource,
}

enum RegionSource {
    Entry,
    /// A variable or a key of the profile, which may be meant for other programs.
    Setting(String),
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
        let default = settings.environment.value("AWS_DEFAULT_REGION");
        let (name, setting) = match (settings.value("region"), default) {
            (_, Some(name)) if settings.environment.value("AWS_REGION").is_none() => {
                (name, "AWS_DEFAULT_REGION".to_owned())
            }
            (Some(name), _) => (name, settings.name("region")),
            (None, _) => {
                let name = metadata::region(settings, METADATA_TIME_MAX).await?;
                return Ok(Region {
                    name,
                    source: RegionSource::Machine,
                });
            }
        };
        Ok(Region {
            name: name.to_owned(),
            source: RegionSource::Setting(setting),
        })
    }

    /// The region of this machine, if a setting has chosen another one. Consul searches only there.
    pub async fn fallback(&self, settings: &AwsSettings<'_>) -> Option<Region> {
        let RegionSource::Setting(_) = self.source else {
            return None;
        };
        let name = metadata::region(settings, PROBE_TIME_MAX).await.ok()?;
        (name != self.name).then_some(Region {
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
