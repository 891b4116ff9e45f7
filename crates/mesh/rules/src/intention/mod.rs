//! Intentions say which service may call which. The most specific one decides alone.
//!
//! Source: Consul 2.1 documentation, "Service mesh intentions"; recording intention/basic.

pub mod merge;
mod policy;
pub(crate) mod write;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tribune_api::json::Base64;

pub use self::policy::{Decision, Policy, normal_forms};
use crate::fields::object;
use crate::{EntryRow, EntryTables, Fields, WILDCARD, entry, kind};

/// One source of a `service-intentions` entry.
#[derive(Clone, Debug)]
pub struct Intention {
    pub entry: Arc<EntryRow>,
    pub source: Value,
    needs_jwt: bool,
}

/// What a proxy needs of an intention.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    pub source: String,
    /// What the log calls it.
    pub name: String,
    /// With permissions, this is for the requests that none of them matches.
    pub allows: bool,
    pub permissions: Vec<Value>,
}

impl Intention {
    /// The intentions of these entries, in the order in which they decide.
    pub fn all(entries: &[Arc<EntryRow>]) -> Vec<Intention> {
        let mut all = Vec::new();
        for entry in EntryTables::of(entries).list(kind::INTENTIONS) {
            let fields = entry.fields();
            for source in fields.list("Sources") {
                let needs_jwt = needs_jwt(&fields, source);
                all.push(Intention { entry: entry.clone(), source: source.clone(), needs_jwt });
            }
        }
        all.sort_by_cached_key(|it| {
            (u64::MAX - it.source.number("Precedence"), it.source.text("Name").to_owned())
        });
        all
    }

    /// Those for the calls of one service, in the same order.
    pub fn to(entries: &EntryTables, destination: &str) -> Vec<Intention> {
        let rows = [destination, WILDCARD].map(|name| entries.get(kind::INTENTIONS, name).cloned());
        Intention::all(&Vec::from_iter(rows.into_iter().flatten()))
    }

    /// The one that decides for a call.
    pub fn find(entries: &EntryTables, [source, destination]: [&str; 2]) -> Option<Intention> {
        Intention::to(entries, destination).into_iter().find(|it| it.is_from(source))
    }

    pub fn is_from(&self, service: &str) -> bool {
        [service, WILDCARD].contains(&self.source.text("Name")) && !self.source.has("Peer")
    }

    pub fn is_to(&self, service: &str) -> bool {
        self.entry.name == WILDCARD || self.entry.name.eq_ignore_ascii_case(service)
    }

    /// True if it allows a connection, whatever that carries.
    pub fn allows(&self) -> bool {
        self.source.text("Action") == "allow" && !self.needs_jwt
    }

    /// True if it decides on each request.
    pub fn has_permissions(&self) -> bool {
        self.source.has("Permissions") && !self.needs_jwt
    }

    pub fn name(&self) -> String {
        let jwt = if self.needs_jwt { ", which needs a JWT" } else { "" };
        format!("{} => {}{jwt}", self.source.text("Name"), self.entry.name)
    }

    /// The reason that `authorize` gives.
    pub fn reason(&self) -> String {
        let (source, destination) = (&self.source, &self.entry.name);
        let id = source.at("LegacyID").as_str().map(|id| format!("ID: {id}, ")).unwrap_or_default();
        let (layer, verdict) = match source.list("Permissions").len() {
            0 => (4, format!("Action: {}", if self.allows() { "ALLOW" } else { "DENY" })),
            count => (7, format!("Permissions: {count}")),
        };
        let (name, precedence) = (source.text("Name"), source.number("Precedence"));
        format!(
            "Matched L{layer} intention: default/{name} => default/{destination} \
             ({id}Precedence: {precedence}, {verdict})"
        )
    }

    /// As the API returns it.
    pub fn shown(&self) -> Value {
        let field = |name| self.source.at(name).clone();
        let hash = || json!(Base64(Sha256::digest(self.source.to_string()).to_vec().into()));
        let fields = object(vec![
            ("CreatedAt", field("LegacyCreateTime")),
            ("UpdatedAt", field("LegacyUpdateTime")),
            ("ID", field("LegacyID")),
            ("Description", field("Description")),
            ("SourceNS", "default".into()),
            ("SourceName", field("Name")),
            ("DestinationNS", "default".into()),
            ("DestinationName", self.entry.name.as_str().into()),
            ("SourcePeer", field("Peer")),
            ("SourceType", field("Type")),
            ("Action", field("Action")),
            ("Permissions", field("Permissions")),
            ("Meta", field("LegacyMeta")),
            ("Precedence", field("Precedence")),
            ("Hash", self.source.has("LegacyID").then(hash).into()),
        ]);
        entry::with_indexes(fields, &self.entry)
    }
}

/// The fields that an entry has for an intention of the API.
pub fn source_of(intention: &Value) -> Value {
    let names = [
        ("Name", "SourceName"),
        ("Type", "SourceType"),
        ("Peer", "SourcePeer"),
        ("SamenessGroup", "SourceSamenessGroup"),
        ("Action", "Action"),
        ("Permissions", "Permissions"),
        ("Description", "Description"),
        ("LegacyID", "ID"),
        ("LegacyMeta", "Meta"),
        ("LegacyCreateTime", "CreatedAt"),
        ("LegacyUpdateTime", "UpdatedAt"),
    ];
    object(names.map(|(name, sent)| (name, intention.at(sent).clone())).into())
}

/// The rules for the callers of a service. The last one is the default.
pub fn rules(entries: &EntryTables, destination: &str, allows_by_default: bool) -> Vec<Rule> {
    let rule = |it: &Intention| Rule {
        source: it.source.text("Name").to_owned(),
        name: it.name(),
        allows: it.allows() || it.has_permissions() && allows_by_default,
        permissions: if it.has_permissions() {
            it.source.list("Permissions").to_vec()
        } else {
            Vec::new()
        },
    };
    let all = Intention::to(entries, destination);
    let default = Rule::for_all("none matches, so the default policy decides", allows_by_default);
    all.iter().filter(|it| !it.source.has("Peer")).map(rule).chain([default]).collect()
}

impl Rule {
    pub fn for_all(name: &str, allows: bool) -> Rule {
        Rule { source: WILDCARD.to_owned(), name: name.to_owned(), allows, permissions: Vec::new() }
    }
}

pub(crate) fn precedence(source: &str, destination: &str) -> u8 {
    (if destination == WILDCARD { 6 } else { 9 }) - u8::from(source == WILDCARD)
}

pub fn needs_jwt(entry: &Value, source: &Value) -> bool {
    entry.has("JWT") || source.list("Permissions").iter().any(|it| it.has("JWT"))
}
