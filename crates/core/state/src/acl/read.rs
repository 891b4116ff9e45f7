//! Reads of tokens, policies, roles, auth methods and binding rules.
//!
//! Invariant: a token's secret is shown only to its holder and to callers who may create tokens.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{AclKind, AclRow, AclTables, Details, Grant, Permissions, Resource};
use crate::secret::HIDDEN;
use crate::table::read_ahead;
use crate::{Body, Index};

/// A read of ACL data. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum AclQuery {
    /// The object with this id.
    Get(AclKind, String),
    /// The object with this name.
    Named(AclKind, String),
    List(AclKind),
    /// The token of the caller.
    OwnToken,
    /// All rules that apply to the caller's token.
    OwnRules,
}

/// Returns the index at which the requested kind of object last changed, and the objects.
pub(crate) fn answer(
    tables: &AclTables,
    query: &AclQuery,
    permissions: &Permissions,
) -> (Index, Body) {
    let (kind, rows) = match query {
        AclQuery::OwnRules => {
            let rules = permissions.token().map(|token| token.rules.clone());
            return (tables.index(), Body::Rules(rules));
        }
        AclQuery::OwnToken => {
            let token = tables.get(AclKind::Token, permissions.accessor());
            (&AclKind::Token, token.into_iter().collect::<Vec<_>>())
        }
        AclQuery::Get(kind, id) => (kind, tables.get(*kind, id).into_iter().collect()),
        AclQuery::Named(kind, name) => (kind, tables.named(*kind, name).into_iter().collect()),
        AclQuery::List(kind) => (kind, tables.list(*kind).collect()),
    };

    let shows_secrets = *query == AclQuery::OwnToken || permissions.allows(Resource::Acl.write(""));
    let mut answer_rows = Vec::with_capacity(rows.len());
    // `read_ahead` yields the rows unchanged. It only speeds up long lists, by prefetching memory.
    for stored in read_ahead(rows.into_iter(), |row| prefetch(row)) {
        let mut row = with_names(tables, stored);
        if !shows_secrets && let Details::Token(token) = &mut row.details {
            token.secret = HIDDEN.into();
        }
        answer_rows.push(row);
    }

    let index = tables
        .indexes
        .changed
        .get(kind)
        .copied()
        .unwrap_or_default();
    (index, Body::Acl(answer_rows))
}

/// Reads the first byte of a row's main strings, so that the processor loads them into its cache.
/// The returned sum has no meaning; it only keeps the compiler from removing the reads.
fn prefetch(row: &AclRow) -> usize {
    let first_byte = |text: &str| text.bytes().next().map_or(0, usize::from);
    let grants = row.grants().iter().map(|grant| match grant {
        Grant::Link { id, .. } => first_byte(id),
        Grant::Service { name, .. } | Grant::Node { name, .. } => first_byte(name),
        Grant::Template { template, .. } => first_byte(template),
    });
    let secret = row
        .token()
        .map_or(0, |token| first_byte(token.secret.expose()));
    first_byte(&row.id) + first_byte(&row.description) + secret + grants.sum::<usize>()
}

/// Returns a copy of the row in which each link has the current name of its policy or role. Links
/// to deleted policies and roles are dropped.
pub(super) fn with_names(tables: &AclTables, row: &AclRow) -> AclRow {
    let mut row = row.clone();
    if let Some(grants) = row.grants_mut() {
        grants.retain_mut(|grant| {
            let Grant::Link { kind, id, name } = grant else {
                return true;
            };
            let Some(linked) = tables.get(*kind, id) else {
                return false;
            };
            name.clone_from(&linked.name);
            true
        });
    }
    row
}
