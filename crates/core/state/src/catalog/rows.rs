//! The rows of the catalog: shared, so that an answer holds pointers and copies nothing.
//! Filters find their fields by the names under which they serialise; snapshots hold no names.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;

use super::status_changes::StatusChanges;
use super::tagged_addresses::TaggedAddresses;
use crate::ids::{CheckId, Index, NodeName, ServiceId, ServiceName};
use crate::shared_strings::{OtherFields, Tags, Text, TextMap};

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeRow {
    /// Its id as text, empty if it has none.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name as it was registered.
    pub node: NodeName,
    pub address: String,
    pub datacenter: String,
    /// Further addresses by tag; absent differs from empty.
    pub tagged_addresses: Option<TextMap>,
    /// Its metadata; absent differs from empty.
    pub meta: Option<TextMap>,
    /// Its region and zone.
    pub locality: Option<Box<Locality>>,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
}

/// The location of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Locality {
    pub region: String,
    /// The zone within it.
    pub zone: String,
}

/// An address with its port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Address {
    /// Host name or IP address.
    pub address: Text,
    /// The port; some clients send invalid numbers, and Consul keeps them.
    pub port: i64,
}

/// The DNS weights of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Weights {
    /// While it is passing.
    pub passing: i64,
    /// While it is warning.
    pub warning: i64,
}

impl Default for Weights {
    fn default() -> Weights {
        Weights {
            passing: 1,
            warning: 1,
        }
    }
}

/// One service instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceRow {
    /// The node it runs on, as that was registered.
    pub node: NodeName,
    /// Its permanent identity, made by the leader's admission at its first registration.
    pub uuid: uuid::Uuid,
    /// Empty for a typical service, else the kind of proxy or gateway.
    pub kind: Text,
    /// Its id on its node.
    #[serde(rename = "ID")]
    pub id: ServiceId,
    /// Its service's name.
    pub service: ServiceName,
    /// Its tags; absent differs from empty.
    pub tags: Option<Tags>,
    /// Its address, empty if it is the node's.
    pub address: Text,
    /// Further addresses by tag; absent differs from empty.
    pub tagged_addresses: Option<TaggedAddresses>,
    /// Its metadata; absent differs from empty.
    pub meta: Option<TextMap>,
    /// Its port, 0 if it has none.
    pub port: i64,
    pub weights: Weights,
    /// The destination service of a proxy, else empty; the same as in its settings.
    pub proxy_destination: ServiceName,
    /// True if the instance implements the mesh's protocol itself; the same as in its settings.
    pub connect_native: bool,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
    /// The fields that only clients use.
    #[serde(rename = "*")]
    pub other: OtherFields,
}

impl ServiceRow {
    /// The service whose mesh endpoint this is, in lower case.
    pub fn connect_destination(&self) -> Option<ServiceName> {
        if self.connect_native {
            Some(self.service.folded())
        } else if self.kind == KIND_CONNECT_PROXY && !self.proxy_destination.is_empty() {
            Some(self.proxy_destination.folded())
        } else {
            None
        }
    }
}

/// The state of a check. Clients may also send other texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckStatus {
    /// Healthy.
    Passing,
    /// Unhealthy but usable.
    Warning,
    /// Not usable, or not known yet.
    #[default]
    Critical,
    /// Any other text, as sent.
    Other(String),
}

impl CheckStatus {
    /// Critical if a check is, else a warning unless all pass.
    pub(super) fn of_all<'a>(checks: impl Iterator<Item = &'a Arc<CheckRow>>) -> CheckStatus {
        let known = |check: &Arc<CheckRow>| match &check.status {
            CheckStatus::Other(_) => CheckStatus::Warning,
            status => status.clone(),
        };
        checks.map(known).max().unwrap_or(CheckStatus::Passing)
    }

    /// The status as text.
    pub fn as_str(&self) -> &str {
        match self {
            CheckStatus::Passing => "passing",
            CheckStatus::Warning => "warning",
            CheckStatus::Critical => "critical",
            CheckStatus::Other(text) => text,
        }
    }
}

impl From<&str> for CheckStatus {
    fn from(text: &str) -> CheckStatus {
        match text {
            "passing" => CheckStatus::Passing,
            "warning" => CheckStatus::Warning,
            "critical" => CheckStatus::Critical,
            other => CheckStatus::Other(other.to_owned()),
        }
    }
}

/// One check of a node or of a service instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CheckRow {
    /// The node it belongs to, as that was registered.
    pub node: NodeName,
    /// Its id on its node.
    #[serde(rename = "CheckID")]
    pub id: CheckId,
    /// Its display name.
    pub name: Text,
    /// Its state.
    pub status: CheckStatus,
    /// Free notes.
    pub notes: Text,
    /// The output of the last run.
    pub output: String,
    /// The instance it checks, empty for a node's check.
    #[serde(rename = "ServiceID")]
    pub service_id: ServiceId,
    /// That instance's service.
    pub service_name: ServiceName,
    /// That instance's tags; absent differs from empty.
    pub service_tags: Option<Tags>,
    /// The kind of check, such as `http`; empty if unknown.
    #[serde(rename = "Type")]
    pub kind: Text,
    /// Its interval as a Go duration, empty if it has none.
    pub interval: Text,
    /// Its timeout as a Go duration, empty if it has none.
    pub timeout: Text,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
    /// The fields that only clients use.
    #[serde(rename = "*")]
    pub other: OtherFields,
    /// When its status changed.
    #[serde(skip)]
    pub changes: StatusChanges,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Instance;

    /// With the counts of its `Arc`, each row fills its block of glibc's allocator to the last
    /// byte: one more would cost 16 for each instance.
    #[test]
    fn rows_stay_small() {
        assert!(
            size_of::<ServiceRow>() <= 216,
            "{}",
            size_of::<ServiceRow>()
        );
        assert!(size_of::<CheckRow>() <= 264, "{}", size_of::<CheckRow>());
        assert!(size_of::<Instance>() <= 40, "{}", size_of::<Instance>());
    }
}
