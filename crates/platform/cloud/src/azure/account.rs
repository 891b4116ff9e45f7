//! How to log in to Azure, and in which subscription to search.
//!
//! Source: azure-identity 1.27.

use tribune_client::outside::{encoded, query, variable};
use tribune_config::CloudJoin;

use crate::call::Call;
use crate::error::{CloudError, SettingsError};
use crate::settings::{base_url, read_file};

const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// What an application presents to log in.
enum Proof {
    ClientSecret(String),
    /// The token of a workload identity.
    FederatedToken(String),
}

/// The request for an access token to `resource`. Without a secret or a federated token, it asks
/// for the machine's managed identity.
pub(super) fn login(join: &CloudJoin, resource: &str) -> Result<Call, SettingsError> {
    let client_id = join.value("client_id").map(str::to_owned).or_else(|| from_env("CLIENT_ID"));
    let Some(proof) = proof(join)? else {
        let query = query(&[
            ("api-version", "2018-02-01"),
            ("resource", resource),
            ("client_id", &client_id.unwrap_or_default()),
        ]);
        let action = "use the managed identity, and no client secret is set";
        return Ok(metadata(action, &format!("identity/oauth2/token?{query}")));
    };
    let tenant_id = join.value("tenant_id").map(str::to_owned).or_else(|| from_env("TENANT_ID"));
    let (Some(tenant_id), Some(client_id)) = (tenant_id, client_id) else {
        return Err(SettingsError::NoTenantOrClient);
    };

    let scope = format!("{resource}.default");
    let mut fields =
        vec![("grant_type", "client_credentials"), ("client_id", &client_id), ("scope", &scope)];
    let secret = match &proof {
        Proof::ClientSecret(secret) => {
            fields.push(("client_secret", secret));
            secret
        }
        Proof::FederatedToken(token) => {
            fields.push(("client_assertion_type", ASSERTION_TYPE));
            fields.push(("client_assertion", token));
            token
        }
    };
    let authority = variable("AZURE_AUTHORITY_HOST");
    let authority = base_url(authority.as_deref().unwrap_or("login.microsoftonline.com"));
    let url = format!("{authority}/{}/oauth2/v2.0/token", encoded(&tenant_id));
    Ok(Call::login(url, &fields).with_secret(secret))
}

pub(super) async fn subscription(join: &CloudJoin) -> Result<String, CloudError> {
    let given = join.value("subscription_id").map(str::to_owned);
    if let Some(id) = given.or_else(|| from_env("SUBSCRIPTION_ID")) {
        return Ok(id);
    }
    let action = "get the subscription from the instance, as subscription_id is not set";
    let path = "instance/compute/subscriptionId?api-version=2021-02-01&format=text";
    metadata(action, path).text().await
}

fn proof(join: &CloudJoin) -> Result<Option<Proof>, SettingsError> {
    let given = join.value("secret_access_key").map(str::to_owned);
    if let Some(secret) = given.or_else(|| from_env("CLIENT_SECRET")) {
        // Consul's documentation puts this value in single quotes.
        return Ok(Some(Proof::ClientSecret(secret.trim_matches('\'').to_owned())));
    }
    match variable("AZURE_FEDERATED_TOKEN_FILE") {
        Some(path) => Ok(Some(Proof::FederatedToken(read_file(path)?))),
        None => Ok(None),
    }
}

/// A variable with Consul's prefix, or else with that of Azure's libraries.
fn from_env(name: &str) -> Option<String> {
    variable(&format!("ARM_{name}")).or_else(|| variable(&format!("AZURE_{name}")))
}

fn metadata(action: &'static str, path: &str) -> Call {
    let host = variable("AZURE_POD_IDENTITY_AUTHORITY_HOST");
    let host = base_url(host.as_deref().unwrap_or("http://169.254.169.254"));
    Call::metadata(action, format!("{host}/metadata/{path}")).with_header("metadata", "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_secret_is_sent_without_its_single_quotes() {
        let entry = "provider=azure tag_name=a tag_value=b tenant_id=t client_id=c \
                     secret_access_key='a+b'";
        let call = login(&CloudJoin::parse(entry).unwrap(), "https://api.test/").unwrap();
        assert!(call.url.ends_with("/t/oauth2/v2.0/token"), "{}", call.url);
        let form = "grant_type=client_credentials&client_id=c\
                    &scope=https%3A%2F%2Fapi.test%2F.default&client_secret=a%2Bb";
        assert_eq!(call.body, form);
        assert_eq!(call.secrets, ["a+b"]);
    }
}
