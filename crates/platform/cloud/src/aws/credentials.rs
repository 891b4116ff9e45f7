//! Finds the keys where AWS's own libraries look for them, in the same order.
//!
//! Source: the credential providers of botocore 1.45.

use tribune_client::outside::variable;
use tribune_config::CloudJoin;

use super::keys::{Keys, PartialKeys};
use super::metadata;
use super::profile::Profile;
use super::sts::Role;
use crate::error::{CloudError, SettingsError};
use crate::settings::read_file;

pub(super) async fn find(
    join: &CloudJoin,
    profile: &Profile,
    region: &str,
) -> Result<Keys, CloudError> {
    if let Some(keys) = of_entry(join).or_else(of_environment) {
        return Ok(keys);
    }
    let session_name = variable("AWS_ROLE_SESSION_NAME")
        .or_else(|| profile.role_session_name.clone())
        .unwrap_or_else(|| "tribune".to_owned());
    let role = |arn| Role { arn, session_name: &session_name, region };

    if let Some(arn) = variable("AWS_ROLE_ARN")
        && let Some(token_file) = variable("AWS_WEB_IDENTITY_TOKEN_FILE")
    {
        return role(arn).assume_with_web_identity(&read_file(token_file)?).await;
    }
    let Some(arn) = profile.role_arn.clone() else { return without_role(profile).await };
    if let Some(token_file) = &profile.web_identity_token_file {
        return role(arn).assume_with_web_identity(&read_file(token_file)?).await;
    }
    let source = match &profile.source_profile {
        Some(name) => Profile::named(name)?,
        None => Profile::default(),
    };
    role(arn).assume(without_role(&source).await?, profile.external_id.as_deref()).await
}

fn of_entry(join: &CloudJoin) -> Option<Keys> {
    let value = |key| join.value(key).map(str::to_owned);
    let keys = PartialKeys {
        id: value("access_key_id"),
        secret: value("secret_access_key"),
        session_token: value("session_token"),
    };
    keys.complete()
}

fn of_environment() -> Option<Keys> {
    let keys = PartialKeys {
        id: variable("AWS_ACCESS_KEY_ID"),
        secret: variable("AWS_SECRET_ACCESS_KEY"),
        session_token: variable("AWS_SESSION_TOKEN"),
    };
    keys.complete()
}

/// The keys of a profile, or else of the container or the instance.
async fn without_role(profile: &Profile) -> Result<Keys, CloudError> {
    if let Some(keys) = profile.keys() {
        return Ok(keys);
    }
    if let Some(key) = profile.unsupported_source() {
        return Err(SettingsError::UnsupportedProfile { key }.into());
    }
    match metadata::container_credentials_url() {
        Some(url) => metadata::container_keys(url).await,
        None => metadata::instance_keys().await,
    }
}
