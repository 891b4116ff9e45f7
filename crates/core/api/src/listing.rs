//! The answers of `/v1/list/`: pages of services, instances, nodes, checks and keys. Consul has no
//! such routes. Servers send these types to client agents too, so fields are never left out.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Some rows of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Page<T> {
    /// The number of rows on all pages.
    pub total: usize,
    /// The rows in each state, whichever state the request selects. Keys have no state.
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

    /// Critical if all are, passing if all are, and otherwise a warning.
    pub fn overall(self) -> Health {
        match (self.passing, self.warning, self.critical) {
            (_, 0, 0) => Health::Passing,
            (0, 0, _) => Health::Critical,
            _ => Health::Warning,
        }
    }
}

/// The worst comes first.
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
    /// The first tags of its instances.
    pub tags: Vec<String>,
    /// The worst check of its instances, unless all pass.
    pub problem: Option<ListedCheck>,
}

/// A service that a client agent has a copy of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct KnownService {
    pub name: String,
    pub status: Health,
    pub instances: HealthCounts,
    /// The time since a server last confirmed the copy.
    pub age_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedInstance {
    pub node: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    /// The host and the port that clients get.
    pub address: String,
    pub status: Health,
    /// Its first tags.
    pub tags: Vec<String>,
    /// The worst check of it and its node, unless all pass.
    pub problem: Option<ListedCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedNode {
    pub name: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub address: String,
    /// That of its own checks.
    pub status: Health,
    /// The number of instances on it.
    pub instances: usize,
    pub meta: BTreeMap<String, String>,
    /// The worst of its own checks, unless all pass.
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
    /// The start of its output, or of its notes if it has none.
    pub output: String,
    /// When it got this status, in seconds since 1970; 0 if the server does not know.
    pub since: u32,
    /// True if its status has changed often in the last minutes.
    pub flapping: bool,
}

/// A key, or a folder of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedKey {
    /// The whole name. That of a folder ends with a slash.
    pub key: String,
    /// The number of keys in a folder, at any depth; 1 for a key.
    pub keys: usize,
    /// The bytes of their values.
    pub bytes: usize,
    /// True if a session holds the lock of one of them.
    pub locked: bool,
    /// The part of the value around the searched text, or its start. Empty in a folder's list.
    pub excerpt: String,
}

/// An auth method for single sign-on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SignOnMethod {
    pub name: String,
    pub display_name: String,
}
