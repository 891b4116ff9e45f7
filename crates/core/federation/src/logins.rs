//! Revokes the global tokens of logins in all datacenters.
//!
//! A secondary may remove such a token while the primary still has it: it deletes the auth method
//! that has issued the token, or it has served a logout as the former primary. It then asks the
//! primary to delete the token until that has happened. When the primary deletes a method, a
//! secondary also drops the method's tokens that the primary no longer has.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_state::Command;
use tribune_state::acl::{AclCommand, AclKind};
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyScope, CopyTables, Lineage, RowId, SourceChanges,
    UNKNOWN_EPOCH, VersionedRow, is_revoked_login, issued_tokens, method_was_deleted_here,
};
use tribune_state::level::LEVEL_EXPIRY;

use crate::Site;

/// A copy asks the primary to delete this many tokens at a time.
const REVOCATIONS_MAX: usize = 256;
/// Copying pauses while a copy waits for those deletions, so the wait is short.
pub const REVOCATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// Why tokens still work after their auth method was deleted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemainingTokens {
    #[error(
        "the auth method is deleted, but {count} of its tokens may still work in other \
         datacenters, because the primary datacenter {primary:?} has not deleted them yet. This \
         datacenter keeps asking it to: see `tribune operator copies`"
    )]
    AwaitingPrimary { count: usize, primary: String },
    #[error(
        "the auth method is deleted, but {count} of its tokens still work, because a server of \
         this datacenter runs an earlier version: find them with `tribune acl token list`, and \
         delete them"
    )]
    EarlierVersion { count: usize },
}

/// The global tokens that outlive an auth method which this datacenter has just deleted.
pub fn remaining_tokens(site: Site<'_>, method: &str) -> Option<RemainingTokens> {
    let copies = site.view.copies();
    let primary = copies.guarded(&CopyScope::Access)?.settings.source.clone();
    let is_of_method = |conflict: &Conflict| {
        let row = conflict.other.as_ref().map(|token| &token.row);
        matches!(row, Some(CopiedRow::Acl(row)) if row.method().eq_ignore_ascii_case(method))
    };
    let count = awaited(copies)
        .filter(|(_, conflict)| is_of_method(conflict))
        .count();
    if count > 0 {
        return Some(RemainingTokens::AwaitingPrimary { count, primary });
    }
    if site.view.system().level >= LEVEL_EXPIRY {
        return None;
    }
    let count = issued_tokens(copies, site.view.acl(), method).len();
    (count > 0).then_some(RemainingTokens::EarlierVersion { count })
}

/// The next deletions that the primary must make.
pub(crate) fn revocations(site: Site<'_>) -> Vec<Command> {
    let deletions = awaited(site.view.copies()).filter_map(|(id, _)| match id {
        RowId::Acl(kind, accessor) => Some(AclCommand::Delete(*kind, accessor.clone())),
        RowId::Entry(_) | RowId::Key(_) => None,
    });
    deletions.take(REVOCATIONS_MAX).map(Command::Acl).collect()
}

/// True for the token of a login that has ended here, so that no datacenter may accept it.
pub(crate) fn has_ended(copies: &CopyTables, token: &VersionedRow) -> bool {
    method_was_deleted_here(copies, token) || is_revoked_login(copies, token)
}

/// True if a conflict is about the token of a login that the primary must delete.
pub(crate) fn awaits_primary(copies: &CopyTables, conflict: &Conflict) -> bool {
    conflict.kind == ConflictKind::OnlyThere
        && conflict
            .other
            .as_ref()
            .is_some_and(|token| has_ended(copies, token))
}

fn awaited(copies: &CopyTables) -> impl Iterator<Item = (&RowId, &Conflict)> {
    copies
        .conflicts(&CopyScope::Access)
        .filter(|(_, conflict)| awaits_primary(copies, conflict))
}

/// The tokens here that come from an auth method which the source has just deleted. `seen` is the
/// lineage of the copy.
pub(crate) fn tokens_of_methods_deleted_there(
    site: Site<'_>,
    seen: &Lineage,
    answer: &SourceChanges,
) -> BTreeSet<RowId> {
    let mut deletions = BTreeSet::new();
    for (id, write) in &answer.deleted {
        if matches!(id, RowId::Acl(AclKind::Method, _)) && !seen.knows(id, *write) {
            deletions.insert(id);
        }
    }
    if deletions.is_empty() {
        return BTreeSet::new();
    }
    let mut tokens = BTreeSet::new();
    for token in site.view.copied_rows(&CopyScope::Access) {
        let CopiedRow::Acl(row) = &token.row else {
            continue;
        };
        let created = token.version.created;
        let is_from_source = created.epoch == UNKNOWN_EPOCH || answer.head.is_own(created);
        if is_from_source && deletions.contains(&RowId::acl(AclKind::Method, row.method())) {
            tokens.insert(token.row.id());
        }
    }
    tokens
}
