//! The errors of the calls to a cloud's API, for cloud auto-join and for TXT records.
//! No error message contains a secret.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tribune_api::decode::DecodeError;
use tribune_config::CloudJoinError;
use tribune_kubernetes::KubernetesError;

use crate::call::PAGES_MAX;
use crate::refusal::Refusal;

/// Why a search of a cloud has found no address, or why a TXT record was not changed.
#[derive(Debug, thiserror::Error)]
pub enum CloudError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error("cannot {action}: {cause}")]
    Failed {
        action: &'static str,
        cause: CallError,
    },
    #[error("the credentials are invalid or lack the permission {permission}: {cause}")]
    Denied {
        permission: &'static str,
        cause: Refusal,
    },
    #[error("the cloud throttles the requests: {cause}. If this continues, raise retry_interval")]
    Throttled {
        cause: Refusal,
        retry_after: Duration,
    },
    #[error("no running machine with such an address matches: check the tags and the location")]
    NoMatch,
    /// No Azure network interface matches. The message also mentions the permission, because Azure
    /// may silently omit from a list whatever the caller is not allowed to read.
    #[error("no network interface matches: check its tags and the permission {permission}")]
    NoInterface { permission: &'static str },
    #[error(
        "the credentials give access to no public zone that contains {0}: check their account and \
         permissions, or set zone_id"
    )]
    NoZone(String),
    #[error(
        "the provider has not applied the change to {0} after several minutes: check whether it \
         reports an outage"
    )]
    StillPending(String),
    /// Adds to another error where the credentials came from, such as the path of a key file.
    #[error("with {origin}: {cause}")]
    WithCredentials {
        origin: String,
        cause: Box<CloudError>,
    },
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
}

impl CloudError {
    /// How long the cloud's API has asked us to wait before the next attempt to find agents to
    /// join. It is zero if the API has asked for no pause.
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Throttled { retry_after, .. } => *retry_after,
            Self::Kubernetes(error) => error.retry_after(),
            Self::WithCredentials { cause, .. } => cause.retry_after(),
            _ => Duration::ZERO,
        }
    }

    /// True if the failure is temporary, so that the same request may succeed later. Such a failure
    /// says nothing about whether the credentials are right.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Self::Throttled { .. } => true,
            Self::Failed {
                cause: CallError::Refused(refusal),
                ..
            } => refusal.status >= 500,
            Self::Failed { cause, .. } => {
                matches!(cause, CallError::Connection(_) | CallError::Timeout(_))
            }
            Self::WithCredentials { cause, .. } => cause.is_outage(),
            _ => false,
        }
    }

    pub(crate) fn with_credentials(self, origin: &str) -> CloudError {
        CloudError::WithCredentials {
            origin: origin.to_owned(),
            cause: Box::new(self),
        }
    }
}

/// An error that the operator must fix in the `retry_join` entry, the environment or a file.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Entry(#[from] CloudJoinError),
    #[error(transparent)]
    Unreadable(Box<dyn Error + Send + Sync>),
    #[error("the list has more than {} pages: narrow the search", PAGES_MAX)]
    TooManyPages,
    #[error("there is no AWS profile named {0:?}")]
    NoProfile(String),
    #[error("{key} is not supported: use keys, a role or credential_process")]
    UnsupportedProfile { key: &'static str },
    #[error("source_profile leads through more than {0} roles, or in a circle")]
    TooManyRoles(usize),
    #[error("credential_process of the AWS profile {profile:?} failed: {cause}")]
    CredentialProcess { profile: String, cause: io::Error },
    #[error("the URI of the container's credentials must use HTTPS or a local address")]
    UnsafeContainerUri,
    /// A required value is missing. The string names it.
    #[error("it needs {0}")]
    Incomplete(&'static str),
    #[error("{path:?} is not a PEM file with a certificate and its unencrypted RSA key")]
    NotACertificate { path: PathBuf },
    #[error("{path:?} is not a JSON key file")]
    NotAKeyFile { path: PathBuf },
    #[error("{path:?} must contain only the API token")]
    NotATokenFile { path: PathBuf },
    #[error("{path:?} needs a [default] section with aws_access_key_id and aws_secret_access_key")]
    NotAnAwsKeyFile { path: PathBuf },
    #[error("credentials of the type {0:?} are not supported: use a service account")]
    UnsupportedKeyFile(String),
    #[error("{0} in the credentials is not supported: use a token from a file or a URL")]
    UnsupportedTokenSource(&'static str),
    #[error("the token of the external account has no field {0:?}")]
    NoTokenField(String),
    #[error("private_key in the credentials is not an RSA key")]
    InvalidPrivateKey,
    /// The Google credentials are for a separate installation of Google Cloud (a universe).
    #[error(
        "they belong to the universe {0:?}, so they are not sent to googleapis.com: set endpoint \
         in the entry, and token_uri in a key file"
    )]
    OtherUniverse(String),
}

/// Why one request has no usable response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    InvalidRequest(#[from] hyper::http::Error),
    #[error("the region or the endpoint is invalid")]
    InvalidEndpoint,
    #[error("AWS_EC2_METADATA_DISABLED is set")]
    MetadataDisabled,
    #[error(
        "IMDSv2 is required, but the request for its token failed: {0}. In a container, raise the \
         instance's hop limit (HttpPutResponseHopLimit) to 2"
    )]
    NoSessionToken(Box<CallError>),
    #[error(transparent)]
    Connection(Box<dyn Error + Send + Sync>),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Refused(Refusal),
    #[error("the response is not JSON")]
    NotJson,
    #[error("the response is not XML")]
    NotXml,
    #[error("the response has an unexpected format: {0}")]
    WrongType(DecodeError),
    #[error("the response contains no access token")]
    NoAccessToken,
    #[error("the response contains no region")]
    NoRegion,
    #[error("the response contains no keys")]
    NoKeys,
    #[error("the response does not identify the change")]
    NoChangeId,
    #[error("the next page is on another host, which must not get the token")]
    ForeignNextPage,
}
