//! Compares the rows of a file with a running cluster's rows. It keeps only a hash of each row.
//!
//! Invariant: a changed secret is found, but never shown.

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
use tribune_state::connect::MeshCa;
use tribune_state::history::{HistoryRow, Limits, Rule};

use crate::{Row, to_json};

/// The settings of the CA whose values are shown. Any other may be a secret.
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

#[derive(Debug, Default)]
pub struct Comparison {
    hasher: RandomState,
    /// The hash of each item in the file, and in the cluster.
    hashes: BTreeMap<ItemName, [Option<u64>; 2]>,
    /// The same for the few values that are shown.
    values: HashMap<ItemName, [Option<String>; 2]>,
    /// The optional parts that the file has.
    saved_parts: Vec<BackupPart>,
    /// The limits that turn a history off now. A restore does not turn it on again.
    lasting: HashSet<ItemName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    File,
    Cluster,
}

/// A row, or a part of one, that is not the same on both sides.
#[derive(Debug)]
pub struct Difference {
    pub kind: &'static str,
    pub change: Change,
    /// False if a restore leaves it alone, for example because the file has nothing of its kind.
    pub is_restored: bool,
    /// True for tokens, policies and so on.
    pub is_acl: bool,
    pub name: String,
    values: [Option<String>; 2],
}

/// What has happened since the file was saved.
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

/// A restore always replaces `Data`, and any other part only if the file has it.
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
        let new_part = marks_part(row).filter(|part| !self.saved_parts.contains(part));
        self.saved_parts
            .extend(new_part.filter(|_| side == Side::File));
        let data = |kind, name: &str| ItemName::new(kind, name, BackupPart::Data);
        let name = match row {
            Row::Key(key) => {
                let name = ItemName {
                    name: key.key().into(),
                    ..data("key", "")
                };
                return self.put(side, name, (key.value(), key.flags(), key.session()));
            }
            Row::Prepared(query) => {
                let name = data(
                    "query",
                    if query.name.is_empty() {
                        &query.id
                    } else {
                        &query.name
                    },
                );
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
                data("config", &format!("{}/{}", entry.kind, entry.name))
            }
            Row::Session(row) => data("session", &row.id.to_string()),
            Row::Node(row) => data("node", row.node.as_str()),
            Row::Service(row) => data("service", &format!("{} on {}", row.id, row.node)),
            Row::Check(row) => data("check", &format!("{} on {}", row.id, row.node)),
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

    /// By kind and name.
    pub fn differences(self) -> impl Iterator<Item = Difference> {
        let Comparison {
            hashes,
            mut values,
            saved_parts,
            lasting,
            ..
        } = self;
        hashes.into_iter().filter_map(move |(item, hashes)| {
            let change = match hashes {
                [saved, live] if saved == live => return None,
                [None, _] => Change::Added,
                [_, None] => Change::Deleted,
                _ => Change::Changed,
            };
            Some(Difference {
                kind: item.kind,
                change,
                is_restored: (item.part == BackupPart::Data || saved_parts.contains(&item.part))
                    && !lasting.contains(&item),
                is_acl: item.part == BackupPart::Acl,
                name: String::from_utf8_lossy(&item.name).into_owned(),
                values: values.remove(&item).unwrap_or_default(),
            })
        })
    }

    /// Rows with the same name, such as the roots of the CA, count together.
    fn put(&mut self, side: Side, name: ItemName, content: impl Hash) {
        let sum = side.of(self.hashes.entry(name).or_default());
        *sum = Some(
            sum.unwrap_or_default()
                .wrapping_add(self.hasher.hash_one(content)),
        );
    }

    fn put_shown(&mut self, side: Side, name: ItemName, content: impl Hash, shown: String) {
        *side.of(self.values.entry(name.clone()).or_default()) = Some(shown);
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
            let shown = match source.permissions.len() {
                _ if needs_jwt => "needs a JWT".to_owned(),
                0 => source.action.to_string(),
                1 => "1 HTTP rule".to_owned(),
                count => format!("{count} HTTP rules"),
            };
            let content = format!("{shown} {:?}", source.permissions);
            self.put_shown(
                side,
                ItemName::new("intention", &name, BackupPart::Data),
                content,
                shown,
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
        for (key, value) in config
            .iter()
            .filter(|(_, value)| !value.is_null() && *value != "")
        {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            match PUBLIC_CA_SETTINGS
                .iter()
                .find(|public| is_same_field(public, key))
            {
                Some(public) => self.put_shown(side, name(public), text.clone(), text),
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
        let name = match prefix.to_string() {
            // Every cluster begins with this rule.
            all if all.is_empty() && *limits == Limits::default() => return,
            all if all.is_empty() => "history limits".to_owned(),
            prefix => format!("history limits of {prefix}"),
        };
        let Limits {
            changes,
            age_ms,
            bytes,
        } = *limits;
        let name = ItemName::new("setting", &name, BackupPart::History);
        self.lasting
            .extend((side == Side::Cluster && changes == 0).then(|| name.clone()));
        self.put(side, name, (changes, age_ms, bytes));
    }
}

impl Side {
    fn of<T>(self, [saved, live]: &mut [T; 2]) -> &mut T {
        if self == Side::File { saved } else { live }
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
        match &self.values {
            [Some(saved), Some(live)] => write!(out, " ({saved} in the file, {live} now)"),
            [Some(saved), None] => write!(out, " ({saved} in the file)"),
            [None, Some(live)] => write!(out, " ({live} now)"),
            [None, None] => Ok(()),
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

/// The part that a restore replaces if the file has this row.
fn marks_part(row: &Row) -> Option<BackupPart> {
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
        // Several logins may give their tokens the same name.
        AclKind::Token => format!("{} {}", row.name, row.id),
        _ => row.name.clone(),
    };
    ItemName::new(row.kind().noun(), &name, BackupPart::Acl)
}

/// What [`to_json`] hides.
fn acl_secret(row: &AclRow) -> Value {
    match &row.details {
        Details::Token(token) => token.secret.expose().into(),
        Details::Method(method) => serde_json::from_str(method.config.expose()).unwrap_or_default(),
        Details::Policy(_) | Details::Role(_) | Details::BindingRule(_) => Value::Null,
    }
}

fn content(row: &Row) -> Value {
    let mut content = to_json(row);
    for part in ["", "/Service", "/Check"] {
        if let Some(Value::Object(fields)) = content.pointer_mut(part) {
            fields.retain(|name, _| !["CreateIndex", "ModifyIndex", "Output"].contains(&&**name));
        }
    }
    content
}
