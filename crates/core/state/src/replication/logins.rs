//! Revokes the global tokens of an auth method when that method is deleted.
//!
//! An auth method stays in its datacenter, but its global tokens belong to whichever datacenter is
//! the primary now. A token stores only its method's name, so the issuer is found from the write
//! that created it. Each write has an epoch id, whose low bits name an era: one datacenter's log
//! between two restores or recoveries. The datacenter that has this era issued the token.
//!
//! A secondary that removes such a token records a conflict, which is a known difference from the
//! primary. These conflicts are its queue of the revocations that the primary must still make.

use std::sync::Arc;

use super::{
    Conflict, ConflictKind, CopiedRow, CopyScope, CopyTables, EpochIndex, RowFamily, RowId,
    RowVersion, UNKNOWN_EPOCH, VersionedRow,
};
use crate::Index;
use crate::acl::{AclKind, AclRow, AclTables};
use crate::level::LEVEL_EXPIRY;
use crate::store::Writer;
use crate::table::Table;

/// The maximum number of deleted auth methods that a datacenter remembers. The oldest is forgotten
/// first. They are remembered so that a token from a deleted method is still revoked if replication
/// delivers it later.
pub const DELETED_METHODS_MAX: usize = 1024;

/// True if the global token `token` was issued by an auth method of this datacenter. Deleting an
/// auth method revokes only those tokens.
///
/// The issuer can be unknown, for example after an operator has copied the token from a secondary
/// datacenter to the primary. The result is then true as well, because revoking a token needlessly
/// is safer than leaving it valid.
fn was_issued_here(copies: &CopyTables, token: &VersionedRow) -> bool {
    let created = token.version.created;
    if created.epoch == UNKNOWN_EPOCH {
        return true;
    }
    // An era is the part of one cluster's log between two restores or recoveries. We issued the
    // token if it was created in one of our own eras. But a secondary that was restored from the
    // primary's backup also lists the primary's eras as its own. So exclude the primary's current
    // era, or tokens that the primary creates would count as issued here.
    let own_epochs = &copies.lines.of(RowFamily::Access).epochs;
    !is_in_current_era_of_primary(copies, created) && own_epochs.has_era(created.era())
}

/// True if `write` was made in the primary's current era, that is, in the primary's log since its
/// last restore or recovery. The era is taken from the point that ACL replication has reached in
/// that log. False if this datacenter does not replicate ACL objects, or has no such point at
/// present.
fn is_in_current_era_of_primary(copies: &CopyTables, write: EpochIndex) -> bool {
    let acl_replication = copies.streams.get(&CopyScope::Access);
    let position_in_primary = acl_replication.and_then(|stream| stream.cursor);
    position_in_primary.is_some_and(|position| position.era() == write.era())
}

/// Returns the locally stored global tokens that came from a login to this datacenter's auth method
/// `method`.
pub fn issued_tokens(copies: &CopyTables, acl: &AclTables, method: &str) -> Vec<VersionedRow> {
    login_tokens(acl)
        .filter(|row| row.method().eq_ignore_ascii_case(method))
        .map(|row| copies.with_version(CopiedRow::Acl(row.clone())))
        .filter(|token| was_issued_here(copies, token))
        .collect()
}

/// True if the global token `token` came from a login to one of this datacenter's auth methods, and
/// that method has since been deleted. Such a token must be revoked. Creating a new method with the
/// same name does not change the result.
pub fn method_was_deleted_here(copies: &CopyTables, token: &VersionedRow) -> bool {
    let CopiedRow::Acl(row) = &token.row else {
        return false;
    };
    let Some(details) = row.token() else {
        return false;
    };
    let Some(deleted_ms) = copies.deleted_methods.get(&details.method.to_lowercase()) else {
        return false;
    };
    // The token's auth method was deleted at `deleted_ms`. A token issued after that comes from a
    // new method with the same name, and is valid. But the leader's clock may have been ahead when
    // a token was issued, so a token that was revoked here before stays revoked, whatever its
    // timestamp says.
    let predates_deletion =
        details.created_ms <= *deleted_ms || copies.was_revoked(&token.row.id());
    predates_deletion && was_issued_here(copies, token)
}

/// True if `token` was created by a login, and is among the global tokens that were recently
/// deleted in this datacenter, for example in a logout.
pub fn is_revoked_login(copies: &CopyTables, token: &VersionedRow) -> bool {
    let is_login = matches!(&token.row, CopiedRow::Acl(row) if is_login_token(row));
    is_login && copies.was_revoked(&token.row.id())
}

/// Records the deletion of an auth method, so that its global tokens can be revoked in other
/// datacenters too. Call `queue_revocations` afterwards, which handles the tokens that a secondary
/// datacenter has issued.
pub(crate) fn note_deleted_method(writer: &mut Writer<'_>, method: &str) {
    if ignores_deleted_methods(writer) {
        return;
    }
    remember_deletion(writer, method);
    // The auth method itself is not replicated, but its deletion is, so that the secondary
    // datacenters delete the tokens that it has issued. Replicating the deletion of each token is
    // not enough: the primary may have lost some, for example in a restore, while a secondary still
    // has them.
    writer.global_rows.push(RowId::acl(AclKind::Method, method));
}

/// In a secondary datacenter, records that the primary must still revoke the global tokens that the
/// deleted auth method `method` has issued. Call this after `note_deleted_method`.
///
/// Returns the accessor ids of those tokens. The caller must delete them locally.
pub(crate) fn queue_revocations(writer: &mut Writer<'_>, method: &str) -> Vec<String> {
    // The primary deletes its tokens directly. A secondary is recognised by its ACL objects being
    // read-only replicas, which is what `guarded` checks.
    let is_secondary = writer.tables.copies.guarded(&CopyScope::Access).is_some();
    if !is_secondary || ignores_deleted_methods(writer) {
        return Vec::new();
    }
    let mut accessors = Vec::new();
    for token in issued_tokens(&writer.tables.copies, &writer.tables.acl, method) {
        let id = token.row.id();
        if let RowId::Acl(_, accessor) = &id {
            accessors.push(accessor.clone());
        }
        // Record that the token exists only in the primary. This datacenter's leader looks for such
        // conflicts, and keeps asking the primary to delete their tokens.
        let conflict = Conflict {
            kind: ConflictKind::OnlyThere,
            other: Some(token),
        };
        Arc::make_mut(&mut writer.tables.copies)
            .conflicts
            .insert(id, conflict);
    }
    accessors
}

/// True if the deletion of an auth method cannot be recorded yet, because the log format is older
/// than `LEVEL_EXPIRY` or the replication tables are not initialized.
fn ignores_deleted_methods(writer: &Writer<'_>) -> bool {
    !supports_revocations(writer) || !writer.tables.copies.has_begun()
}

/// True once the cluster's log format (`level`) supports revoking the tokens of a deleted auth
/// method in every datacenter.
fn supports_revocations(writer: &Writer<'_>) -> bool {
    writer.tables.system.level >= LEVEL_EXPIRY
}

fn remember_deletion(writer: &mut Writer<'_>, method: &str) {
    let now_ms = writer.tables.system.stamp_ms;
    let deleted = &mut Arc::make_mut(&mut writer.tables.copies).deleted_methods;
    let method = method.to_lowercase();
    if deleted.len() >= DELETED_METHODS_MAX
        && !deleted.contains_key(&method)
        && let Some((oldest, _)) = deleted.iter().min_by_key(|(_, deleted_ms)| **deleted_ms)
    {
        deleted.remove(&oldest.clone());
    }
    deleted.insert(method, now_ms);
}

/// Records the issuer of `row` as unknown, if it is a global login token. Call this after an
/// operator has copied `row` from a secondary datacenter into the primary.
///
/// The token would otherwise look as if the primary had issued it, and its real issuer would never
/// revoke it. With an unknown issuer, deleting an auth method of that name in any datacenter
/// revokes the token.
pub(super) fn note_adoption(writer: &mut Writer<'_>, row: &CopiedRow) {
    let is_login = matches!(row, CopiedRow::Acl(token) if is_login_token(token));
    if !is_login || !supports_revocations(writer) {
        return;
    }
    let index = writer.index;
    let copies = Arc::make_mut(&mut writer.tables.copies);
    let version = RowVersion {
        created: EpochIndex {
            epoch: UNKNOWN_EPOCH,
            index,
        },
        changed: copies.own_write(RowFamily::Access, index),
        // A nonzero `branch` would mark the token as conflicting with another datacenter's version
        // of it. The operator has just resolved that conflict by copying the token here.
        branch: RowVersion::NO_BRANCH,
    };
    // Record that the issuer of this login token is unknown, or the token would count as issued by
    // this datacenter. `stored_at` lets `with_version` notice if the token is later changed or
    // recreated here, which makes the recorded `version` outdated.
    let stored_at = index;
    copies.versions.insert(row.id(), (version, stored_at));
}

/// Preserves, across a restore, the record of which datacenter issued each global login token. Call
/// this after the restore. `before` is the table `CopyTables::versions` as it was before the
/// restore.
///
/// A backup may lack that record. The tokens would then count as issued by this datacenter, and
/// deleting a local auth method of the same name would wrongly revoke them.
pub(super) fn keep_issuers(writer: &mut Writer<'_>, before: &Table<RowId, (RowVersion, Index)>) {
    if !supports_revocations(writer) {
        return;
    }
    let copies = Arc::make_mut(&mut writer.tables.copies);
    for row in login_tokens(&writer.tables.acl) {
        let id = RowId::acl(AclKind::Token, &row.id);
        if let Some((version_before, _)) = before.get(&id)
            && !copies.versions.contains_key(&id)
        {
            let restored = copies.with_version(CopiedRow::Acl(row.clone())).version;
            let version = RowVersion {
                created: version_before.created,
                ..restored
            };
            // An entry in `versions` holds the index at which the token was stored. A token with a
            // higher create or modify index counts as written here since then, which could make us
            // its issuer again. So use the higher of the token's two indexes.
            let stored_at = row.modify_index.max(row.create_index);
            copies.versions.insert(id, (version, stored_at));
        }
    }
}

fn login_tokens(acl: &AclTables) -> impl Iterator<Item = &Arc<AclRow>> {
    acl.list(AclKind::Token).filter(|row| is_login_token(row))
}

/// True for a global token that was created by a login with an auth method.
fn is_login_token(row: &AclRow) -> bool {
    row.kind() == AclKind::Token && row.is_global() && !row.method().is_empty()
}
