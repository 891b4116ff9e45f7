//! The data that a DNS answer needs from the servers, and what has been fetched so far. A lookup
//! reports what it is missing, and is repeated once that has been fetched.
//!
//! Invariant: rows are kept with their datacenter, so they never answer for another datacenter.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_reporting::Failure;
use tribune_sorted::SortedMap;
use tribune_state::prepared_query::execute::Execution;
use tribune_state::{Body, Query};

/// The datacenter in which a DNS name is looked up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The agent's own datacenter.
    Home,
    Remote(String),
    /// All datacenters together. Each node's row says which datacenter it came from.
    All,
}

/// Data that is not in the agent's memory, and must be fetched from the servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A label in the question's name may be the name of a datacenter. The agent must find out
    /// whether that datacenter exists.
    Datacenter(String),
    /// The result of a query, such as the instances of a service.
    Rows(Scope, Box<Query>),
    /// The result of the prepared query with this name.
    Execution(Scope, String),
}

impl Need {
    /// Whether fetching this data may have to wait for another datacenter.
    pub fn is_remote(&self) -> bool {
        !matches!(self, Need::Rows(Scope::Home, _))
    }
}

/// The results that have been fetched from the servers so far in order to answer one DNS request.
#[derive(Clone, Default)]
pub struct Fetched {
    /// Maps a label of a DNS name, such as `dc2` in `web.service.dc2.consul`, to the datacenter
    /// that it selects. The value is `None` if there is no such datacenter.
    pub datacenters: SortedMap<String, Option<Scope>>,
    /// Each query with its result, which is `None` if the query failed.
    pub rows: Vec<(Scope, Query, Option<Body>)>,
    /// The result of each prepared query, keyed by its datacenter and name. The value is `None` if
    /// running the query failed. A query that does not exist yields a result without instances.
    pub executions: SortedMap<(Scope, String), Option<Arc<Execution>>>,
    /// The datacenters that did not answer a query to all datacenters ([`Scope::All`]).
    pub unanswered: BTreeSet<String>,
    /// Why the first of the failed fetches has failed.
    pub failure: Option<Box<Failure>>,
}

impl Fetched {
    /// Returns the result of a query. That is `None` if the query has not been sent yet, and
    /// `Some(None)` if it has failed.
    pub fn rows(&self, scope: &Scope, query: &Query) -> Option<&Option<Body>> {
        self.rows
            .iter()
            .find(|(row_scope, row_query, _)| row_scope == scope && row_query == query)
            .map(|(_, _, body)| body)
    }

    pub fn add(&mut self, more: Fetched) {
        self.datacenters.extend(more.datacenters);
        self.rows.extend(more.rows);
        self.executions.extend(more.executions);
        self.unanswered.extend(more.unanswered);
        self.failure = self.failure.take().or(more.failure);
    }
}
