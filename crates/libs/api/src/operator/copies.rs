//! The JSON types that compare data copied between datacenters with its source, and that promote
//! a datacenter to primary. Consul has no such routes.
//! Invariant: servers also exchange these types in a binary form, so their fields never change.

use serde::{Deserialize, Serialize};

/// The response of `GET operator/copies`. It lists the replicated rows, such as tokens and keys,
/// that differ between a datacenter and the datacenter that it replicates them from.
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
    /// A human-readable explanation of why the row differs between the two datacenters.
    pub state: String,
    /// The content of the row in this datacenter. `None` if the row does not exist here.
    pub copy_content: Option<String>,
    /// The content of the row in the datacenter that this one replicates from. `None` if the row
    /// does not exist there.
    pub source_content: Option<String>,
}

/// The body of `PUT operator/copies`. Where replicated data differs between this datacenter and the
/// one that it replicates from, the request makes both equal. `keep` says whose version wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Settlement {
    pub keep: Side,
    /// The differing rows (such as keys or policies) to make equal in both datacenters, each as
    /// `NAME` or `KIND/NAME`. An empty list selects all rows that differ.
    #[serde(default)]
    pub names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The datacenter that the data is replicated from wins. Its rows overwrite those of the
    /// replicating datacenter.
    Source,
    /// The operator prefers the version in the replicating datacenter. Where a row differs between
    /// the two datacenters, that version overwrites the one in the datacenter that the data is
    /// replicated from.
    Copy,
}

/// The response of `operator/promote`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Promotion {
    pub datacenter: String,
    /// The datacenter that was the primary until now.
    pub previous: String,
    /// The reasons why `datacenter` may not become the primary datacenter, unless the request
    /// forces it.
    pub obstacles: Vec<String>,
    /// The datacenters that did not answer. Their data could not be compared with that of
    /// `datacenter`.
    pub unanswered: Vec<String>,
    /// The replicated data, such as tokens and policies, that other datacenters have but that the
    /// datacenter being promoted to primary lacks.
    pub missing: Differences,
    pub is_done: bool,
    /// The datacenters that follow the new primary.
    pub following: Vec<String>,
    /// The datacenters that have not yet confirmed that they use `datacenter` as their primary.
    pub pending: Vec<String>,
}

/// A datacenter that may still have old values of KV keys after a request to erase them.
///
/// When old values are erased in one datacenter, the datacenters that replicate those keys must
/// erase their copies too. The response of `/v1/kv-copies/` lists the ones that may not have done
/// so yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Unreached {
    pub datacenter: String,
    /// Explains why a request to erase old values from the KV history may not have taken effect in
    /// this datacenter yet, and what happens next.
    pub why: String,
}
