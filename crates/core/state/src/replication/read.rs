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
    let epochs = &view.copies().lines.of(query.scope.family()).epochs;
    // `query.after` identifies the last write of this cluster that the asking datacenter has
    // replicated. If this cluster has lost that write, or was restored after it, ignore
    // `query.after` and send all rows.
    let after = query.after.filter(|after| epochs.continues_from(*after));
    // Another server of this cluster may have sent the asking datacenter writes that this server
    // has not applied yet. This server then has nothing new to send, so the blocking query keeps
    // waiting. If the query times out, its reply has older rows. That does no harm, because the
    // asking datacenter ignores writes that it has already seen.
    let is_behind = after.is_some_and(|after| after.index > head.position.index);
    // `None` means that the changes cannot be listed: the position is unusable, lies ahead of this
    // server, or is older than the remembered changes. The reply then falls back to all rows.
    let changed_ids = match after {
        Some(after) if !is_behind => changed_rows(view, &query.scope, after.index),
        _ => None,
    };
    let has_news = match (&changed_ids, after) {
        (Some(ids), Some(after)) => {
            !ids.is_empty() || has_position_moved(view, query, &head, after)
        }
        _ => true,
    };
    // Another datacenter is running a blocking query to replicate rows from this server. The query
    // returns as soon as `index` is above `asked_index`, so report a higher index if there is news.
    // The exception is a lagging server (`is_behind`): another server of this cluster has already
    // sent newer data. Reporting `asked_index` then keeps the query waiting until this server
    // catches up.
    let index = if has_news && !is_behind {
        head.position.index.max(next_index)
    } else {
        asked_index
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
    match (query.detail, changed_ids) {
        (CopyDetail::OwnToken, _) => {
            if let Some(token) =
                view.copied_row(&RowId::acl(AclKind::Token, permissions.accessor()))
            {
                changes.rows.push(token);
            }
        }
        (CopyDetail::Position, _) => {}
        _ if !has_news => {}
        (CopyDetail::Changes, Some(ids)) => add_rows(view, ids, &mut changes),
        _ => add_all(view, &query.scope, &mut changes),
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

/// Builds the metadata for a reply to a datacenter that replicates the rows in `scope` from this
/// one. The metadata contains:
///
/// - how far this datacenter's log has got;
/// - version vectors of the writes that this datacenter has made or replicated;
/// - the datacenters from which this one replicates the same rows in turn.
fn head(view: &View, scope: &CopyScope) -> SourceHead {
    let tables = view.copies();
    let family = scope.family();
    let line = tables.lines.of(family);
    // Tell the datacenter that replicates from this one the index of our latest write. Use the last
    // write to the requested kind of rows, and not the last log entry.
    //
    // The last log entry could be the empty entry of a new Raft leader. Datacenters identify a
    // write by its index and by a random id of its leader, because lost writes can cause an index
    // to be reused. An empty entry cannot hold that id, so it appears to belong to the previous
    // leader until a later entry records the id. We could thus report the same index under two
    // different ids.
    let last_write = match family {
        // Find the index of the latest write to KV keys. `line.log.last` is raised only by events
        // such as a restore, and not by ordinary KV writes, so also take the index of the KV table.
        // Erasing old values from the KV history (`erased_at`) counts as a write too, because other
        // datacenters must replicate the erasure.
        RowFamily::Keys => line
            .log
            .last
            .max(view.kv().newest_index())
            .max(tables.erased_at),
        RowFamily::Access | RowFamily::Entries => line.log.last,
    };
    let position_index = match family {
        // The asking datacenter will send this index back, to get the keys that have changed since.
        // Those are looked up in a buffer that holds only the most recent changes. So report the
        // newest log index. The index of the last KV write may be much older, and might soon fall
        // out of that buffer.
        RowFamily::Keys => view.index(),
        // A datacenter that replicates ACL objects or configuration entries waits in a blocking
        // query until this index increases. The newest log index would wake that query on every
        // unrelated write. So use the index of the latest event that the datacenter must hear
        // about:
        //
        // - A local write to these rows (`last_write`).
        // - A change that requires it to fetch all rows again (`line.log.floor`).
        // - A restore or recovery (`index_min`).
        // - An election (`epoch_start`), because each leader identifies its writes by a new id.
        RowFamily::Access | RowFamily::Entries => {
            let epoch_start = line.epochs.present_start();
            last_write
                .max(line.log.floor)
                .max(view.tables().index_min())
                .max(epoch_start)
        }
    };

    // The datacenters from which this one copies rows of `scope`, directly or through others.
    let mut upstream = Vec::new();
    for (copied_scope, stream) in &tables.streams {
        let overlaps = copied_scope.shared_with(scope).is_some();
        if overlaps {
            upstream.push(stream.settings.source.clone());
            upstream.extend_from_slice(&stream.upstream);
        }
    }

    SourceHead {
        position: line.epochs.write_at(position_index),
        lineage: tables.lineage(scope, last_write),
        epochs: line.epochs.first_of_each_era(),
        origins: origins(view, family),
        upstream,
    }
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

/// True if a datacenter that replicates from this one should get a reply even though no row has
/// changed. The reply then only updates that datacenter's position, which is the point in our log
/// from which it continues. `since` is its current position.
///
/// For example, a position consists of an index and an id for the current leadership term. After an
/// election the id is outdated, so a new position must be sent.
fn has_position_moved(
    view: &View,
    query: &CopyQuery,
    head: &SourceHead,
    since: EpochIndex,
) -> bool {
    if since.epoch != head.position.epoch {
        return true;
    }
    match query.scope.family() {
        RowFamily::Keys => {
            // None of the replicated keys has changed, but other writes keep filling this server's
            // limited buffer of recent changes. If the replicating datacenter's position (`since`)
            // dropped out of that buffer, the datacenter would have to fetch all keys again. So
            // send it a newer position each time half of the buffer has been overwritten. `turned`
            // is the index at which that last happened.
            let subscribers_woken_at = view.journal().turned;
            // Each reply also names the datacenters from which we replicate in turn. So a
            // datacenter that is waiting for changed keys needs a new reply when our replication
            // setup changes. `reconciled_at` is the index at which we last changed which datacenter
            // we regard as the primary, or which data we replicate from others.
            let replication_changed_at = view.copies().reconciled_at;
            subscribers_woken_at.max(replication_changed_at) > since.index
        }
        _ => head.position.index > since.index,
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
/// Tribune keeps a history of the old values of KV keys. An operator can erase that history or
/// disable it for a prefix, and the replicating datacenter must do the same. So if `scope` is a KV
/// prefix, the reply also says what was erased, and where the history is disabled.
///
/// A reply with only the changed rows does not need that information. After an operator erases or
/// disables history, the next request for changes is answered with all rows.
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
            // replicates `prefix` from us must erase them too. It must not touch its keys outside
            // `prefix`, so send it the narrower of the two prefixes. That one sorts last, as `a/b/`
            // sorts after `a/`, so `max` returns it.
            let key = prefix.max(&target.key).clone();
            let write = line.epochs.write_at(*index);
            changes.purges.push((KeyOrPrefix { key, ..*target }, write));
        }
    }
}

/// Tribune keeps old values of KV keys, but that can be turned off for a prefix. This adds to
/// `changes` each prefix within `prefix` for which it is turned off.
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
