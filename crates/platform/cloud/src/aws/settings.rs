//! The settings of AWS's libraries, each from its variable or else from the profile.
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
    /// The roots for the certificates of AWS's endpoints.
    pub trusted: Arc<Credentials>,
}

impl<'a> AwsSettings<'a> {
    /// Warns about the settings that have no effect.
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
            let files = TlsFiles {
                ca_file: Some(environment.expand(path)),
                ..TlsFiles::default()
            };
            match Credentials::load(&files) {
                Ok(trusted) => settings.trusted = Arc::new(trusted),
                Err(why) => log.ignore(settings.name("ca_bundle"), why),
            }
        }
        log.ignore_variables(environment, &UNSUPPORTED);
        if settings.value("sts_regional_endpoints") == Some("legacy") {
            log.ignore(
                settings.name("sts_regional_endpoints"),
                "it uses the STS of its region",
            );
        }
        for key in RETRY_KEYS {
            if settings.value(key).is_some() {
                log.ignore(settings.name(key), "it has its own time limits and retries");
            }
        }
        // This key is usually meant for a store like S3, which cannot list instances.
        if settings.profile.value("endpoint_url").is_some() {
            log.ignore(
                "endpoint_url in the AWS profile",
                "set endpoint in the entry",
            );
        }
        settings
    }

    /// `key` is the name in a profile, which is the variable's name without `AWS_`.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.environment
            .value(&variable_name(key))
            .or_else(|| self.profile.value(key))
    }

    pub fn is_true(&self, key: &str) -> bool {
        self.value(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Where the value of a setting comes from, for messages.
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
        let own_variable = variable_name(&format!("endpoint_url_{service}"));
        self.environment
            .first(&[&own_variable, "AWS_ENDPOINT_URL"])
            .or_else(|| {
                let title = format!("services {}", self.profile.value("services")?);
                self.files
                    .section(&title)?
                    .value(&format!("{service}.endpoint_url"))
            })
    }
}

fn variable_name(key: &str) -> String {
    format!("AWS_{}", key.to_uppercase())
}
