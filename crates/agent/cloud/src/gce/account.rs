//! How to log in to Google Cloud, and in which project to search.
//!
//! The credentials come from a file, or from the metadata server of the instance that runs this
//! agent. A *universe* is a separate installation of Google Cloud, with a domain of its own.
//!
//! Source: Google's AIP-4110, "Application Default Credentials"; google-auth 2.63 for the variables
//! and the metadata server.

use std::path::{Path, PathBuf};

use tribune_config::CloudJoin;

use super::key_file::KeyFile;
use super::universe;
use crate::call::Call;
use crate::environment::Environment;
use crate::log::{SearchLog, Unsupported};
use crate::{CloudError, oauth};

/// The environment variables that can name the project, in order of precedence.
const PROJECT_VARIABLES: [&str; 4] = [
    "GOOGLE_CLOUD_PROJECT",
    "GCLOUD_PROJECT",
    "GOOGLE_PROJECT",
    "CLOUDSDK_CORE_PROJECT",
];
/// The explanation in the warning about an ignored "quota project", a separate project to which
/// Google's tools can charge API quota.
const QUOTA_ADVICE: &str = "requests count against the project that is searched";
/// How an error names the credentials that come from the metadata server.
pub(super) const INSTANCE_ORIGIN: &str = "the instance's service account";
/// The environment variables of Google's tools that Tribune ignores, with the advice for each
/// warning.
pub(super) const UNSUPPORTED: [Unsupported; 7] = [
    Unsupported {
        variables: &[
            "GOOGLE_CREDENTIALS",
            "GOOGLE_OAUTH_ACCESS_TOKEN",
            "GOOGLE_IMPERSONATE_SERVICE_ACCOUNT",
            "GOOGLE_CLOUD_KEYFILE_JSON",
            "GCLOUD_KEYFILE_JSON",
            "CLOUDSDK_CORE_ACCOUNT",
            "CLOUDSDK_AUTH_ACCESS_TOKEN",
            "CLOUDSDK_AUTH_ACCESS_TOKEN_FILE",
            "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE",
            "CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT",
        ],
        advice: "name a file in GOOGLE_APPLICATION_CREDENTIALS",
    },
    Unsupported {
        variables: &[
            "GOOGLE_CLOUD_UNIVERSE_DOMAIN",
            "CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE",
        ],
        advice: "set endpoint in the entry",
    },
    Unsupported {
        variables: &[
            "GOOGLE_API_USE_CLIENT_CERTIFICATE",
            "GOOGLE_API_USE_MTLS_ENDPOINT",
            "GOOGLE_API_CERTIFICATE_CONFIG",
        ],
        advice: "it presents no client certificate",
    },
    Unsupported {
        variables: &["GOOGLE_CLOUD_QUOTA_PROJECT"],
        advice: QUOTA_ADVICE,
    },
    Unsupported {
        variables: &["CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE"],
        advice: "add the CA to the system's roots",
    },
    Unsupported {
        variables: &["CLOUDSDK_PROXY_ADDRESS"],
        advice: "set HTTPS_PROXY",
    },
    Unsupported {
        variables: &["GCE_METADATA_IP", "NO_GCE_CHECK"],
        advice: "it asks the metadata server at GCE_METADATA_HOST, or else at the usual address",
    },
];

/// The result of a login.
pub(super) struct Account {
    pub token: String,
    /// The project that the key file names, if the credentials come from a file that names one.
    project_id: Option<String>,
}

impl Account {
    /// Logs in with a credentials file. `endpoint` is the API that will receive the access token.
    /// Fails if that API is in the public Google Cloud, but the credentials belong to another
    /// universe.
    pub async fn of_file(
        path: &Path,
        endpoint: &str,
        scope: &'static str,
        log: &mut SearchLog,
    ) -> Result<Account, CloudError> {
        let file = KeyFile::read(path.to_owned())?;
        if file.quota_project_id.is_some() {
            log.ignore("quota_project_id in the credentials", QUOTA_ADVICE);
        }
        file.check_universe(endpoint)?;
        Ok(Account {
            token: file.access_token(scope).await?,
            project_id: file.project_id,
        })
    }

    /// Logs in with the service account of this instance. `endpoint` is the API that will receive
    /// the access token.
    pub async fn of_instance(
        environment: &Environment,
        endpoint: &str,
    ) -> Result<Account, CloudError> {
        let action = "use the instance's service account, and there is no credentials_file";
        let call = metadata_request(
            environment,
            action,
            "instance/service-accounts/default/token",
        );
        let token = oauth::access_token(&call).await?;
        if universe::is_public(endpoint) {
            // A metadata server in the public Google Cloud may not know the path `universe/`, so an
            // error or a response that is not a domain name is ignored.
            let answer = metadata_request(environment, action, "universe/universe-domain")
                .text()
                .await;
            if let Ok(domain) = answer
                && universe::is_domain(domain.trim())
            {
                universe::check(domain.trim(), endpoint)
                    .map_err(|cause| CloudError::from(cause).with_credentials(INSTANCE_ORIGIN))?;
            }
        }
        Ok(Account {
            token,
            project_id: None,
        })
    }

    /// Returns the project that the credentials belong to: the project in the key file, or else
    /// this instance's project.
    pub async fn own_project(&self, environment: &Environment) -> Result<String, CloudError> {
        if let Some(project) = &self.project_id {
            return Ok(project.clone());
        }
        let action = "get the project from the instance, as project is not set";
        let call = metadata_request(environment, action, "project/project-id");
        Ok(call.text().await?.trim().to_owned())
    }

    /// Returns the project to search. It comes from `project_name` in the `retry_join` entry, this
    /// instance's metadata, the key file or the environment, in that order.
    pub async fn project(
        &self,
        join: &CloudJoin,
        environment: &Environment,
        log: &mut SearchLog,
    ) -> Result<String, CloudError> {
        if let Some(name) = join.value("project_name") {
            return Ok(name.to_owned());
        }
        let action = "get the project from the instance, as project_name is not set";
        let call = metadata_request(environment, action, "project/project-id");
        let project = match call.text().await {
            Ok(project) => project.trim().to_owned(),
            Err(error) => {
                let fallback = self
                    .project_id
                    .as_deref()
                    .or_else(|| environment.first(&PROJECT_VARIABLES));
                fallback.ok_or(error)?.to_owned()
            }
        };
        warn_about_other_projects(&project, environment, log);
        Ok(project)
    }
}

/// Warns about each environment variable that names a project other than the searched `project`.
fn warn_about_other_projects(project: &str, environment: &Environment, log: &mut SearchLog) {
    for name in PROJECT_VARIABLES {
        if environment
            .value(name)
            .is_some_and(|other| other != project)
        {
            log.ignore(
                name,
                format!("it searches {project}, unless project_name is set"),
            );
        }
    }
}

/// Returns the credentials file that the operator has chosen, either with `credentials_file` or
/// with `GOOGLE_APPLICATION_CREDENTIALS`.
pub(super) fn chosen_file(join: &CloudJoin, environment: &Environment) -> Option<PathBuf> {
    let configured = join
        .value("credentials_file")
        .map(|path| environment.expand(path));
    configured.or_else(|| environment.path("GOOGLE_APPLICATION_CREDENTIALS"))
}

/// The files that `gcloud auth application-default login` has written.
pub(super) fn gcloud_files(environment: &Environment) -> Vec<PathBuf> {
    let directories = [
        environment.path("CLOUDSDK_CONFIG"),
        environment.in_home(".config/gcloud"),
    ];
    let mut paths: Vec<_> = directories
        .into_iter()
        .flatten()
        .map(|directory| directory.join("application_default_credentials.json"))
        .filter(|path| path.exists())
        .collect();
    paths.dedup();
    paths
}

/// Builds a request for `path` to the instance's metadata server. `action` describes the purpose of
/// the request for error messages.
fn metadata_request(environment: &Environment, action: &'static str, path: &str) -> Call {
    let host = environment.first(&["GCE_METADATA_HOST", "GCE_METADATA_ROOT"]);
    let host = host
        .unwrap_or("169.254.169.254")
        .trim_start_matches("http://")
        .trim_end_matches('/');
    Call::metadata(action, format!("http://{host}/computeMetadata/v1/{path}"))
        .with_header("metadata-flavor", "Google")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Account;
    use crate::mock_machine::Machine;

    const ANYWHERE: &str = "provider=gce tag_value=server";
    const IN_SHOP: &str = "provider=gce tag_value=server project_name=shop";
    const GCLOUD_FILE: &str = "application_default_credentials.json";
    const TOKEN: &str = r#"{"access_token": "first"}"#;
    const IMPERSONATED: &str = r#"{"accessToken": "second"}"#;
    const FOUND: &str = r#"{"items": {"zones/a": {"instances": [
        {"tags": {"items": ["server"]}, "networkInterfaces": [{"networkIP": "10.0.0.1"}]}]}}}"#;

    fn user(machine: &Machine) -> Value {
        let url = &machine.cloud.url;
        json!({ "type": "authorized_user", "refresh_token": "hush", "token_uri": url })
    }

    fn use_file(machine: &mut Machine, content: &Value) {
        machine.write("key.json", &content.to_string());
        machine.export("GOOGLE_APPLICATION_CREDENTIALS=~/key.json");
    }

    #[tokio::test]
    async fn the_environment_names_the_project_only_outside_google_cloud() {
        let mut machine = Machine::start(ANYWHERE).await;
        machine.write(&format!("own/{GCLOUD_FILE}"), &user(&machine).to_string());
        machine.export("GOOGLE_CLOUD_PROJECT=named CLOUDSDK_CONFIG=~/own");
        let attempt = machine.search(&[TOKEN, "404", FOUND]).await;
        attempt.assert_found("");
        attempt.assert_sent(0, "grant_type=refresh_token");
        attempt.assert_sent(2, "/projects/named/");
        machine
            .search(&[TOKEN, "own", FOUND])
            .await
            .assert_found("ignores GOOGLE_CLOUD_PROJECT");
        let error = machine.search(&[TOKEN, "own", "{}", "404"]).await.result;
        assert!(
            error.starts_with("in the project own: no running machine"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn the_instance_logs_in_despite_unusable_settings() {
        for (variables, file, warning) in [
            (
                "GOOGLE_CREDENTIALS=hush",
                None,
                "ignores GOOGLE_CREDENTIALS",
            ),
            ("GOOGLE_API_USE_CLIENT_CERTIFICATE=false", None, ""),
            ("", Some("hush"), "is not a JSON key file"),
            (
                "",
                Some(r#"{"type": "other"}"#),
                "\"other\" are not supported",
            ),
            (
                "",
                Some(r#"{"quota_project_id": "a"}"#),
                "ignores quota_project_id",
            ),
            (
                "",
                Some(r#"{"universe_domain": "a"}"#),
                "belong to the universe \"a\"",
            ),
            (
                "GCLOUD_KEYFILE_JSON=hush",
                None,
                "ignores GCLOUD_KEYFILE_JSON",
            ),
            ("GCE_METADATA_IP=127.0.0.1", None, "ignores GCE_METADATA_IP"),
        ] {
            let mut machine = Machine::start(IN_SHOP).await;
            machine.export(variables);
            if let Some(content) = file {
                machine.write(&format!(".config/gcloud/{GCLOUD_FILE}"), content);
            }
            let attempt = machine.search(&[TOKEN, FOUND]).await;
            attempt.assert_found(warning);
            attempt.assert_sent(0, "GET /computeMetadata/");
        }
    }

    #[tokio::test]
    async fn a_user_impersonates_a_service_account() {
        let mut machine = Machine::start(IN_SHOP).await;
        let file = json!({
            "type": "impersonated_service_account", "source_credentials": user(&machine),
            "service_account_impersonation_url": machine.cloud.url, "delegates": ["d"],
        });
        use_file(&mut machine, &file);
        let attempt = machine.search(&[TOKEN, IMPERSONATED, FOUND]).await;
        attempt.assert_found("");
        attempt.assert_sent(1, "Bearer first");
        attempt.assert_sent(1, r#""delegates":["d"]"#);
        attempt.assert_sent(1, "auth/compute.readonly");
        attempt.assert_sent(2, "Bearer second");
    }

    #[tokio::test]
    async fn an_external_account_exchanges_a_token_from_a_file_or_a_url() {
        let mut machine = Machine::start(IN_SHOP).await;
        let url = machine.cloud.url.clone();
        let mut file = json!({
            "type": "external_account", "audience": "pool", "subject_token_type": "jwt",
            "token_url": url, "credential_source": { "file": machine.write("jwt", "own\r\n") },
        });
        use_file(&mut machine, &file);
        let attempt = machine.search(&[TOKEN, FOUND]).await;
        attempt.assert_sent(0, "audience=pool&subject_token_type=jwt&subject_token=own&");
        attempt.assert_sent(0, "compute.readonly");
        attempt.assert_sent(1, "Bearer first");

        file["service_account_impersonation_url"] = json!(url);
        file["credential_source"] = json!({
            "url": url, "headers": { "Metadata": "True" },
            "format": { "type": "json", "subject_token_field_name": "id" },
        });
        use_file(&mut machine, &file);
        let attempt = machine
            .search(&[r#"{"id": "own"}"#, TOKEN, IMPERSONATED, FOUND])
            .await;
        attempt.assert_found("");
        attempt.assert_sent(0, "metadata: True");
        attempt.assert_sent(1, "subject_token=own&");
        attempt.assert_sent(1, "cloud-platform");
        attempt.assert_sent(3, "Bearer second");

        file["credential_source"]["environment_id"] = json!("aws1");
        use_file(&mut machine, &file);
        let error = machine.search(&[]).await.result;
        assert!(
            error.contains("environment_id in the credentials is not supported"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_refused_login_of_gcloud_is_named_and_skipped() {
        let mut machine = Machine::start(IN_SHOP).await;
        let path = machine.write(&format!("own/{GCLOUD_FILE}"), &user(&machine).to_string());
        machine.export("CLOUDSDK_CONFIG=~/own");
        for refusal in [&["400"][..], &[TOKEN, "403"]] {
            let attempt = machine.search(&[refusal, &[TOKEN, FOUND]].concat()).await;
            attempt.assert_found(&format!("ignores the login of gcloud in {path:?}"));
            attempt.assert_sent(refusal.len(), "GET /computeMetadata/");
        }
        assert!(
            machine
                .search(&["502"])
                .await
                .result
                .contains("with the login of gcloud")
        );
        machine.write(
            &format!(".config/gcloud/{GCLOUD_FILE}"),
            &user(&machine).to_string(),
        );
        machine
            .search(&["400", TOKEN, FOUND])
            .await
            .assert_sent(1, "grant_type=refresh_token");
    }

    #[tokio::test]
    async fn an_error_names_the_source_of_the_credentials() {
        let mut machine = Machine::start(IN_SHOP).await;
        let error = machine.search(&[TOKEN, "403"]).await.result;
        assert!(
            error.contains("with the instance's service account: the credentials"),
            "{error}"
        );
        let file = user(&machine);
        use_file(&mut machine, &file);
        for responses in [&["400"][..], &[TOKEN, "403"]] {
            let error = machine.search(responses).await.result;
            assert!(error.contains("with the credentials in") && error.contains("key.json"));
        }
    }

    #[tokio::test]
    async fn an_instance_in_another_universe_has_no_token_for_the_public_one() {
        let machine = Machine::start(IN_SHOP).await;
        for (status, domain, is_allowed) in [
            (200, "googleapis.com", true),
            (404, "", true),
            (200, "own.test\n", false),
        ] {
            let serving = async {
                machine.cloud.respond(200, TOKEN).await;
                machine.cloud.respond(status, domain).await
            };
            let login = Account::of_instance(&machine.environment, "https://a.googleapis.com");
            let (account, request) = tokio::join!(login, serving);
            assert!(request.head.contains("/universe/universe-domain "));
            assert_eq!(account.is_ok(), is_allowed, "{domain}");
        }
    }
}
