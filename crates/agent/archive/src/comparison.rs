//! Compares the rows of a backup file with those of a running cluster.
//!
//! The caller adds every row of both sides. Each row becomes one or more named items, of which only
//! a hash is kept for each side. An item differs if its two hashes differ or one is missing.
//!
//! Invariant: a changed secret is detected, but never shown.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

use serde_json::Value;
use tribune_api::schema::is_same_field;
use tribune_mesh_model::settings::RawConfig;
use tribune_mesh_model::{EntryRow, kind};
use tribune_mesh_rules::intention::Intention;
use tribune_state::acl::{AclKind, AclRow, Details};
use tribune_state::history::{HistoryRow, Limits, Rule};
use tribune_state::mesh_ca::MeshCa;

use crate::{Row, to_json};

/// The CA settings whose values may be shown. Any other setting may contain a secret.
const PUBLIC_CA_SETTINGS: [&str; 8] = [
    "LeafCertTTL",
    "IntermediateCertTTL",
    "RootCertTTL",
    "RotationPeriod",
    "CSRMaxPerSecond",
    "CSRMaxConcurrent",
    "PrivateKeyType",
    "PrivateKeyBits",
];

/// Collects the rows of a backup file and of a cluster, and then lists their differences.
#[derive(Debug, Default)]
pub struct Comparison {
    hasher: RandomState,
    /// The hashes of each item's content. An item is a row, or a part of a row.
    hashes: BTreeMap<ItemName, BySide<u64>>,
    /// The values that are printed if an item differs. Only intentions and CA settings that are not
    /// secret have them. Other items are reported by name alone.
    values: HashMap<ItemName, BySide<String>>,
    /// The optional parts, such as ACLs or the CA, that the backup file contains.
    saved_parts: Vec<BackupPart>,
    /// The settings that turn off the history of KV changes in the running cluster. A restore
    /// leaves them in place, so the comparison must not report that it would undo them.
    disabled_histories: HashSet<ItemName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    File,
    Cluster,
}

/// A row, or a part of a row, that differs between the backup file and the running cluster.
#[derive(Debug)]
pub struct Difference {
    pub kind: &'static str,
    pub change: Change,
    /// False if a restore would not undo this difference, for example because the file contains no
    /// rows of this kind.
    pub is_restored: bool,
    /// True if the row belongs to access control, such as a token or a policy.
    pub is_acl: bool,
    pub name: String,
    values: BySide<String>,
}

/// A value for the backup file and one for the cluster. A side that lacks the item has `None`.
#[derive(Debug, Default)]
struct BySide<T> {
    file: Option<T>,
    cluster: Option<T>,
}

/// What has happened to an item in the cluster since the backup file was saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Changed,
    Deleted,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ItemName {
    kind: &'static str,
    name: Box<[u8]>,
    part: BackupPart,
}

/// A category of data in a backup file. `Data` stands for everything without a variant of its own,
/// such as KV keys and the catalog, and a restore always replaces it. The other parts are optional:
/// a restore replaces one only if the backup contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum BackupPart {
    Data,
    Acl,
    Ca,
    History,
    Autopilot,
    FeatureGates,
}

impl Comparison {
    pub fn add(&mut self, side: Side, row: &Row) {
        if let Some(part) = optional_part(row)
            && !self.saved_parts.contains(&part)
            && side == Side::File
        {
            self.saved_parts.push(part);
        }
        self.put_row(side, row);
    }

    /// Records a hash of the contents of `row` for one side of the comparison (the backup file or
    /// the cluster). A row holds one or more items, such as a KV key or an intention. Each item is
    /// recorded under its name, so that it can be compared with the other side's item of that name.
    fn put_row(&mut self, side: Side, row: &Row) {
        // The arms that return early record their rows themselves. The others yield the name under
        // which the row's JSON is recorded below.
        let data_item = |kind, name: &str| ItemName::new(kind, name, BackupPart::Data);
        let name = match row {
            Row::Key(key) => {
                let name = ItemName {
                    name: key.key().into(),
                    ..data_item("key", "")
                };
                return self.put(side, name, (key.value(), key.flags(), key.session()));
            }
            Row::Prepared(query) => {
                let label = if query.name.is_empty() {
                    &query.id
                } else {
                    &query.name
                };
                let name = data_item("query", label);
                return self.put(side, name, (content(row), query.token.expose()));
            }
            Row::CaRoot(root) => {
                let name = ItemName::new("setting", "CA root", BackupPart::Ca);
                return self.put(side, name, (&root.root_cert, root.active));
            }
            Row::Acl(acl) => return self.put(side, acl_name(acl), (content(row), acl_secret(acl))),
            Row::MeshCa(ca) => return self.add_ca_settings(side, ca),
            Row::History(history) => return self.add_history_limits(side, history),
            Row::Entry(entry) => {
                self.add_intentions(side, entry);
                data_item("config", &format!("{}/{}", entry.kind, entry.name))
            }
            Row::Session(row) => data_item("session", &row.id.to_string()),
            Row::Node(row) => data_item("node", row.node.as_str()),
            Row::Service(row) => data_item("service", &format!("{} on {}", row.id, row.node)),
            Row::Check(row) => data_item("check", &format!("{} on {}", row.id, row.node)),
            Row::Autopilot(_) => ItemName::new("setting", "autopilot", BackupPart::Autopilot),
            Row::FeatureGates(row) if !row.gates.is_empty() => {
                ItemName::new("setting", "feature gates", BackupPart::FeatureGates)
            }
            Row::AclBootstrap(_) | Row::FeatureGates(_) | Row::Coordinate(_) | Row::Lineage(_) => {
                return;
            }
        };
        self.put(side, name, content(row));
    }

    /// Returns the differences, sorted by kind and then by name.
    pub fn differences(self) -> impl Iterator<Item = Difference> {
        let Comparison {
            hashes,
            mut values,
            saved_parts,
            disabled_histories,
            ..
        } = self;
        hashes.into_iter().filter_map(move |(item, hashes)| {
            let change = match (hashes.file, hashes.cluster) {
                (file, cluster) if file == cluster => return None,
                (None, _) => Change::Added,
                (_, None) => Change::Deleted,
                _ => Change::Changed,
            };
            // A restore always replaces the main data, such as KV keys and the catalog. It replaces
            // an optional part, such as the ACLs, only if the backup file contains that part.
            let is_part_restored =
                item.part == BackupPart::Data || saved_parts.contains(&item.part);
            Some(Difference {
                kind: item.kind,
                change,
                is_restored: is_part_restored && !disabled_histories.contains(&item),
                is_acl: item.part == BackupPart::Acl,
                name: String::from_utf8_lossy(&item.name).into_owned(),
                values: values.remove(&item).unwrap_or_default(),
            })
        })
    }

    /// Records the hash of an item. Rows that share a name, such as the CA roots, form one item:
    /// their hashes are added up, so their order does not matter.
    fn put(&mut self, side: Side, name: ItemName, content: impl Hash) {
        let hash = self.hasher.hash_one(content);
        let sum = self.hashes.entry(name).or_default().of_mut(side);
        *sum = Some(sum.unwrap_or(0).wrapping_add(hash));
    }

    /// Records the hash of an item, and the text to print for it if it differs.
    fn put_with_text(&mut self, side: Side, name: ItemName, content: impl Hash, text: String) {
        *self.values.entry(name.clone()).or_default().of_mut(side) = Some(text);
        self.put(side, name, content);
    }

    fn add_intentions(&mut self, side: Side, entry: &Arc<EntryRow>) {
        if entry.kind != kind::INTENTIONS {
            return;
        }
        for Intention {
            source, needs_jwt, ..
        } in Intention::all(std::slice::from_ref(entry))
        {
            let peer = if source.peer.is_empty() {
                ""
            } else {
                " of the peer "
            };
            let name = format!("{}{peer}{} => {}", source.name, source.peer, entry.name);
            let summary = match source.permissions.len() {
                _ if needs_jwt => "needs a JWT".to_owned(),
                0 => source.action.to_string(),
                1 => "1 HTTP rule".to_owned(),
                count => format!("{count} HTTP rules"),
            };
            let content = format!("{summary} {:?}", source.permissions);
            self.put_with_text(
                side,
                ItemName::new("intention", &name, BackupPart::Data),
                content,
                summary,
            );
        }
    }

    fn add_ca_settings(&mut self, side: Side, ca: &MeshCa) {
        let name = |what: &str| ItemName::new("setting", &format!("CA {what}"), BackupPart::Ca);
        let config = ca
            .config
            .as_ref()
            .and_then(|json| serde_json::from_str(json.expose()).ok());
        let config: RawConfig = config.unwrap_or_default();
        for (key, value) in &config {
            if value.is_null() || value == "" {
                continue;
            }
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            match PUBLIC_CA_SETTINGS
                .iter()
                .find(|public| is_same_field(public, key))
            {
                Some(public) => self.put_with_text(side, name(public), text.clone(), text),
                None => self.put(side, name(key), text),
            }
        }
        let Some(primary) = &ca.primary else { return };
        for root in &primary.roots {
            self.put(
                side,
                name("roots of the primary"),
                (&root.root_cert, root.active),
            );
        }
    }

    fn add_history_limits(&mut self, side: Side, row: &HistoryRow) {
        let HistoryRow::Rule(Rule { prefix, limits, .. }) = row else {
            return;
        };
        let prefix = prefix.to_string();
        // Every cluster starts with the default limits on its history of changes, so they are not
        // worth listing as a difference.
        if prefix.is_empty() && *limits == Limits::default() {
            return;
        }
        let name = if prefix.is_empty() {
            "history limits".to_owned()
        } else {
            format!("history limits of {prefix}")
        };
        let Limits {
            changes,
            age_ms,
            bytes,
        } = *limits;
        let name = ItemName::new("setting", &name, BackupPart::History);
        let is_disabled = changes == 0;
        if side == Side::Cluster && is_disabled {
            self.disabled_histories.insert(name.clone());
        }
        self.put(side, name, (changes, age_ms, bytes));
    }
}

impl<T> BySide<T> {
    fn of_mut(&mut self, side: Side) -> &mut Option<T> {
        match side {
            Side::File => &mut self.file,
            Side::Cluster => &mut self.cluster,
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let change = match self.change {
            Change::Added => "added",
            Change::Changed => "changed",
            Change::Deleted => "deleted",
        };
        write!(out, "{change:<7}  {:<7}  {}", self.kind, self.name)?;
        match (&self.values.file, &self.values.cluster) {
            (Some(saved), Some(live)) => write!(out, " ({saved} in the file, {live} now)"),
            (Some(saved), None) => write!(out, " ({saved} in the file)"),
            (None, Some(live)) => write!(out, " ({live} now)"),
            (None, None) => Ok(()),
        }
    }
}

impl ItemName {
    fn new(kind: &'static str, name: &str, part: BackupPart) -> ItemName {
        ItemName {
            kind,
            name: name.as_bytes().into(),
            part,
        }
    }
}

/// Returns the optional part of a backup, such as the ACLs, whose presence this row shows.
fn optional_part(row: &Row) -> Option<BackupPart> {
    match row {
        Row::Acl(row) if row.kind() == AclKind::Token => Some(BackupPart::Acl),
        Row::CaRoot(_) => Some(BackupPart::Ca),
        Row::History(_) => Some(BackupPart::History),
        Row::Autopilot(_) => Some(BackupPart::Autopilot),
        Row::FeatureGates(_) => Some(BackupPart::FeatureGates),
        _ => None,
    }
}

fn acl_name(row: &AclRow) -> ItemName {
    let name = match row.kind() {
        _ if row.name.is_empty() => row.id.clone(),
        // Tokens created by logins can share a name, so the id is appended to tell them apart.
        AclKind::Token => format!("{} {}", row.name, row.id),
        _ => row.name.clone(),
    };
    ItemName::new(row.kind().noun(), &name, BackupPart::Acl)
}

/// Returns the secret of an ACL row. [`to_json`] hides secrets, so the secret must be hashed in
/// addition to the row's JSON, or a change would go unnoticed.
fn acl_secret(row: &AclRow) -> Value {
    match &row.details {
        Details::Token(token) => token.secret.expose().into(),
        Details::Method(method) => serde_json::from_str(method.config.expose()).unwrap_or_default(),
        Details::Policy(_) | Details::Role(_) | Details::BindingRule(_) => Value::Null,
    }
}

/// Returns a row as JSON, without the Raft indexes and check output, which are not compared.
fn content(row: &Row) -> Value {
    let mut content = to_json(row);
    // The empty JSON pointer selects the row itself.
    for pointer in ["", "/Service", "/Check"] {
        if let Some(Value::Object(fields)) = content.pointer_mut(pointer) {
            fields.retain(|name, _| {
                !matches!(name.as_str(), "CreateIndex" | "ModifyIndex" | "Output")
            });
        }
    }
    content
}
