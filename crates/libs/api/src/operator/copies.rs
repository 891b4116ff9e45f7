//! The JSON types that compare data copied between datacenters with its source, and that promote
//! a datacenter to primary. Consul has no such routes.
//! Invariant: servers also exchange these types in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

/// The response of `operator/copies`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Differences {
    pub datacenter: String,
    /// The total number of rows that differ. `rows` may contain fewer, because long lists are
    /// truncated and ACLs hide some rows.
    pub count: usize,
    pub rows: Vec<Difference>,
}

/// A row that is not the same in two datacenters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Difference {
    /// The kind of the row: `token`, `policy`, `role`, `key`, or a kind of configuration entry.
    pub kind: String,
    /// Identifies the row: the accessor id of a token, a key, or the name of anything else.
    pub name: String,
    /// The datacenter that the row is compared with.
    pub source: String,
    /// A description of how the row came to differ, for people to read.
    pub state: String,
    /// The content of the row in this datacenter. `None` if the row does not exist here.
    pub copy_content: Option<String>,
    /// The content of the row in the other datacenter. `None` if the row does not exist there.
    pub source_content: Option<String>,
}

/// The body of a request to `operator/copies`, which resolves differences in favour of one side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Settlement {
    pub keep: Side,
    /// The differences to resolve, each as `NAME` or `KIND/NAME`. An empty list resolves them all.
    #[serde(default)]
    pub names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The source's rows overwrite those of the copy.
    Source,
    /// The copy's rows overwrite those of the source.
    Copy,
}

/// The response of `operator/promote`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Promotion {
    pub datacenter: String,
    /// The datacenter that was the primary until now.
    pub previous: String,
    /// The reasons why the promotion is refused, unless it is forced.
    pub obstacles: Vec<String>,
    /// The datacenters that have not answered, so that they could not be compared.
    pub unanswered: Vec<String>,
    /// The rows that other datacenters have, but the new primary lacks.
    pub missing: Differences,
    pub is_done: bool,
    /// The datacenters that follow the new primary.
    pub following: Vec<String>,
    /// The datacenters that do not follow the new primary yet.
    pub pending: Vec<String>,
}

/// A row of `kv-copies/`: a datacenter that may still have old values which the source has erased.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Unreached {
    pub datacenter: String,
    /// Explains why the erasure has not reached the datacenter, and what happens next.
    pub why: String,
}
