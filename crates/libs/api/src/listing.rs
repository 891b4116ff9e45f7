//! The answers of `/v1/list/`: pages of services, instances, nodes, checks and keys. Consul has no
//! such routes. Servers send these types to client agents too, so fields are never left out.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Page<T> {
    /// The number of rows on all pages.
    pub total: usize,
    /// The number of rows in each health state, even if the request selects only one state. In a
    /// list of KV keys, all counts are 0.
    pub counts: HealthCounts,
    pub rows: Vec<T>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthCounts {
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
}

impl HealthCounts {
    pub fn add(&mut self, health: Health) {
        match health {
            Health::Critical => self.critical += 1,
            Health::Warning => self.warning += 1,
            Health::Passing => self.passing += 1,
        }
    }

    /// Summarises the counts: passing if all are passing, critical if all are critical, and
    /// otherwise a warning.
    pub fn overall(self) -> Health {
        match (self.passing, self.warning, self.critical) {
            (_, 0, 0) => Health::Passing,
            (0, 0, _) => Health::Critical,
            _ => Health::Warning,
        }
    }
}

/// A health state. The states are ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Critical,
    Warning,
    Passing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedService {
    pub name: String,
    pub status: Health,
    pub instances: HealthCounts,
    /// The first few tags of the service's instances.
    pub tags: Vec<String>,
    /// The worst check of the service's instances, or `None` if all checks pass.
    pub problem: Option<ListedCheck>,
}

/// A summary of a service whose instances a client agent has in its local cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct KnownService {
    pub name: String,
    pub status: Health,
    pub instances: HealthCounts,
    /// The time in milliseconds since a server last confirmed that the agent's cached instances are
    /// current.
    pub age_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedInstance {
    pub node: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    /// The address at which the service instance can be reached, as `host:port`. The host is the
    /// node's address if the instance has none of its own. The port is omitted if the instance has
    /// none.
    pub address: String,
    pub status: Health,
    /// The first few tags of the instance.
    pub tags: Vec<String>,
    /// The worst check of the instance and its node, or `None` if all checks pass.
    pub problem: Option<ListedCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedNode {
    pub name: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub address: String,
    /// The status of the node's own checks, without the checks of its services.
    pub status: Health,
    /// The number of service instances on the node.
    pub instances: usize,
    pub meta: BTreeMap<String, String>,
    /// The worst of the node's own checks, or `None` if they all pass.
    pub problem: Option<ListedCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedCheck {
    pub node: String,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    pub name: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub service_name: String,
    pub status: Health,
    /// The start of the check's output, or of its notes if it has no output.
    pub output: String,
    /// When the check got this status, in seconds since 1970. Zero if the server does not know.
    pub since: u32,
    /// True if the check's status has changed often in the last few minutes.
    pub flapping: bool,
}

/// A key, or a directory that stands for all keys below a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedKey {
    /// The full name of the key or directory. The name of a directory ends with a slash.
    pub key: String,
    /// The number of keys in a directory, at any depth. For a single key, this is 1.
    pub keys: usize,
    /// The size of the key's value, or the total size of the values in a directory.
    pub bytes: usize,
    /// True if a session holds a lock on the key, or on any key in a directory.
    pub locked: bool,
    /// In search results, the part of the value around the match, or the start of the value if only
    /// the name matches. Empty in a directory listing.
    pub excerpt: String,
}

/// An auth method for single sign-on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SignOnMethod {
    pub name: String,
    pub display_name: String,
}
