//! Keeps the ownership and the streams in the state in line with the servers' settings, and with
//! the promotions that other datacenters know. Every server runs one.
//!
//! A change of `primary_datacenter` counts once most servers have it, so a rolling restart moves
//! the primary once, whichever server leads.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::Command;
use tribune_state::copies::{
    Claim, ConflictKind, CopyCommand, CopyScope, Ownership, StreamSettings,
};

use crate::site::command;
use crate::standing::{answered, newer_claim, rank, supersedes};
use crate::{Peer, Site, promotion};

/// While there is a reason to ask the other datacenters, the pause doubles between these two. The
/// reason may be a promotion in another federation.
const SURVEY_PAUSE_MIN: Duration = Duration::from_millis(500);
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// A datacenter that takes over tries for this long to get the last changes of the others.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(10);
/// A server that has restarted with new settings needs this long to find the others again.
const REJOIN_TIME: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub enum ArrangeStep {
    Idle,
    Write(Command),
    /// Ask all other datacenters for their standing, and call [`Arranger::surveyed`].
    Survey,
    /// Store what these have, with `promotion::catch_up`, and call [`Arranger::caught_up`].
    CatchUp(Vec<String>),
}

#[derive(Debug, Default)]
pub struct Arranger {
    /// The time of the last survey; none until this server has asked since its start.
    surveyed_at: Option<Duration>,
    pause: Duration,
    /// The promotion that the last survey has found.
    found: Option<Claim>,
    /// Since when it tries to take over.
    taking_over_since: Option<Duration>,
    /// Why it does not take over.
    obstacle: Option<String>,
}

impl Arranger {
    /// `announced` is the term and the primary of the newest promotion that a running server of the
    /// WAN pool knows. `is_pool_new` is true if one has joined or returned since the last step.
    pub fn step(
        &mut self,
        site: Site<'_>,
        announced: Option<(u64, &str)>,
        is_pool_new: bool,
    ) -> ArrangeStep {
        if !site.view.copies().has_begun() {
            return ArrangeStep::Idle;
        }
        if let Some(command) = report_setting(site).or_else(|| obey_settings(site)) {
            return ArrangeStep::Write(command);
        }
        let is_taking_over = site.ownership().is_taking_over;
        if !is_taking_over {
            self.taking_over_since = None;
            self.obstacle = None;
        }
        let is_new_task = is_taking_over && self.taking_over_since.is_none();
        let has_reason = is_taking_over
            || self.knows_promotion(site)
            || announced > site.claim().map(rank)
            || site.is_leader && keeps_own_tokens(site);
        if !has_reason || is_pool_new || is_taking_over && self.obstacle.is_none() {
            self.pause = Duration::ZERO;
        }
        let is_due = self
            .surveyed_at
            .is_none_or(|at| has_reason && site.now >= at + self.pause.max(SURVEY_PAUSE_MIN));
        if is_due || is_new_task {
            ArrangeStep::Survey
        } else {
            ArrangeStep::Idle
        }
    }

    pub fn surveyed(&mut self, site: Site<'_>, peers: &[Peer]) -> ArrangeStep {
        self.surveyed_at = Some(site.now);
        self.pause = (2 * self.pause).clamp(SURVEY_PAUSE_MIN, SURVEY_PAUSE_MAX);
        let claim = newer_claim(site, peers);
        self.found = claim.cloned();
        // Without an ownership, the setting would look like a change later, and undo the promotion.
        let is_ready = site.view.copies().ownership().is_some() || site.is_primary();
        if let Some(claim) = claim {
            let command = promotion::follow(site, claim).filter(|_| is_ready);
            return command.map_or(ArrangeStep::Idle, ArrangeStep::Write);
        }
        if site.ownership().is_taking_over {
            return self.take_over(site, peers);
        }
        join_own_federation(site, peers).map_or(ArrangeStep::Idle, ArrangeStep::Write)
    }

    /// `is_complete` is false if a datacenter's changes could not be fetched or stored.
    pub fn caught_up(&mut self, site: Site<'_>, is_complete: bool) -> ArrangeStep {
        let is_done = is_complete || !self.is_patient(site, CATCH_UP_TIME_MAX);
        if site.ownership().is_taking_over && is_done && unsettled_rows(site).is_none() {
            ArrangeStep::Write(promotion::take_over(site, None))
        } else {
            ArrangeStep::Idle
        }
    }

    /// True while a write of the primary's rows should wait, because their owner is about to be
    /// known. A primary that has just started may have been replaced meanwhile.
    pub fn is_moving(&self, site: Site<'_>) -> bool {
        let has_begun = site.view.copies().has_begun();
        let is_unconfirmed = site.is_primary() && self.surveyed_at.is_none();
        has_begun
            && (is_unconfirmed
                || self.knows_promotion(site)
                || site.ownership().is_taking_over && self.obstacle.is_none()
                || report_setting(site).is_some()
                || new_setting(site).is_some())
    }

    /// Why this datacenter does not become the primary, although its settings say so.
    pub fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    fn take_over(&mut self, site: Site<'_>, peers: &[Peer]) -> ArrangeStep {
        let related = || answered(peers).filter(|(_, standing)| standing.is_related_to(site));
        let is_promoted = is_promoted(site);
        let lacks_tokens = site.settings.has_acl && site.has_only_some_tokens() && !is_promoted;
        let full = related().find(|(_, standing)| lacks_tokens && standing.has_all_tokens);
        let obstacle = full.map(|(other, _)| {
            format!(
                "primary_datacenter names this datacenter, but {}. Promote {other} instead, or run \
                 `tribune operator promote -force {}`",
                promotion::lacks_tokens(site),
                site.name()
            )
        });
        self.obstacle = obstacle.or_else(|| unsettled_rows(site));
        if self.obstacle.is_some() {
            self.taking_over_since = Some(site.now);
        }
        self.taking_over_since.get_or_insert(site.now);
        // A primary that has handed over a moment ago has the last writes.
        let lacks_source = answered(peers).all(|(name, _)| name != site.primary());
        let patience = if is_promoted {
            CATCH_UP_TIME_MAX
        } else {
            REJOIN_TIME
        };
        let waits = lacks_source && self.is_patient(site, patience);
        if self.obstacle.is_some() || !site.is_leader || waits {
            return ArrangeStep::Idle;
        }
        let source = answered(peers).filter(|(name, _)| *name == site.primary());
        let others = related().filter(|(name, it)| *name != site.primary() && it.is_in_step);
        // The others have nothing that a primary lacks, unless they name it as a difference.
        let others = others.filter(|_| !is_promoted || lacks_source);
        ArrangeStep::CatchUp(
            source
                .chain(others)
                .map(|(name, _)| name.to_owned())
                .collect(),
        )
    }

    /// True if it has found a promotion that the state does not have yet.
    fn knows_promotion(&self, site: Site<'_>) -> bool {
        self.found
            .as_ref()
            .is_some_and(|claim| supersedes(site, claim))
    }

    fn is_patient(&self, site: Site<'_>, time: Duration) -> bool {
        self.taking_over_since
            .is_some_and(|since| site.now < since + time)
    }
}

fn is_promoted(site: Site<'_>) -> bool {
    site.claim()
        .is_some_and(|claim| claim.primary == site.name())
}

/// A takeover ends all conflicts. The others then name the rows in which they differ, but nobody
/// else has a version that was replaced here. `operator promote` makes this check itself.
fn unsettled_rows(site: Site<'_>) -> Option<String> {
    let has_replaced_rows = |scope: CopyScope| {
        let mut conflicts = site.view.copies().conflicts(&scope);
        conflicts.any(|(_, conflict)| conflict.kind == ConflictKind::Replaced)
    };
    (!is_promoted(site) && site.owned_scopes().any(has_replaced_rows)).then(|| {
        format!(
            "primary_datacenter names this datacenter, but it has the only record of rows that {} \
             has replaced. Settle them with `tribune operator copies`, or run \
             `tribune operator promote -force {}`",
            site.primary(),
            site.name()
        )
    })
}

fn keeps_own_tokens(site: Site<'_>) -> bool {
    site.settings.has_acl && !site.is_primary() && site.has_own_tokens()
}

/// The write that tells the other servers this one's `primary_datacenter`.
fn report_setting(site: Site<'_>) -> Option<Command> {
    let obeyed = site.ownership().configured;
    let primary = &site.settings.primary;
    let reported = site
        .view
        .copies()
        .configured(site.raft_id)
        .unwrap_or(&obeyed);
    let report = || CopyCommand::Configured {
        raft_id: site.raft_id,
        primary: primary.clone(),
    };
    (reported != primary && site.view.server(site.raft_id).is_some()).then(|| command(report()))
}

/// The `primary_datacenter` of most servers, if it has not been obeyed yet.
fn new_setting(site: Site<'_>) -> Option<&str> {
    let obeyed = site.ownership().configured;
    let mut counts = SortedMap::<&str, usize>::new();
    for server in site.view.current_servers() {
        if let Some(primary) = site.view.copies().configured(server.raft_id) {
            *counts.entry(primary).or_default() += 1;
        }
    }
    let half = site.view.current_servers().count() / 2;
    counts
        .into_iter()
        .find(|(name, count)| *count > half && *name != obeyed)
        .map(|(name, _)| name)
}

/// The leader's write for settings that the state does not have yet.
fn obey_settings(site: Site<'_>) -> Option<Command> {
    if !site.is_leader {
        return None;
    }
    if let Some(configured) = new_setting(site) {
        return Some(site.arrange(ownership_after_config_change(site, configured)));
    }
    let wanted = site.arrangement(site.view.copies().ownership().cloned());
    let streams = site
        .view
        .copies()
        .streams()
        .iter()
        .map(|(scope, it)| (scope, &it.settings));
    (!streams.eq(&wanted.streams)).then(|| command(CopyCommand::Arrange(wanted)))
}

/// The ownership after a change of `primary_datacenter`. A file that was brought up to date after
/// one promotion, and is read only after the next, must not undo that.
pub fn ownership_after_config_change(site: Site<'_>, configured: &str) -> Ownership {
    let mut ownership = site.ownership();
    let is_late = site.claim().is_some_and(|claim| {
        claim.term > ownership.configured_in.saturating_add(1) && claim.former.contains(configured)
    });
    configured.clone_into(&mut ownership.configured);
    ownership.configured_in = site.claim().map_or(0, |claim| claim.term);
    if !is_late {
        ownership.is_taking_over = configured == site.name() && ownership.primary != site.name();
        if !ownership.is_taking_over {
            configured.clone_into(&mut ownership.primary);
        }
    }
    ownership
}

/// A former primary without a replication token must not keep changing the tokens that the new one
/// has copied from it.
fn join_own_federation(site: Site<'_>, peers: &[Peer]) -> Option<Command> {
    let own = site.view.copies().written(&CopyScope::Access);
    let (_, primary) = answered(peers).find(|(name, _)| *name == site.primary())?;
    let ownership = site
        .view
        .copies()
        .ownership()
        .filter(|_| keeps_own_tokens(site))?;
    let mut arrangement = site.arrangement(Some(ownership.clone()));
    let source = ownership.primary.clone();
    let lacks_tokens = site.lacks_tokens();
    arrangement.streams.insert(
        CopyScope::Access,
        StreamSettings {
            source,
            lacks_tokens,
        },
    );
    let is_copied = primary
        .lineage
        .within(&CopyScope::Access)
        .is_related_to(&own);
    is_copied.then(|| command(CopyCommand::Arrange(arrangement)))
}
