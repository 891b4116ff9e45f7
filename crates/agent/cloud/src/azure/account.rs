//! How to log in to Azure, and in which subscription to search.
//!
//! The logins are tried in this order: a client secret, a workload identity (a token in a file), a
//! certificate, and the managed identity that Azure gives to the machine. A login that is
//! incomplete or unsupported is skipped with a warning.
//!
//! Source: azure-identity 1.27.

use std::path::Path;

use jiff::Timestamp;
use tribune_client::outside::{encoded, query};
use tribune_config::CloudJoin;

use super::certificate::CertificateLogin;
use crate::call::Call;
use crate::environment::Environment;
use crate::error::{CloudError, SettingsError};
use crate::log::{SearchLog, Unsupported};
use crate::settings::{base_url, read_file};

const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
/// The environment variables that are ignored with a warning, grouped by the advice to give.
const UNSUPPORTED: [Unsupported; 4] = [
    Unsupported {
        variables: &[
            "AZURE_USERNAME",
            "AZURE_AUTH_LOCATION",
            "AZURE_CERTIFICATE_PATH",
            "AZURE_TOKEN_CREDENTIALS",
            "ARM_CLIENT_CERTIFICATE",
            "ARM_CLIENT_ID_FILE_PATH",
            "ARM_CLIENT_SECRET_FILE_PATH",
            "ARM_OIDC_REQUEST_TOKEN",
            "ARM_OIDC_REQUEST_URL",
            "ARM_OIDC_TOKEN",
            "ARM_OIDC_TOKEN_FILE_PATH",
            "ARM_USE_CLI",
            "ARM_USE_OIDC",
        ],
        advice: "it tries a client secret, a workload identity, a certificate, then the managed \
                 identity",
    },
    Unsupported {
        variables: &[
            "AZURE_CLIENT_CERTIFICATE_PASSWORD",
            "ARM_CLIENT_CERTIFICATE_PASSWORD",
        ],
        advice: "use a PEM file with an unencrypted key",
    },
    Unsupported {
        variables: &[
            "IMDS_ENDPOINT",
            "IDENTITY_SERVER_THUMBPRINT",
            "ARM_MSI_ENDPOINT",
        ],
        advice: "only the managed identities of VMs, App Service and Container Apps are supported",
    },
    Unsupported {
        variables: &[
            "AZURE_REGIONAL_AUTHORITY_NAME",
            "ARM_METADATA_HOSTNAME",
            "AZURE_ENVIRONMENT_FILEPATH",
            "AZURE_AD_RESOURCE",
        ],
        advice: "set endpoint and AZURE_AUTHORITY_HOST",
    },
];
/// `ARM_USE_MSI` asks for a login with the managed identity. It is ignored with a warning if other
/// credentials are usable.
const USE_MSI: Unsupported = Unsupported {
    variables: &["ARM_USE_MSI"],
    advice: "to use the managed identity, remove the client secret, token file or certificate",
};

/// The settings with which the agent logs in to Azure, in order to search for other agents to join.
pub(super) struct Account<'a> {
    /// The `retry_join` entry, whose values override those of the environment.
    pub join: &'a CloudJoin,
    pub environment: &'a Environment,
    /// The URL of the login service.
    pub authority: &'a str,
    /// The URL of the management API that the token is for. It always ends with a slash.
    pub resource: &'a str,
}

impl Account<'_> {
    /// Builds the request for an access token. The credentials of an application are preferred;
    /// without any, the machine's managed identity is used.
    pub fn login(&self, log: &mut SearchLog) -> Call {
        log.ignore_variables(self.environment, &UNSUPPORTED);
        let Some(call) = self.application_login(log) else {
            return self.managed_identity_login(log);
        };
        log.ignore_variables(self.environment, &[USE_MSI]);
        call
    }

    /// Builds the token request from an application's first usable credential, if there is one.
    fn application_login(&self, log: &mut SearchLog) -> Option<Call> {
        let secret = self
            .join
            .value("secret_access_key")
            .or(self.arm_or_azure_variable("CLIENT_SECRET"));
        if let Some(secret) = secret {
            // Consul's documentation shows the secret in single quotes, which are not a part of it.
            let secret = secret.trim_matches('\'');
            match self.application() {
                Ok(application) => return Some(application.login("client_secret", secret)),
                Err(cause) => log.ignore("the client secret", cause),
            }
        }
        if let Some(path) = self.environment.path("AZURE_FEDERATED_TOKEN_FILE") {
            match self.workload_identity_login(&path) {
                Ok(call) => return Some(call),
                Err(cause) => log.ignore("AZURE_FEDERATED_TOKEN_FILE", cause),
            }
        }
        for name in [
            "ARM_CLIENT_CERTIFICATE_PATH",
            "AZURE_CLIENT_CERTIFICATE_PATH",
        ] {
            match self.certificate_login(name) {
                Ok(Some(call)) => return Some(call),
                Ok(None) => {}
                Err(cause) => log.ignore(name, cause),
            }
        }
        None
    }

    /// Returns the id of the configured subscription, or else of this machine's.
    pub async fn subscription(&self) -> Result<String, CloudError> {
        if let Some(id) = self
            .join
            .value("subscription_id")
            .or(self.arm_or_azure_variable("SUBSCRIPTION_ID"))
        {
            return Ok(id.to_owned());
        }
        let action = "get the subscription from the instance, as subscription_id is not set";
        let path = "instance/compute/subscriptionId?api-version=2021-02-01&format=text";
        self.metadata_request(action, path).text().await
    }

    fn workload_identity_login(&self, token_file: &Path) -> Result<Call, SettingsError> {
        let application = self.application()?;
        let token = read_file(token_file)?;
        Ok(application.login("client_assertion", &token))
    }

    /// Builds the token request from the certificate file that `variable` names, if it is set.
    fn certificate_login(&self, variable: &str) -> Result<Option<Call>, SettingsError> {
        let Some(path) = self.environment.path(variable) else {
            return Ok(None);
        };
        let application = self.application()?;
        let sends_chain = self
            .environment
            .value("AZURE_CLIENT_SEND_CERTIFICATE_CHAIN")
            .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
        let login = CertificateLogin {
            path,
            sends_chain,
            client_id: &application.client_id,
            token_url: &application.token_url,
        };
        let assertion = login.assertion(Timestamp::now())?;
        Ok(Some(application.login("client_assertion", &assertion)))
    }

    fn managed_identity_login(&self, log: &mut SearchLog) -> Call {
        let action = "use the managed identity, and no client secret is set";
        let environment = self.environment;
        // App Service and Container Apps set `IDENTITY_ENDPOINT` and `IDENTITY_HEADER`. Service
        // Fabric sets both too, plus a thumbprint, but uses a protocol that is not supported.
        if let Some(url) = environment.value("IDENTITY_ENDPOINT")
            && let Some(secret) = environment.value("IDENTITY_HEADER")
            && environment.value("IDENTITY_SERVER_THUMBPRINT").is_none()
        {
            let query = self.managed_identity_query("2019-08-01");
            let call = Call::metadata(action, format!("{url}?{query}"));
            return call
                .with_header("x-identity-header", secret)
                .with_secret(secret);
        }
        for name in ["IDENTITY_ENDPOINT", "MSI_ENDPOINT"] {
            if environment.value(name).is_some() {
                log.ignore(name, "it asks the metadata service of the VM instead");
            }
        }
        let query = self.managed_identity_query("2018-02-01");
        self.metadata_request(action, &format!("identity/oauth2/token?{query}"))
    }

    fn managed_identity_query(&self, api_version: &str) -> String {
        // An empty `client_id` is left out of the query, which selects the default identity.
        let client_id = self.client_id().unwrap_or_default();
        query(&[
            ("api-version", api_version),
            ("resource", self.resource),
            ("client_id", client_id),
        ])
    }

    /// Returns the application that `tenant_id` and `client_id` name. Fails if either is missing.
    fn application(&self) -> Result<Application, SettingsError> {
        let tenant_id = self
            .join
            .value("tenant_id")
            .or(self.arm_or_azure_variable("TENANT_ID"));
        let (Some(tenant_id), Some(client_id)) = (tenant_id, self.client_id()) else {
            return Err(SettingsError::Incomplete("tenant_id and client_id"));
        };
        Ok(Application {
            client_id: client_id.to_owned(),
            token_url: format!(
                "{}/{}/oauth2/v2.0/token",
                self.authority,
                encoded(tenant_id)
            ),
            scope: format!("{}.default", self.resource),
        })
    }

    fn client_id(&self) -> Option<&str> {
        self.join
            .value("client_id")
            .or(self.arm_or_azure_variable("CLIENT_ID"))
    }

    /// Returns the variable `ARM_{name}`, which Consul reads, or else `AZURE_{name}`, which Azure's
    /// libraries read.
    fn arm_or_azure_variable(&self, name: &str) -> Option<&str> {
        self.environment
            .first(&[&format!("ARM_{name}"), &format!("AZURE_{name}")])
    }

    /// Builds a request to the machine's metadata service. `action` describes it in errors.
    fn metadata_request(&self, action: &'static str, path: &str) -> Call {
        let host = self.environment.value("AZURE_POD_IDENTITY_AUTHORITY_HOST");
        let host = base_url(host.unwrap_or("http://169.254.169.254"));
        Call::metadata(action, format!("{host}/metadata/{path}")).with_header("metadata", "true")
    }
}

/// An application that is registered in a tenant.
struct Application {
    client_id: String,
    token_url: String,
    scope: String,
}

impl Application {
    /// Builds the application's token request. `field` is the form field that carries `proof`:
    /// either `client_secret` or `client_assertion`.
    fn login(&self, field: &str, proof: &str) -> Call {
        // `Call::login` leaves out a field whose value is empty.
        let assertion_type = if field == "client_assertion" {
            ASSERTION_TYPE
        } else {
            ""
        };
        let fields = [
            ("grant_type", "client_credentials"),
            ("client_id", &self.client_id),
            ("scope", &self.scope),
            ("client_assertion_type", assertion_type),
            (field, proof),
        ];
        Call::login(self.token_url.clone(), &fields).with_secret(proof)
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::mock_machine::Machine;

    const ENTRY: &str = r#"provider=azure subscription_id=s tag_name=server tag_value="""#;
    const APPLICATION: &str = "AZURE_TENANT_ID=t AZURE_CLIENT_ID=c";
    const TOKEN: &str = r#"{"access_token": "t"}"#;
    const FOUND: &str = r#"{"value": [{"tags": {"server": ""}, "properties":
        {"ipConfigurations": [{"properties": {"privateIPAddress": "10.0.0.1"}}]}}]}"#;

    #[test]
    fn a_client_secret_is_sent_without_its_single_quotes() {
        let entry = format!("{ENTRY} tenant_id=t client_id=c secret_access_key='a+b'");
        let join = CloudJoin::parse(&entry).unwrap();
        let account = Account {
            join: &join,
            environment: &Environment::default(),
            authority: "https://login.test",
            resource: "https://api.test/",
        };
        let call = account.login(&mut SearchLog::new(&join));
        assert_eq!(call.url, "https://login.test/t/oauth2/v2.0/token");
        let form = "grant_type=client_credentials&client_id=c\
                    &scope=https%3A%2F%2Fapi.test%2F.default&client_secret=a%2Bb";
        assert_eq!(call.body, form);
        assert_eq!(call.secrets, ["a+b"]);
    }

    #[tokio::test]
    async fn the_managed_identity_follows_an_unusable_login() {
        for (variables, warning) in [
            (
                "ARM_CLIENT_SECRET=hush ARM_TENANT_ID= AZURE_TENANT_ID=",
                "it needs tenant_id and",
            ),
            (
                "AZURE_FEDERATED_TOKEN_FILE=~/absent",
                "AZURE_FEDERATED_TOKEN_FILE: cannot read",
            ),
            (
                "AZURE_CLIENT_CERTIFICATE_PATH=~/other",
                "is not a PEM file with a certificate",
            ),
            (
                "AZURE_USERNAME=a AZURE_PASSWORD=hush",
                "ignores AZURE_USERNAME",
            ),
            ("ARM_USE_MSI=true", ""),
            (
                "ARM_OIDC_REQUEST_TOKEN=hush",
                "ignores ARM_OIDC_REQUEST_TOKEN",
            ),
            (
                "AZURE_ENVIRONMENT_FILEPATH=a",
                "ignores AZURE_ENVIRONMENT_FILEPATH",
            ),
            ("MSI_ENDPOINT=a", "ignores MSI_ENDPOINT"),
        ] {
            let mut machine = Machine::start(ENTRY).await;
            machine.write("other", "hush");
            machine.export(&format!("{APPLICATION} {variables}"));
            let attempt = machine.search(&[TOKEN, FOUND]).await;
            attempt.assert_found(warning);
            attempt.assert_sent(0, "GET /metadata/identity/oauth2/token?");
        }
    }

    #[tokio::test]
    async fn a_container_app_has_its_own_endpoint() {
        let mut machine = Machine::start(ENTRY).await;
        machine.export(&format!(
            "IDENTITY_ENDPOINT={}/msi IDENTITY_HEADER=h",
            machine.cloud.url
        ));
        let attempt = machine.search(&[TOKEN, FOUND]).await;
        attempt.assert_found("");
        attempt.assert_sent(0, "GET /msi?api-version=2019-08-01&resource=");
        attempt.assert_sent(0, "x-identity-header: h\r");
        let error = machine.search(&[TOKEN, "{}"]).await.result;
        assert!(
            error.starts_with("in the subscription s: no network interface"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_certificate_from_windows_signs_an_assertion() {
        let mut machine = Machine::start(ENTRY).await;
        let certificate = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n";
        let file = format!(
            "\u{feff}{certificate}{}",
            include_str!("../testdata/rsa.pem")
        );
        machine.write("own.pem", &file.replace('\n', "\r\n"));
        machine.export(APPLICATION);
        machine.export("AZURE_CLIENT_CERTIFICATE_PATH=~/own.pem");
        machine.export("AZURE_CLIENT_SEND_CERTIFICATE_CHAIN=True");
        let attempt = machine.search(&[TOKEN, FOUND]).await;
        attempt.assert_found("");

        let (_, assertion) = attempt.requests[0]
            .body
            .split_once("&client_assertion=")
            .unwrap();
        let part = |index| -> Value {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(assertion.split('.').nth(index).unwrap());
            serde_json::from_slice(&bytes.unwrap()).unwrap()
        };
        let x5t = "qZk-NkcGgWq6PiVxeFDCbJzQ2J0";
        assert_eq!(
            part(0),
            json!({ "alg": "RS256", "typ": "JWT", "x5t": x5t, "x5c": ["YWJj"] })
        );
        assert_eq!(
            part(1)["aud"],
            format!("{}/t/oauth2/v2.0/token", machine.cloud.url)
        );
        assert_eq!([&part(1)["iss"], &part(1)["sub"]], ["c", "c"]);
    }

    #[tokio::test]
    async fn a_client_secret_comes_before_arm_use_msi_with_a_warning() {
        let mut machine = Machine::start(ENTRY).await;
        machine.export(&format!(
            "{APPLICATION} ARM_USE_MSI=true ARM_CLIENT_SECRET=hush"
        ));
        let attempt = machine.search(&[TOKEN, FOUND]).await;
        attempt.assert_found("ignores ARM_USE_MSI");
        attempt.assert_sent(0, "client_secret=hush");
    }
}
