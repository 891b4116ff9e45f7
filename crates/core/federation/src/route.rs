//! Decides where a write goes. One that concerns copied rows goes to their owner, or fails.

use tribune_mesh_rules::write::{self, EntryWrite};
use tribune_state::acl::{AclCommand, Details};
use tribune_state::config_entry::{EntryCommand, EntryKey};
use tribune_state::copies::{ConflictKind, CopyCommand, RowId, refuse_copied_keys};
use tribune_state::{Caller, Command, Origin, Outcome, Refusal, Rights, View};

use crate::Site;
use crate::site::command;

/// A write is sent to this many datacenters at most, each named by the one before.
const HOPS_MAX: usize = 3;

#[derive(Debug, PartialEq)]
pub enum Route {
    Here,
    Refuse(Outcome),
    Primary,
    /// It deletes a row that the primary never had. Other copies may have it too, so the primary
    /// hears of it if it can.
    PrimaryAndHere,
}

/// `is_own` is true for the rows that their source never had. The tokens that a server of a
/// secondary makes, for logins and new nodes, become local ones.
pub fn route(
    site: Site<'_>,
    command: &mut Command,
    caller: &Caller,
    is_own: &dyn Fn(&RowId) -> bool,
) -> Route {
    let refuse = |why: String| Route::Refuse(Outcome::Refused(Refusal::Invalid(why)));
    let Command::Acl(command) = command else {
        let refusal = site
            .settings
            .key_sources
            .iter()
            .find_map(|(prefix, source)| {
                refuse_copied_keys(site.view.kv(), command, prefix, source, is_own)
            });
        return refusal.map_or(Route::Here, Route::Refuse);
    };
    match command {
        _ if site.is_primary() => Route::Here,
        AclCommand::Bootstrap { .. } if site.primary() != site.settings.primary => refuse(format!(
            "cannot bootstrap here: {} has become the primary datacenter, and owns the tokens",
            site.primary()
        )),
        // Operators expect the tokens from the primary. They never bootstrap, so the first
        // anonymous caller could.
        AclCommand::Bootstrap { .. } => refuse(format!(
            "cannot bootstrap while primary_datacenter is {:?}: bootstrap that datacenter, and set \
             acl.tokens.replication here",
            site.primary()
        )),
        AclCommand::Create(row) | AclCommand::BuiltIn(row) if *caller == Caller::Server => {
            if let Details::Token(token) = &mut row.details {
                token.is_local = true;
            }
            Route::Here
        }
        _ if site.has_own_tokens() || !site.settings.has_acl => Route::Here,
        AclCommand::Delete(kind, id) if is_own(&RowId::acl(*kind, id)) => Route::PrimaryAndHere,
        command if command.is_global(site.view.acl()) => Route::Primary,
        AclCommand::Create(row) if row.token().is_some() && site.lacks_tokens() => {
            refuse("Local tokens are disabled: set acl.enable_token_replication".to_owned())
        }
        _ => Route::Here,
    }
}

/// True if a write goes on to the datacenter that the last refusal has named. `hops` counts those
/// that it was sent to.
pub fn may_send_on(from: &str, hops: usize, named: &str) -> bool {
    hops < HOPS_MAX && named != from
}

/// The outcome of a write that this datacenter applied before it gave the rows up. The new primary
/// must not apply it again.
pub fn earlier_outcome(view: &View, origin: &Origin) -> Option<Outcome> {
    view.result_of(origin)
        .filter(|it| !matches!(it, Outcome::Refused(Refusal::NotOwner(_))))
}

/// Where a write of configuration entries goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryRoute {
    Here,
    Primary,
    /// It deletes from an entry that the primary never had. The primary hears of it if it can.
    PrimaryAndHere,
    /// It deletes from an entry of which this datacenter keeps its own version. The primary must
    /// answer first, even if it has nothing to delete.
    PrimaryThenHere,
}

/// `is_own` is true for the entries that the primary never had.
pub fn entry_route(
    site: Site<'_>,
    write: &EntryWrite,
    is_own: &dyn Fn(&RowId) -> bool,
) -> EntryRoute {
    let deleted = || {
        let write = Some(write).filter(|write| write.only_deletes())?;
        let command = write::plan(site.view.entries(), &Rights::All, site.name(), write).ok()??;
        command
            .put
            .iter()
            .map(|row| row.key())
            .chain(command.delete)
            .next()
            .map(RowId::Entry)
    };
    let differs = |id: &RowId| {
        site.view
            .copies()
            .conflict(id)
            .is_some_and(|it| it.kind == ConflictKind::Differs)
    };
    if site.is_primary() {
        return EntryRoute::Here;
    }
    match deleted() {
        Some(id) if is_own(&id) => EntryRoute::PrimaryAndHere,
        Some(id) if differs(&id) => EntryRoute::PrimaryThenHere,
        _ => EntryRoute::Primary,
    }
}

/// For a write that changes nothing in the primary: the record of what it deletes. A copy may have
/// that, if a restore has removed it here.
pub fn absent_deletion(write: &EntryWrite, planned: &EntryCommand) -> Option<Command> {
    match write {
        _ if !planned.put.is_empty() || !planned.delete.is_empty() => None,
        EntryWrite::Delete {
            kind,
            name,
            cas: None,
        } => {
            let delete = vec![EntryKey::new(kind, name)];
            Some(Command::Entries(
                EntryCommand {
                    delete,
                    ..planned.clone()
                }
                .into(),
            ))
        }
        write => Some(command(CopyCommand::DeleteIntention(
            write.deleted_intention()?,
        ))),
    }
}
