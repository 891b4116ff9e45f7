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
    /// Nobody applies the write, and the caller gets this outcome.
    Refuse(Outcome),
    /// The write is forwarded to the primary datacenter.
    Primary,
    /// The write deletes a row that this secondary has, but that the current primary never had. It
    /// is applied here. It is also sent to the primary if possible, because other secondaries may
    /// have got the same row from an earlier primary.
    PrimaryAndHere,
}

/// Decides whether `command` is applied in this datacenter, sent to the primary, or refused.
/// `is_own` returns true for a row that exists here but never existed in the datacenter that we
/// replicate from.
///
/// If a server of a secondary creates a token, for a login or a new node, this function changes the
/// command so that the token is local.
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
    match acl_command {
        // The actual primary differs from this server's setting, as it does after a promotion.
        AclCommand::Bootstrap { .. } if context.primary() != context.settings.primary => {
            refuse(format!(
                "cannot bootstrap here: {} has become the primary datacenter, and owns the tokens",
                context.primary()
            ))
        }
        // Refuse an ACL bootstrap in a secondary datacenter. A secondary gets its tokens from the
        // primary, so it has never used its own one-time bootstrap. If we allowed the request,
        // which needs no token, anybody could get a management token.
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
        // A secondary applies all ACL writes itself if it has ACLs disabled, or was never set up to
        // replicate tokens from the primary.
        _ if context.has_own_tokens() || !context.settings.has_acl => Route::Here,
        AclCommand::Delete(kind, id) if is_own(&RowId::acl(*kind, id)) => Route::PrimaryAndHere,
        write if write.is_global(context.view.acl()) => Route::Primary,
        // Writes of global objects were routed above, so this creates a token that is local to this
        // datacenter. Refuse that if this datacenter replicates ACLs but has
        // `acl.enable_token_replication` off, which is what `lacks_tokens` means.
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

/// Returns the outcome of a write that this datacenter applied before it stopped being the primary.
/// The new primary must not apply that write again.
pub fn earlier_outcome(view: &View, origin: &Origin) -> Option<Outcome> {
    // Ignore an earlier attempt that this datacenter refused because it was not the primary
    // (`NotOwner`). That attempt changed nothing, so the write must still be sent to the primary.
    view.result_of(origin)
        .filter(|outcome| !matches!(outcome, Outcome::Refused(Refusal::NotOwner(_))))
}

/// Where a write of configuration entries goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryRoute {
    Here,
    Primary,
    /// The write deletes all or part of a configuration entry that the primary datacenter never
    /// had. It is applied here. It is also sent to the primary if possible, so that other
    /// secondaries with the same entry learn of the deletion.
    PrimaryAndHere,
    /// The write deletes all or part of a configuration entry that differs between this secondary
    /// and the primary. It is sent to the primary first, and applied in this datacenter once the
    /// primary has responded. The second step happens even if the write changed nothing in the
    /// primary.
    PrimaryThenHere,
}

/// Decides which datacenters apply a write of configuration entries. `is_own` returns true for an
/// entry that exists here but never existed in the primary datacenter.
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

/// If `write` only deletes, returns the id of the local configuration entry that it would remove,
/// or remove an intention from.
fn entry_deleted_from(context: ServerContext<'_>, write: &EntryWrite) -> Option<RowId> {
    if !write.only_deletes() {
        return None;
    }
    let entries = context.view.entries();
    let Ok(Some(planned)) = write::plan(entries, &Permissions::All, context.name(), write) else {
        return None;
    };
    // Find the key of the affected configuration entry. If the whole entry is deleted, the key is
    // in `planned.delete`. If only one of its intentions is deleted, the entry is rewritten, and is
    // the only row in `planned.put`.
    let key = match planned.put.first() {
        Some(row) => row.key(),
        None => planned.delete.into_iter().next()?,
    };
    Some(RowId::Entry(key))
}

/// If `write` deletes a configuration entry or intention that the primary does not have, returns a
/// command that records the deletion anyway. The primary may have lost the item in a restore, and
/// secondaries that still have it must learn of the deletion.
/// This runs in the primary. A deletion with `cas` is not recorded, because it applies only to one
/// version of the entry.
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
