//! The rows of the catalog. They are shared through `Arc`, so an answer copies no rows. Filter
//! expressions refer to fields by their serialised names. Snapshots contain no field names.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;

use super::status_changes::StatusChanges;
use super::tagged_addresses::TaggedAddresses;
use crate::ids::{CheckId, Index, NodeName, ServiceId, ServiceName};
use crate::shared_strings::{OtherFields, Tags, Text, TextMap};

/// A node in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeRow {
    /// The node's id, or an empty string if it has none.
    #[serde(rename = "ID")]
    pub id: String,
    /// The node's name, with the upper and lower case that it was registered with.
    pub node: NodeName,
    pub address: String,
    pub datacenter: String,
    /// Additional addresses by tag. `None` and an empty map are distinct, as they are in the API.
    pub tagged_addresses: Option<TextMap>,
    /// The node's metadata. `None` and an empty map are distinct, as they are in the API.
    pub meta: Option<TextMap>,
    pub locality: Option<Box<Locality>>,
    pub create_index: Index,
    pub modify_index: Index,
}

/// The location of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Locality {
    pub region: String,
    /// The zone within the region.
    pub zone: String,
}

/// An address with its port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Address {
    /// Host name or IP address.
    pub address: Text,
    /// The port is an `i64` because some clients send invalid ports, and Consul stores them.
    pub port: i64,
}

/// The DNS weights of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Weights {
    /// The weight while the instance's status is passing.
    pub passing: i64,
    /// The weight while the instance's status is warning.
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
    /// The name of the node that the instance runs on, spelled as in the registration.
    pub node: NodeName,
    /// The instance's permanent identity. The leader generates it for the first registration.
    pub uuid: uuid::Uuid,
    /// The kind of proxy or gateway, or an empty string for an ordinary service.
    pub kind: Text,
    /// The instance's id, which is unique on its node.
    #[serde(rename = "ID")]
    pub id: ServiceId,
    pub service: ServiceName,
    /// The instance's tags. `None` and an empty list are distinct, as they are in the API.
    pub tags: Option<Tags>,
    /// The instance's address, or an empty string if it uses its node's address.
    pub address: Text,
    /// Additional addresses by tag. `None` and an empty map are distinct.
    pub tagged_addresses: Option<TaggedAddresses>,
    /// The instance's metadata. `None` and an empty map are distinct, as they are in the API.
    pub meta: Option<TextMap>,
    /// The instance's port, or 0 if it has none.
    pub port: i64,
    pub weights: Weights,
    /// The destination service of a proxy, or empty for other instances. This is the API field
    /// `Proxy.DestinationServiceName`, which the catalog needs in order to find the proxies of a
    /// service. The whole `Proxy` object is also stored as the client sent it, in the field
    /// `other`.
    pub proxy_destination: ServiceName,
    /// True if the instance implements the mesh's protocol itself, without a proxy. This is a copy
    /// of `Connect.Native`, which is also stored in `other`.
    pub connect_native: bool,
    pub create_index: Index,
    pub modify_index: Index,
    /// The remaining API fields, which are stored as sent because only clients use them.
    #[serde(rename = "*")]
    pub other: OtherFields,
}

impl ServiceRow {
    /// If this instance is a mesh endpoint, returns the lowercase name of the service it serves.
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

/// The status of a check. Besides the three standard values, clients may send any string.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckStatus {
    Passing,
    /// The checked instance or node is unhealthy, but still usable.
    Warning,
    /// The checked instance or node is not usable, or its health is not known yet.
    #[default]
    Critical,
    /// A non-standard status, stored as the client sent it.
    Other(String),
}

impl CheckStatus {
    /// Returns the worst status of these checks, or passing if there are none. A non-standard
    /// status counts as a warning.
    pub(super) fn of_all<'a>(checks: impl Iterator<Item = &'a Arc<CheckRow>>) -> CheckStatus {
        let statuses = checks.map(|check| match &check.status {
            CheckStatus::Other(_) => CheckStatus::Warning,
            status => status.clone(),
        });
        statuses.max().unwrap_or(CheckStatus::Passing)
    }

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
    /// The name of the node that the check belongs to, spelled as in the registration.
    pub node: NodeName,
    /// The check's id, which is unique on its node.
    #[serde(rename = "CheckID")]
    pub id: CheckId,
    /// The check's display name.
    pub name: Text,
    pub status: CheckStatus,
    /// Free-form notes for human readers.
    pub notes: Text,
    /// The output of the check's last run.
    pub output: String,
    /// The id of the instance that is checked, or empty for a node check.
    #[serde(rename = "ServiceID")]
    pub service_id: ServiceId,
    /// The service name of the checked instance.
    pub service_name: ServiceName,
    /// The tags of the checked instance. `None` and an empty list are distinct.
    pub service_tags: Option<Tags>,
    /// The kind of check, such as `http`, or empty if it is unknown.
    #[serde(rename = "Type")]
    pub kind: Text,
    /// The check's interval as a Go duration, or empty if it has none.
    pub interval: Text,
    /// The check's timeout as a Go duration, or empty if it has none.
    pub timeout: Text,
    pub create_index: Index,
    pub modify_index: Index,
    /// The remaining API fields, which are stored as sent because only clients use them.
    #[serde(rename = "*")]
    pub other: OtherFields,
    /// The times of the check's recent status changes. They are not serialised.
    #[serde(skip)]
    pub changes: StatusChanges,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Instance;

    /// Together with the reference counts of its `Arc`, each row exactly fills a block of glibc's
    /// allocator. One more byte in a row would cost 16 bytes for each instance.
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
