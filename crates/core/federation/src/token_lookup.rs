//! Decides what a secondary datacenter does when a request presents a token that it does not know.
//!
//! The secondary asks the primary, because the copy of the token may not have arrived yet. A
//! datacenter without token replication gets global tokens in no other way.
//!
//! A point in the primary's log is an index and an epoch, which is a stretch of the log between two
//! elections, restores or recoveries. Indexes can be compared only within one epoch. The `cursor`
//! is the point up to which this datacenter has replicated the primary's ACL objects.

use tribune_state::acl::{AclCommand, AclKind, AclRow, CopyChange, Grant};
use tribune_state::copies::{CopyCommand, CopyScope, RowId, SourceChanges};
use tribune_state::{Caller, Command};

use crate::ServerContext;
use crate::context::command;

/// The next step in looking up an unknown token.
#[derive(Debug)]
pub enum Lookup {
    /// There is nothing more to do. The token is already in this datacenter, or will never be
    /// replicated from the primary.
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
    // A secondary that was never set up to replicate ACLs has only its own tokens.
    is_unknown && !context.is_primary() && !context.has_own_tokens()
}

/// A client has presented an ACL token that is unknown here, and we have asked the primary
/// datacenter for it. Given the primary's `answer`, decides whether to store the token, wait, ask
/// again or stop.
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
    // A conflict means that replication has delivered the token, and this datacenter rejected it.
    let is_already_replicated =
        context.view.copied_row(&id).is_some() || copies.conflict(&id).is_some();
    // A foreign primary has lost its data or is another cluster, so its tokens are not taken.
    if is_already_replicated || stream.is_foreign {
        return Lookup::Done;
    }

    // Wait until ACL replication has caught up with the primary's last write to this token. Log
    // indexes are comparable only within one `epoch` (a stretch of the log under one leader). So
    // replication must first reach the epoch in which the primary answered.
    let answered_at = answer.head.position;
    let Some(cursor) = stream
        .cursor
        .filter(|cursor| cursor.epoch == answered_at.epoch)
    else {
        return Lookup::Wait;
    };
    // Replication has not reached the token's last write yet, so its policies may be missing.
    let changed_at = token.version.changed;
    if changed_at.epoch == cursor.epoch && changed_at.index > cursor.index {
        return Lookup::Wait;
    }

    // Replication has caught up, but the token is still missing here. If full token replication is
    // on, it has left the token out on purpose, so do not store it.
    let replicates_all_tokens = !stream.settings.lacks_tokens;
    if replicates_all_tokens || is_id_in_use(context, &id) {
        return Lookup::Done;
    }
    // Replication has passed the answer, and may have passed a deletion of the token too.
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

/// Decides what to do with a token that was fetched from a primary that runs an *earlier* version
/// of Tribune. The token is not stored until all its policies and roles have been replicated,
/// because a missing one may deny something.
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
