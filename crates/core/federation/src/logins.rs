//! Revokes the global tokens of logins in all datacenters. A login creates a token through an auth
//! method. A global token belongs to the primary datacenter, and the secondaries replicate it.
//!
//! A secondary may remove such a token while the primary still has it: either the secondary deletes
//! the auth method that issued the token, or it served a logout while it was the primary. The
//! secondary records this difference as a `Conflict`, whose field `other` is the primary's token,
//! and keeps asking the primary to delete the token. When the primary deletes an auth method, a
//! secondary also drops those tokens of the method that the primary no longer has.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_state::Command;
use tribune_state::acl::{AclCommand, AclKind};
use tribune_state::level::LEVEL_EXPIRY;
use tribune_state::replication::{
    Conflict, ConflictKind, CopiedRow, CopyScope, CopyTables, Lineage, RowId, SourceChanges,
    UNKNOWN_EPOCH, VersionedRow, is_revoked_login, issued_tokens, method_was_deleted_here,
};

use crate::ServerContext;

/// When a secondary datacenter revokes global login tokens, it asks the primary to delete them too,
/// so that they stop working everywhere. This is the maximum number of tokens in one such batch.
const REVOCATIONS_MAX: usize = 256;
/// How long a secondary datacenter waits for the primary to delete revoked tokens. The wait is
/// short, because ACL replication pauses in the meantime.
pub const REVOCATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// An auth method was deleted, but some of the tokens that it issued may still work. Each variant
/// gives a reason.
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

/// Checks whether global tokens from the auth method `method` still work after this datacenter has
/// deleted the method.
///
/// They still work in other datacenters until the primary has deleted them. They also still work if
/// a server here runs an older version of Tribune, because those versions do not revoke global
/// tokens when an auth method is deleted.
pub fn remaining_tokens(context: ServerContext<'_>, method: &str) -> Option<RemainingTokens> {
    let copies = context.view.copies();
    // After a secondary datacenter deletes an auth method, the method's global tokens keep working
    // until the primary deletes them too. This only concerns a datacenter whose ACL objects are
    // read-only replicas of the primary's. In any other datacenter, `guarded` returns `None`, and
    // so does this function.
    let acl_replication = copies.guarded(&CopyScope::Access)?;
    let primary = acl_replication.settings.source.clone();
    let count = pending_revocations(copies)
        .filter(|(_, conflict)| is_about_token_of(conflict, method))
        .count();
    if count > 0 {
        return Some(RemainingTokens::AwaitingPrimary { count, primary });
    }
    // Once all servers support the data format `LEVEL_EXPIRY`, deleting an auth method also revokes
    // the global tokens that it issued. While an older server remains, those tokens stay valid, and
    // we must tell the caller how many there are.
    let are_all_servers_upgraded = context.view.system().level >= LEVEL_EXPIRY;
    if are_all_servers_upgraded {
        return None;
    }
    let count = issued_tokens(copies, context.view.acl(), method).len();
    if count == 0 {
        return None;
    }
    Some(RemainingTokens::EarlierVersion { count })
}

/// Returns true if `conflict` is about a token in the primary datacenter that the auth method
/// `method` issued.
fn is_about_token_of(conflict: &Conflict, method: &str) -> bool {
    let Some(token) = &conflict.other else {
        return false;
    };
    matches!(&token.row, CopiedRow::Acl(row) if row.method().eq_ignore_ascii_case(method))
}

/// Returns the next batch of token deletions to send to the primary.
pub(crate) fn revocations(context: ServerContext<'_>) -> Vec<Command> {
    let deletions = pending_revocations(context.view.copies()).filter_map(|(id, _)| match id {
        RowId::Acl(kind, accessor) => Some(AclCommand::Delete(*kind, accessor.clone())),
        RowId::Entry(_) | RowId::Key(_) => None,
    });
    deletions.take(REVOCATIONS_MAX).map(Command::Acl).collect()
}

/// Returns true if `token` was issued by a login, and this datacenter has since deleted the token
/// or the auth method that issued it. No datacenter may accept the token then.
pub(crate) fn was_revoked_here(copies: &CopyTables, token: &VersionedRow) -> bool {
    // `method_was_deleted_here` checks whether we have deleted the auth method that issued the
    // token. `is_revoked_login` checks whether we have deleted the token, for example in a logout.
    method_was_deleted_here(copies, token) || is_revoked_login(copies, token)
}

/// Returns true if `conflict`, a recorded difference from the primary datacenter, is about a login
/// token that was revoked here and that the primary has yet to delete.
pub(crate) fn awaits_primary(copies: &CopyTables, conflict: &Conflict) -> bool {
    conflict.kind == ConflictKind::OnlyThere
        && conflict
            .other
            .as_ref()
            .is_some_and(|token| was_revoked_here(copies, token))
}

/// Returns the global login tokens that this secondary datacenter has revoked, but that the primary
/// has yet to delete. The primary owns global tokens, so they keep working in other datacenters
/// until it does.
fn pending_revocations(copies: &CopyTables) -> impl Iterator<Item = (&RowId, &Conflict)> {
    copies
        .conflicts(&CopyScope::Access)
        .filter(|(_, conflict)| awaits_primary(copies, conflict))
}

/// Finds the auth methods that the primary datacenter reports as deleted in `answer`, and returns
/// the tokens stored here that those methods issued. The caller deletes each of these tokens unless
/// the primary still has it.
///
/// `seen` summarizes the writes that were replicated earlier, so that the deletion of an auth
/// method is handled only once.
pub(crate) fn tokens_of_methods_deleted_there(
    context: ServerContext<'_>,
    seen: &Lineage,
    answer: &SourceChanges,
) -> BTreeSet<RowId> {
    let mut deleted_methods = BTreeSet::new();
    for (id, write) in &answer.deleted {
        if matches!(id, RowId::Acl(AclKind::Method, _)) && !seen.knows(id, *write) {
            deleted_methods.insert(id);
        }
    }
    if deleted_methods.is_empty() {
        return BTreeSet::new();
    }

    let mut tokens = BTreeSet::new();
    for token in context.view.copied_rows(&CopyScope::Access) {
        let CopiedRow::Acl(row) = &token.row else {
            continue;
        };
        let created = token.version.created;
        // Check whether the token was created in the primary datacenter. `answer` came from the
        // primary, so `is_own` is true for writes that originated there. If the token's origin is
        // unknown, assume that the primary created the token.
        let is_from_primary = created.epoch == UNKNOWN_EPOCH || answer.head.is_own(created);
        // This loop also visits policies, roles and ordinary tokens. They are never selected,
        // because `row.method()` names an auth method only for a token that was created by a login.
        if is_from_primary && deleted_methods.contains(&RowId::acl(AclKind::Method, row.method())) {
            tokens.insert(token.row.id());
        }
    }
    tokens
}
