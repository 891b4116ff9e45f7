//! Turns an answer of a source into the changes of a copy. Its work grows with the answer, not with
//! the number of rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tribune_ordering::{CollectOrdered, Order};
use tribune_sorted::SortedSet;
use tribune_state::acl::{ANONYMOUS_ID, AclKind, AclRow, Details};
use tribune_state::backup::tokens::kept_name;
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyProgress, CopyScope, IntentionId, Lineage, RowChange,
    RowId, RowVersion, SourceChanges, SourceHead, VersionedRow,
};
use tribune_state::level::LEVEL_EXPIRY;
use tribune_state::secret::HIDDEN;

use crate::verdict::{AtSource, Comparison, Kinship, RowPair, Verdict, conflict};
use crate::{CopyError, Site, logins, rolling_upgrade};

#[derive(Debug, Default)]
pub(crate) struct CopyPlan {
    pub rows: Vec<RowChange>,
    /// The conflicts that begin, change or end.
    pub conflicts: BTreeMap<RowId, Option<Conflict>>,
    /// True if the copy keeps a row instead of a write that it has not seen.
    pub skips_writes: bool,
    /// What the copy has seen afterwards; none if the source is foreign.
    pub learned: Option<Lineage>,
}

impl CopyPlan {
    /// # Errors
    /// If the answer lacks the secrets of tokens.
    pub fn new(
        site: Site<'_>,
        scope: &CopyScope,
        source: &str,
        answer: &SourceChanges,
    ) -> Result<CopyPlan, CopyError> {
        let kinship = kinship(site, scope, source, answer);
        let seen_by_copy = site.view.copies().seen(scope);
        let deleted_method_tokens =
            logins::tokens_of_methods_deleted_there(site, &seen_by_copy, answer);
        let pairs = pairs(site, scope, &deleted_method_tokens, answer);
        let comparison = Comparison {
            kinship,
            copies: site.view.copies(),
            deleted_intentions: deleted_intentions(site, &seen_by_copy, answer),
            seen_by_copy,
            seen_by_source: &answer.head.lineage,
            is_continued: !answer.is_complete,
        };
        let was_owner = site
            .view
            .copies()
            .written(scope)
            .is_related_to(&answer.head.lineage);
        let mut planner = Planner {
            site,
            comparison,
            was_owner,
            deleted_method_tokens,
            plan: CopyPlan::default(),
        };
        for (id, at_source) in pairs {
            planner.compare(&id, at_source)?;
        }
        let mut plan = planner.plan;
        plan.rename_displaced_rows(site);
        plan.rows.order_by_key(rank);
        let is_partial = *scope == CopyScope::Access && site.lacks_tokens();
        let vouched = if is_partial {
            &CopyScope::Policies
        } else {
            scope
        };
        plan.learned = (kinship != Kinship::Foreign).then(|| answer.head.lineage.within(vouched));
        Ok(plan)
    }

    /// The conflicts come first, so that a plan that is cut short has named what it has replaced.
    pub fn finish(self, head: &SourceHead) -> (Vec<RowChange>, CopyProgress) {
        let (begun, ended): (Vec<_>, Vec<_>) = self
            .conflicts
            .into_iter()
            .partition(|(_, conflict)| conflict.is_some());
        let change = |(id, conflict)| RowChange::Conflict(id, conflict);
        let changes = begun.into_iter().map(change).chain(self.rows);
        let progress = CopyProgress {
            cursor: Some(head.position),
            learned: self.learned,
            upstream: head.upstream.clone(),
        };
        (
            changes.chain(ended.into_iter().map(change)).collect(),
            progress,
        )
    }

    /// Leaves out the changes that would replace a version which the source never had. Only a
    /// deleted token, policy or role goes all the same.
    pub fn spare_own_rows(&mut self, site: Site<'_>) {
        let is_replaced = |id: &RowId| {
            let conflict = self.conflicts.get(id).and_then(Option::as_ref);
            conflict.is_some_and(|conflict| conflict.kind == ConflictKind::Replaced)
        };
        let renamed = self.rows.iter().filter_map(|change| match change {
            RowChange::Merge(row, _) => Some(row.id()),
            _ => None,
        });
        let renamed = renamed.collect_set();
        let is_displaced = |id: RowId| is_replaced(&id) || renamed.contains(&id);
        let displaces_row = |row: &CopiedRow| {
            let CopiedRow::Acl(row) = row else {
                return false;
            };
            let rival = site.view.acl().rival(row);
            rival.is_some_and(|rival| is_displaced(RowId::acl(rival.kind(), &rival.id)))
        };
        let count = self.rows.len();
        self.rows.retain(|change| match change {
            RowChange::Put(row, _) => !is_replaced(&row.id()) && !displaces_row(row),
            RowChange::Merge(..) => false,
            RowChange::Delete(id @ RowId::Entry(_)) => {
                self.conflicts.get(id).is_none_or(Option::is_none)
            }
            _ => true,
        });
        self.skips_writes |= self.rows.len() < count;
    }

    /// A row takes the name or the secret from any other. A secret then keeps working. A policy or
    /// role that the copy keeps gets another name, so that its tokens lose no rule, and no deny.
    fn rename_displaced_rows(&mut self, site: Site<'_>) {
        let rivals = self.rows.iter().filter_map(|change| {
            let RowChange::Put(CopiedRow::Acl(row), _) = change else {
                return None;
            };
            site.view
                .acl()
                .rival(row)
                .map(|rival| (RowId::acl(rival.kind(), &rival.id), rival))
        });
        for (id, rival) in Vec::from_iter(rivals) {
            let stored = || site.view.copies().conflict(&id);
            let conflict = self.conflicts.get(&id).map_or_else(stored, Option::as_ref);
            let is_kept = conflict.is_some_and(|it| it.kind != ConflictKind::Replaced);
            let Some(held) = site.view.copied_row(&id).filter(|_| is_kept) else {
                continue;
            };
            if rival.kind() == AclKind::Token {
                self.conflicts.insert(id, None);
                continue;
            }
            let is_confirmed =
                |it: &mut RowChange| matches!(it, RowChange::Confirm(own, _) if *own == id);
            let version = match self.rows.extract_if(.., is_confirmed).last() {
                Some(RowChange::Confirm(_, version)) => version,
                _ => held.version,
            };
            self.rows
                .push(RowChange::Merge(with_kept_name(rival), version));
        }
    }
}

/// A policy or role whose name another one has.
pub(crate) fn with_kept_name(row: &AclRow) -> CopiedRow {
    let end = row
        .id
        .get(row.id.len().saturating_sub(8)..)
        .unwrap_or_default();
    CopiedRow::Acl(Arc::new(AclRow {
        name: kept_name(&row.name, end),
        ..row.clone()
    }))
}

/// The source's deletions of intentions, without those that the copy has seen and made too.
fn deleted_intentions<'a>(
    site: Site<'_>,
    seen: &Lineage,
    answer: &'a SourceChanges,
) -> SortedSet<&'a IntentionId> {
    let copies = site.view.copies();
    let rows = answer
        .rows
        .iter()
        .filter(|_| !answer.deleted_intentions.is_empty());
    let theirs = rows.map(|theirs| (theirs.row.id(), theirs)).collect_map();
    let due = answer.deleted_intentions.iter().filter(|(id, write)| {
        // An entry that was kept instead of another version may lack a write that its lineage has.
        let entry = RowId::Entry(id.entry.clone());
        let named = copies
            .conflict(&entry)
            .map(|it| it.other.as_ref().map(|other| other.version));
        let version = theirs.get(&entry).map(|theirs| theirs.version);
        let is_other = named.is_some_and(|named| named != version);
        is_other || !seen.knows(&entry, *write) || !copies.has_deleted(id)
    });
    due.map(|(id, _)| id).collect()
}

/// Revocations come first, and a row after those that it links to.
fn rank(change: &RowChange) -> (u8, Option<AclKind>) {
    match change {
        RowChange::Delete(RowId::Acl(AclKind::Token, _)) => (0, None),
        RowChange::Put(CopiedRow::Acl(row), _) => (1, Some(row.kind())),
        RowChange::Put(..) | RowChange::Merge(..) => (1, None),
        _ => (2, None),
    }
}

fn kinship(site: Site<'_>, scope: &CopyScope, source: &str, answer: &SourceChanges) -> Kinship {
    let copies = site.view.copies();
    let head = &answer.head;
    let was_primary = !matches!(scope, CopyScope::Keys(_)) && site.was_primary();
    let is_first = !copies.has_learned(scope) && !was_primary;
    let was_copied = !rolling_upgrade::origins(site.view, scope, source).is_empty();
    if head.lineage.is_related_to(&copies.seen(scope)) || is_first && !was_copied {
        Kinship::Related
    } else if head.is_restored() {
        Kinship::RestoredFromElsewhere(head.position.era())
    } else if is_first && rolling_upgrade::is_origin(site.view, scope, source, &head.origins) {
        Kinship::Unrecorded
    } else if answer.is_complete && has_all_rows(site, scope, answer) {
        Kinship::Related
    } else {
        Kinship::Foreign
    }
}

/// True if a new cluster has been given all that the copy has, so that nothing can be lost.
fn has_all_rows(site: Site<'_>, scope: &CopyScope, answer: &SourceChanges) -> bool {
    let theirs = answer
        .rows
        .iter()
        .map(|theirs| (theirs.row.id(), theirs))
        .collect_map();
    let has_it = |own: &CopiedRow| {
        let is_same = |theirs: &CopiedRow| match with_secret(site, theirs) {
            Some(theirs) => own.has_content_of(&theirs),
            None => own.has_content_of(theirs),
        };
        theirs
            .get(&own.id())
            .is_some_and(|theirs| is_same(&theirs.row))
            || is_locked(own)
            || has_expired(site, own)
    };
    site.view.copied_rows(scope).all(|own| has_it(&own.row))
}

/// The rows that an answer is about. One with all rows is also about all rows here.
fn pairs<'a>(
    site: Site<'_>,
    scope: &CopyScope,
    deleted_method_tokens: &BTreeSet<RowId>,
    answer: &'a SourceChanges,
) -> BTreeMap<RowId, AtSource<'a>> {
    let mut pairs = BTreeMap::new();
    if answer.is_complete {
        let own = site.view.copied_rows(scope).map(|own| own.row.id());
        let named = site
            .view
            .copies()
            .conflicts(scope)
            .map(|(id, _)| id.clone());
        pairs.extend(own.chain(named).map(|id| (id, AtSource::Absent)));
    }
    let only_here = deleted_method_tokens
        .iter()
        .filter(|id| site.view.copies().is_only_here(id));
    pairs.extend(only_here.map(|id| (id.clone(), AtSource::Absent)));
    pairs.extend(
        answer
            .deleted
            .iter()
            .map(|(id, write)| (id.clone(), AtSource::Deleted(*write))),
    );
    pairs.extend(
        answer
            .rows
            .iter()
            .map(|row| (row.row.id(), AtSource::Present(row))),
    );
    pairs.retain(|id, _| scope.has(id));
    pairs
}

struct Planner<'a> {
    site: Site<'a>,
    comparison: Comparison<'a>,
    /// True if the source has copied from this datacenter.
    was_owner: bool,
    /// The tokens here whose auth method the source has deleted.
    deleted_method_tokens: BTreeSet<RowId>,
    plan: CopyPlan,
}

impl Planner<'_> {
    fn compare(&mut self, id: &RowId, source: AtSource<'_>) -> Result<(), CopyError> {
        let site = self.site;
        let copy = self.site.view.copied_row(id);
        if copy.is_none() && self.awaits_revocation(id, source) {
            if let AtSource::Present(theirs) = source
                && !has_hidden_secret(&theirs.row)
            {
                self.name(id, false, Some(theirs));
            }
            return Ok(());
        }
        let AtSource::Present(theirs) = source else {
            self.decide(id, copy.as_ref(), source);
            return Ok(());
        };
        let is_unused =
            matches!(id, RowId::Acl(AclKind::Token, _)) && site.lacks_tokens() && copy.is_none();
        // A local token keeps its accessor.
        let is_local = matches!(id, RowId::Acl(kind, id)
            if copy.is_none() && site.view.acl().get(*kind, id).is_some());
        // An unseen token is copied even if it looks expired: our clock may be ahead, and the
        // source does not send it again.
        let has_expired_here =
            copy.is_none() && has_expired(site, &theirs.row) && !self.comparison.is_new(id, theirs);
        if is_unused || is_local || is_locked(&theirs.row) {
            self.set_conflict(id, None);
        } else if has_expired_here {
            self.decide(id, copy.as_ref(), AtSource::Absent);
        } else if !has_hidden_secret(&theirs.row) {
            self.decide(id, copy.as_ref(), source);
        } else if !site.lacks_tokens() {
            return Err(CopyError::HiddenSecrets);
        } else if let Some(row) = with_secret(site, &theirs.row) {
            self.decide(
                id,
                copy.as_ref(),
                AtSource::Present(&VersionedRow { row, ..*theirs }),
            );
        } else {
            // Another token has taken the accessor. It is copied when somebody uses it.
            self.decide(id, copy.as_ref(), AtSource::Deleted(theirs.version.created));
        }
        Ok(())
    }

    /// True for the token of a login that has ended here, until the source has deleted it.
    /// If the source merely lacks the token, another copy may still have it.
    fn awaits_revocation(&self, id: &RowId, source: AtSource<'_>) -> bool {
        let copies = self.site.view.copies();
        match source {
            AtSource::Present(theirs) => logins::has_ended(copies, theirs),
            AtSource::Absent => copies
                .conflict(id)
                .is_some_and(|named| logins::awaits_primary(copies, named)),
            AtSource::Deleted(_) => false,
        }
    }

    fn decide(&mut self, id: &RowId, copy: Option<&VersionedRow>, source: AtSource<'_>) {
        let theirs = if let AtSource::Present(theirs) = source {
            Some(theirs)
        } else {
            None
        };
        let named = self.site.view.copies().conflict(id);
        let named = named.filter(|conflict| conflict.kind != ConflictKind::Replaced);
        let verdict = match (copy, theirs) {
            (None, None) => Verdict::Follow,
            (Some(copy), Some(theirs)) if copy.row.has_content_of(&theirs.row) => {
                if copy.version != theirs.version && self.comparison.kinship != Kinship::Foreign {
                    self.plan
                        .rows
                        .push(RowChange::Confirm(id.clone(), theirs.version));
                }
                return self.set_conflict(id, None);
            }
            // A lock belongs to its datacenter. When it ends, the key is compared again.
            (Some(copy), _) if is_locked(&copy.row) => return self.set_conflict(id, None),
            _ if self.is_dispensable(id, copy, theirs) => Verdict::Follow,
            _ => self.comparison.verdict(&RowPair {
                id,
                copy,
                source,
                named,
            }),
        };
        match verdict {
            Verdict::Follow | Verdict::Overrule => {
                let other = copy.filter(|_| verdict == Verdict::Overrule).cloned();
                self.follow(id, copy, theirs, other);
            }
            // The source never had this token. It is deleted, with a conflict unless one exists.
            Verdict::Keep if theirs.is_none() && self.deleted_method_tokens.contains(id) => {
                let unreported = if named.is_some() { None } else { copy.cloned() };
                self.follow(id, copy, None, unreported);
            }
            Verdict::Keep => self.keep(id, copy, theirs),
            Verdict::Merge(merged) => {
                let merged = merged.map(|entry| CopiedRow::Entry(Arc::new(entry)));
                let is = |side: Option<&VersionedRow>| match (&merged, side) {
                    (Some(merged), Some(side)) => merged.has_content_of(&side.row),
                    (merged, side) => merged.is_none() && side.is_none(),
                };
                if is(theirs) {
                    self.follow(id, copy, theirs, copy.filter(|_| named.is_none()).cloned());
                } else if is(copy) {
                    self.keep(id, copy, theirs);
                } else {
                    self.name(id, merged.is_some(), theirs);
                    self.plan.rows.push(match merged.zip(copy.or(theirs)) {
                        Some((row, old)) => RowChange::Merge(row, self.branch_off(old, theirs)),
                        None => RowChange::Delete(id.clone()),
                    });
                }
            }
        }
    }

    /// True for the differences that nobody needs to hear of.
    fn is_dispensable(
        &self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        theirs: Option<&VersionedRow>,
    ) -> bool {
        let site = self.site;
        let is_foreign = self.comparison.kinship == Kinship::Foreign;
        let has_secret = |row: &AclRow, secret: &str| {
            row.token()
                .is_some_and(|token| token.secret.expose() == secret)
        };
        let is_own = |copy: &VersionedRow| {
            let written = site.view.copies().written(&CopyScope::Access);
            !self.was_owner && written.knows(id, copy.version.changed)
        };
        match (copy.map(|it| (it, &it.row)), theirs.map(|it| &it.row)) {
            // A cluster that counts its running time leaves expired tokens to `RemoveExpired`.
            (Some((_, row)), None) if has_expired(site, row) => {
                site.view.system().level < LEVEL_EXPIRY
            }
            // Only the primary's `initial_management` is a token. One that has outlasted the first
            // copy belongs to a former primary, even if the source has lost it.
            (Some((copy, CopiedRow::Acl(row))), None) => {
                let is_first =
                    !site.was_primary() && !site.view.copies().has_learned(&CopyScope::Access);
                is_first
                    && has_secret(row, site.settings.initial_management.expose())
                    && is_own(copy)
            }
            // The source has just accepted this token, whatever has happened to it before.
            (None, Some(CopiedRow::Acl(row))) => {
                !is_foreign && has_secret(row, site.token().expose())
            }
            // Each cluster starts with an anonymous token.
            (Some((copy, CopiedRow::Acl(row))), Some(_)) => {
                row.id == ANONYMOUS_ID && row.grants().is_empty() && is_own(copy) && !is_foreign
            }
            _ => false,
        }
    }

    fn follow(
        &mut self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        theirs: Option<&VersionedRow>,
        replaced: Option<VersionedRow>,
    ) {
        self.plan.rows.extend(match theirs {
            Some(theirs) => Some(RowChange::Put(theirs.row.clone(), theirs.version)),
            None => copy.map(|_| RowChange::Delete(id.clone())),
        });
        let conflict = |row| Conflict {
            kind: ConflictKind::Replaced,
            other: Some(row),
        };
        self.set_conflict(id, replaced.map(conflict));
    }

    fn keep(&mut self, id: &RowId, copy: Option<&VersionedRow>, theirs: Option<&VersionedRow>) {
        self.name(id, copy.is_some(), theirs);
        let Some(copy) = copy else { return };
        let version = self.branch_off(copy, theirs);
        if version != copy.version {
            self.plan.rows.push(RowChange::Confirm(id.clone(), version));
        }
    }

    /// The version of a row that stays instead of the source's. The copy learns the lineage with
    /// the source's write, and must not pass for one that has replaced it.
    fn branch_off(&self, kept: &VersionedRow, theirs: Option<&VersionedRow>) -> RowVersion {
        let branch = kept.version.branch;
        let Comparison {
            kinship,
            seen_by_copy,
            seen_by_source,
            ..
        } = &self.comparison;
        let skips_write = match theirs {
            Some(theirs) if theirs.version.branch == branch => {
                self.comparison.is_new(&kept.row.id(), theirs)
            }
            // The source lacks the row, or has it on another branch. So its lineage may include
            // writes of this row that neither side holds. A row that has already branched off must
            // do so again only if the copy learns more: a third datacenter may have changed it.
            _ => {
                let learns_writes = *kinship != Kinship::Foreign
                    && seen_by_source.epochs_beyond(seen_by_copy).next().is_some();
                branch == 0 || learns_writes
            }
        };
        let branch = if skips_write {
            self.site.random.max(1)
        } else {
            branch
        };
        RowVersion {
            branch,
            ..kept.version
        }
    }

    fn name(&mut self, id: &RowId, has_copy: bool, theirs: Option<&VersionedRow>) {
        self.plan.skips_writes |= theirs.is_some_and(|it| self.comparison.is_new(id, it));
        self.set_conflict(id, Some(conflict(has_copy, theirs)));
    }

    /// A replaced row stays named until an operator has seen it.
    fn set_conflict(&mut self, id: &RowId, new: Option<Conflict>) {
        let old = self.site.view.copies().conflict(id);
        let stays = new.is_none() && old.is_some_and(|old| old.kind == ConflictKind::Replaced);
        if !stays && old != new.as_ref() {
            self.plan.conflicts.insert(id.clone(), new);
        }
    }
}

pub(crate) fn is_locked(row: &CopiedRow) -> bool {
    matches!(row, CopiedRow::Key(row) if row.session().is_some())
}

pub(crate) fn has_expired(site: Site<'_>, row: &CopiedRow) -> bool {
    matches!(row, CopiedRow::Acl(row) if row.has_expired(site.wall_ms))
}

pub(crate) fn has_hidden_secret(row: &CopiedRow) -> bool {
    let CopiedRow::Acl(row) = row else {
        return false;
    };
    row.token()
        .is_some_and(|token| token.secret.expose() == HIDDEN)
}

/// A token whose secret is hidden, with the secret of its copy. None if the copy is another token.
pub(crate) fn with_secret(site: Site<'_>, row: &CopiedRow) -> Option<CopiedRow> {
    let CopiedRow::Acl(row) = Some(row).filter(|row| has_hidden_secret(row))? else {
        return None;
    };
    let held = site.view.acl().get(AclKind::Token, &row.id)?;
    let mut row = AclRow::clone(row);
    let (Details::Token(token), Some(held)) = (&mut row.details, held.token()) else {
        return None;
    };
    if token.created_ms != held.created_ms && row.id != ANONYMOUS_ID {
        return None;
    }
    token.secret = held.secret.clone();
    Some(CopiedRow::Acl(Arc::new(row)))
}
