//! Finds the region and the keys where AWS's own libraries look for them, in the same order.
//!
//! Source: botocore 1.45: its credential providers, its partitions and its model of STS 2011-06-15;
//! Amazon ECS Developer Guide, "Amazon ECS task metadata V4 JSON response".

use hyper::Method;
use tribune_client::outside::variable;
use tribune_config::CloudJoin;
use tribune_mesh::Fields;

use super::profile::Profile;
use super::signature::{Keys, Signer};
use crate::error::CloudError;
use crate::http::{Call, base_url, read_file, xml_text};

/// Where ECS and EKS serve the credentials of a container.
const CONTAINER_HOSTS: [&str; 4] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23", "localhost"];
const KEY_NAMES: [&str; 3] = ["access_key_id", "secret_access_key", "session_token"];

pub(super) async fn region(join: &CloudJoin, profile: &Profile) -> Result<String, CloudError> {
    const ACTION: &str = "get the region from the instance, as region is not set";
    let given = join
        .value("region")
        .map(str::to_owned)
        .or(variable("AWS_REGION"))
        .or(variable("AWS_DEFAULT_REGION"));
    if let Some(region) = given.or(profile.value("region")) {
        return Ok(region);
    }
    if let Some(url) = variable("ECS_CONTAINER_METADATA_URI_V4") {
        let task = Call::metadata(ACTION, format!("{url}/task"), ("", "")).json().await?;
        return Ok(task.text("TaskARN").split(':').nth(3).unwrap_or_default().to_owned());
    }
    let document =
        instance_metadata(ACTION, "dynamic/instance-identity/document").await?.json().await?;
    Ok(document.text("region").to_owned())
}

pub(super) fn endpoint(service: &str, region: &str) -> String {
    let given = variable(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()))
        .or(variable("AWS_ENDPOINT_URL"));
    let is_dual_stack = is_set("AWS_USE_DUALSTACK_ENDPOINT");
    let domain = match (region.split('-').next(), is_dual_stack) {
        (Some("cn"), false) => "amazonaws.com.cn",
        (Some("cn"), true) => "api.amazonwebservices.com.cn",
        (Some("eusc"), false) => "amazonaws.eu",
        (Some("eusc"), true) => "api.amazonwebservices.eu",
        (_, false) => "amazonaws.com",
        (_, true) => "api.aws",
    };
    base_url(&given.unwrap_or(format!("{service}.{region}.{domain}"))) + "/"
}

pub(super) async fn find(
    join: &CloudJoin,
    profile: &Profile,
    region: &str,
) -> Result<Keys, CloudError> {
    let of_entry = Keys::of(KEY_NAMES.map(|it| join.value(it).map(str::to_owned)));
    if let Some(keys) =
        of_entry.or(Keys::of(KEY_NAMES.map(|it| variable(&format!("AWS_{}", it.to_uppercase())))))
    {
        return Ok(keys);
    }
    let of_pod = variable("AWS_ROLE_ARN").zip(variable("AWS_WEB_IDENTITY_TOKEN_FILE"));
    let session = variable("AWS_ROLE_SESSION_NAME").or(profile.value("role_session_name"));
    let sts = |action, role: &str, (field, proof): (&str, &str)| {
        let fields = [
            ("Action", action),
            ("Version", "2011-06-15"),
            ("RoleArn", role),
            ("RoleSessionName", session.as_deref().unwrap_or("tribune")),
            (field, proof),
        ];
        Call::login(endpoint("sts", region), &fields, proof)
    };
    let call = if let Some((role, path)) =
        of_pod.or(profile.value("role_arn").zip(profile.value("web_identity_token_file")))
    {
        Call {
            permission: "sts:AssumeRoleWithWebIdentity",
            ..sts("AssumeRoleWithWebIdentity", &role, ("WebIdentityToken", &read_file(&path)?))
        }
    } else if let Some(role) = profile.value("role_arn") {
        let source = profile.value("source_profile").map(|it| Profile::named(&it)).transpose()?;
        let signer =
            Signer { keys: stored(&source.unwrap_or_default()).await?, region, service: "sts" };
        let external_id = profile.value("external_id").unwrap_or_default();
        let call = sts("AssumeRole", &role, ("ExternalId", &external_id));
        signer.sign(Call { permission: "sts:AssumeRole", ..call }, jiff::Timestamp::now())?
    } else {
        return stored(profile).await;
    };
    let response = call.text().await?;
    let keys = Keys::of(
        ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|it| Some(xml_text(&response, it))),
    );
    keys.ok_or_else(|| call.failed("the response contains no keys"))
}

/// The keys of a profile, or else of the container or the instance.
async fn stored(profile: &Profile) -> Result<Keys, CloudError> {
    if let Some(keys) = Keys::of(KEY_NAMES.map(|it| profile.value(&format!("aws_{it}")))) {
        return Ok(keys);
    }
    if let Some(key) = ["credential_process", "sso_account_id", "role_arn"]
        .into_iter()
        .find(|it| profile.value(it).is_some())
    {
        return Err(CloudError::settings(format!(
            "{key} is not supported in this AWS profile: use keys or a role"
        )));
    }
    let of_task = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        .map(|path| format!("http://169.254.170.2{path}"));
    let call = if let Some(url) = of_task.or(variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
        if !is_safe_for_credentials(&url) {
            return Err(CloudError::settings(
                "the URI of the container's credentials must use HTTPS or a local address",
            ));
        }
        let of_file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
            .map(|it| read_file(&it))
            .transpose()?;
        let token = of_file.or(variable("AWS_CONTAINER_AUTHORIZATION_TOKEN")).unwrap_or_default();
        Call {
            secrets: vec![token.clone()],
            ..Call::metadata("get the container's credentials", url, ("authorization", &token))
        }
    } else {
        let action = "use the instance's IAM role, and there are no other AWS credentials";
        let roles = instance_metadata(action, "meta-data/iam/security-credentials/").await?;
        let role = roles.text().await?;
        Call { url: format!("{}{}", roles.url, role.lines().next().unwrap_or_default()), ..roles }
    };
    let response = call.json().await?;
    let keys = Keys::of(
        ["AccessKeyId", "SecretAccessKey", "Token"].map(|it| Some(response.text(it).to_owned())),
    );
    keys.ok_or_else(|| call.failed("the response contains no keys"))
}

/// A call with a session token. In a container that token may not arrive, so it then tries without.
async fn instance_metadata(action: &'static str, path: &str) -> Result<Call, CloudError> {
    if is_set("AWS_EC2_METADATA_DISABLED") {
        return Err(CloudError::Failed {
            action,
            why: "AWS_EC2_METADATA_DISABLED is set".to_owned(),
        });
    }
    let host = base_url(
        variable("AWS_EC2_METADATA_SERVICE_ENDPOINT")
            .as_deref()
            .unwrap_or("http://169.254.169.254"),
    );
    let session = Call::metadata(
        action,
        format!("{host}/latest/api/token"),
        ("x-aws-ec2-metadata-token-ttl-seconds", "60"),
    );
    let token = Call { method: Method::PUT, ..session }.text().await.unwrap_or_default();
    Ok(Call::metadata(
        action,
        format!("{host}/latest/{path}"),
        ("x-aws-ec2-metadata-token", token.trim()),
    ))
}

/// Keys and tokens must not leave the machine in plain text.
fn is_safe_for_credentials(url: &str) -> bool {
    let Ok(url) = url.parse::<hyper::Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    url.scheme_str() == Some("https")
        || CONTAINER_HOSTS.contains(&host)
        || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

fn is_set(name: &str) -> bool {
    variable(name).is_some_and(|it| it.eq_ignore_ascii_case("true"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
