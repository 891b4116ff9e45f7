//! Adds and removes TXT records at Cloudflare, where each value is a record of its own.
//!
//! Source: Cloudflare's API v4, "List Zones" and "DNS Records for a Zone".

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tribune_client::outside::{encoded, query};
use tribune_routes::settings::CloudflareSettings;

use crate::call::Call;
use crate::error::{CloudError, SettingsError};
use crate::settings::{base_url, read_file};
use crate::txt_records::{
    CHANGE_ACTION, FIND_ZONE_ACTION, READ_ACTION, TxtAction, TxtChange, without_join_advice,
};

const ENDPOINT_DEFAULT: &str = "https://api.cloudflare.com/client/v4";
/// The lowest TTL that all of Cloudflare's plans allow.
const TTL_S: u32 = 60;
/// Only one page of records is read. A CA refuses a name with this many values anyway.
const RECORDS_PER_PAGE: &str = "100";
const ZONE_PERMISSION: &str = "Zone Read";
const RECORD_PERMISSION: &str = "DNS Edit";

/// Checks that the file with Cloudflare's token can be used. It sends no request.
///
/// # Errors
/// If the file cannot be read, or contains anything but a token.
pub fn check_cloudflare(settings: &CloudflareSettings) -> Result<(), CloudError> {
    Api::open(settings).map(drop)
}

/// Adds or removes one TXT value at Cloudflare.
///
/// # Errors
/// If the token cannot be read, no zone contains the name, or Cloudflare refuses a request.
pub async fn change_cloudflare(
    settings: &CloudflareSettings,
    change: TxtChange<'_>,
) -> Result<(), CloudError> {
    let api = Api::open(settings)?;
    let outcome = api.change(settings.api.zone_id.as_deref(), change).await;
    outcome.map_err(without_join_advice)
}

struct Api {
    endpoint: String,
    token: String,
}

impl Api {
    fn open(settings: &CloudflareSettings) -> Result<Api, CloudError> {
        let token = read_file(&settings.token_file)?;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if token.is_empty() || !token.bytes().all(is_allowed) {
            let path = settings.token_file.clone().into();
            return Err(SettingsError::NotATokenFile { path }.into());
        }
        let endpoint = settings.api.endpoint.as_deref();
        Ok(Api {
            endpoint: base_url(endpoint.unwrap_or(ENDPOINT_DEFAULT)),
            token,
        })
    }

    async fn change(&self, zone_id: Option<&str>, change: TxtChange<'_>) -> Result<(), CloudError> {
        let zone_id = match zone_id {
            Some(zone_id) => zone_id.to_owned(),
            None => self.find_zone(change).await?,
        };
        let path = format!("zones/{}/dns_records", encoded(&zone_id));
        let existing_ids = self.find_records(&path, change).await?;
        match change.action {
            TxtAction::Add if existing_ids.is_empty() => self.create(&path, change).await,
            TxtAction::Add => Ok(()),
            TxtAction::Remove => self.delete(&path, &existing_ids).await,
        }
    }

    async fn find_zone(&self, change: TxtChange<'_>) -> Result<String, CloudError> {
        for name in change.possible_zones() {
            let path = format!("zones?{}", query(&[("name", name)]));
            let call = Call {
                permission: Some(ZONE_PERMISSION),
                ..self.call(FIND_ZONE_ACTION, &path)
            };
            let zones: Listing<Zone> = call.json().await?;
            // An account may also have a pending or moved zone with the same name.
            let candidates = zones.result.into_iter();
            if let Some(zone) = candidates.min_by_key(|zone| zone.status != "active") {
                return Ok(zone.id);
            }
        }
        Err(CloudError::NoZone(change.name.to_owned()))
    }

    /// Returns the identifiers of the records that have the name and the value of `change`.
    async fn find_records(
        &self,
        path: &str,
        change: TxtChange<'_>,
    ) -> Result<Vec<String>, CloudError> {
        let filter = query(&[
            ("type", "TXT"),
            ("name", change.name),
            ("per_page", RECORDS_PER_PAGE),
        ]);
        let call = self.call(READ_ACTION, &format!("{path}?{filter}"));
        let records: Listing<Record> = call.json().await?;
        let matching = records
            .result
            .into_iter()
            .filter(|record| change.matches(&record.content));
        Ok(matching.map(|record| record.id).collect())
    }

    async fn create(&self, path: &str, change: TxtChange<'_>) -> Result<(), CloudError> {
        let record = json!({
            "type": "TXT",
            "name": change.name,
            "content": change.quoted_value(),
            "ttl": TTL_S,
        });
        let call = Call {
            method: Method::POST,
            body: record.to_string(),
            ..self.call(CHANGE_ACTION, path)
        };
        let call = call.with_header("content-type", "application/json");
        call.text().await.map(drop)
    }

    async fn delete(&self, path: &str, record_ids: &[String]) -> Result<(), CloudError> {
        for id in record_ids {
            let call = Call {
                method: Method::DELETE,
                ..self.call(CHANGE_ACTION, &format!("{path}/{}", encoded(id)))
            };
            call.text().await?;
        }
        Ok(())
    }

    fn call(&self, action: &'static str, path: &str) -> Call {
        let url = format!("{}/{path}", self.endpoint);
        Call {
            action,
            ..Call::list(RECORD_PERMISSION, url, &self.token)
        }
    }
}

#[derive(Default, Deserialize)]
struct Listing<T> {
    #[serde(default = "Vec::new")]
    result: Vec<T>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Zone {
    id: String,
    status: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    id: String,
    content: String,
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;
    use tribune_routes::settings::ApiSettings;

    use super::*;
    use crate::mock::MockCloud;

    const REMOVAL: TxtChange<'_> = TxtChange {
        action: TxtAction::Remove,
        name: "_acme-challenge.a.test",
        value: "ours",
    };

    fn settings(cloud: &MockCloud, token: &str) -> (CloudflareSettings, NamedTempFile) {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, token).unwrap();
        let settings = CloudflareSettings {
            token_file: file.path().display().to_string(),
            api: ApiSettings {
                endpoint: Some(cloud.url.clone()),
                zone_id: Some("z".to_owned()),
            },
        };
        (settings, file)
    }

    #[tokio::test]
    async fn only_the_record_with_the_value_is_deleted() {
        let cloud = MockCloud::start().await;
        let (settings, _file) = settings(&cloud, "\u{feff}hush-token\r\n");
        let records = r#"{"result": [
            {"id": "1", "content": "\"other\""}, {"id": "2", "content": "\"ours\""}]}"#;
        let responses = [records, "{}"];
        let (outcome, requests) = tokio::join!(
            change_cloudflare(&settings, REMOVAL),
            cloud.serve(&responses)
        );
        outcome.unwrap();
        let head = &requests[1].head;
        assert!(head.starts_with("DELETE /zones/z/dns_records/2 "), "{head}");
        assert!(head.contains("authorization: Bearer hush-token\r\n"));
    }

    #[tokio::test]
    async fn no_error_quotes_the_token() {
        let cloud = MockCloud::start().await;
        let (valid, _file) = settings(&cloud, "hush-token");
        let body = r#"{"errors": [{"code": 10000, "message": "hush-token is revoked"}]}"#;
        let (outcome, _) =
            tokio::join!(change_cloudflare(&valid, REMOVAL), cloud.respond(403, body));
        let message = outcome.unwrap_err().to_string();
        assert!(message.ends_with("DNS Edit: status 403 hidden is revoked"));

        let (invalid, _file) = settings(&cloud, "CF_DNS_API_TOKEN=hush-token");
        let message = check_cloudflare(&invalid).unwrap_err().to_string();
        assert!(message.contains("only the API token") && !message.contains("hush"));
    }
}
