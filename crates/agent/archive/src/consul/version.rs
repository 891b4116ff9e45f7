//! The version of Consul that an archive is written for, and what that version can hold.
//!
//! Source: the entries that 1.8.7 sends. No later version has been run: their numbers come from
//! Consul's documentation, changelogs and security notices, unless a comment says otherwise.

use std::fmt;
use std::str::FromStr;

use tribune_mesh_model::kind;
use tribune_state::acl::Resource;

/// A major and minor version of Consul. A version counts as supporting a feature only if all of its
/// patch releases do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConsulVersion(u16, u16);

impl ConsulVersion {
    /// A placeholder for a version that supports every feature.
    pub const NEWEST: ConsulVersion = ConsulVersion(u16::MAX, 0);
    /// The oldest version for which an archive can be written.
    pub const OLDEST: ConsulVersion = ConsulVersion(1, 8);

    // The first versions that have the named features.
    pub(super) const INTENTION_ENTRIES: ConsulVersion = ConsulVersion(1, 9);
    pub(super) const PEERS: ConsulVersion = ConsulVersion(1, 13);
    pub(super) const JWT: ConsulVersion = ConsulVersion(1, 16);
    pub(super) const TEMPLATED_POLICIES: ConsulVersion = ConsulVersion(1, 17);
    pub(super) const VIRTUAL_ADDRESSES: ConsulVersion = ConsulVersion(1, 11);
    pub(super) const KEY_VALIDATION: ConsulVersion = ConsulVersion(1, 22);
    /// The first minor version whose releases all support header matches with `Contains` or
    /// `IgnoreCase`. Consul added them in 1.20.1, but this type cannot tell 1.20.1 from 1.20.0.
    pub(super) const LOOSE_HEADER_MATCHES: ConsulVersion = ConsulVersion(1, 21);

    pub const fn new(major: u16, minor: u16) -> ConsulVersion {
        ConsulVersion(major, minor)
    }

    /// Parses a version such as `v1.21.4`. Unlike `parse`, this accepts versions before `OLDEST`.
    pub fn of(text: &str) -> Option<ConsulVersion> {
        let mut numbers = text
            .trim()
            .trim_start_matches('v')
            .split('.')
            .map(str::parse);
        let major = numbers.next()?.ok()?;
        let minor = numbers.next()?.ok()?;
        Some(ConsulVersion(major, minor))
    }

    /// Returns true if this version of Consul obeys the rules for `resource` in a policy. It
    /// accepts the rules for an unknown resource, and ignores them.
    pub fn has_resource(self, resource: Resource) -> bool {
        match resource {
            Resource::Mesh => self >= ConsulVersion(1, 11),
            Resource::Peering => self >= Self::PEERS,
            Resource::Acl
            | Resource::Agent
            | Resource::Event
            | Resource::Intention
            | Resource::Key
            | Resource::Keyring
            | Resource::Node
            | Resource::Operator
            | Resource::Query
            | Resource::Service
            | Resource::Session => true,
        }
    }

    /// Returns true if a binding rule in this version of Consul can have this `BindType`.
    pub(super) fn has_bind_type(self, bind_type: &str) -> bool {
        match bind_type {
            "service" | "node" | "role" => true,
            "templated-policy" => self >= Self::TEMPLATED_POLICIES,
            _ => self >= ConsulVersion(1, 18),
        }
    }

    /// Returns true if this version of Consul supports configuration entries of the given `kind`.
    /// An unknown kind in an archive would make Consul crash.
    pub(super) fn has_kind(self, kind: &str) -> bool {
        let first_version = match kind {
            _ if fields_in_oldest(kind).is_some() => Self::OLDEST,
            kind::INTENTIONS => Self::INTENTION_ENTRIES,
            kind::MESH => ConsulVersion(1, 10),
            // Consul 1.13 already has `exported-services` entries, but it names the peer in a
            // different field than Tribune writes. So 1.14 is the first version that can read them.
            kind::EXPORTS => ConsulVersion(1, 14),
            "api-gateway" | "bound-api-gateway" | "http-route" | "tcp-route"
            | "inline-certificate" => ConsulVersion(1, 15),
            "jwt-provider" | "sameness-group" => Self::JWT,
            "file-system-certificate" => ConsulVersion(1, 19),
            // We do not know which Consul release introduced any other kind of configuration entry,
            // so assume the latest release.
            _ => ConsulVersion(2, 1),
        };
        self >= first_version
    }

    /// Returns true if this version of Consul is known to ignore a field of a configuration entry,
    /// such as `Routes[0].Destination.X`. We only have the list of fields for Consul 1.8.
    ///
    /// Returns false for a field that is nested in an ignored field, so that the operator is warned
    /// only about the outer one.
    pub(super) fn ignores_field(self, kind: &str, path: &str) -> bool {
        if self != Self::OLDEST {
            return false;
        }
        let Some(fields) = fields_in_oldest(kind) else {
            return false;
        };
        let path = without_positions(path);
        if is_supported(&path, fields) {
            return false;
        }
        match path.rsplit_once('.') {
            Some((parent, _)) => is_supported(parent, fields),
            None => true,
        }
    }
}

/// Returns the fields that Consul 1.8 has for a kind of entry, separated by whitespace, or `None`
/// if it lacks that kind.
fn fields_in_oldest(kind: &str) -> Option<&'static str> {
    let (_, fields) = FIELDS_OF_OLDEST.iter().find(|(name, _)| *name == kind)?;
    Some(*fields)
}

/// True if the field at `path` is supported. The supported fields are those listed in `fields`,
/// plus `Kind`, `Name` and `Meta`. Their parents and children count too: if `A.B` is listed, then
/// `A` and `A.B.C` are supported.
fn is_supported(path: &str, fields: &str) -> bool {
    fields
        .split_whitespace()
        .chain(["Kind", "Name", "Meta"])
        .any(|field| is_within(field, path) || is_within(path, field))
}

/// True if `inner` is the field `outer`, or a part of it.
pub(super) fn is_within(inner: &str, outer: &str) -> bool {
    inner
        .strip_prefix(outer)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Removes the list positions from a path, so that `Routes[0].Match` becomes `Routes.Match`.
fn without_positions(path: &str) -> String {
    path.split('[')
        .map(|part| part.split_once(']').map_or(part, |(_, rest)| rest))
        .collect()
}

/// Why no archive can be written for a version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    #[error("{0:?} is not a version of Consul, such as 1.21.4")]
    Malformed(String),
    #[error("Consul {0} is too old: use {oldest} or later", oldest = ConsulVersion::OLDEST)]
    TooOld(ConsulVersion),
}

impl FromStr for ConsulVersion {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<ConsulVersion, VersionError> {
        let Some(version) = ConsulVersion::of(text) else {
            return Err(VersionError::Malformed(text.to_owned()));
        };
        if version < Self::OLDEST {
            return Err(VersionError::TooOld(version));
        }
        Ok(version)
    }
}

impl fmt::Display for ConsulVersion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConsulVersion(major, minor) = self;
        write!(out, "{major}.{minor}")
    }
}

/// The kinds of entries that Consul 1.8 supports, with their fields. A listed field includes all
/// fields nested in it.
const FIELDS_OF_OLDEST: [(&str, &str); 7] = [
    (kind::DEFAULTS, "Protocol MeshGateway Expose ExternalSNI"),
    (kind::PROXY_DEFAULTS, "Config MeshGateway Expose"),
    (
        kind::RESOLVER,
        "ConnectTimeout DefaultSubset Subsets Redirect.Service Redirect.ServiceSubset
         Redirect.Namespace Redirect.Partition Redirect.Datacenter Failover.Service
         Failover.ServiceSubset Failover.Namespace Failover.Datacenters",
    ),
    (
        kind::SPLITTER,
        "Splits.Weight Splits.Service Splits.ServiceSubset Splits.Namespace Splits.Partition",
    ),
    (
        kind::ROUTER,
        "Routes.Match.HTTP.PathExact Routes.Match.HTTP.PathPrefix Routes.Match.HTTP.PathRegex
         Routes.Match.HTTP.Header Routes.Match.HTTP.QueryParam Routes.Match.HTTP.Methods
         Routes.Destination.Service Routes.Destination.ServiceSubset Routes.Destination.Namespace
         Routes.Destination.Partition Routes.Destination.PrefixRewrite
         Routes.Destination.RequestTimeout Routes.Destination.NumRetries
         Routes.Destination.RetryOnConnectFailure Routes.Destination.RetryOnStatusCodes",
    ),
    (
        kind::INGRESS,
        "TLS.Enabled Listeners.Port Listeners.Protocol Listeners.Services.Name
         Listeners.Services.Hosts Listeners.Services.Meta",
    ),
    (
        kind::TERMINATING,
        "Services.Name Services.CAFile Services.CertFile Services.KeyFile Services.SNI",
    ),
];
