//! A request may show a token before its copy has arrived, and a datacenter without token
//! replication gets tokens in no other way. So a secondary asks the primary about an unknown one.

use tribune_state::acl::{AclCommand, AclKind, AclRow, CopyChange, Grant};
use tribune_state::copies::{CopyCommand, CopyScope, RowId, SourceChanges};
use tribune_state::{Caller, Command};

use crate::Site;
use crate::site::command;

#[derive(Debug)]
pub enum Lookup {
    /// The token is here, or will not come.
    Done,
    /// It comes with the stream, or needs a policy that does.
    Wait,
    Store(Command),
    /// The stream has passed the answer, so the token may be deleted by now.
    AskAgain,
}

/// True if a request must wait for a lookup.
pub fn is_needed(site: Site<'_>, caller: &Caller) -> bool {
    matches!(caller, Caller::Token(secret) if site.view.acl().token(secret).is_none())
        && !site.is_primary()
        && !site.has_own_tokens()
}

/// The next step, with the primary's answer about the caller's token.
pub fn step(site: Site<'_>, answer: &SourceChanges) -> Lookup {
    let copies = site.view.copies();
    let Some(token) = answer.rows.first() else {
        return Lookup::Done;
    };
    // Just after the start or an upgrade, the leader is about to add the stream.
    let Some(stream) = copies.streams().get(&CopyScope::Access) else {
        return if site.is_primary() {
            Lookup::Done
        } else {
            Lookup::Wait
        };
    };
    let id = token.row.id();
    let position = answer.head.position;
    if site.view.copied_row(&id).is_some() || copies.conflict(&id).is_some() || stream.is_foreign {
        return Lookup::Done;
    }
    let Some(cursor) = stream
        .cursor
        .filter(|cursor| cursor.epoch == position.epoch)
    else {
        return Lookup::Wait;
    };
    let changed = token.version.changed;
    match changed.epoch == cursor.epoch && changed.index > cursor.index {
        true => Lookup::Wait,
        false if !stream.settings.lacks_tokens || is_local_here(site, &id) => Lookup::Done,
        false if cursor.index > position.index => Lookup::AskAgain,
        false => Lookup::Store(command(CopyCommand::Token(token.clone(), position))),
    }
}

fn is_local_here(site: Site<'_>, id: &RowId) -> bool {
    let RowId::Acl(kind, id) = id else {
        return false;
    };
    site.view.acl().get(*kind, id).is_some()
}

/// The same with a token from a primary that records no lineage. A policy that is missing here may
/// be the one that denies something.
pub fn earlier_step(site: Site<'_>, token: &AclRow) -> Lookup {
    let tables = site.view.acl();
    let is_missing = |it: &Grant| matches!(it, Grant::Link { .. }) && tables.linked(it).is_none();
    let is_free = tables.get(AclKind::Token, &token.id).is_none();
    if !token.is_global() || !is_free || !site.view.has_acl_copies() {
        Lookup::Done
    } else if token.grants().iter().any(is_missing) {
        Lookup::Wait
    } else {
        let put = CopyChange::Put(Box::new(token.as_stored()));
        Lookup::Store(Command::Acl(AclCommand::Copy(vec![put])))
    }
}
