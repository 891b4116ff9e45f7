//! Revokes the global tokens of logins in all datacenters. A login creates a token through an auth
//! method. A global token belongs to the primary datacenter, and the secondaries replicate it. This
//! code runs in a secondary ("here"), and handles two directions:
//!
//! - Revoked here: the secondary deletes the auth method that issued a token, or it served a logout
//!   while it was the primary. It records a `Conflict`, whose field `other` is the primary's token,
//!   and keeps asking the primary to delete that token (`revocations`).
//! - Revoked there: the primary deletes one of its own auth methods, and reports that with its
//!   other changes. The secondary drops the method's tokens (`tokens_of_methods_deleted_there`).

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

/// The maximum number of revoked tokens that a secondary asks the primary to delete in one batch.
const REVOCATIONS_MAX: usize = 256;
/// The timeout of the request that asks the primary to delete revoked tokens. It is short, because
/// the task that sends the request also replicates ACLs, and cannot do so while it waits.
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
    // A secondary datacenter has its own auth methods, but the global tokens that they issue belong
    // to the primary. Deleting a method here therefore does not delete its tokens there. There is
    // nothing to report unless this datacenter holds read-only replicas of the primary's tokens,
    // which `guarded` checks.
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
    method_was_deleted_here(copies, token) || is_revoked_login(copies, token)
}

/// Returns true if `conflict`, a recorded difference from the primary datacenter, is about a token
/// that this datacenter has revoked, but that the primary still has. This datacenter keeps asking
/// the primary to delete such a token, so that it stops working everywhere.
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
/// the tokens stored here that those methods issued. Deleting a method revokes its tokens, but the
/// primary cannot report the deletion of a token that only this datacenter has. The caller deletes
/// such tokens.
///
/// `seen` says which of the primary's writes we have already replicated. It is used to skip
/// deletions of auth methods that were handled before.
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
        // The deleted auth method was the primary's, so select only tokens that the primary
        // created. A token that was created elsewhere came from that datacenter's own method, even
        // if the name matches. If a token's origin is unknown, select it too, which is safer than
        // leaving a revoked token valid.
        let is_from_primary = created.epoch == UNKNOWN_EPOCH || answer.head.is_own(created);
        // This loop also visits policies, roles and ordinary tokens. They are never selected,
        // because `row.method()` names an auth method only for a token that was created by a login.
        if is_from_primary && deleted_methods.contains(&RowId::acl(AclKind::Method, row.method())) {
            tokens.insert(token.row.id());
        }
    }
    tokens
}
