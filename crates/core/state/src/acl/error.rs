//! Why a write of a token, policy, role, auth method or binding rule is refused.
//!
//! Invariant: the messages are never reworded, since servers compare the hashes of refusals.
//! Source: recordings acl/basic, acl/login.

use tribune_api::duration::GoDuration;

use super::AclKind;
use super::validate::{RESERVED, TOKEN_TTL_MIN};

/// The reason why an ACL write is refused. Each `field` is named as it is in the HTTP API.
#[derive(Debug, thiserror::Error)]
pub(super) enum AclWriteError {
    #[error(transparent)]
    Id(#[from] IdError),
    #[error("Invalid Token: {0}")]
    Secret(IdError),
    #[error("Invalid Token: {field} is already in use")]
    IdInUse { field: &'static str },
    #[error("Cannot find {}: use its {field}, not a secret", .kind.noun())]
    SecretAsId { kind: AclKind, field: &'static str },
    #[error("Cannot find {} {id:?}", .kind.noun())]
    NotFound { kind: AclKind, id: String },

    #[error("Invalid {noun}: no Name is set")]
    NameMissing { noun: &'static str },
    #[error(
        "Invalid {noun}: invalid Name. Only alphanumeric characters,{} '-' and '_' are allowed",
        if *.allows_slash { " a single '/'," } else { "" }
    )]
    NameInvalid {
        noun: &'static str,
        allows_slash: bool,
    },
    #[error("Invalid {noun}: names that begin with 'builtin/' are reserved")]
    NameReserved { noun: &'static str },
    #[error("Invalid {noun}: A {noun} with Name {name:?} already exists")]
    NameInUse { noun: &'static str, name: String },

    #[error("Changing the Rules or Datacenters of a builtin policy is not permitted")]
    BuiltInPolicyChanged,
    #[error("Delete operation not permitted on the builtin {name} policy")]
    BuiltInPolicyDeleted { name: String },
    #[error("Delete operation not permitted on the anonymous token")]
    AnonymousTokenDeleted,

    #[error("Invalid Auth Method: TokenLocality should be 'local' or 'global'")]
    UnknownLocality,
    #[error("MaxTokenTTL {0} cannot be less than {TOKEN_TTL_MIN}")]
    MethodTtlTooShort(GoDuration),
    #[error("cannot find auth method with name {0:?}")]
    UnknownMethod(String),

    #[error("ExpirationTTL and ExpirationTime cannot both be set")]
    TwoExpirations,
    #[error("ExpirationTime cannot be less than {TOKEN_TTL_MIN} in the future (was {0})")]
    TokenTtlTooShort(GoDuration),
    #[error("Cannot change the {field} of a token")]
    TokenFieldChanged { field: &'static str },

    #[error("No such ACL {} with name {name:?}", .kind.noun())]
    UnknownLinkName { kind: AclKind, name: String },
    #[error("No such ACL {} with ID {id:?}", .kind.noun())]
    UnknownLinkId { kind: AclKind, id: String },
    #[error("No such templated policy {0:?}")]
    UnknownTemplate(String),
    #[error(
        "The identity {0:?} has an invalid name. Only lowercase alphanumeric characters, '-' and \
         '_' are allowed"
    )]
    IdentityNameInvalid(String),
    #[error("The identity {0:?} lacks its datacenter")]
    IdentityWithoutDatacenter(String),
}

/// A problem with an id or a secret. The message never quotes the value, which may be secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum IdError {
    #[error("{field} is not a valid UUID")]
    NotUuid { field: &'static str },
    #[error("UUIDs with the prefix {RESERVED:?} are reserved")]
    Reserved,
}
