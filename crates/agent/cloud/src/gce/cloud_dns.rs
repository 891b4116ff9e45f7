//! Adds and removes TXT values in a managed zone of Google Cloud DNS.
//!
//! Source: Cloud DNS API v1, `managedZones.list`, `resourceRecordSets.list` and `changes`.

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tribune_client::outside::{encoded, query};
use tribune_routes::settings::GoogleCloudSettings;

use super::account::Account;
use super::key_file::KeyFile;
use crate::call::{Call, PAGES_MAX};
use crate::environment::Environment;
use crate::error::{CallError, CloudError};
use crate::log::SearchLog;
use crate::settings::base_url;
use crate::txt_records::{
    CHANGE_ACTION, FIND_ZONE_ACTION, READ_ACTION, Replacement, STATUS_ACTION, SetZone, TxtChange,
    TxtSet, change_set, without_join_advice,
};

const ENDPOINT_DEFAULT: &str = "https://dns.googleapis.com";
const SCOPE: &str = "https://www.googleapis.com/auth/ndev.clouddns.readwrite";

/// Checks that the key file for Google Cloud DNS can be read. It sends no request.
///
/// # Errors
/// If the settings name a file that cannot be read, or that is not a key file.
pub fn check_cloud_dns(settings: &GoogleCloudSettings) -> Result<(), CloudError> {
    if let Some(path) = &settings.credentials_file {
        KeyFile::read(path.into())?;
    }
    Ok(())
}

/// Adds or removes one TXT value at Google Cloud DNS. After adding, it waits until the change is
/// done.
///
/// # Errors
/// If the login fails, no public zone contains the name, or Google refuses a request.
pub async fn change_cloud_dns(
    settings: &GoogleCloudSettings,
    change: TxtChange<'_>,
) -> Result<(), CloudError> {
    let outcome = change_with(settings, &Environment::of_process(), change).await;
    outcome.map_err(without_join_advice)
}

async fn change_with(
    settings: &GoogleCloudSettings,
    environment: &Environment,
    change: TxtChange<'_>,
) -> Result<(), CloudError> {
    let api = Api::open(settings, environment).await?;
    let id = match &settings.api.zone_id {
        Some(id) => id.clone(),
        None => api.find_zone(change).await?,
    };
    change_set(&ManagedZone { api, id }, change).await
}

struct Api {
    /// The URL of the project's managed zones.
    zones_url: String,
    token: String,
}

impl Api {
    async fn open(
        settings: &GoogleCloudSettings,
        environment: &Environment,
    ) -> Result<Api, CloudError> {
        let endpoint = base_url(settings.api.endpoint.as_deref().unwrap_or(ENDPOINT_DEFAULT));
        let configured_file = settings.credentials_file.as_ref().map(Into::into);
        let file = configured_file.or_else(|| environment.path("GOOGLE_APPLICATION_CREDENTIALS"));
        let mut log = SearchLog::for_dns_provider("gcloud");
        let account = match file {
            Some(path) => Account::of_file(&path, &endpoint, SCOPE, &mut log).await?,
            None => Account::of_instance(environment, &endpoint).await?,
        };
        let project = match &settings.project {
            Some(project) => project.clone(),
            None => account.own_project(environment).await?,
        };
        let project = encoded(&project);
        Ok(Api {
            zones_url: format!("{endpoint}/dns/v1/projects/{project}/managedZones"),
            token: account.token,
        })
    }

    /// Returns the name of the innermost public zone that contains the record.
    async fn find_zone(&self, change: TxtChange<'_>) -> Result<String, CloudError> {
        for name in change.possible_zones() {
            if let Some(zone) = self.public_zone(name).await? {
                return Ok(zone);
            }
        }
        Err(CloudError::NoZone(change.name.to_owned()))
    }

    async fn public_zone(&self, dns_name: &str) -> Result<Option<String>, CloudError> {
        let filter = format!("?{}", query(&[("dnsName", &format!("{dns_name}."))]));
        let mut path = filter.clone();
        for _ in 0..PAGES_MAX {
            let call = self.call(FIND_ZONE_ACTION, "dns.managedZones.list", &path);
            let list: ZoneList = call.json().await?;
            let mut zones = list.managed_zones.into_iter();
            let public = zones.find(|zone| zone.visibility == Visibility::Public);
            if public.is_some() || list.next_page_token.is_empty() {
                return Ok(public.map(|zone| zone.name));
            }
            path = format!(
                "{filter}&{}",
                query(&[("pageToken", &list.next_page_token)])
            );
        }
        Ok(None)
    }

    /// Builds a request. `path` is appended to the URL of the project's zones.
    fn call(&self, action: &'static str, permission: &'static str, path: &str) -> Call {
        let url = format!("{}{path}", self.zones_url);
        Call {
            action,
            ..Call::list(permission, url, &self.token)
        }
    }
}

struct ManagedZone {
    api: Api,
    id: String,
}

impl SetZone for ManagedZone {
    async fn read(&self, name: &str) -> Result<TxtSet, CloudError> {
        let filter = query(&[("name", &format!("{name}.")), ("type", "TXT")]);
        let path = format!("/{}/rrsets?{filter}", encoded(&self.id));
        let permission = "dns.resourceRecordSets.list";
        let list: SetList = self.api.call(READ_ACTION, permission, &path).json().await?;
        let found = list.rrsets.into_iter().next().map(|set| TxtSet {
            ttl_s: set.ttl,
            values: set.rrdatas,
        });
        Ok(found.unwrap_or_default())
    }

    async fn replace(&self, replacement: Replacement<'_>) -> Result<String, CloudError> {
        let Replacement { name, old, new } = replacement;
        let body = json!({
            "deletions": RecordSet::list(name, old),
            "additions": RecordSet::list(name, new),
        });
        let path = format!("/{}/changes", encoded(&self.id));
        let call = Call {
            method: Method::POST,
            body: body.to_string(),
            ..self.api.call(CHANGE_ACTION, "dns.changes.create", &path)
        };
        let call = call.with_header("content-type", "application/json");
        let change: Change = call.json().await?;
        change.id.ok_or_else(|| call.failed(CallError::NoChangeId))
    }

    async fn is_applied(&self, change_id: &str) -> Result<bool, CloudError> {
        let path = format!("/{}/changes/{}", encoded(&self.id), encoded(change_id));
        let call = self.api.call(STATUS_ACTION, "dns.changes.get", &path);
        let change: Change = call.json().await?;
        Ok(change.status == ChangeStatus::Done)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ZoneList {
    managed_zones: Vec<Zone>,
    next_page_token: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Zone {
    name: String,
    visibility: Visibility,
}

// `field_identifier` makes serde read these enums from plain strings.
#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Visibility {
    #[default]
    Public,
    #[serde(other)]
    Private,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum ChangeStatus {
    Done,
    #[default]
    #[serde(other)]
    Pending,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Change {
    id: Option<String>,
    status: ChangeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SetList {
    rrsets: Vec<RecordSet>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RecordSet {
    name: String,
    #[serde(rename = "type")]
    record_type: String,
    ttl: u32,
    rrdatas: Vec<String>,
}

impl RecordSet {
    /// Returns the additions or the deletions of a change. A set without values needs no entry.
    fn list(name: &str, set: &TxtSet) -> Vec<RecordSet> {
        if set.values.is_empty() {
            return Vec::new();
        }
        vec![RecordSet {
            name: format!("{name}."),
            record_type: "TXT".to_owned(),
            ttl: set.ttl_s,
            rrdatas: set.values.clone(),
        }]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use tribune_routes::settings::ApiSettings;

    use super::*;
    use crate::mock::MockCloud;
    use crate::txt_records::TxtAction;

    #[tokio::test]
    async fn an_instance_removes_the_last_value_with_its_own_account_and_project() {
        let cloud = MockCloud::start().await;
        let mut environment = Environment::default();
        environment.set("GCE_METADATA_HOST", &cloud.url);
        let settings = GoogleCloudSettings {
            credentials_file: None,
            project: None,
            api: ApiSettings {
                endpoint: Some(cloud.url.clone()),
                zone_id: None,
            },
        };
        let change = TxtChange {
            action: TxtAction::Remove,
            name: "c.a.test",
            value: "ours",
        };
        let responses = [
            r#"{"access_token": "t"}"#,
            "shop",
            "{}",
            r#"{"managedZones": [{"name": "inner", "visibility": "private"}, {"name": "outer"}]}"#,
            r#"{"rrsets": [{"ttl": 60, "rrdatas": ["\"ours\""]}]}"#,
            r#"{"id": "1", "status": "pending"}"#,
        ];
        let (outcome, requests) = tokio::join!(
            change_with(&settings, &environment, change),
            cloud.serve(&responses)
        );
        outcome.unwrap();

        let request = &requests[5];
        let start = "POST /dns/v1/projects/shop/managedZones/outer/changes ";
        assert!(request.head.starts_with(start), "{}", request.head);
        let old = json!({ "name": "c.a.test.", "type": "TXT", "ttl": 60, "rrdatas": ["\"ours\""] });
        assert_eq!(
            serde_json::from_str::<Value>(&request.body).unwrap(),
            json!({ "deletions": [old], "additions": [] })
        );
    }
}
