//! Decides what a secondary datacenter does when a request presents a token that it does not know.
//!
//! The secondary asks the primary, because the copy of the token may not have arrived yet. A
//! datacenter without token replication gets global tokens in no other way.
//!
//! A point in the primary's log is an index and an epoch, which is a stretch of the log between two
//! elections, restores or recoveries. Indexes can be compared only within one epoch. The `cursor`
//! is the point up to which this datacenter has replicated the primary's ACL objects.

use tribune_state::acl::{AclCommand, AclKind, AclRow, CopyChange, Grant};
use tribune_state::replication::{CopyCommand, CopyScope, RowId, SourceChanges};
use tribune_state::{Caller, Command};

use crate::ServerContext;
use crate::context::command;

/// The next step in looking up an unknown token.
#[derive(Debug)]
pub enum Lookup {
    /// There is nothing more to do: the token is already here, the primary does not have it, or it
    /// must not be stored, for example because it may have been revoked.
    Done,
    /// Wait for replication from the primary, which will deliver the unknown token or a policy that
    /// the token needs.
    Wait,
    /// Store the token in this datacenter by proposing this command.
    Store(Command),
    /// Ask the primary for the token again. Replication has already delivered changes that are
    /// newer than the primary's answer, so the token may have been deleted since that answer.
    AskAgain,
}

/// Returns true if a request must wait while this secondary datacenter asks the primary datacenter
/// for the caller's ACL token. That is needed when the token is not stored here.
pub fn is_needed(context: ServerContext<'_>, caller: &Caller) -> bool {
    let Caller::Token(secret) = caller else {
        return false;
    };
    let is_unknown = context.view.acl().token(secret).is_none();
    // A secondary asks the primary whether it knows the token. The exception is a secondary that
    // was never set up to replicate ACLs. It manages its own tokens (`has_own_tokens`), and the
    // primary's tokens are not valid there.
    is_unknown && !context.is_primary() && !context.has_own_tokens()
}

/// Decides what to do with an unknown ACL token, given the primary datacenter's `answer` about it.
pub fn step(context: ServerContext<'_>, answer: &SourceChanges) -> Lookup {
    let copies = context.view.copies();
    let Some(token) = answer.rows.first() else {
        return Lookup::Done;
    };
    // Just after a datacenter has started or been upgraded, its ACL replication may not be set up
    // yet. The leader is about to set it up, so a secondary waits.
    let Some(stream) = copies.streams().get(&CopyScope::Access) else {
        return if context.is_primary() {
            Lookup::Done
        } else {
            Lookup::Wait
        };
    };
    let id = token.row.id();
    // There is nothing to store if replication has already delivered the token. In that case, we
    // either have the token, or have declined to store it and recorded a conflict instead.
    let is_already_replicated =
        context.view.copied_row(&id).is_some() || copies.conflict(&id).is_some();
    // Also do not store the token if the primary has no write history in common with us
    // (`is_foreign`). The primary has then lost its data or is an unrelated cluster, so its tokens
    // cannot be trusted.
    if is_already_replicated || stream.is_foreign {
        return Lookup::Done;
    }

    // Do not store the token before ACL replication has reached the token's last change, or its
    // policies may be missing. `cursor` is the position in the primary's log that replication has
    // reached. Positions can be compared only within one epoch, which lasts until the primary's
    // next election, restore or recovery. So wait until `cursor` is in the same epoch as the
    // primary's answer.
    let answered_at = answer.head.position;
    let Some(cursor) = stream
        .cursor
        .filter(|cursor| cursor.epoch == answered_at.epoch)
    else {
        return Lookup::Wait;
    };
    // Wait if replication, which has reached `cursor` in the primary's log, has yet to reach the
    // token's last change. `cursor` is in the primary's current epoch (the part of its log since
    // the last election, restore or recovery). A change in any other epoch is therefore older, and
    // already replicated.
    let changed_at = token.version.changed;
    let is_replication_behind = changed_at.epoch == cursor.epoch && changed_at.index > cursor.index;
    if is_replication_behind {
        return Lookup::Wait;
    }

    // Replication has passed the token's last change, and yet we do not have the token. If we
    // replicate all tokens, then replication has skipped or removed this one, for example because
    // it was revoked just after we looked it up in the primary. Do not bring the token back.
    let replicates_all_tokens = !stream.settings.lacks_tokens;
    if replicates_all_tokens {
        return Lookup::Done;
    }
    // This datacenter may have a local token with the same accessor id as the token that we have
    // fetched from the primary. Do not overwrite the local token.
    if is_id_in_use(context, &id) {
        return Lookup::Done;
    }
    // We have already replicated changes that the primary made after it sent us this token. One of
    // them may have deleted the token, and storing it would then bring it back. So ask the primary
    // for the token again.
    if cursor.index > answered_at.index {
        return Lookup::AskAgain;
    }
    Lookup::Store(command(CopyCommand::Token(token.clone(), answered_at)))
}

/// Returns true if this datacenter has an ACL object with this id, such as a local token.
fn is_id_in_use(context: ServerContext<'_>, id: &RowId) -> bool {
    let RowId::Acl(kind, id) = id else {
        return false;
    };
    context.view.acl().get(*kind, id).is_some()
}

/// Decides what to do with an unknown token that we have fetched from a primary which runs an older
/// version of Tribune.
///
/// The token must not be stored before its policies and roles, because a missing one may deny
/// something. An older primary does not report when the token was written, so we cannot tell from
/// our replication progress whether they have arrived. This function looks up each of them instead.
pub fn earlier_step(context: ServerContext<'_>, token: &AclRow) -> Lookup {
    let tables = context.view.acl();
    let is_missing_link =
        |grant: &Grant| matches!(grant, Grant::Link { .. }) && tables.linked(grant).is_none();
    let is_id_taken = tables.get(AclKind::Token, &token.id).is_some();
    if !token.is_global() || is_id_taken || !context.view.has_acl_copies() {
        Lookup::Done
    } else if token.grants().iter().any(is_missing_link) {
        Lookup::Wait
    } else {
        let put = CopyChange::Put(Box::new(token.as_stored()));
        Lookup::Store(Command::Acl(AclCommand::Copy(vec![put])))
    }
}
