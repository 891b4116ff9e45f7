//! Answers a datacenter that copies from this one, with the rows that have changed since the last
//! answer. If those are not known, the answer contains all rows.
//!
//! The asking datacenter sends the *position* that it has reached: a log index with its *epoch*. An
//! epoch is a stretch of the log that begins with an election, a restore or a recovery. Rows belong
//! to a *family* (KV keys, ACL objects or configuration entries). Each family has a *line*, which
//! records its epochs and its recently changed rows. Every answer starts with a *head*, which holds
//! this datacenter's own position, the writes that it has seen (its *lineage*), and its sources.
//! An *era* is all epochs between two restores or recoveries.

use std::sync::Arc;

use tribune_sorted::SortedMap;

use super::{
    CopiedRow, CopyDetail, CopyQuery, CopyScope, EpochIndex, RowFamily, RowId, SourceChanges,
    SourceHead, find_row,
};
use crate::acl::{AclKind, Denial, Details, Resource};
use crate::config_entry::{self, EntryQuery};
use crate::feed::{FeedTopic, Position as FeedPosition, Row};
use crate::history::KeyOrPrefix;
use crate::secret::HIDDEN;
use crate::{Body, Index, Key, Permissions, View};

pub(crate) fn may_ask(permissions: &Permissions, query: &CopyQuery) -> Result<(), Denial> {
    if query.detail == CopyDetail::OwnToken {
        return Ok(());
    }
    match &query.scope {
        CopyScope::Access | CopyScope::Policies => permissions.require(Resource::Acl.read("")),
        CopyScope::Entries => config_entry::may_ask(permissions, &EntryQuery::Copies),
        CopyScope::Keys(prefix) => permissions.require(Resource::Key.read(prefix).and_below()),
    }
}

/// Answers the blocking query with which another datacenter replicates rows from this one. Returns
/// the index to report, and the reply. The reply is `Body::Copies(None)` until all servers of this
/// cluster support this query.
///
/// The returned index only decides whether the query stops blocking. If there is news for the other
/// datacenter, the index is above the one in `query.after`, even if lost writes have made this
/// cluster's real index lower. That does no harm, because the other datacenter continues from the
/// position inside the reply.
pub(crate) fn answer(view: &View, query: &CopyQuery, permissions: &Permissions) -> (Index, Body) {
    let asked_index = query.after.map_or(Index(0), |after| after.index);
    let next_index = Index(asked_index.0.saturating_add(1));
    if !view.copies().has_begun() {
        return (next_index, Body::Copies(None));
    }

    let head = head(view, &query.scope);
    let progress = progress_of_asker(view, query, &head);
    let has_news = !matches!(progress, Progress::UpToDate);
    // The replicating datacenter's blocking query ends when the answer's index exceeds
    // `asked_index`. Keep the query waiting if that datacenter is up to date or ahead of this
    // server, and end it otherwise.
    let index = match progress {
        Progress::UpToDate | Progress::Ahead => asked_index,
        Progress::Lacks(_) | Progress::Unknown => head.position.index.max(next_index),
    };

    let mut changes = SourceChanges {
        head,
        has_news,
        is_only_position: query.detail == CopyDetail::Position,
        is_complete: false,
        rows: Vec::new(),
        deleted: Vec::new(),
        deleted_intentions: Vec::new(),
        purges: Vec::new(),
        history_off: Vec::new(),
    };
    match query.detail {
        CopyDetail::OwnToken => add_own_token(view, permissions, &mut changes),
        CopyDetail::Position => {}
        CopyDetail::Changes => match progress {
            Progress::UpToDate => {}
            Progress::Lacks(ids) => add_rows(view, ids, &mut changes),
            Progress::Ahead | Progress::Unknown => add_all(view, &query.scope, &mut changes),
        },
        CopyDetail::All => {
            if has_news {
                add_all(view, &query.scope, &mut changes);
            }
        }
    }

    let may_see_secrets =
        query.detail == CopyDetail::OwnToken || permissions.allows(Resource::Acl.write(""));
    if !may_see_secrets {
        for versioned in &mut changes.rows {
            hide_secret(&mut versioned.row);
        }
    }
    (index, Body::Copies(Some(changes.into())))
}

/// How far another datacenter has got in replicating this cluster's writes, compared with the
/// writes that this server has applied.
enum Progress {
    /// The asking datacenter has all changes, and the position that it has reached in this
    /// cluster's log needs no update.
    UpToDate,
    /// The replicating datacenter lacks the changes to these rows. If the map is empty, that
    /// datacenter only needs a newer position in our log from which to continue.
    Lacks(SortedMap<RowId, Index>),
    /// The asking datacenter has received writes from another server of this cluster, and this
    /// server has not applied them yet. So the query keeps waiting. If it times out, the reply has
    /// all rows in this server's outdated state. That is harmless, because the asking datacenter
    /// ignores writes that it has already seen.
    Ahead,
    /// This server cannot tell which changes the replicating datacenter lacks, so that datacenter
    /// needs all rows.
    Unknown,
}

/// Compares `query.after`, the last write of this cluster that the asking datacenter has
/// replicated, with this server's own position in `head`.
fn progress_of_asker(view: &View, query: &CopyQuery, head: &SourceHead) -> Progress {
    let epochs = &view.copies().lines.of(query.scope.family()).epochs;
    // `query.after` identifies the last of our writes that the other datacenter has replicated. If
    // this cluster has lost that write, or has since been restored from a backup, we cannot tell
    // which changes that datacenter lacks.
    let Some(after) = query.after.filter(|after| epochs.continues_from(*after)) else {
        return Progress::Unknown;
    };
    if after.index > head.position.index {
        return Progress::Ahead;
    }
    let Some(ids) = changed_rows(view, &query.scope, after.index) else {
        return Progress::Unknown;
    };
    if ids.is_empty() && !has_position_moved(view, query, head, after) {
        Progress::UpToDate
    } else {
        Progress::Lacks(ids)
    }
}

/// Builds the metadata for a reply about the rows in `scope`: how far this datacenter's log has
/// got, which writes it has seen, and where it replicates the same rows from.
fn head(view: &View, scope: &CopyScope) -> SourceHead {
    let tables = view.copies();
    let family = scope.family();
    let epochs = &tables.lines.of(family).epochs;
    let last_write = last_write_index(view, family);
    SourceHead {
        position: epochs.write_at(position_index(view, family, last_write)),
        lineage: tables.lineage(scope, last_write),
        epochs: epochs.first_of_each_era(),
        origins: origins(view, family),
        upstream: upstream_datacenters(view, scope),
    }
}

/// Returns the index of the latest write to the rows of `family`. This datacenter tells others that
/// its own writes reach up to this index.
///
/// The index of the last log entry would not do. That entry can be a new leader's empty first
/// entry, which counts towards the old epoch until the new one is recorded. The same index would
/// then be reported under two epoch ids.
fn last_write_index(view: &View, family: RowFamily) -> Index {
    let tables = view.copies();
    let last_change = tables.lines.of(family).log.last;
    match family {
        // For KV keys, `last_change` covers only events such as a restore, so also consider the
        // newest ordinary KV write. Include the latest erasure of old values from the KV history
        // too, because other datacenters must replicate it.
        RowFamily::Keys => last_change
            .max(view.kv().newest_index())
            .max(tables.erased_at),
        RowFamily::Access | RowFamily::Entries => last_change,
    }
}

/// Returns the index that the asking datacenter will send back to get the later changes.
fn position_index(view: &View, family: RowFamily, last_write: Index) -> Index {
    match family {
        // The replicating datacenter will ask for the keys that changed after this index, and we
        // look them up in a buffer of recent changes. Return the newest log index, because the
        // buffer might soon not reach back to the last KV write.
        RowFamily::Keys => view.index(),
        // Returning the newest log index would wake the replicating datacenter's blocking query on
        // every unrelated write. So return the index of the last event that affects these rows: a
        // write to them, a change that requires fetching them all again, a restore, a recovery or
        // an election.
        RowFamily::Access | RowFamily::Entries => {
            let line = view.copies().lines.of(family);
            let must_fetch_all_at = line.log.floor;
            let restored_or_recovered_at = view.tables().index_min();
            let epoch_start = line.epochs.present_start();
            last_write
                .max(must_fetch_all_at)
                .max(restored_or_recovered_at)
                .max(epoch_start)
        }
    }
}

/// Returns the datacenters from which this one copies rows of `scope`, directly or through others.
fn upstream_datacenters(view: &View, scope: &CopyScope) -> Vec<String> {
    let mut upstream = Vec::new();
    for (copied_scope, stream) in &view.copies().streams {
        let overlaps = copied_scope.shared_with(scope).is_some();
        if overlaps {
            upstream.push(stream.settings.source.clone());
            upstream.extend_from_slice(&stream.upstream);
        }
    }
    upstream
}

/// Returns ids that identify this cluster, such as its cluster id or the ids of its CA roots.
///
/// They are sent to the datacenters that replicate from this one. Older versions of Tribune stored
/// only these ids about their source. So a datacenter that has just been upgraded needs them to
/// check that its source is still the same cluster.
fn origins(view: &View, family: RowFamily) -> Vec<String> {
    match family {
        RowFamily::Access => match view.acl().origin() {
            Some(origin) => vec![origin.to_string()],
            None => Vec::new(),
        },
        RowFamily::Entries => view
            .trust()
            .roots
            .iter()
            .map(|root| root.id.clone())
            .collect(),
        RowFamily::Keys => vec![view.system().cluster_id.to_string()],
    }
}

/// True if a replicating datacenter should get a reply even though no row has changed. `asked` is
/// the position in our log up to which it has replicated, and the reply gives it a newer position
/// to continue from. For example, it gets one after each election in this cluster.
fn has_position_moved(
    view: &View,
    query: &CopyQuery,
    head: &SourceHead,
    asked: EpochIndex,
) -> bool {
    if asked.epoch != head.position.epoch {
        return true;
    }
    match query.scope.family() {
        RowFamily::Keys => {
            // `asked` is the point in our log up to which the other datacenter has replicated. If
            // our buffer of recent changes (the journal) stopped reaching back that far, that
            // datacenter would have to fetch all keys again. So send it a newer point each time
            // half of the buffer has been overwritten.
            let half_overwritten_at = view.journal().turned;
            // This datacenter may itself replicate the requested KV keys from other datacenters,
            // and each reply lists those sources. So send a new reply when our replication setup
            // has changed, to keep the receiver's list current.
            let replication_changed_at = view.copies().reconciled_at;
            half_overwritten_at.max(replication_changed_at) > asked.index
        }
        _ => head.position.index > asked.index,
    }
}

/// Returns the rows that have changed after `since`, each with the index of its last change.
/// Returns `None` if this server does not remember its changes that far back.
fn changed_rows(view: &View, scope: &CopyScope, since: Index) -> Option<SortedMap<RowId, Index>> {
    if let CopyScope::Keys(prefix) = scope {
        return changed_keys(view, prefix, since);
    }
    let log = &view.copies().lines.of(scope.family()).log;
    if since < log.floor {
        return None;
    }
    let ids = log
        .rows
        .after(since)
        .filter(|(_, id)| scope.has(id))
        .map(|(index, id)| (id.clone(), *index));
    Some(ids.collect())
}

/// Returns the KV keys under `prefix` that have changed after `since`, or `None` if the list of
/// recent changes does not reach that far back.
fn changed_keys(view: &View, prefix: &Key, since: Index) -> Option<SortedMap<RowId, Index>> {
    let journal = view.journal();
    let position = FeedPosition::at(since);
    if !journal.reaches(position, view.index()) {
        return None;
    }
    let mut ids = SortedMap::new();
    for change in journal.after(position, &[FeedTopic::Prefix(prefix.clone())]) {
        if let Some(Row::Key(row)) = change.after.as_ref().or(change.before.as_ref())
            && row.key().starts_with(&prefix.0)
        {
            // This loop visits the newest changes first. If a key has changed several times,
            // `or_insert` therefore keeps the index of its most recent change.
            ids.entry(RowId::Key(row.key_owned()))
                .or_insert(change.index);
        }
    }
    Some(ids)
}

/// Adds the caller's own ACL token, if it exists, to the reply `changes`. A secondary datacenter
/// asks for this when a client presents a token that has not been replicated there yet.
fn add_own_token(view: &View, permissions: &Permissions, changes: &mut SourceChanges) {
    let id = RowId::acl(AclKind::Token, permissions.accessor());
    if let Some(token) = view.copied_row(&id) {
        changes.rows.push(token);
    }
}

/// Adds each row in `ids` to the reply, or its deletion if the row no longer exists.
fn add_rows(view: &View, ids: SortedMap<RowId, Index>, changes: &mut SourceChanges) {
    for (id, index) in ids {
        let deletion = view.copies().lines.of(id.family()).epochs.write_at(index);
        match view.copied_row(&id) {
            Some(row) => changes.rows.push(row),
            None => changes.deleted.push((id, deletion)),
        }
    }
}

/// Adds all rows in `scope` to the reply `changes`, along with the recent deletions.
///
/// For a KV prefix, the reply also says where old values were erased and where their history is
/// turned off, because the asking datacenter must do the same. A reply with only the changed rows
/// does not need this information. Erasing values clears the buffer of recent changes, so the next
/// reply contains all rows.
fn add_all(view: &View, scope: &CopyScope, changes: &mut SourceChanges) {
    let line = view.copies().lines.of(scope.family());
    changes.is_complete = true;
    changes.rows.extend(view.copied_rows(scope));
    for (index, id) in line.log.rows.after(Index(0)) {
        if scope.has(id) && find_row(view.tables(), id).is_none() {
            changes
                .deleted
                .push((id.clone(), line.epochs.write_at(*index)));
        }
    }

    if *scope == CopyScope::Entries {
        for (id, deletion) in view.copies().deleted_intentions.iter() {
            // The reply must identify the original write that deleted the intention. If `is_own` is
            // set, that is our log entry at `deletion.index`. Otherwise the deletion was replicated
            // from elsewhere and its original write is not recorded, so leave it out.
            if deletion.is_own {
                let write = line.epochs.write_at(deletion.index);
                changes.deleted_intentions.push((id.clone(), write));
            }
        }
    }

    if let CopyScope::Keys(prefix) = scope {
        add_purges(view, prefix, changes);
        add_prefixes_without_history(view, prefix, changes);
    }
}

/// Adds to `changes` the keys under `prefix` whose old values an operator has recently erased. The
/// datacenter that receives `changes` then erases them too.
fn add_purges(view: &View, prefix: &Key, changes: &mut SourceChanges) {
    let line = view.copies().lines.of(RowFamily::Keys);
    for (target, index) in view.copies().purges.iter() {
        if target.overlaps(prefix) {
            // An operator has erased the old values under `target`, and the datacenter that
            // replicates `prefix` from us must do the same, but only within `prefix`. So send the
            // narrower of `target.key` and `prefix`. `max` returns it, as `a/b/` sorts after `a/`.
            let key = prefix.max(&target.key).clone();
            let write = line.epochs.write_at(*index);
            changes.purges.push((KeyOrPrefix { key, ..*target }, write));
        }
    }
}

/// Adds to `changes` each prefix within `prefix` for which no old KV values are kept.
fn add_prefixes_without_history(view: &View, prefix: &Key, changes: &mut SourceChanges) {
    if view.history().is_off(&prefix.0) {
        changes.history_off.push(prefix.clone());
    }
    for off in view.history().prefixes_off() {
        if off.0.starts_with(&prefix.0) {
            changes.history_off.push(off.clone());
        }
    }
}

fn hide_secret(row: &mut CopiedRow) {
    let CopiedRow::Acl(row) = row else { return };
    // Checking first avoids cloning a row that is not a token.
    if row.token().is_none() {
        return;
    }
    if let Details::Token(token) = &mut Arc::make_mut(row).details {
        token.secret = HIDDEN.into();
    }
}
