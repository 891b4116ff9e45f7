//! Asks the metadata service of an EC2 instance or of a container for the region and the keys.
//!
//! The instance metadata service (IMDS) has two versions. IMDSv2 first hands out a session token,
//! which each later request must carry. IMDSv1 accepts the same requests without a token.
//!
//! Source: the credential providers of botocore 1.45; Amazon ECS Developer Guide, "Amazon ECS task
//! metadata V4 JSON response"; Amazon EC2 User Guide, "Instance metadata access considerations".

use std::net::IpAddr;
use std::time::Duration;

use hyper::{Method, Uri};
use serde::Deserialize;

use super::keys::{Keys, PartialKeys};
use super::settings::AwsSettings;
use crate::call::{Call, METADATA_TIME_MAX};
use crate::error::{CallError, CloudError, SettingsError};
use crate::settings::{base_url, read_file};

/// Where ECS and EKS serve the credentials of a container.
const CONTAINER_HOSTS: [&str; 4] = [
    "169.254.170.2",
    "169.254.170.23",
    "fd00:ec2::23",
    "localhost",
];
/// Completes "cannot ..." in the error message if the region cannot be found.
const REGION_ACTION: &str = "get the region from the instance, as region is not set";

#[derive(Default, Deserialize)]
#[serde(default)]
struct TaskMetadata {
    /// The task's ARN, which has the form `arn:PARTITION:ecs:REGION:ACCOUNT:task/...`.
    #[serde(rename = "TaskARN")]
    task_arn: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct IdentityDocument {
    region: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RoleCredentials {
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
    token: Option<String>,
}

/// Returns the region of the ECS task that this process runs in, or else of the EC2 instance.
/// `time_max` is the timeout for each request.
pub(super) async fn region(
    settings: &AwsSettings<'_>,
    time_max: Duration,
) -> Result<String, CloudError> {
    let task_variables = [
        "ECS_CONTAINER_METADATA_URI_V4",
        "ECS_CONTAINER_METADATA_URI",
    ];
    let region = if let Some(url) = settings.environment.first(&task_variables) {
        let mut call = Call::metadata(REGION_ACTION, format!("{url}/task"));
        call.time_max = Some(time_max);
        let task: TaskMetadata = call.json().await?;
        region_of_arn(&task.task_arn).to_owned()
    } else {
        let session = InstanceSession::open(settings, REGION_ACTION, time_max).await?;
        let call = session.call("dynamic/instance-identity/document");
        let document: IdentityDocument = call
            .json()
            .await
            .map_err(|cause| session.explain_missing_token(cause))?;
        document.region
    };
    if region.is_empty() {
        return Err(CloudError::Failed {
            action: REGION_ACTION,
            cause: CallError::NoRegion,
        });
    }
    Ok(region)
}

/// Extracts `REGION` from `arn:PARTITION:SERVICE:REGION:...`. It is empty if the ARN has none.
fn region_of_arn(arn: &str) -> &str {
    arn.split(':').nth(3).unwrap_or_default()
}

/// Returns the keys of the container's IAM role, or else those of the EC2 instance's role.
pub(super) async fn keys(settings: &AwsSettings<'_>) -> Result<Keys, CloudError> {
    let environment = settings.environment;
    if let Some(path) = environment.value("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        container_keys(settings, format!("http://169.254.170.2{path}")).await
    } else if let Some(url) = environment.value("AWS_CONTAINER_CREDENTIALS_FULL_URI") {
        container_keys(settings, url.to_owned()).await
    } else {
        instance_keys(settings).await
    }
}

pub(super) async fn instance_keys(settings: &AwsSettings<'_>) -> Result<Keys, CloudError> {
    let action = "use the instance's IAM role, and there are no other AWS credentials";
    let session = InstanceSession::open(settings, action, METADATA_TIME_MAX).await?;
    session
        .keys()
        .await
        .map_err(|cause| session.explain_missing_token(cause))
}

async fn container_keys(settings: &AwsSettings<'_>, url: String) -> Result<Keys, CloudError> {
    if !is_safe_for_credentials(&url) {
        return Err(SettingsError::UnsafeContainerUri.into());
    }
    let environment = settings.environment;
    let token = match environment.path("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => read_file(path)?,
        None => environment
            .value("AWS_CONTAINER_AUTHORIZATION_TOKEN")
            .unwrap_or("")
            .to_owned(),
    };
    let call = Call::metadata("get the container's credentials", url)
        .with_header("authorization", &token)
        .with_secret(&token);
    read_keys(&call).await
}

/// A session with the metadata service of an instance.
struct InstanceSession {
    /// Why the metadata service is being asked. Error messages put this text after "cannot".
    action: &'static str,
    endpoint: String,
    /// The timeout for each request.
    time_max: Duration,
    /// The session token for IMDSv2, or the error that the request for it ended with.
    token: Result<String, CallError>,
}

impl InstanceSession {
    /// Requests a session token for IMDSv2. Inside a container the response may never arrive, so
    /// after a failure the session continues with IMDSv1, unless that is disabled.
    async fn open(
        settings: &AwsSettings<'_>,
        action: &'static str,
        time_max: Duration,
    ) -> Result<InstanceSession, CloudError> {
        if settings.is_true("ec2_metadata_disabled") {
            return Err(CloudError::Failed {
                action,
                cause: CallError::MetadataDisabled,
            });
        }
        let endpoint = instance_endpoint(settings);
        let call = Call::metadata(action, format!("{endpoint}/latest/api/token"))
            .with_header("x-aws-ec2-metadata-token-ttl-seconds", "60");
        let call = Call {
            method: Method::PUT,
            time_max: Some(time_max),
            ..call
        };
        let token = match call.text().await {
            Ok(token) => Ok(token),
            Err(CloudError::Failed { cause, .. }) => Err(cause),
            Err(other) => Err(CallError::Connection(other.into())),
        };
        match token {
            Err(cause) if settings.is_true("ec2_metadata_v1_disabled") => {
                Err(call.failed(CallError::NoSessionToken(cause.into())))
            }
            token => Ok(InstanceSession {
                action,
                endpoint,
                time_max,
                token,
            }),
        }
    }

    /// Asks for the name of the instance's IAM role, and then for that role's keys.
    async fn keys(&self) -> Result<Keys, CloudError> {
        const ROLES: &str = "meta-data/iam/security-credentials/";
        let roles = self.call(ROLES).text().await?;
        let role = roles.lines().next().unwrap_or_default();
        read_keys(&self.call(&format!("{ROLES}{role}"))).await
    }

    /// Builds a request for `path`, with the session token if there is one.
    fn call(&self, path: &str) -> Call {
        // Without a token (IMDSv1), `with_header` leaves the empty header out.
        let token = self.token.as_deref().unwrap_or("").trim();
        let call = Call::metadata(self.action, format!("{}/latest/{path}", self.endpoint))
            .with_header("x-aws-ec2-metadata-token", token);
        Call {
            time_max: Some(self.time_max),
            ..call
        }
    }

    /// Replaces a 401 error with its real cause. That status only says that the session token is
    /// missing, so the error from the request for the token is more useful.
    fn explain_missing_token(self, error: CloudError) -> CloudError {
        match (error, self.token) {
            (
                CloudError::Failed {
                    action,
                    cause: CallError::Refused(refusal),
                },
                Err(token_error),
            ) if refusal.status == 401 => CloudError::Failed {
                action,
                cause: CallError::NoSessionToken(token_error.into()),
            },
            (error, _) => error,
        }
    }
}

fn instance_endpoint(settings: &AwsSettings<'_>) -> String {
    let uses_ipv6 = match settings.value("ec2_metadata_service_endpoint_mode") {
        Some(mode) => mode.eq_ignore_ascii_case("ipv6"),
        None => settings.is_true("imds_use_ipv6"),
    };
    let default = if uses_ipv6 {
        "http://[fd00:ec2::254]"
    } else {
        "http://169.254.169.254"
    };
    base_url(
        settings
            .value("ec2_metadata_service_endpoint")
            .unwrap_or(default),
    )
}

async fn read_keys(call: &Call) -> Result<Keys, CloudError> {
    let credentials: RoleCredentials = call.json().await?;
    let keys = PartialKeys {
        id: credentials.access_key_id,
        secret: credentials.secret_access_key,
        session_token: credentials.token,
    };
    keys.complete()
        .ok_or_else(|| call.failed(CallError::NoKeys))
}

/// True if a URL uses HTTPS or a local address. Keys and tokens must not leave the machine
/// unencrypted.
fn is_safe_for_credentials(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else {
        return false;
    };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    url.scheme_str() == Some("https")
        || CONTAINER_HOSTS.contains(&host)
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::MockCloud;
    use crate::mock_machine::Machine;

    #[test]
    fn container_credentials_need_https_or_a_local_address() {
        for (url, expected) in [
            ("http://169.254.170.2/v2/credentials/id", true),
            ("http://[fd00:ec2::23]/v1/credentials", true),
            ("http://127.0.0.9:8080/", true),
            ("https://keys.example/", true),
            ("http://keys.example/", false),
            ("http://localhost@keys.example/", false),
        ] {
            assert_eq!(is_safe_for_credentials(url), expected, "{url}");
        }
    }

    #[tokio::test]
    async fn the_keys_of_an_instance_are_read_with_or_without_a_session_token() {
        let machine = Machine::start("provider=k8s").await;
        let settings = AwsSettings::read(&machine.environment, &mut machine.log());
        let cloud = &machine.cloud;
        let credentials = r#"{"Code": "Success", "Type": "AWS-HMAC", "AccessKeyId": "id",
            "SecretAccessKey": "secret", "Token": "token", "Expiration": "2099-01-01T00:00:00Z"}"#;
        for token_status in [200, 403] {
            let opening = InstanceSession::open(&settings, "test", METADATA_TIME_MAX);
            let (session, request) = tokio::join!(opening, cloud.respond(token_status, "t1"));
            assert!(request.head.starts_with("PUT /latest/api/token "));
            let session = session.unwrap();

            let responses = ["join\r\n", credentials];
            let (keys, requests) = tokio::join!(session.keys(), cloud.serve(&responses));
            let keys = keys.unwrap();
            assert_eq!([keys.id, keys.secret], ["id", "secret"]);
            assert_eq!(keys.session_token.as_deref(), Some("token"));
            let head = &requests[1].head;
            assert!(head.starts_with("GET /latest/meta-data/iam/security-credentials/join "));
            assert_eq!(
                head.contains("x-aws-ec2-metadata-token: t1"),
                token_status == 200
            );
        }
    }

    #[tokio::test]
    async fn a_role_that_cannot_be_assumed_has_no_keys() {
        let cloud = MockCloud::start().await;
        let call = Call::metadata("test", cloud.url.clone());
        let body = r#"{"Code": "AssumeRoleUnauthorizedAccess", "Message": "No."}"#;
        let (keys, _) = tokio::join!(read_keys(&call), cloud.respond(200, body));
        assert_eq!(
            keys.err().unwrap().to_string(),
            "cannot test: the response contains no keys"
        );
    }

    #[tokio::test]
    async fn the_arn_of_a_task_names_its_region() {
        let mut machine = Machine::start("provider=k8s").await;
        machine
            .environment
            .set("ECS_CONTAINER_METADATA_URI_V4", &machine.cloud.url);
        let settings = AwsSettings::read(&machine.environment, &mut machine.log());
        let body = r#"{"Cluster": "main", "TaskARN": "arn:aws:ecs:eu-west-1:1:task/main/0"}"#;
        let asking = region(&settings, METADATA_TIME_MAX);
        let (region, _) = tokio::join!(asking, machine.cloud.respond(200, body));
        assert_eq!(region.unwrap(), "eu-west-1");
    }

    #[tokio::test]
    async fn the_profile_can_choose_the_ipv6_endpoint() {
        let mut machine = Machine::start("provider=k8s").await;
        machine
            .environment
            .set("AWS_EC2_METADATA_SERVICE_ENDPOINT", "");
        machine.write(
            ".aws/config",
            "[default]\nec2_metadata_service_endpoint_mode = IPv6",
        );
        let settings = AwsSettings::read(&machine.environment, &mut machine.log());
        assert_eq!(instance_endpoint(&settings), "http://[fd00:ec2::254]");
    }
}
