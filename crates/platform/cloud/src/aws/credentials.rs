//! Finds the keys where AWS's own libraries look for them, in the same order.
//!
//! A source that is incomplete or unsupported is skipped with a warning. An error from AWS or from
//! `credential_process` ends the search, so that an outage never changes the account that is
//! searched. The one exception is a process in the profile that `AWS_DEFAULT_PROFILE` chooses.
//! Source: AWS SDKs and Tools Reference Guide, "Standardized credential providers"; botocore 1.45.

use tribune_config::CloudJoin;

use super::keys::{Keys, PartialKeys};
use super::profile::Profile;
use super::settings::AwsSettings;
use super::sts::Role;
use super::{metadata, process};
use crate::environment::Environment;
use crate::error::{CloudError, SettingsError};
use crate::log::SearchLog;
use crate::settings::read_file;

/// Ends a chain of roles whose profiles name each other.
const ROLES_MAX: usize = 8;
/// These logins need a person.
const INTERACTIVE_KEYS: [&str; 4] = [
    "sso_session",
    "sso_account_id",
    "sso_start_url",
    "login_session",
];

pub(super) async fn find(
    join: &CloudJoin,
    settings: &AwsSettings<'_>,
    region: &str,
    log: &mut SearchLog,
) -> Result<Keys, CloudError> {
    let AwsSettings {
        environment,
        profile,
        ..
    } = settings;
    if let Some(keys) = of_entry(join) {
        return Ok(keys);
    }
    if let Some(keys) = of_environment(environment, log) {
        if profile.value("role_arn").is_some() {
            log.ignore(
                "role_arn in the AWS profile",
                "the keys in the environment come first",
            );
        }
        return Ok(keys);
    }
    let sources = Sources { settings, region };
    match sources.of_web_identity().await {
        Ok(Some(keys)) => return Ok(keys),
        Ok(None) => {}
        // A token file that cannot be read may be about to appear.
        Err(CloudError::Settings(why @ SettingsError::Incomplete(_))) => {
            log.ignore("the web identity", why)
        }
        Err(error) => return Err(error),
    }
    match sources.of_current_profile(log).await? {
        Some(keys) => Ok(keys),
        None => metadata::keys(settings).await,
    }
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

fn of_environment(environment: &Environment, log: &mut SearchLog) -> Option<Keys> {
    let value = |names: [&str; 2]| environment.first(&names).map(str::to_owned);
    let keys = PartialKeys {
        id: value(["AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"]),
        secret: value(["AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY"]),
        session_token: value(["AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"]),
    };
    if keys.id.is_some() != keys.secret.is_some() {
        let why = SettingsError::Incomplete("both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        log.ignore("the key in the environment", why);
    }
    keys.complete()
}

/// The sources that may need a request to STS. Each returns None if it is not configured.
struct Sources<'a> {
    settings: &'a AwsSettings<'a>,
    region: &'a str,
}

impl Sources<'_> {
    async fn of_web_identity(&self) -> Result<Option<Keys>, CloudError> {
        let AwsSettings {
            environment,
            profile,
            ..
        } = self.settings;
        match (
            environment.value("AWS_ROLE_ARN"),
            environment.path("AWS_WEB_IDENTITY_TOKEN_FILE"),
        ) {
            (Some(arn), Some(path)) => {
                let token = read_file(path)?;
                self.role(arn, profile)
                    .assume_with_web_identity(&token)
                    .await
                    .map(Some)
            }
            (None, None) => Ok(None),
            _ => Err(SettingsError::Incomplete(
                "both AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE",
            )
            .into()),
        }
    }

    async fn of_current_profile(&self, log: &mut SearchLog) -> Result<Option<Keys>, CloudError> {
        let AwsSettings {
            environment,
            files,
            profile,
            ..
        } = self.settings;
        let ignore = |log: &mut SearchLog, profile: &Profile, why: SettingsError| {
            log.ignore(
                format!("the credentials of the AWS profile {:?}", profile.name),
                why,
            );
        };
        let mut profile = profile;
        // Only some tools read `AWS_DEFAULT_PROFILE`, so it may be meant for another program.
        if environment.value("AWS_PROFILE").is_none() && profile.name != "default" {
            match self.of_profile(profile, log).await {
                Err(CloudError::Settings(why)) => ignore(log, profile, why),
                Ok(None) => {}
                result => return result,
            }
            let Some(default) = files.section("default") else {
                return Ok(None);
            };
            profile = default;
        }
        match self.of_profile(profile, log).await {
            Err(CloudError::Settings(why))
                if !matches!(
                    why,
                    SettingsError::CredentialProcess { .. } | SettingsError::Unreadable(_)
                ) =>
            {
                ignore(log, profile, why);
                Ok(None)
            }
            result => result,
        }
    }

    /// Follows `source_profile` to credentials, and assumes the roles on the way back.
    async fn of_profile(
        &self,
        first: &Profile,
        log: &mut SearchLog,
    ) -> Result<Option<Keys>, CloudError> {
        let mut profile = first;
        let mut roles = Vec::new();
        let source_keys = loop {
            // The keys of a source come before its role, so a profile can be its own source.
            let is_source_with_keys = !roles.is_empty() && profile.keys().is_some();
            let Some(arn) = profile.value("role_arn").filter(|_| !is_source_with_keys) else {
                break without_role(profile).await?;
            };
            let role = self.role(arn, profile);
            if let Some(path) = profile.value("web_identity_token_file") {
                let token = read_file(self.settings.environment.expand(path))?;
                break Some(role.assume_with_web_identity(&token).await?);
            }
            if profile.value("mfa_serial").is_some() {
                log.ignore(
                    "mfa_serial in the AWS profile",
                    "an agent cannot enter a code",
                );
            }
            if roles.len() == ROLES_MAX {
                return Err(SettingsError::TooManyRoles(ROLES_MAX).into());
            }
            roles.push(role);
            let Some(name) = profile.value("source_profile") else {
                break self.of_credential_source(profile, log).await?;
            };
            match self.settings.files.section(name) {
                Some(source) => profile = source,
                None if name == "default" => break None,
                None => return Err(SettingsError::NoProfile(name.to_owned()).into()),
            }
        };
        let mut keys = match source_keys {
            Some(keys) => keys,
            None if roles.is_empty() => return Ok(None),
            None => metadata::keys(self.settings).await?,
        };
        for role in roles.iter().rev() {
            keys = role.assume(keys).await?;
        }
        Ok(Some(keys))
    }

    /// None stands for the role of the container, or else of the instance.
    async fn of_credential_source(
        &self,
        profile: &Profile,
        log: &mut SearchLog,
    ) -> Result<Option<Keys>, CloudError> {
        match profile.value("credential_source") {
            Some("Ec2InstanceMetadata") => {
                return metadata::instance_keys(self.settings).await.map(Some);
            }
            Some("EcsContainer") | None => {}
            // The keys of the environment would have ended the search for credentials.
            Some(_) => log.ignore(
                "credential_source in the AWS profile",
                "it provides no keys",
            ),
        }
        Ok(None)
    }

    fn role<'a>(&'a self, arn: &'a str, profile: &'a Profile) -> Role<'a> {
        let session_name = self.settings.environment.value("AWS_ROLE_SESSION_NAME");
        let session_name = session_name
            .or(profile.value("role_session_name"))
            .unwrap_or("tribune");
        let external_id = profile.value("external_id").unwrap_or_default();
        Role {
            arn,
            session_name,
            external_id,
            region: self.region,
            settings: self.settings,
        }
    }
}

async fn without_role(profile: &Profile) -> Result<Option<Keys>, SettingsError> {
    if let Some(keys) = profile.keys() {
        return Ok(Some(keys));
    }
    if let Some(command) = profile.value("credential_process") {
        return process::keys(&profile.name, command).await.map(Some);
    }
    let has = |key: &&str| profile.value(key).is_some();
    if let Some(key) = INTERACTIVE_KEYS.into_iter().find(has) {
        Err(SettingsError::UnsupportedProfile { key })
    } else if ["aws_access_key_id", "aws_secret_access_key"]
        .iter()
        .any(has)
    {
        Err(SettingsError::Incomplete(
            "both aws_access_key_id and aws_secret_access_key",
        ))
    } else if [
        "source_profile",
        "credential_source",
        "web_identity_token_file",
    ]
    .iter()
    .any(has)
    {
        Err(SettingsError::Incomplete("role_arn"))
    } else {
        Ok(None)
    }
}
