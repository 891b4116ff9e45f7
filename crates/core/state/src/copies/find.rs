//! Looks up the rows that datacenters copy. Local tokens are never copied, so they count as absent.

use super::{CopiedRow, CopyScope, RowId};
use crate::store::Tables;
use crate::table::{Section, section};

pub(crate) fn find_rows<'a>(tables: &'a Tables, scope: &'a CopyScope) -> Section<'a, CopiedRow> {
    match scope {
        CopyScope::Access | CopyScope::Policies => {
            let global = tables.acl.all().filter(|row| row.is_global());
            let has_tokens = *scope == CopyScope::Access;
            let wanted = global.filter(move |row| has_tokens || row.token().is_none());
            section(wanted.cloned().map(CopiedRow::Acl))
        }
        CopyScope::Entries => {
            let entries = tables.connect.mesh.entries.list("");
            section(entries.into_iter().cloned().map(CopiedRow::Entry))
        }
        CopyScope::Keys(prefix) => section(tables.kv.under(prefix).cloned().map(CopiedRow::Key)),
    }
}

pub(crate) fn find_row(tables: &Tables, id: &RowId) -> Option<CopiedRow> {
    match id {
        RowId::Acl(kind, id) => tables
            .acl
            .get(*kind, id)
            .filter(|row| row.is_global())
            .cloned()
            .map(CopiedRow::Acl),
        RowId::Entry(key) => tables
            .connect
            .mesh
            .entries
            .get(&key.kind, &key.name)
            .cloned()
            .map(CopiedRow::Entry),
        RowId::Key(key) => tables.kv.get(key).cloned().map(CopiedRow::Key),
    }
}
