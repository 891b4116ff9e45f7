//! `provider=gce`: finds the private addresses of the Compute Engine instances that have a given
//! network tag or label. The module `cloud_dns` uses the same credentials for DNS.
//!
//! Source: the discovery document of Compute Engine v1, revision 20261130,
//! "instances.aggregatedList".

mod account;
mod cloud_dns;
mod external_account;
mod key_file;
mod universe;

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;
use tribune_client::outside::{encoded, query};
use tribune_config::CloudJoin;

use self::account::{Account, INSTANCE_ORIGIN};
pub use self::cloud_dns::{change_cloud_dns, check_cloud_dns};
use crate::call::{Call, PAGES_MAX};
use crate::environment::Environment;
use crate::settings::base_url;
use crate::{Addresses, CloudError, SearchLog, SettingsError};

const READ_ONLY_SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";
/// The only fields that are requested. Complete instances could make a page too large, since the
/// metadata of one can be 512 kB and a page contains 500 instances.
const FIELDS: &str =
    "items/*/instances(status,tags/items,labels,networkInterfaces/networkIP),nextPageToken";

/// Searches with the first credentials that apply: a file that the operator has chosen, a login of
/// `gcloud`, or the service account of this machine.
pub(crate) async fn discover(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    log.ignore_variables(environment, &account::UNSUPPORTED);
    let endpoint = base_url(join.value("endpoint").unwrap_or("compute.googleapis.com"));
    let search = Search {
        join,
        environment,
        endpoint: &endpoint,
    };
    if let Some(path) = account::chosen_file(join, environment) {
        let origin = format!("the credentials in {path:?}");
        let result = match Account::of_file(&path, &endpoint, READ_ONLY_SCOPE, log).await {
            Ok(account) => search.run(&account, log).await,
            Err(error) => Err(error),
        };
        return result.map_err(|error| error.with_credentials(&origin));
    }

    // The operator did not choose the saved logins of `gcloud` for the agent, so skip one that
    // fails or may not list instances. An outage at Google is no sign of an unsuitable login, so it
    // ends the search instead of switching to another account.
    for path in account::gcloud_files(environment) {
        let origin = format!("the login of gcloud in {path:?}");
        match Account::of_file(&path, &endpoint, READ_ONLY_SCOPE, log).await {
            Ok(account) => match search.run(&account, log).await {
                Err(cause @ CloudError::Denied { .. }) => log.ignore(origin, cause),
                result => return result.map_err(|error| error.with_credentials(&origin)),
            },
            Err(cause) if cause.is_outage() => return Err(cause.with_credentials(&origin)),
            Err(cause) => log.ignore(origin, cause),
        }
    }
    let account = Account::of_instance(environment, &endpoint).await?;
    search
        .run(&account, log)
        .await
        .map_err(|error| error.with_credentials(INSTANCE_ORIGIN))
}

/// The settings of a search for Compute Engine instances. They stay the same while different
/// credentials are tried.
struct Search<'a> {
    join: &'a CloudJoin,
    environment: &'a Environment,
    endpoint: &'a str,
}

impl Search<'_> {
    async fn run(&self, account: &Account, log: &mut SearchLog) -> Result<Addresses, CloudError> {
        let project = account.project(self.join, self.environment, log).await?;
        log.set_location(format!("the project {project}"));
        let path = format!(
            "compute/v1/projects/{}/aggregated/instances",
            encoded(&project)
        );
        let url = format!("{}/{path}", self.endpoint);
        list(self.join, url, &account.token).await
    }
}

/// Reads all pages of the list at `url`, and returns the addresses of the instances that match.
async fn list(join: &CloudJoin, url: String, token: &str) -> Result<Addresses, CloudError> {
    let zone_pattern = join.zone_pattern().map_err(SettingsError::Entry)?;
    let filter = filter(join);
    let mut found = Addresses::new();
    let mut page_token = String::new();
    for _ in 0..PAGES_MAX {
        let query = query(&[
            ("filter", &filter),
            ("fields", FIELDS),
            ("returnPartialSuccess", "true"),
            ("pageToken", &page_token),
        ]);
        let call = Call::list("compute.instances.list", format!("{url}?{query}"), token);
        let page: Page = call.json().await?;
        for (scope, zone) in page.items {
            let zone_name = scope.trim_start_matches("zones/");
            if zone_pattern.is_match(zone_name) {
                let matching = zone
                    .instances
                    .into_iter()
                    .filter(|instance| instance.matches(join));
                found.extend(matching.filter_map(Instance::into_private_address));
            }
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(found);
        }
    }
    Err(SettingsError::TooManyPages.into())
}

/// Builds the `filter` parameter of the list request. The filter cannot include the network tag,
/// because the API refuses a filter on `tags.items` with the status 400.
fn filter(join: &CloudJoin) -> String {
    // The API treats a filter's value as a regular expression, so a label with special characters
    // is left out of the filter. The result is still correct, because `Instance::matches` always
    // checks the label of each returned instance.
    match (join.value("label_key"), join.value("label_value")) {
        (Some(key), Some(value)) if is_plain(key) && is_plain(value) => {
            format!("(status ne TERMINATED) (labels.{key} eq {value})")
        }
        _ => "status ne TERMINATED".to_owned(),
    }
}

fn is_plain(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Page {
    /// The instances of each zone, keyed by a scope such as `zones/us-east1-b`.
    items: HashMap<String, Zone>,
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
        if self.status != InstanceStatus::MayBeRunning {
            return false;
        }
        if let Some(wanted) = join.value("tag_value")
            && !self.tags.items.iter().any(|tag| tag == wanted)
        {
            return false;
        }
        let Some(label_key) = join.value("label_key") else {
            return true;
        };
        let label_value = join.value("label_value").unwrap_or_default();
        self.labels
            .get(label_key)
            .is_some_and(|value| value == label_value)
    }

    fn into_private_address(self) -> Option<String> {
        self.network_interfaces
            .into_iter()
            .next()
            .map(|interface| interface.network_ip)
    }
}

// `field_identifier` makes serde read the enum from a plain string. The lenient decoder that
// `decode_json` uses does not support serde's usual representation of enums.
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
            {"status": "STAGING", "tags": {"items": ["server"]}, "labels": {"env": "live", "a": ""},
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
            ("label_key=a label_value=\"\"", &["10.0.0.2"]),
            ("tag_value=ssh label_key=env label_value=live", &[]),
        ] {
            let join = CloudJoin::parse(&format!("provider=gce {settings}")).unwrap();
            let listing = list(&join, format!("{}/instances", cloud.url), "token");
            let (found, requests) = tokio::join!(listing, cloud.serve(&PAGES));
            assert_eq!(Vec::from_iter(found.unwrap()), expected, "{settings}");
            let second = format!(
                "GET /instances?filter={}&fields={}&returnPartialSuccess=true&pageToken=a%2Bb ",
                encoded(&filter(&join)),
                encoded(FIELDS)
            );
            assert!(
                requests[1].head.starts_with(&second),
                "{}",
                requests[1].head
            );
        }
    }

    #[test]
    fn the_filter_names_a_plain_label_but_no_tag() {
        for (settings, expected) in [
            ("tag_value=server", "status ne TERMINATED"),
            (
                "label_key=a label_value=b-1",
                "(status ne TERMINATED) (labels.a eq b-1)",
            ),
            ("label_key=a label_value=b)", "status ne TERMINATED"),
        ] {
            let join = CloudJoin::parse(&format!("provider=gce {settings}")).unwrap();
            assert_eq!(filter(&join), expected);
        }
    }
}
