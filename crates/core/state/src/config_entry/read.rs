//! Reads of configuration entries, the permissions that they need, and the writes that wake them.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::{EntryKey, EntryRow, EntryTables, WILDCARD, kind};
use crate::acl::{Access, Denial, Resource, RowFilter};
use crate::store::Tables;
use crate::{Body, Index, Rights, Topic};

/// Each topic of a waiting query takes memory. A query with more waits for any entry instead.
pub const TOPICS_MAX: usize = 64;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum EntryQuery {
    Get {
        kind: String,
        name: String,
    },
    /// The empty kind stands for all.
    List(String),
    /// What decides where traffic for these services goes, and who may call those destinations.
    Related {
        chains: Vec<String>,
        destinations: Vec<String>,
    },
    /// The intentions that match any of these services as a destination, or else as a source.
    Intentions {
        services: Vec<String>,
        by_source: bool,
    },
    /// Every entry, for a secondary datacenter.
    Copies,
}

pub(crate) fn may_ask(rights: &Rights, query: &EntryQuery) -> Result<(), Denial> {
    let require_all = |resource: Resource, names: &[String]| {
        names
            .iter()
            .try_for_each(|name| rights.require(resource.read(name)))
    };
    match query {
        EntryQuery::Get { kind, name } => {
            kind::need(kind, name, Access::Read).map_or(Ok(()), |need| rights.require(need))
        }
        EntryQuery::List(_) => Ok(()),
        EntryQuery::Related {
            chains,
            destinations,
        } => {
            require_all(Resource::Service, chains)?;
            require_all(Resource::Service, destinations)
        }
        EntryQuery::Intentions { services, .. } => require_all(Resource::Intention, services),
        // Such a token can give itself all other permissions.
        EntryQuery::Copies if rights.allows(Resource::Acl.write("")) => Ok(()),
        EntryQuery::Copies => {
            rights.require(Resource::Operator.write(""))?;
            rights.require(Resource::Intention.read("").and_below())
        }
    }
}

fn index(tables: &Tables) -> Index {
    match tables.connect.mesh.entries.indexes.all {
        Index(0) => tables.system.index,
        index => index,
    }
}

pub(crate) fn answer(tables: &Tables, query: &EntryQuery, filter: &RowFilter<'_>) -> (Index, Body) {
    let entries = &tables.connect.mesh.entries;
    let mut rows = Vec::new();
    match query {
        EntryQuery::Get { kind, name } => {
            rows.extend(entries.get(kind, name).filter(|row| row.is_shown(filter)))
        }
        EntryQuery::List(kind) => {
            rows = entries.list(kind);
            rows.retain(|row| row.is_listed_in(kind) && row.is_shown(filter));
        }
        EntryQuery::Related {
            chains,
            destinations,
        } => {
            rows = of_chains(entries, chains);
            rows.append(&mut of_destinations(entries, destinations));
        }
        EntryQuery::Intentions {
            services,
            by_source: false,
        } => rows = of_destinations(entries, services),
        EntryQuery::Intentions {
            services,
            by_source: true,
        } => {
            rows = entries.list(kind::INTENTIONS);
            rows.retain(|row| row.links_to(WILDCARD) || services.iter().any(|it| row.links_to(it)));
        }
        EntryQuery::Copies => rows = entries.list(""),
    }
    (
        index(tables),
        Body::Entries(rows.into_iter().cloned().collect()),
    )
}

/// The topics of all entries that the answer has, or would have if they existed. All entries share
/// one index, so it may rise without waking the query.
pub(crate) fn topics(tables: &Tables, query: &EntryQuery) -> Vec<Topic> {
    let topic = |kind: &str, name: &str| Topic::of_entry(&EntryKey::new(kind, name));
    let of_intentions = |name: &str| topic(kind::INTENTIONS, name);
    let mut topics = Vec::new();
    match query {
        EntryQuery::Get { kind, name } => topics.push(topic(kind, name)),
        EntryQuery::Intentions {
            services,
            by_source: false,
        } => {
            topics.extend(with_wildcard(services).map(of_intentions));
        }
        EntryQuery::Related {
            chains,
            destinations,
        } => {
            // A chain gets another link only through a change of an entry that it already has.
            let rows = of_chains(&tables.connect.mesh.entries, chains);
            let services = chains
                .iter()
                .chain(rows.into_iter().flat_map(|row| &row.links));
            topics.extend(services.map(|name| topic(kind::DEFAULTS, name)));
            topics.extend(with_wildcard(destinations).map(of_intentions));
            topics.push(Topic::GlobalEntries);
            // The discovery chain of a service shows the virtual address that these reserve.
            if let ([service], []) = (chains.as_slice(), destinations.as_slice()) {
                topics.extend([of_intentions(service), Topic::Gateways]);
            }
        }
        EntryQuery::Intentions {
            by_source: true, ..
        }
        | EntryQuery::List(_)
        | EntryQuery::Copies => topics.push(Topic::ConfigEntries),
    }
    topics.order();
    topics.dedup();
    if topics.len() > TOPICS_MAX {
        vec![Topic::ConfigEntries]
    } else {
        topics
    }
}

/// The names of the entries whose intentions apply to these destinations.
fn with_wildcard(destinations: &[String]) -> impl Iterator<Item = &str> {
    destinations
        .iter()
        .map(String::as_str)
        .chain(destinations.first().map(|_| WILDCARD))
}

fn of_destinations<'a>(entries: &'a EntryTables, names: &[String]) -> Vec<&'a Arc<EntryRow>> {
    with_wildcard(names)
        .filter_map(|name| entries.get(kind::INTENTIONS, name))
        .collect()
}

fn of_chains<'a>(entries: &'a EntryTables, services: &[String]) -> Vec<&'a Arc<EntryRow>> {
    let mut open = services.to_vec();
    let mut seen = BTreeSet::new();
    let mut rows = Vec::new();
    rows.extend(entries.get(kind::PROXY_DEFAULTS, kind::GLOBAL));
    rows.extend(entries.get(kind::MESH, kind::MESH));
    while let Some(service) = open.pop() {
        if seen.insert(service.to_ascii_lowercase()) {
            for row in kind::OF_CHAIN
                .iter()
                .filter_map(|kind| entries.get(kind, &service))
            {
                open.extend_from_slice(&row.links);
                rows.push(row);
            }
        }
    }
    rows
}
