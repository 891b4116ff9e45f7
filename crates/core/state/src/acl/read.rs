//! Reads of tokens, policies, roles, auth methods and binding rules.
//!
//! Invariant: only the holder of a token, and whoever may make tokens, gets its secret.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{AclKind, AclRow, AclTables, Details, Grant, Resource, Rights};
use crate::secret::HIDDEN;
use crate::table::read_ahead;
use crate::{Body, Index};

/// One read. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum AclQuery {
    Get(AclKind, String),
    Named(AclKind, String),
    List(AclKind),
    /// The token of the caller.
    OwnToken,
    /// All its rules.
    OwnRules,
}

pub(crate) fn answer(tables: &AclTables, query: &AclQuery, rights: &Rights) -> (Index, Body) {
    let (kind, rows) = match query {
        AclQuery::OwnRules => {
            return (
                tables.index(),
                Body::Rules(rights.token().map(|token| token.rules.clone())),
            );
        }
        AclQuery::OwnToken => (
            &AclKind::Token,
            Vec::from_iter(tables.get(AclKind::Token, rights.accessor())),
        ),
        AclQuery::Get(kind, id) => (kind, Vec::from_iter(tables.get(*kind, id))),
        AclQuery::Named(kind, name) => (kind, Vec::from_iter(tables.named(*kind, name))),
        AclQuery::List(kind) => (kind, tables.list(*kind).collect()),
    };
    let shows_secrets = *query == AclQuery::OwnToken || rights.allows(Resource::Acl.write(""));
    let mut shown = Vec::with_capacity(rows.len());
    for row in read_ahead(rows.into_iter(), |row| first_bytes(row)) {
        let mut row = with_names(tables, row);
        if let (Details::Token(token), false) = (&mut row.details, shows_secrets) {
            token.secret = HIDDEN.into();
        }
        shown.push(row);
    }
    (
        tables
            .indexes
            .changed
            .get(kind)
            .copied()
            .unwrap_or_default(),
        Body::Acl(shown),
    )
}

/// The sum of the first bytes of the texts that most rows have, to bring these into the cache.
fn first_bytes(row: &AclRow) -> usize {
    let first = |text: &str| text.bytes().next().map_or(0, usize::from);
    let grants = row.grants().iter().map(|grant| match grant {
        Grant::Link { id, .. } => first(id),
        Grant::Service { name, .. } | Grant::Node { name, .. } => first(name),
        Grant::Template { template, .. } => first(template),
    });
    let secret = row.token().map_or(0, |token| first(token.secret.expose()));
    first(&row.id) + first(&row.description) + secret + grants.sum::<usize>()
}

/// A row with the current names of its policies and roles, and without deleted ones.
pub(super) fn with_names(tables: &AclTables, row: &AclRow) -> AclRow {
    let mut row = row.clone();
    if let Some(grants) = row.grants_mut() {
        grants.retain_mut(|grant| {
            let Grant::Link { kind, id, name } = grant else {
                return true;
            };
            tables
                .get(*kind, id)
                .map(|linked| name.clone_from(&linked.name))
                .is_some()
        });
    }
    row
}
