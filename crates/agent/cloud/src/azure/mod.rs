//! `provider=azure`: finds the private addresses of the network interfaces that have a given tag,
//! or that belong to a scale set.
//!
//! Azure's list requests accept no filter, field selection or page size, so tags are compared here.
//! Source: Azure REST specification, Microsoft.Network 2024-05-01, "NetworkInterfaceListAll";
//! azure-mgmt-network 33.2 for scale sets.

mod account;
mod certificate;
mod clouds;

use std::collections::HashMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tribune_client::outside::encoded;
use tribune_config::CloudJoin;

use self::account::Account;
use self::clouds::Endpoints;
use crate::call::{Call, PAGES_MAX};
use crate::environment::Environment;
use crate::{Addresses, CallError, CloudError, SearchLog, SettingsError, oauth};

pub(crate) async fn discover(
    join: &CloudJoin,
    environment: &Environment,
    log: &mut SearchLog,
) -> Result<Addresses, CloudError> {
    let Endpoints {
        management,
        authority,
    } = Endpoints::find(join, environment, log);
    let endpoint = without_default_port(&format!("{management}/"));
    let account = Account {
        join,
        environment,
        authority: &authority,
        resource: &endpoint,
    };
    let token = oauth::access_token(&account.login(log)).await?;
    let subscription = account.subscription().await?;
    log.set_location(format!("the subscription {}", subscription.trim()));
    let api = Api {
        endpoint,
        subscription,
        token,
    };
    api.list(&Search::of(join)).await
}

/// Which network interfaces of the subscription to find.
enum Search<'a> {
    Tag {
        name: &'a str,
        value: &'a str,
    },
    ScaleSet {
        resource_group: &'a str,
        name: &'a str,
    },
}

impl Search<'_> {
    fn of(join: &CloudJoin) -> Search<'_> {
        match (join.value("resource_group"), join.value("vm_scale_set")) {
            (Some(resource_group), Some(name)) => Search::ScaleSet {
                resource_group,
                name,
            },
            _ => Search::Tag {
                name: join.value("tag_name").unwrap_or_default(),
                value: join.value("tag_value").unwrap_or_default(),
            },
        }
    }

    /// Returns the path and query of the first page, relative to the subscription's URL.
    fn path(&self) -> String {
        match self {
            Search::Tag { .. } => {
                "providers/Microsoft.Network/networkInterfaces?api-version=2024-05-01".to_owned()
            }
            Search::ScaleSet {
                resource_group,
                name,
            } => format!(
                "resourceGroups/{}/providers/Microsoft.Compute/virtualMachineScaleSets/{}\
                 /networkInterfaces?api-version=2018-10-01",
                encoded(resource_group),
                encoded(name)
            ),
        }
    }

    /// Returns the Azure permission that the search needs, for error messages.
    fn permission(&self) -> &'static str {
        match self {
            Search::Tag { .. } => "Microsoft.Network/networkInterfaces/read",
            Search::ScaleSet { .. } => {
                "Microsoft.Compute/virtualMachineScaleSets/networkInterfaces/read"
            }
        }
    }

    /// Azure ignores the case of a tag's name, but not of its value.
    fn matches(&self, interface: &NetworkInterface) -> bool {
        match self {
            Search::Tag { name, value } => interface.tags.iter().any(|(key, tag_value)| {
                key.eq_ignore_ascii_case(name)
                    && matches!(tag_value, TagValue::Text(text) if text == value)
            }),
            Search::ScaleSet { .. } => true,
        }
    }
}

struct Api {
    /// The URL of Azure's management API, which always ends with a slash.
    endpoint: String,
    subscription: String,
    token: String,
}

impl Api {
    /// Reads all pages of network interfaces, and returns the addresses of those that match.
    async fn list(&self, search: &Search<'_>) -> Result<Addresses, CloudError> {
        let permission = search.permission();
        let subscription = encoded(self.subscription.trim());
        let mut url = format!(
            "{}subscriptions/{subscription}/{}",
            self.endpoint,
            search.path()
        );
        let mut found = Addresses::new();
        for _ in 0..PAGES_MAX {
            let call = Call::list(permission, url, &self.token);
            let page: Page = call.json().await?;
            let matching = page
                .value
                .iter()
                .filter(|interface| search.matches(interface));
            found.extend(matching.filter_map(NetworkInterface::primary_address));
            if page.next_link.is_empty() {
                if found.is_empty() {
                    return Err(CloudError::NoInterface { permission });
                }
                return Ok(found);
            }
            url = without_default_port(&page.next_link);
            // The next request carries the token, so it must not go to another server.
            if !url.starts_with(&self.endpoint) {
                return Err(call.failed(CallError::ForeignNextPage));
            }
        }
        Err(SettingsError::TooManyPages.into())
    }
}

/// Removes the port 443 from a URL. Azure's links to further pages may or may not include it, and
/// they must be comparable with the endpoint.
fn without_default_port(url: &str) -> String {
    url.replacen(":443/", "/", 1)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Page {
    value: Vec<NetworkInterface>,
    next_link: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NetworkInterface {
    tags: HashMap<String, TagValue>,
    properties: InterfaceProperties,
}

/// The value of an Azure tag, of any JSON type. Azure's response also lists network interfaces that
/// have nothing to do with this cluster, and an unexpected value in their tags must not make
/// decoding fail.
#[derive(Deserialize)]
#[serde(untagged)]
enum TagValue {
    Text(String),
    Other(IgnoredAny),
}

impl NetworkInterface {
    /// Returns only the interface's primary address, since its other addresses may belong to
    /// hundreds of pods. If none is marked as primary, the first one is used.
    fn primary_address(&self) -> Option<String> {
        let configurations = &self.properties.ip_configurations;
        let primary = configurations
            .iter()
            .find(|configuration| configuration.properties.primary);
        let configuration = primary.or(configurations.first())?;
        Some(configuration.properties.private_ip_address.clone())
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct InterfaceProperties {
    ip_configurations: Vec<IpConfiguration>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct IpConfiguration {
    properties: IpProperties,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct IpProperties {
    primary: bool,
    #[serde(rename = "privateIPAddress")]
    private_ip_address: String,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::mock::MockCloud;

    const SERVERS: Search<'static> = Search::Tag {
        name: "role",
        value: "server",
    };

    fn api(cloud: &MockCloud) -> Api {
        Api {
            endpoint: format!("{}/", cloud.url),
            subscription: "s\n".into(),
            token: "t".into(),
        }
    }

    fn interface(tags: Value, address: &str) -> Value {
        let configurations = json!([
            { "properties": { "primary": false, "privateIPAddress": "10.9.9.9" } },
            { "properties": { "primary": true, "privateIPAddress": address } },
        ]);
        json!({ "tags": tags, "properties": { "ipConfigurations": configurations } })
    }

    #[tokio::test]
    async fn the_primary_addresses_of_tagged_interfaces_are_found_on_all_pages() {
        let cloud = MockCloud::start().await;
        let first = json!({ "nextLink": format!("{}/next", cloud.url), "value": [
            interface(json!({ "Role": "server", "empty": null }), "10.0.0.1"),
            interface(json!({ "role": "Server" }), "10.0.0.8"),
            interface(Value::Null, "10.0.0.9"),
        ]});
        let only = json!([{ "properties": { "privateIPAddress": "10.0.0.2" } }]);
        let second = json!({ "nextLink": null, "value": [
            { "tags": { "role": "server", "n": 4 }, "properties": { "ipConfigurations": only } },
        ]});
        let api = api(&cloud);
        let pages = [&*first.to_string(), &*second.to_string()];
        let (found, requests) = tokio::join!(api.list(&SERVERS), cloud.serve(&pages));
        assert_eq!(Vec::from_iter(found.unwrap()), ["10.0.0.1", "10.0.0.2"]);
        assert!(
            requests[0]
                .head
                .starts_with("GET /subscriptions/s/providers/Microsoft.Network/")
        );
        assert!(requests[1].head.starts_with("GET /next "));
    }

    #[tokio::test]
    async fn a_scale_set_needs_no_tags() {
        let cloud = MockCloud::start().await;
        let join = CloudJoin::parse("provider=azure resource_group=a/b vm_scale_set=c").unwrap();
        let page = json!({ "value": [interface(Value::Null, "10.0.0.1")] }).to_string();
        let api = api(&cloud);
        let search = Search::of(&join);
        let (found, request) = tokio::join!(api.list(&search), cloud.respond(200, &page));
        assert_eq!(Vec::from_iter(found.unwrap()), ["10.0.0.1"]);
        assert!(
            request
                .head
                .starts_with("GET /subscriptions/s/resourceGroups/a%2Fb/providers/")
        );
    }

    #[tokio::test]
    async fn an_empty_list_and_a_link_to_another_server_are_errors() {
        let cloud = MockCloud::start().await;
        let other = MockCloud::start().await;
        let api = api(&cloud);
        for (page, expected) in [
            (
                json!({ "value": [] }),
                "the permission Microsoft.Network/networkInterfaces/read",
            ),
            (
                json!({ "nextLink": format!("{}/next", other.url) }),
                "must not get the token",
            ),
        ] {
            let page = page.to_string();
            let (result, _) = tokio::join!(api.list(&SERVERS), cloud.respond(200, &page));
            let message = result.unwrap_err().to_string();
            assert!(message.ends_with(expected), "{message}");
        }
    }
}
