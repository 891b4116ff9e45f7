//! `operator promote`: what stands in its way, and the writes that move the primary.
//!
//! If the primary answers, it gives its rows up first, and the new one takes over once it has the
//! last change. So there is never more than one owner, and no write is lost. After a loss, the new
//! one takes over at once, and the old one names what it alone has when it returns.

use tribune_api::operator::copies::Promotion;
use tribune_state::copies::{
    Claim, CopyDetail, CopyProgress, CopyQuery, CopyScope, EpochIndex, Ownership, PartEnd,
    RowChange, SourceChanges,
};
use tribune_state::{Command, Rights};

use crate::differences::{self, Sides};
use crate::parts::Parts;
use crate::plan::CopyPlan;
use crate::standing::{answered, new_claim, supersedes};
use crate::{CopyError, Peer, Silence, Site, rolling_upgrade};

/// What the peers' standings say about promoting a site. [`compare`] adds what their rows say.
/// `copy_error` is why the site does not copy from the primary, if it does not.
pub fn check(site: Site<'_>, peers: &[Peer], copy_error: Option<&CopyError>) -> Promotion {
    let name = site.name();
    let previous = site.primary();
    let mut report = Promotion {
        datacenter: name.to_owned(),
        previous: previous.to_owned(),
        ..Promotion::default()
    };
    report.missing.datacenter = name.to_owned();
    for peer in peers {
        match peer.standing {
            Ok(_) => {}
            Err(Silence::Unanswered) => report.unanswered.push(peer.name.clone()),
            Err(Silence::EarlierVersion) => report.obstacles.push(format!(
                "{} runs an earlier version, which does not follow by itself: upgrade it first",
                peer.name
            )),
        }
    }
    if site.is_primary() {
        return report;
    }
    let copies = site.view.copies();
    if site.settings.has_acl && site.has_only_some_tokens() {
        report.obstacles.push(lacks_tokens(site));
    }
    for (scope, rows, setting) in [
        (CopyScope::Access, "tokens", "acl.enabled"),
        (CopyScope::Entries, "mesh entries", "connect.enabled"),
    ] {
        let mut others = answered(peers).filter(|(_, standing)| standing.primary == previous);
        let user = others.find(|(_, standing)| standing.scopes.contains(&scope));
        if let Some((user, _)) = user.filter(|_| site.owned_scopes().all(|own| own != scope)) {
            report.obstacles.push(format!(
                "{user} uses {rows}, but {setting} is off in {name}"
            ));
        }
    }
    if site.owned_scopes().any(|scope| !copies.has_learned(&scope)) {
        let has_copied = |scope| !rolling_upgrade::origins(site.view, &scope, previous).is_empty();
        let is_of_upgrade = site
            .owned_scopes()
            .filter(|it| !copies.has_learned(it))
            .all(has_copied)
            && !is_planned(site, peers);
        report.obstacles.push(if is_of_upgrade {
            format!(
                "{name} has copied from {previous} only with a version before 0.5, so it cannot \
                 tell what it lacks. Upgrade {previous} first, or use -force if it is lost"
            )
        } else {
            format!("{name} has not finished its first copy from {previous}")
        });
    }
    for scope in site.owned_scopes() {
        let summary = differences::summary(site.view, &scope, true);
        report.obstacles.extend(summary.map(|summary| {
            if is_planned(site, peers) {
                summary
            } else {
                format!("{summary}. If {previous} is lost, use -force, which keeps these rows")
            }
        }));
    }
    if let Some(error) = copy_error.filter(|_| is_planned(site, peers)) {
        report
            .obstacles
            .push(format!("{name} cannot copy from {previous}: {error}"));
        if error.is_about_token() && site.settings.has_acl {
            report.obstacles.push(format!(
                "{previous} cannot copy with the token of {name}, so it needs its own \
                 acl.tokens.replication"
            ));
        }
    }
    if report.obstacles.is_empty() && is_planned(site, peers) && is_comparing(site) {
        report.obstacles.push(format!(
            "{name} is comparing its rows with {previous}: try again"
        ));
    }
    report
}

/// True while the site does not know in which rows it differs from its primary.
pub fn is_comparing(site: Site<'_>) -> bool {
    let mut streams = site
        .owned_scopes()
        .filter_map(|it| site.view.copies().streams().get(&it));
    streams.any(|stream| stream.cursor.is_none())
}

pub(crate) fn lacks_tokens(site: Site<'_>) -> String {
    let when = if site.lacks_tokens() {
        "is off"
    } else {
        "was off at its last copy"
    };
    format!(
        "{} has only the tokens that were used there, because acl.enable_token_replication {when}",
        site.name()
    )
}

/// True if the checks were made for another primary than the site's present one.
pub fn is_outdated(site: Site<'_>, report: &Promotion) -> bool {
    site.primary() != report.previous
}

/// True if the primary answers, and can hand over.
pub fn is_planned(site: Site<'_>, peers: &[Peer]) -> bool {
    answered(peers).any(|(name, it)| name == site.primary() && it.primary == name)
}

/// The peers whose rows may be newer than the site's. A primary that hands over has the newest.
pub fn rivals(site: Site<'_>, peers: &[Peer]) -> Vec<String> {
    let related = answered(peers).filter(|(_, standing)| standing.is_related_to(site));
    let is_needed = !site.is_primary() && !is_planned(site, peers);
    related
        .filter(|_| is_needed)
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// The read that fetches what a peer has and the site lacks.
pub fn query(site: Site<'_>, scope: &CopyScope, peer: &str) -> CopyQuery {
    let stream = site.view.copies().streams().get(scope);
    let stream = stream.filter(|it| it.settings.source == peer && !it.is_foreign);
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

/// Adds the changes that a peer has copied and the site has not.
///
/// # Errors
/// If the answer lacks the secrets of tokens.
pub fn compare(
    site: Site<'_>,
    rights: &Rights,
    report: &mut Promotion,
    (peer, scope): (&str, &CopyScope),
    answer: &SourceChanges,
) -> Result<(), CopyError> {
    let before = report.missing.count;
    let changes = CopyPlan::new(site, scope, peer, answer)?.rows;
    for change in &changes {
        let (id, state, source) = match change {
            // The peer's own rows never belonged to the primary.
            RowChange::Put(row, version)
                if !answer.head.is_own(version.changed) || peer == site.primary() =>
            {
                (row.id(), "written since", Some(row))
            }
            RowChange::Delete(id) => (id.clone(), "deleted since", None),
            _ => continue,
        };
        let held = site.view.copied_row(&id).map(|held| held.row);
        let sides = Sides {
            id: &id,
            state,
            source_name: peer,
            copy: held.as_ref(),
            source,
        };
        differences::add(&mut report.missing, site.view, rights, sides);
    }
    let obstacle = format!("{} lags behind {peer}: promote {peer} instead", site.name());
    if report.missing.count > before && !report.obstacles.contains(&obstacle) {
        report.obstacles.push(obstacle);
    }
    Ok(())
}

/// The writes that bring the site up to a peer's answer to [`query`].
///
/// # Errors
/// If the answer lacks the secrets of tokens.
pub fn catch_up(
    site: Site<'_>,
    (peer, query): (&str, &CopyQuery),
    answer: &SourceChanges,
) -> Result<Vec<Command>, CopyError> {
    let stream = site.view.copies().streams().get(&query.scope);
    let wanted = answer.head.position;
    let has_it = |cursor: EpochIndex| {
        // The stream may have passed an election of the peer since the query. A cursor that has not
        // moved proves nothing, because it may be in an epoch that a rollback has lost.
        let has_moved_within_era = Some(cursor) != query.after && cursor.era() == wanted.era();
        (cursor.epoch == wanted.epoch || has_moved_within_era) && cursor.index >= wanted.index
    };
    if !answer.has_news || stream.is_none_or(|stream| stream.cursor.is_some_and(has_it)) {
        return Ok(Vec::new());
    }
    let mut plan = CopyPlan::new(site, &query.scope, peer, answer)?;
    if plan.learned.is_none() {
        return Ok(Vec::new());
    }
    // A primary has no conflicts, so the peer names these differences once it follows.
    plan.spare_own_rows(site);
    // The peer must keep a row that is not taken here, so the site does not claim to know it.
    let learned = plan.learned.map(|it| {
        if plan.skips_writes {
            Default::default()
        } else {
            it
        }
    });
    let progress = CopyProgress {
        cursor: None,
        learned,
        upstream: Vec::new(),
    };
    let mut parts = Parts::new(site, &query.scope);
    parts.add(plan.rows, PartEnd::Finish(progress));
    Ok(parts.commands)
}

/// The claim that promotes a site; none if it is the primary, and all who have answered follow.
pub fn claim(site: Site<'_>, peers: &[Peer]) -> Option<Claim> {
    let mut related = answered(peers).filter(|(_, standing)| standing.is_related_to(site));
    let is_followed = site.is_primary() && related.all(|(_, it)| it.primary == site.name());
    (!is_followed).then(|| new_claim(site, peers))
}

/// The write with which a datacenter follows a promotion; none if it knows a later one. The
/// promoted one first collects the last changes, unless it owns the rows already.
pub fn follow(site: Site<'_>, claim: &Claim) -> Option<Command> {
    let is_taking_over = claim.primary == site.name() && !site.is_primary();
    let primary = if is_taking_over {
        site.primary().to_owned()
    } else {
        claim.primary.clone()
    };
    let mut ownership = Ownership {
        primary,
        claim: Some(claim.clone()),
        is_taking_over,
        ..site.ownership()
    };
    ownership.was_primary |= site.is_primary();
    // Its settings were made after this promotion.
    if site.claim().is_none() && claim.primary == ownership.configured {
        ownership.configured_in = claim.term;
    }
    supersedes(site, claim).then(|| site.arrange(ownership))
}

/// The write that makes a site the primary at once.
pub fn take_over(site: Site<'_>, claim: Option<Claim>) -> Command {
    let primary = site.name().to_owned();
    let earlier = site.ownership();
    let claim = claim.or(earlier.claim.clone());
    site.arrange(Ownership {
        primary,
        claim,
        is_taking_over: false,
        was_primary: true,
        ..earlier
    })
}
