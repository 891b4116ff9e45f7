//! The table of prepared queries, and the rules by which a name resolves to one of them.
//!
//! A plain query answers only to its id or its name. A template also answers to every name that
//! starts with its own.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::prepared_query::PreparedQuery;
use tribune_positional::DeserializePositional;

use crate::acl::{Access, Credential, Need, Resource};
use crate::ids::Index;
use crate::table::{HotTable, Set};

/// The maximum length of a query's name, and of a name that a template matches. It is about twice
/// the length of the longest DNS name.
pub(super) const QUERY_NAME_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PreparedRow {
    /// The query's UUID, in lower case.
    pub id: String,
    pub name: String,
    /// The id of the session that the query is bound to, or empty if there is none.
    pub session: String,
    pub token: Credential,
    pub is_template: bool,
    /// The remaining API fields as JSON, so that adding one does not change the data format.
    definition: Arc<str>,
    pub create_index: Index,
    pub modify_index: Index,
}

impl PreparedRow {
    /// Converts the row to the API's type. The result includes the query's token.
    pub fn query(&self) -> PreparedQuery {
        PreparedQuery {
            id: self.id.clone(),
            name: self.name.clone(),
            session: self.session.clone(),
            token: self.token.clone(),
            create_index: self.create_index.0,
            modify_index: self.modify_index.0,
            ..serde_json::from_slice(self.definition.as_bytes()).unwrap_or_default()
        }
    }

    /// The total length of the row's strings, which counts towards the table's size limit.
    pub(super) fn bytes(&self) -> usize {
        let texts = [
            &self.id,
            &self.name,
            &self.session,
            self.token.expose(),
            &*self.definition,
        ];
        texts.into_iter().map(str::len).sum()
    }

    /// Returns the permission needed to access this query. A plain query without a name needs none,
    /// because its id acts as a secret. A template without a name matches every name, so it needs
    /// permission for all names.
    pub(super) fn need(&self, access: Access) -> Option<Need<'_>> {
        let need = Resource::Query.need(access, &self.name);
        if !self.name.is_empty() {
            Some(need)
        } else if self.is_template {
            Some(need.and_below())
        } else {
            None
        }
    }

    /// Returns the key under which this prepared query is found by name, or `None` if it can be
    /// found only by its id.
    ///
    /// A template answers for every name that starts with its own. So a template without a name is
    /// a catch-all, and gets the empty string as its key.
    fn name_key(&self) -> Option<String> {
        if self.name.is_empty() && !self.is_template {
            return None;
        }
        Some(self.name.to_lowercase())
    }
}

impl From<PreparedQuery> for PreparedRow {
    fn from(query: PreparedQuery) -> PreparedRow {
        let PreparedQuery {
            template,
            service,
            dns,
            ..
        } = query;
        let is_template = !template.kind.is_empty();
        let definition = PreparedQuery {
            template,
            service,
            dns,
            ..PreparedQuery::default()
        };
        PreparedRow {
            id: query.id.to_lowercase(),
            name: query.name,
            session: query.session,
            token: query.token,
            is_template,
            definition: serde_json::to_string(&definition)
                .unwrap_or_default()
                .into(),
            create_index: Index(query.create_index),
            modify_index: Index(query.modify_index),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct PreparedTables {
    by_id: HotTable<String, Arc<PreparedRow>>,
    /// The queries keyed by their lowercase names.
    by_name: HotTable<String, Arc<PreparedRow>>,
    /// Pairs of a lowercase session id and the id of a query that is bound to that session.
    by_session: Set<(String, String)>,
    /// The sum of [`PreparedRow::bytes`] over all queries.
    pub(super) bytes: usize,
    /// The index of the last change to any prepared query.
    pub(crate) index: Index,
}

impl PreparedTables {
    pub(super) fn get(&self, id: &str) -> Option<&Arc<PreparedRow>> {
        self.by_id.get(&id.to_lowercase())
    }

    /// Finds the query with this id, or else the query with this name, or else the template whose
    /// name is the longest prefix of this name.
    pub(super) fn resolve(&self, name: &str) -> Option<&Arc<PreparedRow>> {
        if name.len() > QUERY_NAME_BYTES_MAX {
            return None;
        }
        let name = name.to_lowercase();
        if let Some(row) = self.by_id.get(&name).or_else(|| self.by_name.get(&name)) {
            return Some(row);
        }
        let prefixes_longest_first = (0..name.len()).rev().filter_map(|end| name.get(..end));
        prefixes_longest_first
            .filter_map(|prefix| self.by_name.get(prefix))
            .find(|row| row.is_template)
    }

    /// Returns a different query that already uses this row's name.
    pub(crate) fn conflicting_row(&self, row: &PreparedRow) -> Option<&Arc<PreparedRow>> {
        self.by_name
            .get(&row.name_key()?)
            .filter(|other| other.id != row.id)
    }

    /// Every query, sorted by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<PreparedRow>> {
        self.by_id.values()
    }

    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the ids of the queries that are bound to a session, given its lowercase id.
    pub(super) fn of_session(&self, session: String) -> Vec<String> {
        self.by_session.seconds_of(session).cloned().collect()
    }

    pub(crate) fn put(&mut self, row: Arc<PreparedRow>) {
        self.remove(&row.id);
        if let Some(name) = row.name_key() {
            self.by_name.insert(name, row.clone());
        }
        if !row.session.is_empty() {
            self.by_session
                .insert((row.session.to_lowercase(), row.id.clone()));
        }
        self.bytes += row.bytes();
        self.by_id.insert(row.id.clone(), row);
    }

    pub(super) fn remove(&mut self, id: &str) {
        let Some(row) = self.by_id.remove(&id.to_lowercase()) else {
            return;
        };
        self.bytes -= row.bytes();
        if let Some(name) = row.name_key() {
            self.by_name.remove(&name);
        }
        self.by_session
            .remove(&(row.session.to_lowercase(), row.id.clone()));
    }
}
