//! `provider=gce`: the private addresses of the instances with a network tag or a label.
//!
//! Source: the discovery document of Compute Engine v1, revision 20261130,
//! "instances.aggregatedList"; google-auth 2.63 for the logins and the metadata server.

use base64::prelude::*;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use serde_json::{Value, json};
use tribune_client::outside::{encoded, query, variable};
use tribune_config::CloudJoin;
use tribune_mesh::Fields;

use crate::http::{Call, PAGES_MAX, base_url, read_file, too_many_pages};
use crate::{Addresses, CloudError};

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";
/// The most that Google accepts is an hour.
const ASSERTION_LIFETIME_S: i64 = 600;

pub(crate) async fn discover(join: &CloudJoin) -> Result<Addresses, CloudError> {
    let zones = join.zone_pattern().map_err(CloudError::settings)?;
    let is_searched = |scope: &str| zones.is_match(scope.trim_start_matches("zones/"));
    let file = credentials_file(join)?;
    let token = login(&file)?.access_token().await?;
    let project = match join.value("project_name") {
        Some(name) => name.to_owned(),
        None => {
            let own = metadata(
                "get the project from the instance, as project_name is not set",
                "project/project-id",
            )
            .text()
            .await;
            own.or_else(|error| file.at("project_id").as_str().map(str::to_owned).ok_or(error))?
        }
    };
    let endpoint = base_url(join.value("endpoint").unwrap_or("compute.googleapis.com"));
    let url =
        format!("{endpoint}/compute/v1/projects/{}/aggregated/instances", encoded(project.trim()));
    let (mut next, mut found) = (String::new(), Addresses::new());
    for _ in 0..PAGES_MAX {
        let query = query(&[("returnPartialSuccess", "true"), ("pageToken", &next)]);
        let page =
            Call::list("compute.instances.list", format!("{url}?{query}"), &token).json().await?;
        for (_, zone) in page.pairs("items").into_iter().filter(|(name, _)| is_searched(name)) {
            let chosen = zone.list("instances").iter().filter(|it| matches(join, it));
            found.extend(chosen.filter_map(|it| {
                Some(it.list("networkInterfaces").first()?.text("networkIP").to_owned())
            }));
        }
        next = page.text("nextPageToken").to_owned();
        if next.is_empty() {
            return Ok(found);
        }
    }
    Err(too_many_pages())
}

fn matches(join: &CloudJoin, instance: &Value) -> bool {
    let label = |key| instance.at("labels").get(key).and_then(Value::as_str);
    !["STOPPED", "SUSPENDED", "TERMINATED"].contains(&instance.text("status"))
        && join.value("tag_value").is_none_or(|tag| instance.texts("tags.items").contains(&tag))
        && join.value("label_key").is_none_or(|key| label(key) == join.value("label_value"))
}

/// Null if there is none.
fn credentials_file(join: &CloudJoin) -> Result<Value, CloudError> {
    let usual = std::env::home_dir()
        .map(|it| it.join(".config/gcloud/application_default_credentials.json"));
    let usual = usual.filter(|it| it.exists()).map(|it| it.display().to_string());
    let given = join
        .value("credentials_file")
        .map(str::to_owned)
        .or(variable("GOOGLE_APPLICATION_CREDENTIALS"));
    let Some(path) = given.or(usual) else { return Ok(Value::Null) };
    let file = read_file(&path)?.parse().ok().filter(Value::is_object);
    file.ok_or_else(|| CloudError::settings(format!("{path:?} is not a JSON key file")))
}

fn login(file: &Value) -> Result<Call, CloudError> {
    let url = file.at("token_uri").as_str().unwrap_or("https://oauth2.googleapis.com/token");
    match file.text("type") {
        _ if file.is_null() => Ok(metadata(
            "use the instance's service account, and there is no credentials_file",
            "instance/service-accounts/default/token",
        )),
        "service_account" => {
            let invalid =
                || CloudError::settings("private_key in the credentials is not an RSA key");
            let assertion = assertion(file, url).ok_or_else(invalid)?;
            let fields = [
                ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
                ("assertion", &assertion),
            ];
            Ok(Call::login(url.to_owned(), &fields, &assertion))
        }
        "authorized_user" => {
            let fields =
                ["client_id", "client_secret", "refresh_token"].map(|it| (it, file.text(it)));
            Ok(Call::login(
                url.to_owned(),
                &[&fields[..], &[("grant_type", "refresh_token")]].concat(),
                file.text("refresh_token"),
            ))
        }
        other => Err(CloudError::settings(format!(
            "credentials of the type {other:?} are not supported: use a service account"
        ))),
    }
}

/// A JWT that the service account has signed.
fn assertion(file: &Value, audience: &str) -> Option<String> {
    let der = pem::parse(file.text("private_key")).ok()?.into_contents();
    let key = RsaKeyPair::from_pkcs8(&der).or_else(|_| RsaKeyPair::from_der(&der)).ok()?;
    let now_s = jiff::Timestamp::now().as_second();
    let header = json!({ "alg": "RS256", "typ": "JWT", "kid": file.text("private_key_id") });
    let claims = json!({
        "iss": file.text("client_email"), "scope": SCOPE, "aud": audience,
        "iat": now_s, "exp": now_s + ASSERTION_LIFETIME_S,
    });
    let signed = [header, claims].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &ring::rand::SystemRandom::new(),
        signed.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
}

fn metadata(action: &'static str, path: &str) -> Call {
    let host = variable("GCE_METADATA_HOST").unwrap_or("169.254.169.254".to_owned());
    Call::metadata(
        action,
        format!("http://{host}/computeMetadata/v1/{path}"),
        ("metadata-flavor", "Google"),
    )
}
