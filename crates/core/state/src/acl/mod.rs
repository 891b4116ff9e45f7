//! Access control. A request identifies its sender only by the secret of a token. The server that
//! answers looks up the token, collects the rules of its policies, and compiles them into an
//! authorizer, which all tokens with the same rules share. The permissions are then checked in
//! `admit` for writes, and in `admit_read` and `row_filter` for reads.
//!
//! Invariant: the secret that a request carries never appears in a log entry, event or snapshot.

mod admit;
mod admit_read;
mod api;
mod authorizer;
mod caller;
mod error;
mod permissions;
mod read;
mod resolver;
mod row_filter;
mod rows;
mod rules;
mod settings;
mod tables;
pub mod templates;
mod usage;
mod validate;
mod write;

pub use tribune_api::acl::Credential;

pub(crate) use self::admit::refused_ops;
pub use self::admit::{admit, may_write_service, op_denials};
pub use self::admit_read::may_ask;
pub use self::api::wire_token;
pub use self::authorizer::{Authorizer, NamedRules};
pub use self::caller::{AgentTokens, Caller};
pub use self::permissions::{
    Denial, DenialKind, MissingPermission, PERMISSION_DENIED, Permissions, PermissionsId,
    TokenRules,
};
pub use self::read::AclQuery;
pub(crate) use self::read::answer;
pub use self::resolver::Resolver;
pub use self::row_filter::RowFilter;
pub(crate) use self::rows::digest;
pub use self::rows::*;
pub use self::rules::{Access, Need, Resource, Rule, to_hcl};
pub use self::settings::AclSettings;
pub use self::tables::{AclIndexes, AclTables};
pub use self::usage::{UsageCounts, UsageReport, UsedPermission};
pub use self::validate::{complaint, is_identity_name, is_name, is_uuid};
pub use self::write::{AclCommand, CopyChange};
pub(crate) use self::write::{apply, copy, mark_as_copy};

/// The longest token secret that is read from a request. Any further bytes are ignored. A normal
/// secret is a UUID, which has 36 bytes.
pub const SECRET_BYTES_MAX: usize = 1024;
