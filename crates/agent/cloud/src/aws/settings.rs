//! The settings that AWS's libraries define. Each is taken from its environment variable, or else
//! from the current AWS profile.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Settings reference".

use std::sync::Arc;

use tribune_client::tls::{Credentials, TlsFiles};

use super::profile::{Profile, SharedFiles};
use crate::environment::Environment;
use crate::log::{SearchLog, Unsupported};

const UNSUPPORTED: [Unsupported; 1] = [Unsupported {
    variables: &["AWS_CREDENTIAL_FILE", "BOTO_CONFIG"],
    advice: "put the keys into ~/.aws/credentials",
}];
/// The settings for retries and time limits, which Tribune ignores.
const RETRY_KEYS: [&str; 4] = [
    "max_attempts",
    "retry_mode",
    "metadata_service_timeout",
    "metadata_service_num_attempts",
];

pub(super) struct AwsSettings<'a> {
    pub environment: &'a Environment,
    pub files: SharedFiles,
    pub profile: Profile,
    /// The root certificates that AWS's endpoints are verified against.
    pub trusted: Arc<Credentials>,
}

impl<'a> AwsSettings<'a> {
    /// Loads the settings, and warns about those that Tribune ignores.
    pub fn read(environment: &'a Environment, log: &mut SearchLog) -> AwsSettings<'a> {
        let files = SharedFiles::read(environment, log);
        let profile = files.current(environment, log);
        let mut settings = AwsSettings {
            environment,
            files,
            profile,
            trusted: Arc::default(),
        };
        if let Some(path) = settings.value("ca_bundle") {
            let tls_files = TlsFiles {
                ca_file: Some(environment.expand(path)),
                ..TlsFiles::default()
            };
            match Credentials::load(&tls_files) {
                Ok(trusted) => settings.trusted = Arc::new(trusted),
                Err(cause) => log.ignore(settings.name("ca_bundle"), cause),
            }
        }
        settings.warn_about_ignored(log);
        settings
    }

    /// Logs a warning, with the reason or an alternative, for each setting that Tribune ignores.
    fn warn_about_ignored(&self, log: &mut SearchLog) {
        log.ignore_variables(self.environment, &UNSUPPORTED);
        if self.value("sts_regional_endpoints") == Some("legacy") {
            log.ignore(
                self.name("sts_regional_endpoints"),
                "it uses the STS of its region",
            );
        }
        for key in RETRY_KEYS {
            if self.value(key).is_some() {
                log.ignore(self.name(key), "it has its own time limits and retries");
            }
        }
        // A profile's `endpoint_url` usually points to an S3-compatible store, which cannot list
        // instances.
        if self.profile.value("endpoint_url").is_some() {
            log.ignore(
                "endpoint_url in the AWS profile",
                "set endpoint in the entry",
            );
        }
    }

    /// Returns a setting from the environment, or else from the profile. `key` is the name in a
    /// profile, such as `region`; the variable for it is `AWS_REGION`.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.environment
            .value(&variable_name(key))
            .or_else(|| self.profile.value(key))
    }

    pub fn is_true(&self, key: &str) -> bool {
        self.value(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the name of the variable or profile key that a setting comes from, for messages.
    pub fn name(&self, key: &str) -> String {
        let variable = variable_name(key);
        match self.environment.value(&variable) {
            Some(_) => variable,
            None => format!("{key} in the AWS profile {:?}", self.profile.name),
        }
    }

    /// The URL that replaces the public endpoint of a service, such as `ec2`.
    pub fn endpoint_url(&self, service: &str) -> Option<&str> {
        if self.is_true("ignore_configured_endpoint_urls") {
            return None;
        }
        let service_variable = variable_name(&format!("endpoint_url_{service}"));
        if let Some(url) = self
            .environment
            .first(&[&service_variable, "AWS_ENDPOINT_URL"])
        {
            return Some(url);
        }
        // A profile with `services = x` refers to the section `[services x]` of the config file.
        let title = format!("services {}", self.profile.value("services")?);
        let section = self.files.section(&title)?;
        section.value(&format!("{service}.endpoint_url"))
    }
}

fn variable_name(key: &str) -> String {
    format!("AWS_{}", key.to_uppercase())
}
