//! Lists for people: one page of the rows that match a search, the worst first. A server walks the
//! table and returns only that page, so neither the answer nor its reader grows with the state.
//!
//! Invariant: a row that the token may not read is neither searched nor counted.

mod catalog;
mod keys;
mod read;
mod search;
mod sidecars;

use serde::Serialize;
pub use tribune_api::listing::KnownService;
use tribune_api::listing::{
    Health, HealthCounts, ListedCheck, ListedInstance, ListedKey, ListedNode, ListedService, Page,
};
use tribune_positional::DeserializePositional;

pub(crate) use self::catalog::health_counts;
pub use self::catalog::{instance_health, known_service};
pub(crate) use self::read::answer;
pub use self::sidecars::{Sidecars, is_alias, is_sidecar};
use crate::codec::encoded_bytes;
use crate::filter::Filter;
use crate::ids::{Index, Key, NodeName, ServiceName};
use crate::store::Tables;
use crate::watch::Topic;

/// The most rows of a page.
pub const ROWS_MAX: usize = 1_000;
/// A page ends early after the row with which it has this size.
pub const PAGE_BYTES_MAX: usize = 512 << 10;

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct ListQuery {
    pub list: List,
    /// A string that rows must contain, in any case of ASCII letters.
    pub search: String,
    /// A filter over instances, nodes or checks.
    pub filter: Option<Filter>,
    pub status: Option<StatusSelection>,
    /// Only the rows of this node.
    pub node: Option<NodeName>,
    /// Only the rows of this service.
    pub service: Option<ServiceName>,
    pub offset: usize,
    pub limit: usize,
    /// The time in seconds since 1970, to tell which checks flap.
    pub now_s: u32,
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum List {
    Services,
    Instances,
    Nodes,
    Checks,
    /// The keys below this prefix, at any depth.
    Keys(Key),
    /// The keys and folders directly below this prefix.
    Folder(Key),
    /// Services, with their sidecars as a part of them.
    FoldedServices,
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum StatusSelection {
    Only(Health),
    /// Critical or a warning.
    Failing,
    /// Only checks flap.
    Flapping,
}

/// The rows of a [`ListQuery`]. Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum Listed {
    Services(Page<ListedService>),
    Instances(Page<ListedInstance>),
    Nodes(Page<ListedNode>),
    Checks(Page<ListedCheck>),
    Keys(Page<ListedKey>),
    /// Each with the states of its sidecars.
    FoldedServices(Page<(ListedService, HealthCounts)>),
}

/// The tables whose changes a list shows. A reader waits for their index, and then asks for the
/// list: to make it for each change would delay all other waiting queries.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum ListSource {
    Catalog,
    Keys,
}

impl ListSource {
    /// It also moves with the permissions of tokens.
    pub(crate) fn index(self, tables: &Tables) -> Index {
        let all = tables.catalog.indexes.all;
        tables.acl.index().max(match self {
            ListSource::Catalog => all.nodes.max(all.services).max(all.checks),
            ListSource::Keys => tables.kv.index,
        })
    }

    pub(crate) fn topics(self) -> Vec<Topic> {
        match self {
            ListSource::Catalog => vec![Topic::Nodes, Topic::Services, Topic::Checks, Topic::Acl],
            ListSource::Keys => vec![Topic::KvPrefix(Key::default()), Topic::Acl],
        }
    }
}

impl ListQuery {
    /// The first page of a whole list.
    pub fn of(list: List) -> ListQuery {
        let (search, filter, status, node, service) = Default::default();
        ListQuery {
            list,
            search,
            filter,
            status,
            node,
            service,
            offset: 0,
            limit: 50,
            now_s: 0,
        }
    }

    pub fn source(&self) -> ListSource {
        if matches!(self.list, List::Keys(_) | List::Folder(_)) {
            ListSource::Keys
        } else {
            ListSource::Catalog
        }
    }

    /// The number of rows up to the end of the page.
    fn end(&self) -> usize {
        self.offset.saturating_add(self.limit.min(ROWS_MAX))
    }

    /// The page of the first rows of a list. Only those on the page are converted.
    fn page<T, R: Serialize>(
        &self,
        (total, counts): (usize, HealthCounts),
        first: impl IntoIterator<Item = T>,
        convert: impl FnMut(T) -> R,
    ) -> Page<R> {
        let mut bytes = 0;
        let rows = first
            .into_iter()
            .take(self.end())
            .skip(self.offset)
            .map(convert);
        let rows = rows.take_while(|row| {
            let has_room = bytes < PAGE_BYTES_MAX;
            bytes += encoded_bytes(row);
            has_room
        });
        Page {
            total,
            counts,
            rows: rows.collect(),
        }
    }
}
