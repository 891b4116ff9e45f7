//! Reads of configuration entries. For each query, `may_ask` checks the caller's permissions,
//! `answer` finds the rows, and `topics` lists the data whose change wakes a blocking query.
//!
//! A service's discovery chain consists of the entries that decide where its traffic goes.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::{EntryKey, EntryRow, EntryTables, WILDCARD, kind};
use crate::acl::{Access, Denial, Resource, RowFilter};
use crate::store::Tables;
use crate::{Body, Index, Permissions, Topic};

/// The maximum number of topics, such as single configuration entries, that one blocking query
/// watches. Each takes memory. Above this limit, the query wakes on a change of any entry.
pub const TOPICS_MAX: usize = 64;
/// The kind that selects every entry when entries are listed.
const ALL_KINDS: &str = "";

/// A read of configuration entries. Variants are only appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum EntryQuery {
    Get {
        kind: String,
        name: String,
    },
    /// Lists the entries of one kind, or of all kinds if the string is empty.
    List(String),
    /// Reads the entries that decide where traffic for the services in `chains` goes, and the
    /// intentions that decide who may call the services in `destinations`.
    Related {
        chains: Vec<String>,
        destinations: Vec<String>,
    },
    /// Reads the intentions whose destination matches any of `services`. If `by_source` is set, the
    /// source is matched instead.
    Intentions {
        services: Vec<String>,
        by_source: bool,
    },
    /// Reads every entry, so that a secondary datacenter can copy them.
    Copies,
}

/// Checks that the caller has the permissions that a query needs.
pub(crate) fn may_ask(permissions: &Permissions, query: &EntryQuery) -> Result<(), Denial> {
    let require_all = |resource: Resource, names: &[String]| {
        names
            .iter()
            .try_for_each(|name| permissions.require(resource.read(name)))
    };
    match query {
        EntryQuery::Get { kind, name } => match kind::need(kind, name, Access::Read) {
            Some(need) => permissions.require(need),
            None => Ok(()),
        },
        EntryQuery::List(_) => Ok(()),
        EntryQuery::Related {
            chains,
            destinations,
        } => {
            require_all(Resource::Service, chains)?;
            // A proxy must enforce the intentions of its services even if its token has `intentions
            // = "deny"`. So `service:read` is enough here. A route that lists intentions must use
            // `EntryQuery::Intentions` instead, or check `intention:read` itself.
            require_all(Resource::Service, destinations)
        }
        EntryQuery::Intentions { services, .. } => require_all(Resource::Intention, services),
        // Replicating all entries normally needs the two permissions in the next arm. Accept
        // `acl:write` too, because a token that has it could grant itself those permissions.
        EntryQuery::Copies if permissions.allows(Resource::Acl.write("")) => Ok(()),
        EntryQuery::Copies => {
            permissions.require(Resource::Operator.write(""))?;
            permissions.require(Resource::Intention.read("").and_below())
        }
    }
}

/// Returns the index that every query for configuration entries reports, which is that of the last
/// change to any entry. If no entry has ever been written, it is the index of the last change to
/// the cluster's own settings.
fn reported_index(tables: &Tables) -> Index {
    match tables.connect.mesh.entries.indexes.all {
        Index(0) => tables.system.index,
        index => index,
    }
}

/// Returns the index and the rows that answer a query. For `Get` and `List`, `filter` hides the
/// entries that the caller may not read.
pub(crate) fn answer(tables: &Tables, query: &EntryQuery, filter: &RowFilter<'_>) -> (Index, Body) {
    let entries = &tables.connect.mesh.entries;
    let rows = match query {
        EntryQuery::Get { kind, name } => match entries.get(kind, name) {
            Some(row) if row.is_shown(filter) => vec![row],
            _ => Vec::new(),
        },
        EntryQuery::List(kind) => {
            let mut rows = entries.list(kind);
            // An empty `kind` asks for the entries of every kind. In that case, `is_listed_in`
            // leaves out the internal kinds that Tribune has and Consul does not.
            rows.retain(|row| row.is_listed_in(kind) && row.is_shown(filter));
            rows
        }
        EntryQuery::Related {
            chains,
            destinations,
        } => {
            let mut rows = chain_entries(entries, chains);
            rows.append(&mut intention_entries(entries, destinations));
            rows
        }
        EntryQuery::Intentions {
            services,
            by_source: false,
        } => intention_entries(entries, services),
        EntryQuery::Intentions {
            services,
            by_source: true,
        } => {
            let mut rows = entries.list(kind::INTENTIONS);
            rows.retain(|row| {
                row.links_to(WILDCARD) || services.iter().any(|source| row.links_to(source))
            });
            rows
        }
        EntryQuery::Copies => entries.list(ALL_KINDS),
    };
    (
        reported_index(tables),
        Body::Entries(rows.into_iter().cloned().collect()),
    )
}

/// Returns what a blocking query must watch: every configuration entry that its answer contains, or
/// would contain if the entry existed.
///
/// A query for particular entries normally does not wake when an unrelated entry changes. All
/// entries share one index, though, so the query reports a higher index when it times out.
pub(crate) fn topics(tables: &Tables, query: &EntryQuery) -> Vec<Topic> {
    let mut topics: Vec<Topic> = match query {
        EntryQuery::Get { kind, name } => vec![entry_topic(kind, name)],
        EntryQuery::Intentions {
            services,
            by_source: false,
        } => with_wildcard(services).map(intentions_topic).collect(),
        EntryQuery::Related {
            chains,
            destinations,
        } => related_topics(&tables.connect.mesh.entries, chains, destinations),
        EntryQuery::Intentions {
            by_source: true, ..
        }
        | EntryQuery::List(_)
        | EntryQuery::Copies => vec![Topic::ConfigEntries],
    };
    topics.order();
    topics.dedup();
    if topics.len() > TOPICS_MAX {
        vec![Topic::ConfigEntries]
    } else {
        topics
    }
}

/// Returns what a blocking `EntryQuery::Related` must watch.
fn related_topics(entries: &EntryTables, chains: &[String], destinations: &[String]) -> Vec<Topic> {
    // A discovery chain can only gain a service through a change to an entry that is already part
    // of the chain, so it is enough to watch the current services.
    let rows = chain_entries(entries, chains);
    let linked_services = rows.into_iter().flat_map(|row| &row.links);
    let services = chains.iter().chain(linked_services);

    let mut topics = Vec::new();
    // A service's defaults, router, resolver and other entries of its discovery chain all share one
    // `Topic`, so it is enough to ask for the topic of one kind, `DEFAULTS`.
    topics.extend(services.map(|name| entry_topic(kind::DEFAULTS, name)));
    topics.extend(with_wildcard(destinations).map(intentions_topic));
    topics.push(Topic::GlobalEntries);
    // The discovery chain endpoint asks for exactly one service and no intentions. Its response
    // also shows the service's virtual IP address. A service gets such an address as soon as an
    // intention or a terminating gateway names it, so this query must watch those entries too.
    if let ([service], []) = (chains, destinations) {
        topics.extend([intentions_topic(service), Topic::Gateways]);
    }
    topics
}

fn entry_topic(kind: &str, name: &str) -> Topic {
    Topic::of_entry(&EntryKey::new(kind, name))
}

fn intentions_topic(destination: &str) -> Topic {
    entry_topic(kind::INTENTIONS, destination)
}

/// Returns the names of the intention entries that apply to these destinations: the destinations
/// themselves, followed by the wildcard unless the list is empty.
fn with_wildcard(destinations: &[String]) -> impl Iterator<Item = &str> {
    let wildcard = if destinations.is_empty() {
        None
    } else {
        Some(WILDCARD)
    };
    destinations.iter().map(String::as_str).chain(wildcard)
}

fn intention_entries<'a>(
    entries: &'a EntryTables,
    destinations: &[String],
) -> Vec<&'a Arc<EntryRow>> {
    with_wildcard(destinations)
        .filter_map(|name| entries.get(kind::INTENTIONS, name))
        .collect()
}

/// Collects the configuration entries from which the discovery chains of `services` are built.
/// These are the global entries, the entries of `services`, and, recursively, the entries of every
/// service that those refer to (for example as the target of a redirect).
fn chain_entries<'a>(entries: &'a EntryTables, services: &[String]) -> Vec<&'a Arc<EntryRow>> {
    let mut rows = Vec::new();
    if let Some(proxy_defaults) = entries.get(kind::PROXY_DEFAULTS, kind::GLOBAL) {
        rows.push(proxy_defaults);
    }
    if let Some(mesh) = entries.get(kind::MESH, kind::MESH) {
        rows.push(mesh);
    }

    let mut pending = services.to_vec();
    let mut seen = BTreeSet::new();
    while let Some(service) = pending.pop() {
        let is_new = seen.insert(service.to_ascii_lowercase());
        if !is_new {
            continue;
        }
        for kind in kind::OF_CHAIN {
            if let Some(row) = entries.get(kind, &service) {
                pending.extend_from_slice(&row.links);
                rows.push(row);
            }
        }
    }
    rows
}
