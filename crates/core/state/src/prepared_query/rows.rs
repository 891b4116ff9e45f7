//! The rows of prepared queries, and how a name finds one.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::prepared_query::PreparedQuery;
use tribune_positional::DeserializePositional;

use crate::acl::{Access, Credential, Need, Resource};
use crate::ids::Index;
use crate::table::{HotTable, Set};

/// The longest name of a query, and of what a template answers: twice the longest DNS name.
pub(super) const QUERY_NAME_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PreparedRow {
    /// In lower case.
    pub id: String,
    pub name: String,
    pub session: String,
    pub token: Credential,
    pub is_template: bool,
    /// The other fields as JSON, so that a new one needs no new data format.
    definition: Arc<str>,
    pub create_index: Index,
    pub modify_index: Index,
}

impl PreparedRow {
    /// The query as the API has it, with its token.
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

    /// The length of all its strings.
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

    /// The permission for this query. One without a name needs none: its id is the secret.
    pub(super) fn need(&self, access: Access) -> Option<Need<'_>> {
        let need = Resource::Query.need(access, &self.name);
        if self.name.is_empty() {
            self.is_template.then(|| need.and_below())
        } else {
            Some(need)
        }
    }

    /// The template that answers every name has an empty one.
    fn name_key(&self) -> Option<String> {
        (self.is_template || !self.name.is_empty()).then(|| self.name.to_lowercase())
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
    /// In lower case.
    by_name: HotTable<String, Arc<PreparedRow>>,
    /// The ids of a session in lower case, and of a query.
    by_session: Set<(String, String)>,
    /// The sum of [`PreparedRow::bytes`].
    pub(super) bytes: usize,
    /// The index of the newest change.
    pub(crate) index: Index,
}

impl PreparedTables {
    pub(super) fn get(&self, id: &str) -> Option<&Arc<PreparedRow>> {
        self.by_id.get(&id.to_lowercase())
    }

    /// The query with this id, else with this name, else the template with the longest prefix.
    pub(super) fn resolve(&self, name: &str) -> Option<&Arc<PreparedRow>> {
        if name.len() > QUERY_NAME_BYTES_MAX {
            return None;
        }
        let name = name.to_lowercase();
        let prefixes = (0..name.len()).rev().filter_map(|end| name.get(..end));
        let mut shorter = prefixes.filter_map(|prefix| self.by_name.get(prefix));
        let exact = self.by_id.get(&name).or_else(|| self.by_name.get(&name));
        exact.or_else(|| shorter.find(|row| row.is_template))
    }

    /// Another query that has the name of this one.
    pub(crate) fn rival(&self, row: &PreparedRow) -> Option<&Arc<PreparedRow>> {
        self.by_name
            .get(&row.name_key()?)
            .filter(|other| other.id != row.id)
    }

    /// Every query, by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<PreparedRow>> {
        self.by_id.values()
    }

    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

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
