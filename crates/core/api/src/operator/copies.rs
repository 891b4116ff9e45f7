//! Where copies differ from their sources, and the move of the primary. Consul has no such routes.
//! Invariant: servers also exchange these types in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

/// The response of `operator/copies`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Differences {
    pub datacenter: String,
    /// The number of rows that differ. Long lists are cut, and access control leaves rows out.
    pub count: usize,
    pub rows: Vec<Difference>,
}

/// A row that is not the same in two datacenters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Difference {
    /// `token`, `policy`, `role`, `key`, or the kind of a configuration entry.
    pub kind: String,
    /// The accessor of a token, the key, or the name.
    pub name: String,
    /// The other datacenter.
    pub source: String,
    /// What has happened, in words.
    pub state: String,
    /// The content of this datacenter's version, and of the other one's; none if it has no row.
    pub copy_content: Option<String>,
    pub source_content: Option<String>,
}

/// The body of a request to `operator/copies`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Settlement {
    pub keep: Side,
    /// Names of differences, alone or as `KIND/NAME`. Without any, all are settled.
    #[serde(default)]
    pub names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The copy takes the source's rows.
    Source,
    /// The source takes the copy's rows.
    Copy,
}

/// The response of `operator/promote`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Promotion {
    pub datacenter: String,
    /// The primary until now.
    pub previous: String,
    /// Why it is refused, unless it is forced.
    pub obstacles: Vec<String>,
    /// The datacenters that have not answered, so that they could not be compared.
    pub unanswered: Vec<String>,
    /// What other datacenters have, and the new primary lacks.
    pub missing: Differences,
    pub is_done: bool,
    /// The datacenters that follow the new primary.
    pub following: Vec<String>,
    /// Those that do not follow yet.
    pub pending: Vec<String>,
}

/// A row of `kv-copies/`: a datacenter that may still have old values which the source has erased.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Unreached {
    pub datacenter: String,
    /// The cause, and what happens next.
    pub why: String,
}
