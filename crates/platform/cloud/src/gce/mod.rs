//! `provider=gce`: the private addresses of the instances with a network tag or a label.
//!
//! Source: the discovery document of Compute Engine v1, revision 20261130,
//! "instances.aggregatedList"; google-auth 2.63 for the metadata server.

mod key_file;

use std::collections::BTreeMap;

use serde::Deserialize;
use tribune_client::outside::{encoded, query, variable};
use tribune_config::CloudJoin;

use self::key_file::KeyFile;
use crate::call::{Call, PAGES_MAX};
use crate::settings::base_url;
use crate::{Addresses, CloudError, SettingsError, oauth};

pub(crate) async fn discover(join: &CloudJoin) -> Result<Addresses, CloudError> {
    let key_file = KeyFile::find(join)?;
    let login = match &key_file {
        Some(file) => file.login(jiff::Timestamp::now())?,
        None => metadata(
            "use the instance's service account, and there is no credentials_file",
            "instance/service-accounts/default/token",
        ),
    };
    let token = oauth::access_token(&login).await?;
    let project = project(join, key_file).await?;
    let endpoint = base_url(join.value("endpoint").unwrap_or("compute.googleapis.com"));
    let url =
        format!("{endpoint}/compute/v1/projects/{}/aggregated/instances", encoded(project.trim()));
    list(join, url, &token).await
}

/// The project of the entry, or else of this instance, or else of the key file.
async fn project(join: &CloudJoin, key_file: Option<KeyFile>) -> Result<String, CloudError> {
    if let Some(name) = join.value("project_name") {
        return Ok(name.to_owned());
    }
    let action = "get the project from the instance, as project_name is not set";
    match metadata(action, "project/project-id").text().await {
        Ok(project) => Ok(project),
        Err(error) => key_file.and_then(|file| file.project_id).ok_or(error),
    }
}

async fn list(join: &CloudJoin, url: String, token: &str) -> Result<Addresses, CloudError> {
    let zone_pattern = join.zone_pattern().map_err(SettingsError::Entry)?;
    let mut found = Addresses::new();
    let mut page_token = String::new();
    for _ in 0..PAGES_MAX {
        let query = query(&[("returnPartialSuccess", "true"), ("pageToken", &page_token)]);
        let call = Call::list("compute.instances.list", format!("{url}?{query}"), token);
        let page: Page = call.json().await?;
        for (scope, zone) in page.items {
            if zone_pattern.is_match(scope.trim_start_matches("zones/")) {
                let chosen = zone.instances.into_iter().filter(|instance| instance.matches(join));
                found.extend(chosen.filter_map(Instance::into_private_address));
            }
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(found);
        }
    }
    Err(SettingsError::TooManyPages.into())
}

fn metadata(action: &'static str, path: &str) -> Call {
    let host = variable("GCE_METADATA_HOST").unwrap_or_else(|| "169.254.169.254".to_owned());
    Call::metadata(action, format!("http://{host}/computeMetadata/v1/{path}"))
        .with_header("metadata-flavor", "Google")
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Page {
    /// By scopes such as `zones/us-east1-b`.
    items: BTreeMap<String, Zone>,
    next_page_token: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Zone {
    instances: Vec<Instance>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Instance {
    status: InstanceStatus,
    tags: NetworkTags,
    labels: BTreeMap<String, String>,
    network_interfaces: Vec<NetworkInterface>,
}

impl Instance {
    fn matches(&self, join: &CloudJoin) -> bool {
        let has_tag = |wanted| self.tags.items.iter().any(|tag| tag == wanted);
        let has_label = |key| self.labels.get(key).map(String::as_str) == join.value("label_value");
        self.status == InstanceStatus::MayBeRunning
            && join.value("tag_value").is_none_or(has_tag)
            && join.value("label_key").is_none_or(has_label)
    }

    fn into_private_address(self) -> Option<String> {
        self.network_interfaces.into_iter().next().map(|interface| interface.network_ip)
    }
}

// `field_identifier` reads the enum from a bare string, which is all that the decoder offers.
#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(field_identifier, rename_all = "UPPERCASE")]
enum InstanceStatus {
    Stopped,
    Suspended,
    Terminated,
    #[default]
    #[serde(other)]
    MayBeRunning,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NetworkTags {
    items: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NetworkInterface {
    #[serde(rename = "networkIP")]
    network_ip: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::MockCloud;

    const PAGES: [&str; 2] = [
        r#"{"kind": "compute#instanceAggregatedList", "nextPageToken": "a+b", "items": {
            "zones/asia-east1-a": {"warning": {"code": "NO_RESULTS_ON_PAGE"}},
            "zones/europe-west1-b": {"instances": [
                {"status": "RUNNING", "tags": {"fingerprint": "x"}},
                {"status": "RUNNING", "tags": {"items": ["ssh", "server"]},
                 "networkInterfaces": [{"networkIP": "10.0.0.1"}, {"networkIP": "10.9.0.1"}]},
                {"status": "TERMINATED", "tags": {"items": ["server"]}, "labels": {"env": "live"},
                 "networkInterfaces": [{"networkIP": "10.0.0.9"}]}]}}}"#,
        r#"{"items": {"zones/us-east1-b": {"instances": [
            {"status": "STAGING", "tags": {"items": ["server"]}, "labels": {"env": "live"},
             "networkInterfaces": [{"networkIP": "10.0.0.2"}]}]}}}"#,
    ];

    #[tokio::test]
    async fn tags_labels_and_zones_choose_instances_from_all_pages() {
        let cloud = MockCloud::start().await;
        for (settings, expected) in [
            ("tag_value=server", &["10.0.0.1", "10.0.0.2"][..]),
            ("tag_value=server zone_pattern=europe-.*", &["10.0.0.1"]),
            ("tag_value=server zone_pattern=europe", &[]),
            ("label_key=env label_value=live", &["10.0.0.2"]),
            ("tag_value=ssh label_key=env label_value=live", &[]),
        ] {
            let join = CloudJoin::parse(&format!("provider=gce {settings}")).unwrap();
            let listing = list(&join, format!("{}/instances", cloud.url), "token");
            let (found, requests) = tokio::join!(listing, cloud.serve(&PAGES));
            assert_eq!(Vec::from_iter(found.unwrap()), expected, "{settings}");
            let second = "GET /instances?returnPartialSuccess=true&pageToken=a%2Bb ";
            assert!(requests[1].head.starts_with(second), "{}", requests[1].head);
        }
    }
}
