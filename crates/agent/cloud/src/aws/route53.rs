//! Adds and removes TXT values in a hosted zone of Amazon Route 53.
//!
//! A set is replaced by deleting and creating it in one batch. Unlike `UPSERT`, such a batch fails
//! if somebody else has changed the set since it was read.
//!
//! Source: Amazon Route 53 API Reference, version 2013-04-01.

use std::sync::Arc;

use hyper::Method;
use roxmltree::Node;
use tribune_client::outside::{encoded, query};
use tribune_client::tls::Credentials;
use tribune_routes::settings::Route53Settings;

use super::api::Service;
use super::credentials;
use super::keys::Keys;
use super::profile::SharedFiles;
use super::settings::AwsSettings;
use super::signature::Signer;
use crate::call::Call;
use crate::environment::Environment;
use crate::error::{CallError, CloudError, SettingsError};
use crate::log::SearchLog;
use crate::settings::{base_url, read_file};
use crate::txt_records::{
    CHANGE_ACTION, FIND_ZONE_ACTION, READ_ACTION, Replacement, STATUS_ACTION, SetZone, TxtChange,
    TxtSet, change_set, without_join_advice,
};
use crate::xml;

const VERSION: &str = "2013-04-01";

/// Checks that the file with the keys for Route 53 can be used. It sends no request.
///
/// # Errors
/// If the settings name a file that cannot be read, or that contains no keys.
pub fn check_route53(settings: &Route53Settings) -> Result<(), CloudError> {
    if let Some(path) = &settings.credentials_file {
        keys_of_file(path)?;
    }
    Ok(())
}

/// Adds or removes one TXT value at Route 53. After adding, it waits until the change is in sync.
///
/// # Errors
/// If there are no credentials, no public zone contains the name, or AWS refuses a request.
pub async fn change_route53(
    settings: &Route53Settings,
    change: TxtChange<'_>,
) -> Result<(), CloudError> {
    let outcome = change_with(settings, &Environment::of_process(), change).await;
    outcome.map_err(without_join_advice)
}

async fn change_with(
    settings: &Route53Settings,
    environment: &Environment,
    change: TxtChange<'_>,
) -> Result<(), CloudError> {
    let api = Api::open(settings, environment).await?;
    let id = match &settings.api.zone_id {
        Some(id) => bare_id(id),
        None => api.find_zone(change).await?,
    };
    change_set(&HostedZone { api, id }, change).await
}

fn keys_of_file(path: &str) -> Result<Keys, SettingsError> {
    let mut files = SharedFiles::default();
    files.add(&read_file(path)?);
    let keys = files.section("default").and_then(|profile| profile.keys());
    keys.ok_or_else(|| SettingsError::NotAnAwsKeyFile { path: path.into() })
}

/// Where Route 53 runs in one partition of AWS. It has one endpoint for all regions.
struct Location {
    host: &'static str,
    /// The region for which requests are signed.
    region: &'static str,
}

impl Location {
    fn for_region(region: &str) -> Location {
        let (host, region) = if region.starts_with("cn-") {
            ("route53.amazonaws.com.cn", "cn-northwest-1")
        } else if region.starts_with("us-gov-") {
            ("route53.us-gov.amazonaws.com", "us-gov-west-1")
        } else {
            ("route53.amazonaws.com", "us-east-1")
        };
        Location { host, region }
    }
}

struct Api {
    endpoint: String,
    signer: Signer,
    trusted: Arc<Credentials>,
}

impl Api {
    async fn open(
        settings: &Route53Settings,
        environment: &Environment,
    ) -> Result<Api, CloudError> {
        let mut log = SearchLog::for_dns_provider("route53");
        let aws = AwsSettings::read(environment, &mut log);
        let region = aws
            .value("region")
            .or_else(|| environment.value("AWS_DEFAULT_REGION"));
        let location = Location::for_region(region.unwrap_or_default());
        let keys = match &settings.credentials_file {
            Some(path) => keys_of_file(path)?,
            None => {
                let sts_region = region.unwrap_or(location.region);
                credentials::of_machine(&aws, sts_region, &mut log).await?
            }
        };
        let endpoint = settings.api.endpoint.as_deref();
        let endpoint = endpoint.or_else(|| aws.endpoint_url("route_53"));
        Ok(Api {
            endpoint: base_url(endpoint.unwrap_or(location.host)),
            signer: Signer {
                keys,
                region: location.region.to_owned(),
                service: Service::Route53,
            },
            trusted: aws.trusted.clone(),
        })
    }

    /// Returns the identifier of the innermost public zone that contains the record.
    async fn find_zone(&self, change: TxtChange<'_>) -> Result<String, CloudError> {
        for name in change.possible_zones() {
            // The list starts at this name, and continues with other zones.
            let path = format!("hostedzonesbyname?{}", query(&[("dnsname", name)]));
            let call = self.call(FIND_ZONE_ACTION, "route53:ListHostedZonesByName", &path);
            let found = self.send(call, |root| public_zone(root, name)).await?;
            if let Some(id) = found {
                return Ok(id);
            }
        }
        Err(CloudError::NoZone(change.name.to_owned()))
    }

    fn call(&self, action: &'static str, permission: &'static str, path: &str) -> Call {
        Call {
            action,
            permission: Some(permission),
            url: format!("{}/{VERSION}/{path}", self.endpoint),
            trusted: self.trusted.clone(),
            ..Call::default()
        }
    }

    /// Signs and sends a request, and passes the root element of the response to `decode`.
    async fn send<T>(
        &self,
        call: Call,
        decode: impl FnOnce(Node<'_, '_>) -> T,
    ) -> Result<T, CloudError> {
        let call = self.signer.sign(call, jiff::Timestamp::now())?;
        let response = call.text().await?;
        let document = xml::parse(&response).map_err(|cause| call.failed(cause))?;
        Ok(decode(document.root_element()))
    }
}

struct HostedZone {
    api: Api,
    id: String,
}

impl SetZone for HostedZone {
    async fn read(&self, name: &str) -> Result<TxtSet, CloudError> {
        // The list starts at this name and type. If there is no such set, it returns the next one.
        let start = query(&[("maxitems", "1"), ("name", name), ("type", "TXT")]);
        let path = format!("hostedzone/{}/rrset?{start}", encoded(&self.id));
        let permission = "route53:ListResourceRecordSets";
        let call = self.api.call(READ_ACTION, permission, &path);
        self.api.send(call, |root| txt_set(root, name)).await
    }

    async fn replace(&self, replacement: Replacement<'_>) -> Result<String, CloudError> {
        let path = format!("hostedzone/{}/rrset/", encoded(&self.id));
        let permission = "route53:ChangeResourceRecordSets";
        let call = Call {
            method: Method::POST,
            body: change_batch(replacement),
            ..self.api.call(CHANGE_ACTION, permission, &path)
        };
        let call = call.with_header("content-type", "application/xml");
        let read_id = |root: Node<'_, '_>| xml::texts(root, &["ChangeInfo", "Id"]).pop();
        match self.api.send(call, read_id).await? {
            Some(id) => Ok(bare_id(&id)),
            None => Err(CloudError::Failed {
                action: CHANGE_ACTION,
                cause: CallError::NoChangeId,
            }),
        }
    }

    async fn is_applied(&self, change_id: &str) -> Result<bool, CloudError> {
        let path = format!("change/{}", encoded(change_id));
        let call = self.api.call(STATUS_ACTION, "route53:GetChange", &path);
        let is_in_sync =
            |root: Node<'_, '_>| xml::texts(root, &["ChangeInfo", "Status"]) == ["INSYNC"];
        self.api.send(call, is_in_sync).await
    }
}

/// Returns the identifier of the public zone with this name, from a list of hosted zones.
fn public_zone(root: Node<'_, '_>, name: &str) -> Option<String> {
    let is_public = |zone: Node<'_, '_>| {
        let flags = xml::texts(zone, &["Config", "PrivateZone"]);
        !flags.iter().any(|flag| flag.eq_ignore_ascii_case("true"))
    };
    let zones = xml::elements(root, &["HostedZones", "HostedZone"]);
    let zone = zones
        .into_iter()
        .find(|zone| has_name(*zone, name) && is_public(*zone))?;
    Some(bare_id(xml::texts(zone, &["Id"]).first()?))
}

/// Returns the TXT records of `name`, from a list of record sets.
fn txt_set(root: Node<'_, '_>, name: &str) -> TxtSet {
    let sets = xml::elements(root, &["ResourceRecordSets", "ResourceRecordSet"]);
    let found = sets
        .into_iter()
        .find(|set| has_name(*set, name) && xml::texts(*set, &["Type"]) == ["TXT"]);
    let Some(set) = found else {
        return TxtSet::default();
    };
    let ttl_s = xml::texts(set, &["TTL"]).pop();
    TxtSet {
        ttl_s: ttl_s.and_then(|text| text.parse().ok()).unwrap_or_default(),
        values: xml::texts(set, &["ResourceRecords", "ResourceRecord", "Value"]),
    }
}

fn has_name(element: Node<'_, '_>, name: &str) -> bool {
    let names = xml::texts(element, &["Name"]);
    names
        .iter()
        .any(|found| found.trim_end_matches('.').eq_ignore_ascii_case(name))
}

/// Removes the prefix from an identifier such as `/hostedzone/Z123`.
fn bare_id(id: &str) -> String {
    id.rsplit('/').next().unwrap_or(id).to_owned()
}

fn change_batch(Replacement { name, old, new }: Replacement<'_>) -> String {
    let changes = change_element("DELETE", name, old) + &change_element("CREATE", name, new);
    format!(
        "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/{VERSION}/\">\
         <ChangeBatch><Changes>{changes}</Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
    )
}

/// Encodes the deletion or the creation of a set. A set without values needs neither.
fn change_element(action: &str, name: &str, set: &TxtSet) -> String {
    if set.values.is_empty() {
        return String::new();
    }
    let records: String = set
        .values
        .iter()
        .map(|value| xml::escaped(value))
        .map(|value| format!("<ResourceRecord><Value>{value}</Value></ResourceRecord>"))
        .collect();
    format!(
        "<Change><Action>{action}</Action><ResourceRecordSet><Name>{}.</Name><Type>TXT</Type>\
         <TTL>{}</TTL><ResourceRecords>{records}</ResourceRecords></ResourceRecordSet></Change>",
        xml::escaped(name),
        set.ttl_s
    )
}

#[cfg(test)]
mod tests {
    use tribune_routes::settings::ApiSettings;

    use super::*;
    use crate::mock::MockCloud;
    use crate::txt_records::TxtAction;

    #[tokio::test]
    async fn a_value_joins_the_set_in_the_public_zone() {
        let cloud = MockCloud::start().await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let keys = "[default]\r\naws_access_key_id = id\r\naws_secret_access_key = hush-key\r\n";
        std::fs::write(&file, keys).unwrap();
        let settings = Route53Settings {
            credentials_file: Some(file.path().display().to_string()),
            api: ApiSettings {
                endpoint: Some(cloud.url.clone()),
                zone_id: None,
            },
        };
        let zones = "<R><HostedZones>\
            <HostedZone><Id>/hostedzone/PRIVATE</Id><Name>a.test.</Name>\
              <Config><PrivateZone>true</PrivateZone></Config></HostedZone>\
            <HostedZone><Id>/hostedzone/PUBLIC</Id><Name>a.test.</Name></HostedZone>\
            </HostedZones></R>";
        let sets = "<R><ResourceRecordSets><ResourceRecordSet>\
            <Name>c.a.test.</Name><Type>TXT</Type><TTL>300</TTL><ResourceRecords>\
            <ResourceRecord><Value>\"a&amp;b\"</Value></ResourceRecord>\
            </ResourceRecords></ResourceRecordSet></ResourceRecordSets></R>";
        let status = "<R><ChangeInfo><Id>/change/C1</Id><Status>INSYNC</Status></ChangeInfo></R>";
        let change = TxtChange {
            action: TxtAction::Add,
            name: "c.a.test",
            value: "ours",
        };
        let environment = Environment::default();
        let responses = [zones, zones, sets, status, status];
        let (outcome, requests) = tokio::join!(
            change_with(&settings, &environment, change),
            cloud.serve(&responses)
        );
        outcome.unwrap();

        let batch = &requests[3];
        assert!(batch.head.contains("/hostedzone/PUBLIC/rrset/ "));
        assert!(batch.head.contains("/us-east-1/route53/aws4_request"));
        let document = xml::parse(&batch.body).unwrap();
        let texts: Vec<_> = document.descendants().filter(Node::is_text).collect();
        let texts: Vec<_> = texts.iter().filter_map(Node::text).collect();
        assert_eq!(
            texts.join(" "),
            r#"DELETE c.a.test. TXT 300 "a&b" CREATE c.a.test. TXT 300 "a&b" "ours""#
        );
        assert!(requests[4].head.starts_with("GET /2013-04-01/change/C1 "));
    }
}
