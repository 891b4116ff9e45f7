//! Every read, and its answer. A read is data, not a function, so that it can be sent to a server,
//! and so that equal ones can share an answer. Readers make one with the functions of this module,
//! which name the type of its rows. Variants are appended, never reordered.

mod typed;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

pub use self::typed::*;
use crate::config_entry::{EntryQuery, EntryRow};
use crate::copies::{CopyDetail, CopyQuery, SourceChanges};
use crate::ids::{Index, LogIndex};
use crate::prepared_query::{PreparedError, PreparedRead, PreparedRow};
use crate::summary::Summary;
use crate::{
    acl, backup, catalog, connect, coordinate, feed, history, kv, listing, push, session, system,
    txn,
};

/// One read. `Ord`, since identical waiting queries form one group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum Query {
    /// A key/value read.
    Kv(kv::KvQuery),
    /// A session read.
    Session(session::SessionQuery),
    /// A catalog or health read.
    Catalog(catalog::CatalogQuery),
    /// A transaction without writes.
    Txn(txn::TxnQuery),
    /// The certificate authority's roots.
    ConnectRoots,
    /// The coordinates of nodes.
    Coordinate(coordinate::CoordinateQuery),
    /// The settings of autopilot.
    Autopilot,
    /// The cluster itself: its id and its servers.
    System,
    /// The number of rows in the tables, and the first rows.
    Summary,
    /// The approximate size of the answer to these operations as JSON, whether they read or write.
    TxnBytes(txn::TxnQuery),
    /// The feature gates that were set.
    FeatureGates,
    /// How scheduled backups go.
    BackupSchedule,
    /// Tokens, policies and so on.
    Acl(acl::AclQuery),
    /// A page of a list for people.
    List(Box<listing::ListQuery>),
    /// Only the index of such lists.
    ListIndex(listing::ListSource),
    /// The auth methods that a login page offers.
    SignOnMethods,
    /// The changes of some rows.
    Feed(Box<feed::FeedQuery>),
    /// The past of keys, or a dry run.
    History(Box<history::HistoryQuery>),
    /// Staged rollouts, or the nodes that apply keys.
    Push(Box<push::PushQuery>),
    /// The definitions of prepared queries.
    Prepared(PreparedRead),
    /// Configuration entries.
    Entries(Box<EntryQuery>),
    /// The roots that the mesh trusts.
    Trust,
    /// The changes that another datacenter copies.
    Copies(Box<CopyQuery>),
}

impl Query {
    /// Frees the memory that only answering needs, while the query waits or is cached.
    pub fn unload(&self) {
        if let Query::Catalog(catalog::CatalogQuery {
            filter: Some(filter),
            ..
        }) = self
        {
            filter.unload();
        }
    }

    /// True if a client can wait until the answer changes.
    pub fn can_wait(&self) -> bool {
        !matches!(
            self,
            Query::Txn(_)
                | Query::TxnBytes(_)
                | Query::Summary
                | Query::BackupSchedule
                | Query::List(_)
                | Query::History(_)
        )
    }

    /// True if the answer may have a row for each node, service or key.
    pub fn reads_many(&self) -> bool {
        use catalog::Catalog::{Census, Dump, Neighbourhood, NodeInfos, Nodes, Services, State};
        match self {
            Query::Kv(query) => !matches!(query, kv::KvQuery::Get(_)),
            Query::Acl(query) => matches!(query, acl::AclQuery::List(_)),
            Query::Session(query) => matches!(query, session::SessionQuery::List),
            Query::Catalog(query) => {
                matches!(
                    query.what,
                    Nodes | Services | State(_) | NodeInfos | Dump | Census | Neighbourhood(_)
                )
            }
            Query::Coordinate(query) => matches!(query, coordinate::CoordinateQuery::Nodes(_)),
            Query::List(_) | Query::History(_) => true,
            Query::Push(query) => {
                matches!(
                    **query,
                    push::PushQuery::Followers(_) | push::PushQuery::Held(_)
                )
            }
            Query::Prepared(read) => *read == PreparedRead::List,
            Query::Feed(query) => {
                query.after.is_none() && query.topics.iter().any(|it| it.query().reads_many())
            }
            Query::Entries(query) => matches!(**query, EntryQuery::List(_) | EntryQuery::Copies),
            Query::Copies(query) => query.detail == CopyDetail::All,
            Query::Trust | Query::ListIndex(_) | Query::SignOnMethods => false,
            Query::Txn(_) | Query::ConnectRoots | Query::Autopilot | Query::BackupSchedule => false,
            Query::System | Query::Summary | Query::TxnBytes(_) | Query::FeatureGates => false,
        }
    }

    /// True if the client sent a filter or a search, which may take long.
    pub fn has_filter(&self) -> bool {
        match self {
            Query::Catalog(query) => query.filter.is_some(),
            Query::List(query) => query.filter.is_some() || !query.search.is_empty(),
            _ => false,
        }
    }
}

/// The indexes of an answer. They differ where the answer's index also moves with other rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexes {
    /// The index of the answer: while it is the same, the answer is the same.
    pub answer: Index,
    /// The index of the last change that wakes a waiting client: at most the answer's.
    pub change: Index,
}

/// The answer to a query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The index of the answer, at least 1: clients wait on it.
    pub index: Index,
    /// The index for a client that did not wait. It is smaller where Consul's index does not move
    /// with everything that can change the answer. A client that waits on it misses nothing.
    pub index_without_wait: Index,
    /// The log position of the view that answered.
    pub at: LogIndex,
    /// The rows.
    pub body: Body,
    /// True if access control left rows out. The codec appends it, for agents that send tokens.
    #[serde(skip)]
    pub is_filtered: bool,
}

/// The rows of an answer, by noun.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum Body {
    /// Key/value rows or names.
    Kv(kv::KvBody),
    Session(Vec<std::sync::Arc<session::SessionRow>>),
    /// Nodes, services, checks.
    Catalog(catalog::CatalogBody),
    /// A transaction's results or errors.
    Txn(Box<txn::TxnOutcome>),
    /// The certificate authority's roots.
    ConnectRoots(Vec<std::sync::Arc<connect::PublicCaRoot>>),
    Coordinate(Vec<std::sync::Arc<coordinate::CoordinateRow>>),
    /// The settings of autopilot; none in a new cluster.
    Autopilot(Option<system::AutopilotRow>),
    /// The cluster itself.
    System(Box<system::SystemInfo>),
    /// The number of rows in the tables, and the first rows.
    Summary(Box<Summary>),
    /// A number of bytes.
    Bytes(usize),
    /// The feature gates; none until all servers know them.
    FeatureGates(Option<system::FeatureGates>),
    /// How scheduled backups go; none without them.
    BackupSchedule(Option<std::sync::Arc<backup::Schedule>>),
    /// Tokens, policies and so on.
    Acl(Vec<acl::AclRow>),
    /// The rules of the caller; none if the server has access control off.
    Rules(Option<acl::TokenRules>),
    /// A page of a list.
    List(listing::Listed),
    ListIndex(Index),
    /// The auth methods for single sign-on.
    SignOnMethods(Vec<tribune_api::listing::SignOnMethod>),
    /// The changes of some rows.
    Feed(Box<feed::Batch>),
    /// The past of keys, or a dry run.
    History(history::HistoryBody),
    /// Staged rollouts, or the nodes that apply keys.
    Push(push::PushBody),
    Prepared(Result<Vec<PreparedRow>, PreparedError>),
    Entries(Vec<std::sync::Arc<EntryRow>>),
    Trust(connect::Trust),
    /// None until all servers record lineage.
    Copies(Option<Box<SourceChanges>>),
}
