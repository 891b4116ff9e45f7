//! What a source tells a copy: the rows that have changed since its last answer, or else all rows.

use std::sync::Arc;

use tribune_sorted::SortedMap;

use super::{
    CopiedRow, CopyDetail, CopyQuery, CopyScope, EpochIndex, RowFamily, RowId, SourceChanges,
    SourceHead, find_row,
};
use crate::acl::{AclKind, AclRow, Denial, Details, Resource};
use crate::config_entry::{self, EntryQuery};
use crate::feed::{FeedTopic, Position, Row};
use crate::history::KeyOrPrefix;
use crate::secret::HIDDEN;
use crate::{Body, Index, Rights, View};

pub(crate) fn may_ask(rights: &Rights, query: &CopyQuery) -> Result<(), Denial> {
    match &query.scope {
        _ if query.detail == CopyDetail::OwnToken => Ok(()),
        CopyScope::Access | CopyScope::Policies => rights.require(Resource::Acl.read("")),
        CopyScope::Entries => config_entry::may_ask(rights, &EntryQuery::Copies),
        CopyScope::Keys(prefix) => rights.require(Resource::Key.read(prefix).and_below()),
    }
}

/// No changes if this cluster does not record lineage yet. The index is above that of the copy's
/// position if there are news, even in another epoch.
pub(crate) fn answer(view: &View, query: &CopyQuery, rights: &Rights) -> (Index, Body) {
    let waits_on = query.after.map_or(Index(0), |after| after.index);
    if !view.copies().has_begun() {
        return (Index(waits_on.0.saturating_add(1)), Body::Copies(None));
    }
    let head = head(view, &query.scope);
    let epochs = &view.copies().lines.of(query.scope.family()).epochs;
    let after = query.after.filter(|after| epochs.continues_from(*after));
    // A server that is behind the one that answered last must not wake the copy.
    let is_behind = after.is_some_and(|after| after.index > head.position.index);
    let changed = after
        .filter(|_| !is_behind)
        .and_then(|it| changed(view, &query.scope, it.index));
    let has_news = match (&changed, after) {
        (Some(ids), Some(after)) => !ids.is_empty() || has_moved(view, query, &head, after),
        _ => true,
    };
    let index = if has_news && !is_behind {
        head.position.index.max(Index(waits_on.0.saturating_add(1)))
    } else {
        waits_on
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
    match (query.detail, changed) {
        (CopyDetail::OwnToken, _) => changes
            .rows
            .extend(view.copied_row(&RowId::acl(AclKind::Token, rights.accessor()))),
        (CopyDetail::Position, _) => {}
        _ if !has_news => {}
        (CopyDetail::Changes, Some(ids)) => add_rows(view, ids, &mut changes),
        _ => add_all(view, &query.scope, &mut changes),
    }
    if query.detail != CopyDetail::OwnToken && !rights.allows(Resource::Acl.write("")) {
        changes
            .rows
            .iter_mut()
            .for_each(|it| hide_secret(&mut it.row));
    }
    (index, Body::Copies(Some(changes.into())))
}

fn head(view: &View, scope: &CopyScope) -> SourceHead {
    let tables = view.copies();
    let family = scope.family();
    let line = tables.lines.of(family);
    // The lineage ends with the last write of these rows, and not with the last entry. The entry of
    // an election moves to the new epoch only when `BeginEpoch` is applied.
    let last_write = match family {
        RowFamily::Keys => line
            .log
            .last
            .max(view.kv().newest_index())
            .max(tables.erased_at),
        RowFamily::Access | RowFamily::Entries => line.log.last,
    };
    let position_index = match family {
        RowFamily::Keys => view.index(),
        RowFamily::Access | RowFamily::Entries => {
            let changed = last_write
                .max(line.log.floor)
                .max(view.tables().index_min());
            changed.max(line.epochs.present_start())
        }
    };
    let streams = tables
        .streams
        .iter()
        .filter(|(copied, _)| copied.shared_with(scope).is_some());
    let upstream =
        streams.flat_map(|(_, it)| [&it.settings.source].into_iter().chain(&it.upstream));
    SourceHead {
        position: line.epochs.write_at(position_index),
        lineage: tables.lineage(scope, last_write),
        epochs: line.epochs.first_of_each_era(),
        origins: match family {
            RowFamily::Access => view
                .acl()
                .origin()
                .map(|it| it.to_string())
                .into_iter()
                .collect::<Vec<_>>(),
            RowFamily::Entries => view
                .trust()
                .roots
                .iter()
                .map(|root| root.id.clone())
                .collect(),
            RowFamily::Keys => vec![view.system().cluster_id.to_string()],
        },
        upstream: upstream.cloned().collect(),
    }
}

/// True if a copy must store a new position although no row has changed.
fn has_moved(view: &View, query: &CopyQuery, head: &SourceHead, since: EpochIndex) -> bool {
    if since.epoch != head.position.epoch {
        return true;
    }
    match query.scope.family() {
        RowFamily::Keys => view.journal().turned.max(view.copies().arranged_at) > since.index,
        _ => head.position.index > since.index,
    }
}

/// The rows that have changed after an index, with their last change; none if that is unknown.
fn changed(view: &View, scope: &CopyScope, since: Index) -> Option<SortedMap<RowId, Index>> {
    let CopyScope::Keys(prefix) = scope else {
        let log = &view.copies().lines.of(scope.family()).log;
        let ids = log
            .rows
            .after(since)
            .map(|(index, id)| (id.clone(), *index));
        return (since >= log.floor).then(|| ids.filter(|(id, _)| scope.has(id)).collect());
    };
    let journal = view.journal();
    let position = Position::at(since);
    if !journal.reaches(position, view.index()) {
        return None;
    }
    let mut ids = SortedMap::new();
    for change in journal.after(position, &[FeedTopic::Prefix(prefix.clone())]) {
        if let Some(Row::Key(row)) = change.after.as_ref().or(change.before.as_ref())
            && row.key().starts_with(&prefix.0)
        {
            ids.entry(RowId::Key(row.key_owned()))
                .or_insert(change.index);
        }
    }
    Some(ids)
}

fn add_rows(view: &View, ids: SortedMap<RowId, Index>, changes: &mut SourceChanges) {
    for (id, index) in ids {
        let deletion = view.copies().lines.of(id.family()).epochs.write_at(index);
        match view.copied_row(&id) {
            Some(row) => changes.rows.push(row),
            None => changes.deleted.push((id, deletion)),
        }
    }
}

/// A purge or a new limit of the history empties the journal, so it always leads here.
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
        for (id, deletion) in view
            .copies()
            .deleted_intentions
            .iter()
            .filter(|(_, it)| it.is_own)
        {
            changes
                .deleted_intentions
                .push((id.clone(), line.epochs.write_at(deletion.index)));
        }
    }
    let CopyScope::Keys(prefix) = scope else {
        return;
    };
    for (target, index) in view
        .copies()
        .purges
        .iter()
        .filter(|(it, _)| it.overlaps(prefix))
    {
        let key = prefix.max(&target.key).clone();
        changes
            .purges
            .push((KeyOrPrefix { key, ..*target }, line.epochs.write_at(*index)));
    }
    let inner = view
        .history()
        .prefixes_off()
        .filter(|off| off.0.starts_with(&prefix.0));
    let whole = view.history().is_off(&prefix.0).then_some(prefix);
    changes
        .history_off
        .extend(whole.into_iter().chain(inner).cloned());
}

fn hide_secret(row: &mut CopiedRow) {
    if let CopiedRow::Acl(row) = row
        && row.token().is_some()
        && let AclRow {
            details: Details::Token(token),
            ..
        } = Arc::make_mut(row)
    {
        token.secret = HIDDEN.into();
    }
}
