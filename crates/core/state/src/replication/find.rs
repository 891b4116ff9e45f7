//! Looks up the rows that one datacenter replicates from another: ACL rows, configuration entries
//! and KV keys. Tokens that are local to a datacenter are never copied, so they count as absent.

use super::{CopiedRow, CopyScope, RowId};
use crate::store::Tables;
use crate::table::{Section, section};

/// Returns a boxed iterator over all rows that `scope` selects.
pub(crate) fn find_rows<'a>(tables: &'a Tables, scope: &'a CopyScope) -> Section<'a, CopiedRow> {
    match scope {
        CopyScope::Access | CopyScope::Policies => {
            let global = tables.acl.all().filter(|row| row.is_global());
            let includes_tokens = *scope == CopyScope::Access;
            let wanted = global.filter(move |row| includes_tokens || row.token().is_none());
            section(wanted.cloned().map(CopiedRow::Acl))
        }
        CopyScope::Entries => {
            let every_kind = "";
            let entries = tables.connect.mesh.entries.list(every_kind);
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
