//! `provider=azure`: the private addresses of tagged network interfaces, or of a scale set.
//!
//! Source: Azure REST specification, Microsoft.Network 2024-05-01, "NetworkInterfaceListAll";
//! azure-mgmt-network 33.2 for scale sets; azure-identity 1.27 for the logins.

use serde_json::Value;
use tribune_client::outside::{encoded, query, variable};
use tribune_config::CloudJoin;
use tribune_mesh::Fields;

use crate::http::{Call, PAGES_MAX, base_url, read_file, too_many_pages};
use crate::{Addresses, CloudError};

pub(crate) async fn discover(join: &CloudJoin) -> Result<Addresses, CloudError> {
    let endpoint = base_url(join.value("endpoint").unwrap_or("management.azure.com")) + "/";
    // Links to further pages may or may not name the default port.
    let endpoint = endpoint.replacen(":443/", "/", 1);
    let token = log_in(join, &endpoint).await?;
    let subscription = match setting(join, "subscription_id", "SUBSCRIPTION_ID") {
        Some(id) => id,
        None => {
            let path = "instance/compute/subscriptionId?api-version=2021-02-01&format=text";
            metadata("get the subscription from the instance, as subscription_id is not set", path)
                .text()
                .await?
        }
    };
    let scale_set = join.value("resource_group").zip(join.value("vm_scale_set"));
    let (path, permission) = match scale_set.map(|(group, name)| (encoded(group), encoded(name))) {
        Some((group, name)) => (
            format!(
                "resourceGroups/{group}/providers/Microsoft.Compute/virtualMachineScaleSets/{name}\
                 /networkInterfaces?api-version=2018-10-01"
            ),
            "Microsoft.Compute/virtualMachineScaleSets/networkInterfaces/read",
        ),
        None => (
            "providers/Microsoft.Network/networkInterfaces?api-version=2024-05-01".to_owned(),
            "Microsoft.Network/networkInterfaces/read",
        ),
    };
    let (mut url, mut found) = (
        format!("{endpoint}subscriptions/{}/{path}", encoded(subscription.trim())),
        Addresses::new(),
    );
    for _ in 0..PAGES_MAX {
        let call = Call::list(permission, url, &token);
        let page = call.json().await?;
        for interface in
            page.list("value").iter().filter(|it| scale_set.is_some() || has_tag(join, it))
        {
            found.extend(primary_address(interface));
        }
        url = page.text("nextLink").replacen(":443/", "/", 1);
        if url.is_empty() && found.is_empty() {
            return Err(CloudError::NoInterface { permission });
        } else if url.is_empty() {
            return Ok(found);
        } else if !url.starts_with(&endpoint) {
            return Err(
                call.failed("the next page is on another host, which must not get the token")
            );
        }
    }
    Err(too_many_pages())
}

/// The other addresses of an interface may belong to hundreds of pods.
fn primary_address(interface: &Value) -> Option<String> {
    let all = interface.list("properties.ipConfigurations");
    let primary = all.iter().find(|it| it.has("properties.primary")).or(all.first())?;
    Some(primary.text("properties.privateIPAddress").to_owned())
}

/// Azure ignores the case of a tag's name, but not of its value.
fn has_tag(join: &CloudJoin, interface: &Value) -> bool {
    let name = join.value("tag_name").unwrap_or("");
    interface
        .pairs("tags")
        .iter()
        .any(|(key, it)| key.eq_ignore_ascii_case(name) && it.as_str() == join.value("tag_value"))
}

async fn log_in(join: &CloudJoin, resource: &str) -> Result<String, CloudError> {
    let client = setting(join, "client_id", "CLIENT_ID");
    let (field, secret, kind) = match (
        setting(join, "secret_access_key", "CLIENT_SECRET"),
        variable("AZURE_FEDERATED_TOKEN_FILE"),
    ) {
        // Consul's documentation puts this value in single quotes.
        (Some(secret), _) => ("client_secret", secret.trim_matches('\'').to_owned(), ""),
        (None, Some(path)) => (
            "client_assertion",
            read_file(&path)?,
            "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        ),
        (None, None) => {
            let query = query(&[
                ("api-version", "2018-02-01"),
                ("resource", resource),
                ("client_id", &client.unwrap_or_default()),
            ]);
            let action = "use the managed identity, and no client secret is set";
            return metadata(action, &format!("identity/oauth2/token?{query}"))
                .access_token()
                .await;
        }
    };
    let (tenant, client) = setting(join, "tenant_id", "TENANT_ID")
        .zip(client)
        .ok_or_else(|| CloudError::settings("a login needs tenant_id and client_id"))?;
    let authority = base_url(
        variable("AZURE_AUTHORITY_HOST").as_deref().unwrap_or("login.microsoftonline.com"),
    );
    let fields = [
        ("grant_type", "client_credentials"),
        ("client_id", &client),
        ("scope", &format!("{resource}.default")),
        ("client_assertion_type", kind),
        (field, &secret),
    ];
    Call::login(format!("{authority}/{}/oauth2/v2.0/token", encoded(&tenant)), &fields, &secret)
        .access_token()
        .await
}

/// A key of the entry, or its variable as Consul or Azure's libraries name it.
fn setting(join: &CloudJoin, key: &str, name: &str) -> Option<String> {
    join.value(key)
        .map(str::to_owned)
        .or(variable(&format!("ARM_{name}")))
        .or(variable(&format!("AZURE_{name}")))
}

fn metadata(action: &'static str, path: &str) -> Call {
    let host = base_url(
        variable("AZURE_POD_IDENTITY_AUTHORITY_HOST")
            .as_deref()
            .unwrap_or("http://169.254.169.254"),
    );
    Call::metadata(action, format!("{host}/metadata/{path}"), ("metadata", "true"))
}
