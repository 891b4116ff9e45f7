//! Intentions say which service may call which. Of all intentions that match a call, only the most
//! specific one applies, which is the one with the highest *precedence*.
//!
//! An intention either decides on whole connections (layer 4), or has *permissions* that decide on
//! each HTTP request (layer 7).
//!
//! Source: Consul 2.1 documentation, "Service mesh intentions"; recording intention/basic.

mod index;
pub mod merge;
mod policy;
pub(crate) mod write;

use std::cmp::Reverse;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tribune_api::json::encode_base64;
use tribune_mesh_model::codec::{self, Opaque};
use tribune_mesh_model::entry::{Action, IntentionSource, ServiceIntentions, read_row};
use tribune_mesh_model::intention::{ApiIntention, Verdict};
use tribune_mesh_model::plan::Rule;
use tribune_mesh_model::{EntryRow, EntryTables, WILDCARD, kind};
use tribune_ordering::Order as _;

pub use self::index::IntentionIndex;
pub use self::policy::{Decision, Policy, normal_forms};

/// One source of a `service-intentions` entry.
#[derive(Clone, Debug)]
pub struct Intention {
    /// The configuration entry that contains the intention. Its name is the destination service.
    pub entry: Arc<EntryRow>,
    pub source: IntentionSource,
    /// True if the intention requires a JWT. No proxy can verify one, so such an intention denies.
    pub needs_jwt: bool,
}

impl Intention {
    /// Returns all intentions in these entries, ordered by precedence with the highest first.
    pub fn all(rows: &[Arc<EntryRow>]) -> Vec<Intention> {
        let tables = EntryTables::of(rows);
        let mut intentions: Vec<_> = tables
            .list(kind::INTENTIONS)
            .into_iter()
            .flat_map(Intention::of_row)
            .collect();
        intentions.order_by_cached_key(Intention::rank);
        intentions
    }

    /// Returns the intentions of one entry, in the order in which the entry lists them.
    pub fn of_row(row: &Arc<EntryRow>) -> Vec<Intention> {
        if row.kind != kind::INTENTIONS {
            return Vec::new();
        }
        let entry = read_row::<ServiceIntentions>(row);
        let of_source = |source: &IntentionSource| Intention {
            entry: row.clone(),
            source: source.clone(),
            needs_jwt: entry.needs_jwt(source),
        };
        entry.sources.iter().map(of_source).collect()
    }

    /// Returns a sort key that orders intentions by descending precedence, and then by source name.
    pub fn rank(&self) -> (Reverse<i64>, String) {
        (Reverse(self.source.precedence), self.source.name.clone())
    }

    /// Returns the intentions that apply to calls to `destination`, with the highest
    /// precedence first.
    pub fn to(entries: &EntryTables, destination: &str) -> Vec<Intention> {
        // If `destination` is `*`, both rows are the same. `Intention::all` keeps one row per name.
        let rows = [destination, WILDCARD].map(|name| entries.get(kind::INTENTIONS, name).cloned());
        Intention::all(&rows.into_iter().flatten().collect::<Vec<_>>())
    }

    /// Returns the intention that decides on a call, or `None` if the default policy decides.
    pub fn find(entries: &EntryTables, call: Call<'_>) -> Option<Intention> {
        let mut candidates = Intention::to(entries, call.destination).into_iter();
        candidates.find(|intention| intention.is_from(call.source))
    }

    /// True if the intention applies to calls from `service` in this cluster, as opposed to a
    /// service of that name in a peer cluster. The name is compared case-sensitively, as a proxy
    /// does when it checks a caller.
    pub fn is_from(&self, service: &str) -> bool {
        let matches_name = self.source.name == service || self.source.name == WILDCARD;
        matches_name && self.source.peer.is_empty()
    }

    /// True if the intention applies to calls to `service`. The destination is the name of a
    /// configuration entry, and those names ignore case.
    pub fn is_to(&self, service: &str) -> bool {
        self.entry.name == WILDCARD || self.entry.name.eq_ignore_ascii_case(service)
    }

    pub fn verdict(&self) -> Verdict {
        if self.needs_jwt {
            Verdict::Deny
        } else if self.source.permissions.is_empty() {
            Verdict::of(self.source.action == Action::Allow)
        } else {
            Verdict::ByRequest
        }
    }

    /// Returns true if the intention allows a whole connection, without looking at its requests.
    pub fn allows(&self) -> bool {
        self.verdict() == Verdict::Allow
    }

    pub fn name(&self) -> String {
        let jwt = if self.needs_jwt {
            ", which needs a JWT"
        } else {
            ""
        };
        format!("{} => {}{jwt}", self.source.name, self.entry.name)
    }

    /// Returns the `Reason` that the `authorize` endpoint gives when this intention decides.
    pub fn reason(&self) -> String {
        let IntentionSource {
            name,
            precedence,
            legacy_id,
            permissions,
            ..
        } = &self.source;
        let id = if legacy_id.is_empty() {
            String::new()
        } else {
            format!("ID: {legacy_id}, ")
        };
        let (layer, verdict) = if permissions.is_empty() {
            let action = if self.allows() { "ALLOW" } else { "DENY" };
            ("L4", format!("Action: {action}"))
        } else {
            ("L7", format!("Permissions: {}", permissions.len()))
        };
        format!(
            "Matched {layer} intention: default/{name} => default/{} ({id}Precedence: \
             {precedence}, {verdict})",
            self.entry.name
        )
    }

    /// Converts the intention into the format that the API returns.
    pub fn shown(&self) -> ApiIntention {
        let source = self.source.clone();
        let hash = if source.legacy_id.is_empty() {
            None
        } else {
            let json = codec::encode(&self.source).to_string();
            Some(encode_base64(&Sha256::digest(json)))
        };
        ApiIntention {
            hash: Opaque(hash.into()),
            created_at: source.legacy_create_time,
            updated_at: source.legacy_update_time,
            id: source.legacy_id,
            description: source.description,
            source_namespace: "default".to_owned(),
            source_name: source.name,
            destination_namespace: "default".to_owned(),
            destination_name: self.entry.name.clone(),
            source_peer: source.peer,
            source_type: source.source_type,
            action: source.action,
            permissions: source.permissions,
            meta: source.legacy_meta,
            precedence: source.precedence,
            create_index: self.entry.create_index.0,
            modify_index: self.entry.modify_index.0,
            ..ApiIntention::default()
        }
    }

    /// Converts the intention to a proxy's rule. The default policy decides on requests that match
    /// none of its permissions.
    fn into_rule(self, allows_by_default: bool) -> Rule {
        let name = self.name();
        let (allows, permissions) = match self.verdict() {
            Verdict::Allow => (true, Vec::new()),
            Verdict::Deny => (false, Vec::new()),
            Verdict::ByRequest => (allows_by_default, self.source.permissions),
        };
        Rule {
            source: self.source.name,
            name,
            allows,
            permissions,
        }
    }
}

/// A call from one service to another, by their names.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    pub source: &'a str,
    pub destination: &'a str,
}

/// Builds the rules with which a proxy decides on the callers of its services. The intentions with
/// a wildcard destination are decoded only once, because a terminating gateway may have thousands
/// of services.
pub struct CallerRules<'a> {
    entries: &'a EntryTables,
    to_any_service: Vec<Intention>,
    allows_by_default: bool,
}

impl<'a> CallerRules<'a> {
    pub fn new(entries: &'a EntryTables, allows_by_default: bool) -> CallerRules<'a> {
        CallerRules {
            entries,
            to_any_service: Intention::to(entries, WILDCARD),
            allows_by_default,
        }
    }

    /// Returns the rules for one service, with the highest precedence first. The last rule matches
    /// all callers, and applies the default policy.
    pub fn of(&self, destination: &str) -> Vec<Rule> {
        let own_entry = self.entries.get(kind::INTENTIONS, destination);
        let mut intentions = self.to_any_service.clone();
        if let Some(row) = own_entry.filter(|row| row.name != WILDCARD) {
            intentions.extend(Intention::of_row(row));
        }
        intentions.retain(|intention| intention.source.peer.is_empty());
        intentions.order_by_cached_key(Intention::rank);
        let allows = self.allows_by_default;
        let default = Rule::for_all("none matches, so the default policy decides", allows);
        intentions
            .into_iter()
            .map(|intention| intention.into_rule(allows))
            .chain([default])
            .collect()
    }
}
