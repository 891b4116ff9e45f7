//! Decides where a write goes. A write to copied rows is sent to the datacenter that owns them, or
//! is refused.
//!
//! The *primary* datacenter owns the ACL objects and the configuration entries, and *secondary*
//! datacenters copy them. A datacenter can also copy a KV prefix from another one.

use tribune_mesh_rules::write::{self, EntryWrite};
use tribune_state::acl::{AclCommand, Details};
use tribune_state::config_entry::{EntryCommand, EntryKey};
use tribune_state::replication::{ConflictKind, CopyCommand, RowId, refuse_copied_keys};
use tribune_state::{Caller, Command, Origin, Outcome, Permissions, Refusal, View};

use crate::ServerContext;
use crate::context::command as copies_command;

/// A datacenter that receives a forwarded write may reply that another one is the primary. This is
/// the maximum number of datacenters that are tried for one write.
const HOPS_MAX: usize = 3;

/// Where a write is carried out.
#[derive(Debug, PartialEq)]
pub enum Route {
    /// This datacenter applies the write.
    Here,
    /// The write is not allowed, for example because it changes a KV entry that is replicated from
    /// another datacenter. The value is the refusal that the client gets.
    Refuse(Outcome),
    /// The write is forwarded to the primary datacenter.
    Primary,
    /// The write deletes a row that this secondary has, but that the current primary never had.
    /// Replication would not delete that row, so the write is applied here.
    ///
    /// The write is also sent to the primary if possible. The primary records the deletion even
    /// though it lacks the row, and so passes the deletion on to any other secondary that has the
    /// row.
    PrimaryAndHere,
}

/// Decides whether `command` is applied in this datacenter, sent to the primary, or refused.
///
/// `is_own` must return true for a row that exists here but never existed in the datacenter that we
/// replicate from. Replication would never delete such a row, so its deletion is applied here.
///
/// If a server of a secondary creates a token itself, for example for a login, this function
/// changes `command` to make the token local. Only the primary may create global tokens.
pub fn route(
    context: ServerContext<'_>,
    command: &mut Command,
    caller: &Caller,
    is_own: &dyn Fn(&RowId) -> bool,
) -> Route {
    let refuse = |message: String| Route::Refuse(Outcome::Refused(Refusal::Invalid(message)));
    let Command::Acl(acl_command) = command else {
        // This is not an ACL write. Refuse it if it changes KV keys that we replicate from another
        // datacenter, and otherwise apply it here.
        let refusal = context
            .settings
            .key_sources
            .iter()
            .find_map(|(prefix, source)| {
                refuse_copied_keys(context.view.kv(), command, prefix, source, is_own)
            });
        return refusal.map_or(Route::Here, Route::Refuse);
    };
    if context.is_primary() {
        return Route::Here;
    }
    // The first matching arm wins: bootstraps, a server's own tokens, secondaries that replicate no
    // ACLs, global objects, and finally local ones.
    match acl_command {
        // The primary is not the datacenter that `primary_datacenter` names, normally because of a
        // promotion. So this refusal names the actual primary, and not the setting.
        AclCommand::Bootstrap { .. } if context.primary() != context.settings.primary => {
            refuse(format!(
                "cannot bootstrap here: {} has become the primary datacenter, and owns the tokens",
                context.primary()
            ))
        }
        // A secondary gets its tokens from the primary, so it has never used its own one-time
        // bootstrap. If we allowed the request, which needs no token, anybody could get a
        // management token.
        AclCommand::Bootstrap { .. } => refuse(format!(
            "cannot bootstrap while primary_datacenter is {:?}: bootstrap that datacenter, and set \
             acl.tokens.replication here",
            context.primary()
        )),
        AclCommand::Create(row) | AclCommand::BuiltIn(row) if *caller == Caller::Server => {
            if let Details::Token(token) = &mut row.details {
                token.is_local = true;
            }
            Route::Here
        }
        // This secondary does not replicate ACL data from the primary, because it has ACLs disabled
        // or was never set up to replicate tokens. So there is no reason to forward the write.
        _ if context.has_own_tokens() || !context.settings.has_acl => Route::Here,
        AclCommand::Delete(kind, id) if is_own(&RowId::acl(*kind, id)) => Route::PrimaryAndHere,
        write if write.is_global(context.view.acl()) => Route::Primary,
        // Global objects were routed above, so this token is local to this datacenter. Clients may
        // create local tokens here only if token replication is on.
        AclCommand::Create(row) if row.token().is_some() && context.lacks_tokens() => {
            refuse("Local tokens are disabled: set acl.enable_token_replication".to_owned())
        }
        _ => Route::Here,
    }
}

/// Returns true if the datacenter `from` may retry a forwarded write at `target`. It is called when
/// another datacenter has refused the write and named `target` as the primary. `hops` is the number
/// of datacenters that have been tried so far.
pub fn may_send_on(from: &str, hops: usize, target: &str) -> bool {
    hops < HOPS_MAX && target != from
}

/// Returns the stored outcome of an earlier attempt at the same write. This datacenter may have
/// applied the write and then stopped being the primary, so forwarding the client's retry would
/// apply it twice.
pub fn earlier_outcome(view: &View, origin: &Origin) -> Option<Outcome> {
    // Ignore a stored outcome that only says that this datacenter was not the primary. The write
    // was not applied then, so the client's retry must still be forwarded to the primary.
    view.result_of(origin)
        .filter(|outcome| !matches!(outcome, Outcome::Refused(Refusal::NotOwner(_))))
}

/// Where a write of configuration entries goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryRoute {
    Here,
    Primary,
    /// The write deletes all or part of a configuration entry that the current primary datacenter
    /// never had, such as one left over from a former primary. The write is applied here. It is
    /// also sent to the primary if possible, so that other secondaries with the same entry learn of
    /// the deletion.
    PrimaryAndHere,
    /// The write deletes all or part of a configuration entry that has an unresolved replication
    /// conflict: this secondary and the primary each have their own version. Replicating a deletion
    /// from the primary might leave our version in place. So the write is applied in the primary
    /// first, and then in this datacenter too.
    PrimaryThenHere,
}

/// Decides which datacenters apply a write of configuration entries.
///
/// `is_own` must return true for an entry that exists here but never existed in the primary
/// datacenter. Replication would never delete such an entry, so its deletion has to be applied
/// here.
pub fn entry_route(
    context: ServerContext<'_>,
    write: &EntryWrite,
    is_own: &dyn Fn(&RowId) -> bool,
) -> EntryRoute {
    if context.is_primary() {
        return EntryRoute::Here;
    }
    let Some(id) = entry_deleted_from(context, write) else {
        return EntryRoute::Primary;
    };
    if is_own(&id) {
        return EntryRoute::PrimaryAndHere;
    }
    match context.view.copies().conflict(&id) {
        Some(conflict) if conflict.kind == ConflictKind::Differs => EntryRoute::PrimaryThenHere,
        _ => EntryRoute::Primary,
    }
}

/// If `write` deletes a configuration entry that this datacenter stores, or one intention in such
/// an entry, returns the id of that entry. Returns `None` for any other write.
fn entry_deleted_from(context: ServerContext<'_>, write: &EntryWrite) -> Option<RowId> {
    if !write.only_deletes() {
        return None;
    }
    let entries = context.view.entries();
    let Ok(Some(planned)) = write::plan(entries, &Permissions::All, context.name(), write) else {
        return None;
    };
    // Deleting one intention stores a shortened `service-intentions` entry, which is in
    // `planned.put`. Deleting a whole entry puts its key into `planned.delete`.
    let key = match planned.put.first() {
        Some(row) => row.key(),
        None => planned.delete.into_iter().next()?,
    };
    Some(RowId::Entry(key))
}

/// If `write` deletes a configuration entry or intention that the primary does not have, returns a
/// command that records the deletion anyway. The primary may have lost the item in a restore, and
/// secondaries that still have it must learn of the deletion. This runs in the primary.
///
/// A deletion with `cas` is not recorded. The client meant to delete only one specific version of
/// the entry, but the secondaries would delete the entry without checking that version.
pub fn absent_deletion(write: &EntryWrite, planned: &EntryCommand) -> Option<Command> {
    if !planned.put.is_empty() || !planned.delete.is_empty() {
        return None;
    }
    match write {
        EntryWrite::Delete {
            kind,
            name,
            cas: None,
        } => {
            let deletion = EntryCommand {
                delete: vec![EntryKey::new(kind, name)],
                ..planned.clone()
            };
            Some(Command::Entries(Box::new(deletion)))
        }
        _ => {
            let intention = write.deleted_intention()?;
            Some(copies_command(CopyCommand::DeleteIntention(intention)))
        }
    }
}
