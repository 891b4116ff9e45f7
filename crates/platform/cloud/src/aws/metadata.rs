//! Asks the metadata service of an EC2 instance or of a container for the region and the keys.
//!
//! Source: the credential providers of botocore 1.45; Amazon ECS Developer Guide, "Amazon ECS task
//! metadata V4 JSON response".

use std::net::IpAddr;

use hyper::{Method, Uri};
use serde::Deserialize;
use tribune_client::outside::variable;

use super::keys::{Keys, PartialKeys};
use crate::call::Call;
use crate::error::{CallError, CloudError, SettingsError};
use crate::settings::{base_url, is_variable_true, read_file};

/// Where ECS and EKS serve the credentials of a container.
const CONTAINER_HOSTS: [&str; 4] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23", "localhost"];
const REGION_ACTION: &str = "get the region from the instance, as region is not set";

#[derive(Default, Deserialize)]
#[serde(default)]
struct TaskMetadata {
    /// `arn:PARTITION:ecs:REGION:ACCOUNT:task/...`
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

pub(super) async fn task_region(metadata_url: &str) -> Result<String, CloudError> {
    let call = Call::metadata(REGION_ACTION, format!("{metadata_url}/task"));
    let task: TaskMetadata = call.json().await?;
    Ok(task.task_arn.split(':').nth(3).unwrap_or_default().to_owned())
}

pub(super) async fn instance_region() -> Result<String, CloudError> {
    let session = InstanceSession::open(REGION_ACTION).await?;
    let call = session.call("dynamic/instance-identity/document");
    let document: IdentityDocument = call.json().await?;
    Ok(document.region)
}

pub(super) async fn instance_keys() -> Result<Keys, CloudError> {
    let action = "use the instance's IAM role, and there are no other AWS credentials";
    InstanceSession::open(action).await?.keys().await
}

/// None outside a container with a role.
pub(super) fn container_credentials_url() -> Option<String> {
    match variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        Some(path) => Some(format!("http://169.254.170.2{path}")),
        None => variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"),
    }
}

pub(super) async fn container_keys(url: String) -> Result<Keys, CloudError> {
    if !is_safe_for_credentials(&url) {
        return Err(SettingsError::UnsafeContainerUri.into());
    }
    let token = match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => read_file(path)?,
        None => variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").unwrap_or_default(),
    };
    let call = Call::metadata("get the container's credentials", url)
        .with_header("authorization", &token)
        .with_secret(&token);
    read_keys(&call).await
}

/// A session with the metadata service of an instance.
struct InstanceSession {
    action: &'static str,
    endpoint: String,
    /// Empty if the service has issued none.
    token: String,
}

impl InstanceSession {
    async fn open(action: &'static str) -> Result<InstanceSession, CloudError> {
        if is_variable_true("AWS_EC2_METADATA_DISABLED") {
            return Err(CloudError::Failed { action, why: CallError::MetadataDisabled });
        }
        let endpoint = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let endpoint = base_url(endpoint.as_deref().unwrap_or("http://169.254.169.254"));
        Ok(InstanceSession::open_at(action, endpoint).await)
    }

    /// In a container the token may not arrive, so the session then continues without one.
    async fn open_at(action: &'static str, endpoint: String) -> InstanceSession {
        let call = Call::metadata(action, format!("{endpoint}/latest/api/token"))
            .with_header("x-aws-ec2-metadata-token-ttl-seconds", "60");
        let token = Call { method: Method::PUT, ..call }.text().await.unwrap_or_default();
        InstanceSession { action, endpoint, token }
    }

    async fn keys(&self) -> Result<Keys, CloudError> {
        const ROLES: &str = "meta-data/iam/security-credentials/";
        let roles = self.call(ROLES).text().await?;
        let role = roles.lines().next().unwrap_or_default();
        read_keys(&self.call(&format!("{ROLES}{role}"))).await
    }

    fn call(&self, path: &str) -> Call {
        Call::metadata(self.action, format!("{}/latest/{path}", self.endpoint))
            .with_header("x-aws-ec2-metadata-token", self.token.trim())
    }
}

async fn read_keys(call: &Call) -> Result<Keys, CloudError> {
    let credentials: RoleCredentials = call.json().await?;
    let keys = PartialKeys {
        id: credentials.access_key_id,
        secret: credentials.secret_access_key,
        session_token: credentials.token,
    };
    keys.complete().ok_or_else(|| call.failed(CallError::NoKeys))
}

/// Keys and tokens must not leave the machine in plain text.
fn is_safe_for_credentials(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    url.scheme_str() == Some("https")
        || CONTAINER_HOSTS.contains(&host)
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::MockCloud;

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
        let cloud = MockCloud::start().await;
        let credentials = r#"{"Code": "Success", "Type": "AWS-HMAC", "AccessKeyId": "id",
            "SecretAccessKey": "secret", "Token": "token", "Expiration": "2099-01-01T00:00:00Z"}"#;
        for token_status in [200, 403] {
            let opening = InstanceSession::open_at("test", cloud.url.clone());
            let (session, request) = tokio::join!(opening, cloud.respond(token_status, "t1"));
            assert!(request.head.starts_with("PUT /latest/api/token "));

            let responses = ["join\r\n", credentials];
            let (keys, requests) = tokio::join!(session.keys(), cloud.serve(&responses));
            let keys = keys.unwrap();
            assert_eq!([keys.id, keys.secret], ["id", "secret"]);
            assert_eq!(keys.session_token.as_deref(), Some("token"));
            let head = &requests[1].head;
            assert!(head.starts_with("GET /latest/meta-data/iam/security-credentials/join "));
            assert_eq!(head.contains("x-aws-ec2-metadata-token: t1"), token_status == 200);
        }
    }

    #[tokio::test]
    async fn a_role_that_cannot_be_assumed_has_no_keys() {
        let cloud = MockCloud::start().await;
        let call = Call::metadata("test", cloud.url.clone());
        let body = r#"{"Code": "AssumeRoleUnauthorizedAccess", "Message": "No."}"#;
        let (keys, _) = tokio::join!(read_keys(&call), cloud.respond(200, body));
        assert_eq!(keys.err().unwrap().to_string(), "cannot test: the response contains no keys");
    }

    #[tokio::test]
    async fn the_arn_of_a_task_names_its_region() {
        let cloud = MockCloud::start().await;
        let body = r#"{"Cluster": "main", "TaskARN": "arn:aws:ecs:eu-west-1:1:task/main/0"}"#;
        let (region, _) = tokio::join!(task_region(&cloud.url), cloud.respond(200, body));
        assert_eq!(region.unwrap(), "eu-west-1");
    }
}
