//! The decisions behind `operator promote`. `check` and `compare` find obstacles. Then `claim`
//! announces it, `follow` records it, `catch_up` fetches changes, and `take_over` completes it.
//!
//! In a *planned* promotion, the old primary answers and steps down first, so there are never two
//! owners and no write is lost. A lost primary is replaced at once, and reports the rows that only
//! it has as conflicts when it returns.
//!
//! To *copy* is to replicate, and a *peer* is another datacenter. The *owned scopes* are the data
//! that the primary owns (ACLs, mesh entries), as far as enabled here. A *stream* replicates one
//! scope, and its *cursor* is the position that it has reached in the source's log.

use tribune_api::operator::copies::Promotion;
use tribune_state::replication::{
    Claim, CopyDetail, CopyProgress, CopyQuery, CopyScope, EpochIndex, Lineage, Ownership, PartEnd,
    RowChange, SourceChanges,
};
use tribune_state::{Command, Permissions};

use crate::differences::{self, Sides};
use crate::parts::Parts;
use crate::plan::CopyPlan;
use crate::status::{answered, new_claim, related_peers, supersedes};
use crate::{CopyError, NoStatus, Peer, ServerContext, rolling_upgrade};

/// Reports what prevents this datacenter from being promoted to primary, judging by the status that
/// the other datacenters report. [`compare`] later adds the problems found by comparing their data
/// with ours.
///
/// `copy_error` is the current error of replication from the primary, if there is one.
pub fn check(
    context: ServerContext<'_>,
    peers: &[Peer],
    copy_error: Option<&CopyError>,
) -> Promotion {
    let name = context.name();
    let previous = context.primary();
    let mut report = Promotion {
        datacenter: name.to_owned(),
        previous: previous.to_owned(),
        ..Promotion::default()
    };
    report.missing.datacenter = name.to_owned();

    for peer in peers {
        match peer.status {
            Ok(_) => {}
            Err(NoStatus::Unanswered) => report.unanswered.push(peer.name.clone()),
            Err(NoStatus::EarlierVersion) => report.obstacles.push(format!(
                "{} runs an earlier version, which does not follow by itself: upgrade it first",
                peer.name
            )),
        }
    }
    if context.is_primary() {
        return report;
    }

    // Token replication is off, or was turned on so recently that tokens are still missing.
    if context.settings.has_acl && context.has_only_some_tokens() {
        let explanation = lacks_tokens(context);
        report.obstacles.push(explanation);
    }
    add_disabled_features(context, peers, &mut report.obstacles);

    let is_planned = is_planned(context, peers);
    if let Some(obstacle) = unfinished_first_copy(context, is_planned) {
        report.obstacles.push(obstacle);
    }
    add_differing_rows(context, is_planned, &mut report.obstacles);

    if is_planned && let Some(error) = copy_error {
        add_copy_error(context, error, &mut report.obstacles);
    }
    if report.obstacles.is_empty() && is_planned && is_comparing(context) {
        report.obstacles.push(format!(
            "{name} is comparing its rows with {previous}: try again"
        ));
    }
    report
}

/// Adds the obstacles to promotion that follow from a failure to replicate from the primary.
fn add_copy_error(context: ServerContext<'_>, error: &CopyError, obstacles: &mut Vec<String>) {
    let name = context.name();
    let previous = context.primary();
    obstacles.push(format!("{name} cannot copy from {previous}: {error}"));
    // After the promotion, the old primary will replicate from us. If it has no replication token
    // configured, it uses ours. But `error` shows that replication does not work with our token.
    if error.is_about_token() && context.settings.has_acl {
        obstacles.push(format!(
            "{previous} cannot copy with the token of {name}, so it needs its own \
             acl.tokens.replication"
        ));
    }
}

/// Adds an obstacle to promotion if ACLs are off here but used by another datacenter with the same
/// primary, and likewise for the mesh.
fn add_disabled_features(context: ServerContext<'_>, peers: &[Peer], obstacles: &mut Vec<String>) {
    let name = context.name();
    let previous = context.primary();
    for (scope, data_name, setting) in [
        (CopyScope::Access, "tokens", "acl.enabled"),
        (CopyScope::Entries, "mesh entries", "connect.enabled"),
    ] {
        let is_enabled_here = context.owned_scopes().any(|owned| owned == scope);
        let peer_with_feature = answered(peers)
            .find(|(_, status)| status.primary == previous && status.scopes.contains(&scope));
        if !is_enabled_here && let Some((peer, _)) = peer_with_feature {
            obstacles.push(format!(
                "{peer} uses {data_name}, but {setting} is off in {name}"
            ));
        }
    }
}

/// Checks for unresolved replication conflicts before this datacenter is promoted to primary. Adds
/// one message to `obstacles` if ACL objects differ from the current primary's, and one if
/// configuration entries do.
fn add_differing_rows(context: ServerContext<'_>, is_planned: bool, obstacles: &mut Vec<String>) {
    let previous = context.primary();
    let shows_names = true;
    for scope in context.owned_scopes() {
        let Some(summary) = differences::summary(context.view, &scope, shows_names) else {
            continue;
        };
        let obstacle = if is_planned {
            summary
        } else {
            format!("{summary}. If {previous} is lost, use -force, which keeps these rows")
        };
        obstacles.push(obstacle);
    }
}

/// Returns an obstacle to promotion unless this datacenter has a record that its first replication
/// of the primary's ACLs and configuration entries is complete.
fn unfinished_first_copy(context: ServerContext<'_>, is_planned: bool) -> Option<String> {
    let name = context.name();
    let previous = context.primary();
    let copies = context.view.copies();
    let has_finished_first_copy = context
        .owned_scopes()
        .all(|scope| copies.has_learned(&scope));
    if has_finished_first_copy {
        return None;
    }

    // The first replication may still be running, or may have been done by an older version of
    // Tribune, which did not record completion. Older versions did record which cluster the data
    // came from, so `origins` is not empty in that case.
    let was_copied_by_older_version = context
        .owned_scopes()
        .filter(|scope| !copies.has_learned(scope))
        .all(|scope| !rolling_upgrade::origins(context.view, &scope, previous).is_empty());
    if was_copied_by_older_version && !is_planned {
        return Some(format!(
            "{name} has copied from {previous} only with a version before 0.5, so it cannot \
             tell what it lacks. Upgrade {previous} first, or use -force if it is lost"
        ));
    }
    Some(format!(
        "{name} has not finished its first copy from {previous}"
    ))
}

/// Returns true while this datacenter is still comparing all its ACLs or configuration entries with
/// the primary's. Such a full comparison happens when replication starts, and again after a restore
/// or a local edit. Until it ends, we cannot tell whether both datacenters have the same data.
pub fn is_comparing(context: ServerContext<'_>) -> bool {
    let mut streams = context
        .owned_scopes()
        .filter_map(|scope| context.view.copies().streams().get(&scope));
    streams.any(|stream| stream.cursor.is_none())
}

/// Returns the message which explains why this datacenter has only some of the tokens.
pub(crate) fn lacks_tokens(context: ServerContext<'_>) -> String {
    let when = if context.lacks_tokens() {
        "is off"
    } else {
        "was off at its last copy"
    };
    format!(
        "{} has only the tokens that were used there, because acl.enable_token_replication {when}",
        context.name()
    )
}

/// Returns true if the promotion `report` is obsolete, because a different datacenter has become
/// the primary since it was made.
pub fn is_outdated(context: ServerContext<'_>, report: &Promotion) -> bool {
    context.primary() != report.previous
}

/// Returns true if the current primary datacenter is reachable and still acts as the primary. It
/// can then hand its role to this datacenter without losing a write.
pub fn is_planned(context: ServerContext<'_>, peers: &[Peer]) -> bool {
    answered(peers).any(|(name, status)| name == context.primary() && status.primary == name)
}

/// Returns the other datacenters that may have newer data than this one, which is about to become
/// the primary.
///
/// The list is empty if the current primary is reachable and still acts as the primary. It has the
/// newest data, and hands that data over during the promotion.
pub fn peers_with_newer_rows(context: ServerContext<'_>, peers: &[Peer]) -> Vec<String> {
    if context.is_primary() || is_planned(context, peers) {
        return Vec::new();
    }
    related_peers(context, peers)
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// Returns the query that asks the datacenter `peer` for the changes in `scope` that this
/// datacenter has missed.
pub fn query(context: ServerContext<'_>, scope: &CopyScope, peer: &str) -> CopyQuery {
    let stream = context.view.copies().streams().get(scope);
    // Our replication cursor is a position in the log of the datacenter that we replicate from. It
    // means nothing to a different datacenter, or to an unrelated cluster that has taken the
    // source's place (`is_foreign`), so those are asked for all rows.
    let stream = stream.filter(|stream| stream.settings.source == peer && !stream.is_foreign);
    let after = stream.and_then(|stream| stream.cursor);
    let detail = if after.is_some() {
        CopyDetail::Changes
    } else {
        CopyDetail::All
    };
    CopyQuery {
        scope: scope.clone(),
        after,
        detail,
    }
}

/// Checks what this datacenter would lose by becoming the primary. Adds to `report` the changes
/// that the datacenter `peer` has and this datacenter lacks. `answer` is the list of changes that
/// `peer` sent.
///
/// # Errors
/// Fails if `peer` has redacted the secrets of tokens that we must replicate. It does so if our
/// replication token lacks `acl:write`.
pub fn compare(
    context: ServerContext<'_>,
    permissions: &Permissions,
    report: &mut Promotion,
    (peer, scope): (&str, &CopyScope),
    answer: &SourceChanges,
) -> Result<(), CopyError> {
    let missing_before = report.missing.count;
    let changes = CopyPlan::new(context, scope, peer, answer)?.rows;
    for change in &changes {
        let (id, state, source) = match change {
            // We are listing the replicated changes that `peer` has and we lack. If `peer` is a
            // secondary, ignore the rows that it wrote itself. Those never came from the primary,
            // so lacking them does not mean that we lag behind.
            RowChange::Put(row, version)
                if !answer.head.is_own(version.changed) || peer == context.primary() =>
            {
                (row.id(), "written since", Some(row))
            }
            RowChange::Delete(id) => (id.clone(), "deleted since", None),
            _ => continue,
        };
        let own_row = context.view.copied_row(&id).map(|stored| stored.row);
        let sides = Sides {
            id: &id,
            state,
            source_name: peer,
            copy: own_row.as_ref(),
            source,
        };
        differences::add(&mut report.missing, context.view, permissions, sides);
    }

    let obstacle = format!(
        "{} lags behind {peer}: promote {peer} instead",
        context.name()
    );
    if report.missing.count > missing_before && !report.obstacles.contains(&obstacle) {
        report.obstacles.push(obstacle);
    }
    Ok(())
}

/// Returns the commands that bring this datacenter up to date with the datacenter `peer`, given its
/// response to [`query`].
///
/// # Errors
/// Fails if the secrets of tokens are redacted in the response.
pub fn catch_up(
    context: ServerContext<'_>,
    (peer, query): (&str, &CopyQuery),
    answer: &SourceChanges,
) -> Result<Vec<Command>, CopyError> {
    if !answer.has_news {
        return Ok(Vec::new());
    }
    let Some(stream) = context.view.copies().streams().get(&query.scope) else {
        return Ok(Vec::new());
    };
    if stream
        .cursor
        .is_some_and(|cursor| has_reached(cursor, query, answer.head.position))
    {
        return Ok(Vec::new());
    }

    let mut plan = CopyPlan::new(context, &query.scope, peer, answer)?;
    // Store none of the rows that `peer` has sent if it has no write history in common with us. It
    // has then lost its data, or is an unrelated cluster.
    let shares_history = plan.learned.is_some();
    if !shares_history {
        return Ok(Vec::new());
    }
    // Do not let the changes from `peer` overwrite edits that were made in this datacenter. A
    // secondary would back up an overwritten edit for the operator, but a primary keeps no such
    // backups, so the edit would be lost. The operator still learns of the difference, because
    // `peer` reports it once it replicates from us.
    plan.spare_own_rows(context);
    let progress = catch_up_progress(plan.learned, plan.skips_writes);
    let mut parts = Parts::new(context, &query.scope);
    parts.add(plan.rows, PartEnd::Finish(progress));
    Ok(parts.commands)
}

/// Returns the replication progress to record after catching up with a peer. `peer_writes`
/// summarizes the writes that the peer has.
fn catch_up_progress(peer_writes: Option<Lineage>, skips_writes: bool) -> CopyProgress {
    // If we skipped one of the other datacenter's writes to keep a local edit, do not record that
    // we have seen its writes. It would otherwise take our row for a later edit of its own, and
    // overwrite its row without asking an operator. Record an empty set of writes, because `None`
    // would mean that the other datacenter is an unrelated cluster.
    let no_writes = Lineage::default();
    let learned = if skips_writes {
        Some(no_writes)
    } else {
        peer_writes
    };
    CopyProgress {
        // `cursor` says how far we have replicated the old primary's log. A datacenter that is
        // becoming the primary also fetches changes from the other secondaries. Their log positions
        // mean nothing in the old primary's log, so store no position.
        cursor: None,
        learned,
        upstream: Vec::new(),
    }
}

/// Returns true if `cursor`, our position in another datacenter's log, has reached `target`.
/// `query` is the request that returned `target`, and holds the cursor at that time.
fn has_reached(cursor: EpochIndex, query: &CopyQuery, target: EpochIndex) -> bool {
    is_same_log(cursor, query, target) && cursor.index >= target.index
}

/// Returns true if `cursor` and `target` refer to the same log, so that their indexes can be
/// compared. An *epoch* of a log ends with each election or restore. An *era* spans elections, and
/// ends only with a restore or a recovery.
fn is_same_log(cursor: EpochIndex, query: &CopyQuery, target: EpochIndex) -> bool {
    if cursor.epoch == target.epoch {
        return true;
    }
    // An election or a restore lies between the two positions. Even an election can invalidate a
    // position, because servers that start from old disk images can lose entries and reuse their
    // indexes. So trust `cursor` only if it has advanced since `query` was sent, which shows that
    // it is recent, and if no restore or recovery (a new era) separates it from `target`.
    let is_cursor_recent = Some(cursor) != query.after;
    is_cursor_recent && cursor.era() == target.era()
}

/// Builds the announcement that this datacenter is the new primary. The other datacenters read it
/// from our status, and then switch to us. Returns `None` if no announcement is needed, because we
/// are the primary already and every reachable datacenter in the federation agrees.
pub fn claim(context: ServerContext<'_>, peers: &[Peer]) -> Option<Claim> {
    let is_accepted_as_primary = context.is_primary()
        && related_peers(context, peers).all(|(_, status)| status.primary == context.name());
    if is_accepted_as_primary {
        return None;
    }
    Some(new_claim(context, peers))
}

/// Returns the command that records `claim`, the announcement that a datacenter was promoted to
/// primary. Returns `None` if we already know this or a later promotion. Also returns `None` if the
/// announcement is from an unrelated federation, whose servers merely share our WAN gossip pool.
///
/// If this datacenter is the one being promoted, the command does not make it the primary yet. It
/// must first fetch the last changes from the other datacenters.
pub fn follow(context: ServerContext<'_>, claim: &Claim) -> Option<Command> {
    if !supersedes(context, claim) {
        return None;
    }

    let is_taking_over = claim.primary == context.name() && !context.is_primary();
    let primary = if is_taking_over {
        context.primary().to_owned()
    } else {
        claim.primary.clone()
    };
    let mut ownership = Ownership {
        primary,
        claim: Some(claim.clone()),
        is_taking_over,
        ..context.ownership()
    };
    // Remember if this datacenter has been the primary. A former primary replicates all global ACL
    // tokens from the new one, even if token replication is off in its own settings. The operator
    // therefore need not reconfigure it when another datacenter is promoted.
    ownership.was_primary |= context.is_primary();
    // `configured_in` counts the promotions that had happened when the setting `primary_datacenter`
    // last changed. If several more happen before the next change of the setting, that change may
    // be ignored, because it could have been written before the latest promotion. This datacenter
    // may have been configured after promotions that it only hears of now. So if its setting
    // already names the promoted datacenter, count those promotions as having happened before the
    // setting was made.
    let is_first_known_promotion = context.claim().is_none();
    let agrees_with_setting = claim.primary == ownership.configured;
    if is_first_known_promotion && agrees_with_setting {
        ownership.configured_in = claim.term;
    }
    Some(context.reconcile(ownership))
}

/// Returns the command that completes a promotion, by recording this datacenter as the primary.
/// `claim` is the announcement that tells the other datacenters of the promotion. If it is `None`,
/// any stored announcement is kept.
pub fn take_over(context: ServerContext<'_>, claim: Option<Claim>) -> Command {
    let primary = context.name().to_owned();
    let earlier = context.ownership();
    let claim = claim.or(earlier.claim.clone());
    context.reconcile(Ownership {
        primary,
        claim,
        is_taking_over: false,
        was_primary: true,
        ..earlier
    })
}
