//! What an answer needs from servers, and what they have said so far. A lookup names its needs, and
//! starts again once they are fetched.
//!
//! Invariant: rows are kept with their datacenter, so they never answer for another datacenter.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_sorted::SortedMap;
use tribune_state::prepared_query::execute::Execution;
use tribune_state::{Body, Query};

/// The datacenter whose rows a name stands for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The agent's own.
    Home,
    Remote(String),
    /// All together. Each node names its own.
    All,
}

/// Something that the agent's memory does not have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The scope that this label stands for.
    Datacenter(String),
    Rows(Scope, Box<Query>),
    /// The result of the prepared query with this name.
    Execution(Scope, String),
}

impl Need {
    /// True if it may wait for another datacenter.
    pub fn is_remote(&self) -> bool {
        !matches!(self, Need::Rows(Scope::Home, _))
    }
}

/// The results of the needs of one request.
#[derive(Clone, Default)]
pub struct Fetched {
    /// None if there is no such datacenter.
    pub datacenters: SortedMap<String, Option<Scope>>,
    /// None after a failure.
    pub rows: Vec<(Scope, Query, Option<Body>)>,
    /// None after a failure. An unknown query has no instances.
    pub executions: SortedMap<(Scope, String), Option<Arc<Execution>>>,
    /// The datacenters that are missing from the rows of [`Scope::All`].
    pub unanswered: BTreeSet<String>,
}

impl Fetched {
    /// The result of a query, if it was asked.
    pub fn rows(&self, scope: &Scope, query: &Query) -> Option<&Option<Body>> {
        let mut rows = self.rows.iter();
        rows.find(|(place, asked, _)| place == scope && asked == query)
            .map(|(.., body)| body)
    }

    pub fn add(&mut self, more: Fetched) {
        self.datacenters.extend(more.datacenters);
        self.rows.extend(more.rows);
        self.executions.extend(more.executions);
        self.unanswered.extend(more.unanswered);
    }
}
