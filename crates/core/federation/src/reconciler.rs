//! Keeps the stored ownership (which datacenter is the primary) and the streams (what this
//! datacenter copies) consistent with the servers' settings, and with the promotions that other
//! datacenters know about. Every server runs one `OwnershipReconciler`.
//!
//! A *claim* is a datacenter's announcement that `operator promote` has made it the primary. A
//! *survey* asks the other datacenters who the primary is. In a *takeover*, this datacenter
//! surveys, fetches the last changes of the others, and then records itself as the primary.
//!
//! A change of `primary_datacenter` takes effect once a majority of the servers have it, so a
//! rolling restart moves the primary only once, whichever server leads.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::Command;
use tribune_state::replication::{
    Claim, ConflictKind, CopyCommand, CopyScope, Ownership, StreamSettings,
};

use crate::context::command;
use crate::status::{answered, newer_claim, rank, related_peers, supersedes};
use crate::{Peer, ServerContext, promotion};

/// The shortest pause between two surveys of the other datacenters. The pause doubles up to
/// `SURVEY_PAUSE_MAX`, because a new primary that gossip advertises may never be confirmed. For
/// example, it may belong to an unrelated cluster in the WAN pool.
const SURVEY_PAUSE_MIN: Duration = Duration::from_millis(500);
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// How long a datacenter that is becoming the primary tries to fetch the others' last changes.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(10);
/// How long this datacenter waits to hear from the old primary, when an edit of
/// `primary_datacenter` has made it the new one. A server that has just restarted takes a moment to
/// find the other datacenters. After `operator promote`, the limit is `CATCH_UP_TIME_MAX` instead.
const REJOIN_TIME: Duration = Duration::from_secs(3);

/// The next action that the server must perform to keep its record of the primary datacenter up to
/// date.
#[derive(Debug)]
pub enum ReconcileStep {
    Idle,
    Write(Command),
    /// Ask every other datacenter for its `FederationStatus`, and then call
    /// [`OwnershipReconciler::surveyed`].
    Survey,
    /// Fetch the latest changes from the listed datacenters, store them with
    /// `promotion::catch_up`, and then call [`OwnershipReconciler::caught_up`].
    CatchUp(Vec<String>),
}

/// The state machine that decides when this datacenter accepts another datacenter as the new
/// primary, or becomes the primary itself.
#[derive(Debug, Default)]
pub struct OwnershipReconciler {
    /// When this server last asked the other datacenters who the primary is, or `None` if it has
    /// not asked since it started.
    surveyed_at: Option<Duration>,
    /// How long to wait before asking the other datacenters again who the primary is. The wait
    /// normally doubles each time, up to `SURVEY_PAUSE_MAX`.
    survey_pause: Duration,
    /// The announcement of a new primary that the last survey of the other datacenters found, if
    /// any.
    found_claim: Option<Claim>,
    /// When this datacenter began its attempt to become the primary, or `None` if it is not making
    /// one. The timeouts for hearing from the old primary and for fetching the last changes both
    /// count from this time.
    ///
    /// While a problem such as missing tokens blocks the attempt, this keeps being set to the
    /// current time, so that the timeouts do not expire before anything was tried.
    takeover_wait_since: Option<Duration>,
    /// The reason why this datacenter cannot become the primary, as a message for the operator.
    obstacle: Option<String>,
}

impl OwnershipReconciler {
    /// Decides what this server must do next to keep its record of the primary datacenter up to
    /// date.
    ///
    /// `announced` is the newest change of primary datacenter that a running server in the WAN pool
    /// advertises: its sequence number, and the name of the new primary. `is_pool_new` is true if a
    /// server has joined or rejoined that pool since the last call.
    pub fn step(
        &mut self,
        context: ServerContext<'_>,
        announced: Option<(u64, &str)>,
        is_pool_new: bool,
    ) -> ReconcileStep {
        // Changing the primary requires a history of writes, which the cluster starts only once all
        // its servers run a version of Tribune that supports it.
        let tracks_writes = context.view.copies().has_begun();
        if !tracks_writes {
            return ReconcileStep::Idle;
        }
        if let Some(command) = report_setting(context).or_else(|| obey_settings(context)) {
            return ReconcileStep::Write(command);
        }

        let is_taking_over = context.ownership().is_taking_over;
        if !is_taking_over {
            self.takeover_wait_since = None;
            self.obstacle = None;
        }

        let needs_survey = is_taking_over || self.has_reason_to_survey(context, announced);
        // While this datacenter is becoming the primary, keep asking the other datacenters for
        // their status without backing off. Each step of that change waits for their answers, and
        // client writes that need the primary are delayed until it is complete.
        let is_unblocked_takeover = is_taking_over && self.obstacle.is_none();
        if !needs_survey || is_pool_new || is_unblocked_takeover {
            self.survey_pause = Duration::ZERO;
        }

        if self.is_survey_due(context.now, needs_survey, is_taking_over) {
            ReconcileStep::Survey
        } else {
            ReconcileStep::Idle
        }
    }

    /// Returns true if the other datacenters must be asked now who the primary is. Normally,
    /// `survey_pause` must have passed since they were last asked. They are asked at once after
    /// this server starts, and when this datacenter begins to become the primary.
    fn is_survey_due(&self, now: Duration, needs_survey: bool, is_taking_over: bool) -> bool {
        let Some(surveyed_at) = self.surveyed_at else {
            return true;
        };
        let is_first_of_takeover = is_taking_over && self.takeover_wait_since.is_none();
        let pause = self.survey_pause.max(SURVEY_PAUSE_MIN);
        is_first_of_takeover || (needs_survey && now >= surveyed_at + pause)
    }

    /// Chooses the next action once the other datacenters have reported who they think the primary
    /// is.
    pub fn surveyed(&mut self, context: ServerContext<'_>, peers: &[Peer]) -> ReconcileStep {
        self.surveyed_at = Some(context.now);
        self.survey_pause = (2 * self.survey_pause).clamp(SURVEY_PAUSE_MIN, SURVEY_PAUSE_MAX);
        let claim = newer_claim(context, peers);
        self.found_claim = claim.cloned();

        if let Some(claim) = claim {
            // A secondary that has just been set up must store its initial `primary_datacenter`
            // setting before it records a promotion. That setting probably names the old primary,
            // so if stored later, it would look like an operator's edit and switch us back.
            let has_stored_setting = context.view.copies().ownership().is_some();
            if !has_stored_setting && !context.is_primary() {
                return ReconcileStep::Idle;
            }
            return promotion::follow(context, claim)
                .map_or(ReconcileStep::Idle, ReconcileStep::Write);
        }
        if context.ownership().is_taking_over {
            return self.continue_takeover(context, peers);
        }
        resume_acl_replication(context, peers).map_or(ReconcileStep::Idle, ReconcileStep::Write)
    }

    /// Decides, after a `ReconcileStep::CatchUp`, whether this datacenter can become the primary.
    ///
    /// Pass false for `is_complete` if the changes of any datacenter could not be fetched or
    /// stored. The takeover then waits for another attempt. After `CATCH_UP_TIME_MAX`, it goes
    /// ahead without those changes.
    pub fn caught_up(&mut self, context: ServerContext<'_>, is_complete: bool) -> ReconcileStep {
        let is_done = is_complete || !self.is_takeover_younger_than(context, CATCH_UP_TIME_MAX);
        if context.ownership().is_taking_over && is_done && unsettled_rows(context).is_none() {
            // Create no new claim (the announcement that tells other datacenters to switch to us).
            // If `operator promote` made us the primary, it has already stored a claim, and passing
            // `None` keeps that one. If an edit of `primary_datacenter` did, no claim is needed,
            // because the operator switches the other datacenters by editing their settings too.
            let new_claim = None;
            ReconcileStep::Write(promotion::take_over(context, new_claim))
        } else {
            ReconcileStep::Idle
        }
    }

    /// Returns true while another datacenter, or this one, may be about to become the primary.
    /// Writes that must go to the primary should wait until that is decided.
    pub fn is_moving(&self, context: ServerContext<'_>) -> bool {
        if !context.view.copies().has_begun() {
            return false;
        }
        // Another datacenter may have been promoted while this server was down. So a server that
        // has just started cannot be sure that its datacenter is still the primary until it has
        // asked the others.
        let is_unconfirmed = context.is_primary() && self.surveyed_at.is_none();
        if is_unconfirmed || self.has_unrecorded_claim(context) {
            return true;
        }
        if context.ownership().is_taking_over && self.obstacle.is_none() {
            return true;
        }
        report_setting(context).is_some() || pending_majority_setting(context).is_some()
    }

    /// Returns the reason why this datacenter does not become the primary, although its settings
    /// say that it should.
    pub fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    fn has_reason_to_survey(
        &self,
        context: ServerContext<'_>,
        announced: Option<(u64, &str)>,
    ) -> bool {
        // We have missed a promotion if WAN gossip advertises a newer one than our Raft state has.
        // If our Raft state has none, any advertised promotion counts as newer.
        let recorded = context.claim().map(rank);
        let is_announcement_newer = announced > recorded;
        if self.has_unrecorded_claim(context) || is_announcement_newer {
            return true;
        }
        // A secondary that manages its own ACL tokens may be a former primary, which should
        // replicate the current primary's tokens instead. The status of the other datacenters shows
        // whether that is the case (see `resume_acl_replication`).
        context.is_leader && keeps_own_tokens(context)
    }

    /// Checks whether this datacenter can become the primary now, and if so, chooses the
    /// datacenters from which it must first fetch changes. The old primary may have writes that we
    /// have not replicated yet, and other secondaries may be further ahead than we are.
    fn continue_takeover(&mut self, context: ServerContext<'_>, peers: &[Peer]) -> ReconcileStep {
        self.obstacle = missing_tokens(context, peers).or_else(|| unsettled_rows(context));
        // Before it becomes the primary, this datacenter has `CATCH_UP_TIME_MAX` to fetch the
        // others' last changes. It fetches nothing while `obstacle` reports a problem. So keep
        // restarting the timer meanwhile, or the time could run out before the first attempt.
        if self.obstacle.is_some() || self.takeover_wait_since.is_none() {
            self.takeover_wait_since = Some(context.now);
        }

        if self.obstacle.is_some() || !context.is_leader || self.awaits_old_primary(context, peers)
        {
            return ReconcileStep::Idle;
        }
        ReconcileStep::CatchUp(catch_up_sources(context, peers))
    }

    /// Returns true if this datacenter, which is about to become the primary, should keep waiting
    /// for the old primary to answer. Without that wait, the old primary's latest writes would be
    /// lost if it were only briefly unreachable.
    fn awaits_old_primary(&self, context: ServerContext<'_>, peers: &[Peer]) -> bool {
        let wait_max = if is_chosen_by_promote_command(context) {
            CATCH_UP_TIME_MAX
        } else {
            REJOIN_TIME
        };
        !has_primary_answered(context, peers) && self.is_takeover_younger_than(context, wait_max)
    }

    /// Returns true if the other datacenters have reported a new primary that is not recorded in
    /// our Raft state yet.
    fn has_unrecorded_claim(&self, context: ServerContext<'_>) -> bool {
        self.found_claim
            .as_ref()
            .is_some_and(|claim| supersedes(context, claim))
    }

    fn is_takeover_younger_than(&self, context: ServerContext<'_>, limit: Duration) -> bool {
        self.takeover_wait_since
            .is_some_and(|since| context.now < since + limit)
    }
}

/// Returns the datacenters from which this one must fetch changes before it becomes the primary.
fn catch_up_sources(context: ServerContext<'_>, peers: &[Peer]) -> Vec<String> {
    let mut sources: Vec<String> = answered(peers)
        .filter(|(name, _)| *name == context.primary())
        .map(|(name, _)| name.to_owned())
        .collect();
    // The other secondaries may have writes that we lack, so fetch from them too. That is
    // unnecessary if `operator promote` has made the old primary step down, and we can still fetch
    // all its writes.
    let is_orderly_handover =
        is_chosen_by_promote_command(context) && has_primary_answered(context, peers);
    if !is_orderly_handover {
        for (name, status) in related_peers(context, peers) {
            if name != context.primary() && status.is_in_step {
                sources.push(name.to_owned());
            }
        }
    }
    sources
}

fn has_primary_answered(context: ServerContext<'_>, peers: &[Peer]) -> bool {
    answered(peers).any(|(name, _)| name == context.primary())
}

/// True if the latest `operator promote` that is known here chose this datacenter as the new
/// primary. The other way to become the primary is an edit of `primary_datacenter`, which bypasses
/// the safety checks of that command.
fn is_chosen_by_promote_command(context: ServerContext<'_>) -> bool {
    context
        .claim()
        .is_some_and(|claim| claim.primary == context.name())
}

/// Returns a message for the operator if this datacenter should not become the primary, because it
/// has not replicated all global tokens and another datacenter has.
fn missing_tokens(context: ServerContext<'_>, peers: &[Peer]) -> Option<String> {
    let may_miss_tokens = context.settings.has_acl && context.has_only_some_tokens();
    if !may_miss_tokens || is_chosen_by_promote_command(context) {
        return None;
    }
    let (other, _) = related_peers(context, peers).find(|(_, status)| status.has_all_tokens)?;
    Some(format!(
        "primary_datacenter names this datacenter, but {}. Promote {other} instead, or run \
         `tribune operator promote -force {}`",
        promotion::lacks_tokens(context),
        context.name()
    ))
}

/// Returns a message for the operator if unresolved conflicts should keep this datacenter from
/// becoming the primary.
///
/// When replication overwrites a local edit, the edit is saved in a conflict record. Becoming the
/// primary deletes those records, so the edit would be lost.
///
/// This check is only for a change of the `primary_datacenter` setting. If `operator promote` has
/// chosen this datacenter, the result is `None`, because that command checks for conflicts itself.
fn unsettled_rows(context: ServerContext<'_>) -> Option<String> {
    let has_replaced_rows = |scope: CopyScope| {
        let mut conflicts = context.view.copies().conflicts(&scope);
        conflicts.any(|(_, conflict)| conflict.kind == ConflictKind::Replaced)
    };
    if is_chosen_by_promote_command(context) || !context.owned_scopes().any(has_replaced_rows) {
        return None;
    }
    Some(format!(
        "primary_datacenter names this datacenter, but it has the only record of rows that {} \
             has replaced. Settle them with `tribune operator copies`, or run \
             `tribune operator promote -force {}`",
        context.primary(),
        context.name()
    ))
}

/// True for a secondary that manages its own ACL tokens instead of replicating the primary's.
fn keeps_own_tokens(context: ServerContext<'_>) -> bool {
    context.settings.has_acl && !context.is_primary() && context.has_own_tokens()
}

/// Returns the command that records this server's `primary_datacenter` setting in the Raft state,
/// or `None` if it is already recorded. A new value takes effect only once a majority of the
/// servers have recorded it.
fn report_setting(context: ServerContext<'_>) -> Option<Command> {
    let in_effect = context.ownership().configured;
    let primary = &context.settings.primary;
    let reported = context
        .view
        .copies()
        .configured(context.raft_id)
        .unwrap_or(&in_effect);
    if reported == primary || context.view.server(context.raft_id).is_none() {
        return None;
    }
    Some(command(CopyCommand::Configured {
        raft_id: context.raft_id,
        primary: primary.clone(),
    }))
}

/// Returns the `primary_datacenter` that a majority of the servers report, if it has not taken
/// effect yet.
fn pending_majority_setting(context: ServerContext<'_>) -> Option<&str> {
    let in_effect = context.ownership().configured;
    let mut counts = SortedMap::<&str, usize>::new();
    for server in context.view.current_servers() {
        if let Some(primary) = context.view.copies().configured(server.raft_id) {
            *counts.entry(primary).or_default() += 1;
        }
    }
    let half = context.view.current_servers().count() / 2;
    counts
        .into_iter()
        .find(|(name, count)| *count > half && *name != in_effect)
        .map(|(name, _)| name)
}

/// On the leader, returns the command that applies changed settings: either a new value of
/// `primary_datacenter`, or a change in what to replicate. A new `primary_datacenter` applies only
/// once a majority of the servers are configured with it.
fn obey_settings(context: ServerContext<'_>) -> Option<Command> {
    if !context.is_leader {
        return None;
    }
    if let Some(new_setting) = pending_majority_setting(context) {
        let ownership = ownership_after_config_change(context, new_setting);
        return Some(context.reconcile(ownership));
    }
    // `primary_datacenter` has not changed, but settings such as `kv_replication` may have changed
    // which data we should replicate.
    let stored_ownership = context.view.copies().ownership().cloned();
    let wanted = context.update(stored_ownership);
    let current_streams = context
        .view
        .copies()
        .streams()
        .iter()
        .map(|(scope, stream)| (scope, &stream.settings));
    if current_streams.eq(&wanted.streams) {
        return None;
    }
    Some(command(CopyCommand::SetOwnership(wanted)))
}

/// Handles a change of the `primary_datacenter` setting to `configured`. Returns the new record of
/// which datacenter we regard as the primary.
///
/// Normally, `configured` becomes the primary. But an edit can sit in a file for a long time before
/// the servers load it. Suppose that A was promoted, the operator edited the setting to match, and
/// then B was promoted. Obeying the edit now would undo B's promotion. So the current primary stays
/// if `configured` names a former primary, and at least two promotions have happened since the
/// previous change of the setting.
pub fn ownership_after_config_change(context: ServerContext<'_>, configured: &str) -> Ownership {
    let mut ownership = context.ownership();
    let is_outdated_setting = context.claim().is_some_and(|claim| {
        // The operator has changed the setting `primary_datacenter` to `configured`, which may name
        // a former primary. If there has been at most one promotion since the previous change,
        // assume that the operator wants to switch back. If there have been several, the edit may
        // have been written between two of them and loaded only now. Treat it as outdated, so that
        // it does not undo the latest promotion.
        let promotions_since_last_edit = claim.term.saturating_sub(ownership.configured_in);
        let has_several_promotions = promotions_since_last_edit > 1;
        has_several_promotions && claim.former.contains(configured)
    });
    configured.clone_into(&mut ownership.configured);
    ownership.configured_in = context.claim().map_or(0, |claim| claim.term);
    if !is_outdated_setting {
        ownership.is_taking_over =
            configured == context.name() && ownership.primary != context.name();
        if !ownership.is_taking_over {
            configured.clone_into(&mut ownership.primary);
        }
    }
    ownership
}

/// Returns the command that turns on ACL replication, if this datacenter is a former primary that
/// still manages global ACL tokens on its own. Those tokens belong to the current primary, so this
/// datacenter must replicate them from there.
fn resume_acl_replication(context: ServerContext<'_>, peers: &[Peer]) -> Option<Command> {
    let (_, primary) = answered(peers).find(|(name, _)| *name == context.primary())?;
    let ownership = context.view.copies().ownership()?;
    if !keeps_own_tokens(context) {
        return None;
    }

    let written_here = context.view.copies().written(&CopyScope::Access);
    let seen_by_primary = primary.lineage.within(&CopyScope::Access);
    // If the current primary has replicated ACL writes that were made here, this datacenter must
    // once have been the primary. If not, treat it as an ordinary secondary that manages its own
    // tokens, and leave ACL replication off.
    let is_former_primary = seen_by_primary.is_related_to(&written_here);
    if !is_former_primary {
        return None;
    }

    let mut update = context.update(Some(ownership.clone()));
    let stream = StreamSettings {
        source: ownership.primary.clone(),
        lacks_tokens: context.lacks_tokens(),
    };
    update.streams.insert(CopyScope::Access, stream);
    Some(command(CopyCommand::SetOwnership(update)))
}
