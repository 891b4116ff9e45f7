//! Schedules checks, evaluates their results, and removes services that stay critical.
//!
//! A probe is one run of a check: `on_due`, `start`, `on_result`. Thresholds turn the status that
//! it `found` into the `judged` status. Clients see `row.status`, which differs only for a flapping
//! check. A probe carries the `generation` of the registration for which it was started. A critical
//! check starts `Timer::Remove`. When that fires, the next probe result is the *last chance*:
//! another failure removes the service, and a recovery cancels the removal. Invariants: a check has
//! at most one probe under way; a result of an older generation is dropped. Source: Consul 2.1
//! documentation, "Health checks". Different from Consul: frequent first runs, removal without a
//! default minimum, and intervals from start to start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tribune_state::catalog::CheckStatus;
use tribune_state::ids::{CheckId, ServiceId};

use crate::check::history::{LastRun, RunState, is_failure};
use crate::check::plan::{ProbePlan, Run};
use crate::check::probe::ProbeRequest;
use crate::check::{Check, Stage, expose};
use crate::effect::{Effect, Note};
use crate::input::ProbeResult;
use crate::register;
use crate::state::State;
use crate::timers::probe_limiter::{ProbeClass, SLOW};
use crate::timers::timer_queue::{Timer, pausing as ttl_and_removal_timers};

/// How often a newly registered check retries connecting to its service's port, while the service
/// is still starting. This detects the service well within a second of its start, at negligible
/// cost.
const START_STEP: Duration = Duration::from_millis(250);
/// The longest wait before a check's first run, however long its interval is. A new check is
/// critical until it has run, and so is its service or the whole node.
///
/// The gap between `FIRST_RUN_WAIT_MIN` and this value is wide enough to spread out the first runs
/// of ten thousand checks.
const FIRST_RUN_WAIT_MAX: Duration = Duration::from_secs(8);
/// A new check normally first runs at a random time within its interval. Since an interval may be
/// hours long, that time is capped at a random value between this constant and
/// `FIRST_RUN_WAIT_MAX`.
///
/// The cap is no lower because applications often register before they listen. A run that came too
/// early would fail, and leave the check critical until its next run.
const FIRST_RUN_WAIT_MIN: Duration = Duration::from_secs(5);
/// The extra bytes allowed in a check's output, beyond its configured limit. They leave room for
/// the text that the agent puts around the target's response, such as the URL and the HTTP status.
const PROBE_TEXT_BYTES: usize = 4096;
/// If a timer fires more than this much too late, the agent assumes that the machine was suspended.
const SUSPENDED_AFTER: Duration = Duration::from_secs(1);

/// Schedules the first run of a check. Call this when the check is registered, and again when the
/// address that it probes changes, for example because its service has a new port.
pub(crate) fn begin(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    check.is_last_chance = false;
    match &check.plan.run {
        // An `eager` check tests whether its service's port accepts connections. To notice quickly
        // that the service is up, run it at once, and retry failures rapidly for one interval.
        Run::Probe(probe) if probe.eager => {
            check.stage = Stage::Starting {
                until: state.now + probe.every,
            };
            // Failures do not count towards removal while the service is starting. So cancel the
            // removal timer, and skip `renew`, which would start it again.
            state.schedule.timers.remove(&Timer::Remove(id.clone()));
            state.schedule.timers.set(Timer::Run(id.clone()), state.now);
            return;
        }
        Run::Probe(probe) => {
            // The first run starts at a random time, so that a thousand checks from one file do not
            // all run at the same moment.
            let every = probe.every;
            check.stage = Stage::New;
            let spread = FIRST_RUN_WAIT_MAX - FIRST_RUN_WAIT_MIN;
            let latest = FIRST_RUN_WAIT_MIN + state.schedule.random(spread);
            let earliest = state.settings.check_delays.first_run.min(every);
            let within_interval = state.schedule.random(every);
            let wait = within_interval.min(latest).max(earliest);
            state
                .schedule
                .timers
                .set(Timer::Run(id.clone()), state.now + wait);
        }
        // This is an alias check of another node. It gets that node's health from the catalog, so
        // schedule the first read now.
        Run::Follow(..) => state
            .schedule
            .timers
            .set(Timer::Follow(id.clone()), state.now),
        Run::Alias(target) => {
            let target = target.clone();
            state.checks.aliases.due.insert(target);
        }
        Run::Ttl(_) | Run::Fixed => {}
    }
    renew(state, id);
}

/// Runs a service's critical TCP checks immediately, without waiting for their interval.
pub(crate) fn hurry(state: &mut State, service: &ServiceId) {
    for id in state.checks.of_service(service) {
        if state.checks.get(&id).is_some_and(is_failing_tcp_check) {
            state.schedule.timers.set(Timer::Run(id), state.now);
        }
    }
}

/// True if the agent runs the check itself, unlike a TTL or an alias check.
fn has_probe(check: &Check) -> bool {
    matches!(check.plan.run, Run::Probe(_))
}

fn is_failing_tcp_check(check: &Check) -> bool {
    check.judged == CheckStatus::Critical && !check.persisted.definition.tcp.is_empty()
}

/// Immediately runs the probes of each mesh proxy whose entry in `notes` has changed. An entry says
/// what is wrong with the proxy's configuration. It is appended to the output of the proxy's
/// probes, so running them gets it into the catalog quickly.
pub(crate) fn renew_notes(state: &mut State, notes: &BTreeMap<ServiceId, String>) {
    let old_notes = &state.proxies.notes;
    let changed_proxies = old_notes
        .keys()
        .chain(notes.keys())
        .filter(|id| old_notes.get(*id) != notes.get(*id));
    for id in changed_proxies.flat_map(|proxy| state.checks.of_service(proxy)) {
        if state.checks.get(&id).is_some_and(has_probe) {
            state.schedule.timers.set(Timer::Run(id), state.now);
        }
    }
}

/// Restarts the removal timer and the TTL timer of a check that has just been registered.
pub(crate) fn renew(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get(id) else {
        return;
    };
    let remove = Timer::Remove(id.clone());
    let is_critical = check.judged == CheckStatus::Critical;
    match check.remove_after() {
        Some(after) if is_critical => state.schedule.timers.set(remove, state.now + after),
        _ => state.schedule.timers.remove(&remove),
    }
    if let Run::Ttl(ttl) = check.plan.run {
        state
            .schedule
            .timers
            .set(Timer::Ttl(id.clone()), state.now + ttl);
    }
    if let Some(check) = state.checks.get_mut(id) {
        check.is_last_chance = false;
    }
}

/// Requests the probe of a check that became due at `due`. Does nothing if its last probe is still
/// under way, and queues the check if too many other probes are running.
pub(crate) fn on_due(state: &mut State, id: &CheckId, due: Duration) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    if check.history.run_state != RunState::Idle || !has_probe(check) {
        return;
    }
    check.history.run_state = RunState::Queued { due };
    start(state, id);
}

/// Starts waiting checks, as many as the limits allow.
pub(crate) fn start_waiting(state: &mut State) {
    while let Some((id, generation)) = state.schedule.limiter.next() {
        let is_same_registration = state
            .checks
            .get(&id)
            .is_some_and(|check| check.generation == generation);
        if is_same_registration {
            start(state, &id);
        }
    }
}

/// Starts a run of a check that is due. If too many checks are running already, the check is queued
/// until one of them finishes.
fn start(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let RunState::Queued { due } = check.history.run_state else {
        return;
    };
    let Run::Probe(probe) = &check.plan.run else {
        return;
    };

    let was_slow = check
        .history
        .last
        .as_ref()
        .is_some_and(|last| last.took >= SLOW);
    let class = ProbeClass {
        is_program: probe.spec.is_program(),
        is_slow: was_slow,
    };
    state.schedule.timers.remove(&Timer::Run(id.clone()));
    let may_start = state
        .schedule
        .limiter
        .enter((id.clone(), check.generation), class);
    // If the limiter refuses, it queues the check, and `start_waiting` tries again.
    if !may_start {
        return;
    }

    check.history.run_state = RunState::Running {
        due,
        began: state.now,
    };
    let request = ProbeRequest {
        check: id.clone(),
        generation: check.generation,
        spec: expose::via_listener(&probe.spec, check.listener.as_ref()),
        timeout: probe.timeout,
        output_bytes_max: check.plan.output_bytes_max,
    };
    state.effects.push(Effect::Probe(Box::new(request)));
}

/// Handles the result of a probe: updates the check's status, schedules its next run, and removes
/// its service if the check has been critical for too long.
pub(crate) fn on_result(state: &mut State, result: ProbeResult) {
    let id = result.check;
    let was_running = state
        .schedule
        .limiter
        .leave(&(id.clone(), result.generation));
    if !was_running {
        return;
    }
    let now = state.now;
    // Drop the result if the check was removed, replaced or restarted while the probe ran.
    // Replacing or restarting it has reset its `run_state` already.
    let Some(check) = state.checks.get_mut(&id) else {
        return;
    };
    let RunState::Running {
        due,
        began: requested_at,
    } = check.history.run_state
    else {
        return;
    };
    if check.generation != result.generation {
        return;
    }

    check.history.run_state = RunState::Idle;
    // `result.waited` is the delay between the request for the probe and its real start.
    let late = requested_at.saturating_sub(due) + result.waited;
    let began = requested_at + result.waited;
    check.history.last = Some(LastRun {
        began,
        late,
        took: result.took,
        found: result.status.clone(),
    });

    let Run::Probe(ProbePlan { every, .. }) = check.plan.run else {
        return;
    };
    let has_failed = is_failure(&result.status);
    let (stage, next_run) = match check.stage {
        // The service may not be listening yet, so retry soon.
        Stage::Starting { until } if has_failed && began < until => {
            (check.stage, (now + START_STEP).min(until).max(now))
        }
        Stage::Starting { .. } => (Stage::Steady, now + every),
        // Checks that were registered together all have their first run within a few seconds. Give
        // the second run a random time within the interval, to spread the load.
        Stage::New if every > FIRST_RUN_WAIT_MAX => {
            (Stage::Steady, now + state.schedule.random(every))
        }
        Stage::New | Stage::Steady => (Stage::Steady, next_due(due, now, every)),
    };
    check.stage = stage;

    state.schedule.timers.set(Timer::Run(id.clone()), next_run);
    judge_probe(state, &id, &result.status, result.output);
}

/// Updates a check's status and output from what a probe has `found`. If the check keeps failing,
/// starts the countdown to its service's removal, or removes the service.
fn judge_probe(state: &mut State, id: &CheckId, found: &CheckStatus, output: String) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let is_steady = check.stage == Stage::Steady;
    let is_last_chance = check.is_last_chance;
    // Until enough equal results in a row reach a threshold, the status stays as it is.
    let thresholds = check.plan.thresholds;
    let new_status = thresholds.judge(&mut check.streak, found);
    let judged = new_status.unwrap_or_else(|| check.judged.clone());

    let limit = check.plan.output_bytes_max + PROBE_TEXT_BYTES;
    let mut output = cut(output, limit);
    let proxy_note = if state.settings.discard_check_output {
        None
    } else {
        state.proxies.notes.get(&check.row.service_id)
    };
    let has_proxy_note_changed =
        append_proxy_note(check, proxy_note.map(String::as_str), &mut output);

    let counts_towards_removal = is_failure(found) && judged == CheckStatus::Critical;
    on_judged(state, id, found, judged, output);
    // A mesh proxy's check output can end with a note on what is wrong with the proxy's
    // configuration. New output normally reaches the catalog only after a delay. If the note has
    // changed, write it at once, so that operators see it promptly.
    if has_proxy_note_changed {
        state.check_changed(id);
    }
    if counts_towards_removal && is_last_chance {
        remove_service(state, id);
    } else if counts_towards_removal && is_steady {
        arm_removal(state, id);
    }
}

/// Appends `note`, which says what is wrong with a mesh proxy's configuration, to the `output` of
/// the proxy's check. Returns true if the note has changed since the check's previous run.
fn append_proxy_note(check: &mut Check, note: Option<&str>, output: &mut String) -> bool {
    let has_changed = match note {
        Some(note) => !check.row.output.ends_with(note),
        None => check.history.had_note,
    };
    check.history.had_note = note.is_some();
    if let Some(note) = note {
        output.push('\n');
        output.push_str(note);
    }
    has_changed
}

/// Returns when a check should run next. Normally that is `due + every`, so that the schedule does
/// not drift. If that time has passed, whole intervals are skipped until the result is at least
/// half an interval after `now`.
fn next_due(due: Duration, now: Duration, every: Duration) -> Duration {
    if due + every > now {
        return due + every;
    }
    let earliest = now + every / 2;
    let due_to_earliest_ns = earliest.saturating_sub(due).as_nanos();
    let intervals = due_to_earliest_ns.div_ceil(every.as_nanos().max(1));
    // If the machine was suspended for very long, `intervals` may overflow a `u32`. In that case,
    // restart the schedule from `now`.
    u32::try_from(intervals).map_or(now + every, |intervals| due + every * intervals)
}

/// Handles a status that does not come from a probe, but from a TTL check's client, an expired TTL,
/// or the checks that an alias follows. The report counts as a run of the check.
pub(crate) fn on_report(state: &mut State, id: &CheckId, status: CheckStatus, output: String) {
    if let Some(check) = state.checks.get_mut(id) {
        check.history.last = Some(LastRun {
            began: state.now,
            late: Duration::ZERO,
            took: Duration::ZERO,
            found: status.clone(),
        });
    }
    let is_critical = status == CheckStatus::Critical;
    // Thresholds such as `failures_before_critical` apply only to probes, so the check takes the
    // reported status unchanged.
    let found = status.clone();
    on_judged(state, id, &found, status, output);
    if is_critical {
        arm_removal(state, id);
    }
}

/// Handles a check that has been critical for `deregister_critical_service_after`. A check with a
/// probe runs once more, and its service is removed only if that run fails too.
pub(crate) fn on_removal_due(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    if check.judged != CheckStatus::Critical {
        return;
    }
    if has_probe(check) {
        // The service may have recovered since the check last ran. So run the check once more, and
        // remove the service only if that run fails too. If a run is already under way, `on_due`
        // starts no other, and that run counts instead.
        check.is_last_chance = true;
        let now = state.now;
        on_due(state, id, now);
    } else {
        remove_service(state, id);
    }
}

/// Postpones TTL and removal timers by the time for which the machine was suspended.
pub(crate) fn on_suspended(state: &mut State, span: Duration) {
    let postponed: Vec<_> = ttl_and_removal_timers(&state.schedule.timers)
        .map(|(timer, at)| (timer.clone(), *at + span))
        .collect();
    for (timer, at) in postponed {
        state.schedule.timers.set(timer, at);
    }
    for check in state.checks.values_mut() {
        // A starting service could make no progress while the machine was suspended, so extend the
        // time in which its check is retried rapidly.
        if let Stage::Starting { until } = &mut check.stage
            && *until > state.now
        {
            *until += span;
        }
    }
}

/// Estimates how long the machine was suspended. If the agent's next timer is far overdue, all the
/// time since the agent's previous input counts as suspended. Otherwise, the result is zero.
///
/// The estimate errs on the high side. The caller extends deadlines by it, such as the one for
/// deregistering a critical service, and deregistering late is better than deregistering early.
pub(crate) fn suspended(state: &State, now: Duration) -> Duration {
    let Some(next_timer) = state.schedule.timers.earliest() else {
        return Duration::ZERO;
    };
    let previous_input_at = state.now;
    let due = next_timer.max(previous_input_at);
    let is_late = now
        .checked_sub(due)
        .is_some_and(|late| late > SUSPENDED_AFTER);
    if is_late {
        now.saturating_sub(previous_input_at)
    } else {
        Duration::ZERO
    }
}

/// Keeps a one-second timer running while a TTL or a `deregister_critical_service_after` period
/// counts down.
///
/// The agent detects that the machine was suspended by a timer that fires late. Without a frequent
/// timer, it could miss a suspension and count that time against those deadlines.
pub(crate) fn watch_for_suspend(state: &mut State) {
    let has_countdown = ttl_and_removal_timers(&state.schedule.timers)
        .next()
        .is_some();
    if has_countdown && state.schedule.timers.get(&Timer::SuspendCheck).is_none() {
        state
            .schedule
            .timers
            .set(Timer::SuspendCheck, state.now + SUSPENDED_AFTER);
    }
}

/// Starts the timer that deregisters a critical check's service after
/// `deregister_critical_service_after`. Does nothing if the timer is already running.
fn arm_removal(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get(id) else {
        return;
    };
    let Some(after) = check.remove_after() else {
        return;
    };
    let timer = Timer::Remove(id.clone());
    if !check.is_last_chance && state.schedule.timers.get(&timer).is_none() {
        state.schedule.timers.set(timer, state.now + after);
    }
}

/// Sets the status of an alias check, computed from the checks that it mirrors. Those may be on
/// this node (`Run::Alias`) or on another one (`Run::Follow`).
pub(crate) fn follow(state: &mut State, id: &CheckId, status: CheckStatus, output: String) {
    let Some(check) = state.checks.get(id) else {
        return;
    };
    if check.judged == status && check.row.output == output {
        return;
    }
    on_report(state, id, status, output);
}

/// Gives a check that has not run yet its status and output from the catalog. This is used when
/// this agent takes over a node from a Consul agent, which wrote those values.
pub(crate) fn inherit(state: &mut State, id: &CheckId, status: CheckStatus, output: String) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    check.judged = status;
    publish_status(state, id, output);
}

/// Records a check's result and updates the status that clients see. `found` is the raw result of
/// one run. `judged` is the check's status after applying the thresholds for consecutive successes
/// and failures.
///
/// If flap damping is enabled and `judged` changes too often, the check counts as flapping. Clients
/// then see no improvement until it has been stable for a while.
fn on_judged(
    state: &mut State,
    id: &CheckId,
    found: &CheckStatus,
    judged: CheckStatus,
    output: String,
) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let is_first_result = check.history.count(found);
    let previous_status = std::mem::replace(&mut check.judged, judged);
    if previous_status != check.judged && !is_first_result {
        check.history.transitions = check.history.transitions.saturating_add(1);
        penalize_flapping(state, id);
    }
    publish_status(state, id, output);
}

/// Adds penalty points for a change of status, if flap damping is enabled. With too many points,
/// the check is "held" at its worst status, until `Timer::Reuse` finds that they have decayed.
fn penalize_flapping(state: &mut State, id: &CheckId) {
    let now = state.now;
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let Some(settings) = &state.settings.flap else {
        return;
    };
    let is_newly_held = check.flap.changed(now, settings);
    let points = check.flap.points(now, settings);
    if check.flap.is_held {
        let reuse_at = now + check.flap.reuse_in(now, settings);
        state
            .schedule
            .timers
            .set(Timer::Reuse(id.clone()), reuse_at);
    }
    if is_newly_held {
        state.effects.push(Effect::Note(Note::Held {
            check: id.clone(),
            points,
        }));
    }
}

/// Makes the status from the check's results visible to clients. While the check is flapping, the
/// visible status can get worse, but not better.
fn publish_status(state: &mut State, id: &CheckId, output: String) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    if check.judged != CheckStatus::Critical {
        check.is_last_chance = false;
        state.schedule.timers.remove(&Timer::Remove(id.clone()));
    }
    let keeps_worse = check.flap.is_held && severity(&check.row.status) > severity(&check.judged);
    let status = if keeps_worse {
        check.row.status.clone()
    } else {
        check.judged.clone()
    };
    set_status(state, id, status, output);
}

fn severity(status: &CheckStatus) -> u8 {
    match status {
        CheckStatus::Passing => 0,
        CheckStatus::Warning => 1,
        CheckStatus::Critical | CheckStatus::Other(_) => 2,
    }
}

/// Ends flap damping for a check that has been stable for long enough, so that clients see its real
/// status again.
pub(crate) fn on_reuse(state: &mut State, id: &CheckId) {
    let now = state.now;
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let Some(settings) = &state.settings.flap else {
        return;
    };
    let wait = check.flap.reuse_in(now, settings);
    if !wait.is_zero() {
        state
            .schedule
            .timers
            .set(Timer::Reuse(id.clone()), now + wait);
        return;
    }
    check.flap.is_held = false;
    let output = check.row.output.clone();
    state
        .effects
        .push(Effect::Note(Note::Released { check: id.clone() }));
    publish_status(state, id, output);
}

/// Sets the check's status and output, as the agent's HTTP API and the catalog show them.
fn set_status(state: &mut State, id: &CheckId, status: CheckStatus, output: String) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let output = if state.settings.discard_check_output {
        String::new()
    } else {
        output
    };
    let has_status_changed = check.row.status != status;
    if !has_status_changed && check.row.output == output {
        return;
    }

    // The current result is already counted, so a count of 1 means that it is the first. Aliases of
    // local services are excluded, because they only copy the results of other checks.
    let is_first_own_result =
        check.history.results == 1 && !matches!(check.plan.run, Run::Alias(_));
    let row = Arc::make_mut(&mut check.row);
    row.status = status;
    row.output = output;
    if has_status_changed {
        state.journal.put_state(id);
    }

    // A new check is critical before it has run, so a first failure does not change its status.
    // That failure is still reported, because it is the first to give a reason.
    let is_first_non_passing = is_first_own_result && row.status != CheckStatus::Passing;
    if has_status_changed || is_first_non_passing {
        state.effects.push(Effect::Note(Note::CheckChanged {
            check: id.clone(),
            service: row.service_id.clone(),
            status: row.status.clone(),
            reason: row.output.lines().next().unwrap_or_default().to_owned(),
        }));
        state.check_changed(id);
    } else {
        state.output_changed(id);
    }
}

/// Deregisters the service of the check `id`, which has been critical for too long.
fn remove_service(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get(id) else {
        return;
    };
    let Some(registered) = state.services.get(&check.persisted.service) else {
        return;
    };
    let service = check.persisted.service.clone();
    let name = registered.row.service.clone();
    if register::remove_service(state, &service).is_ok() {
        let note = Note::ServiceRemoved {
            service,
            name,
            check: id.clone(),
        };
        state.effects.push(Effect::Note(note));
    }
}

/// Truncates a string to at most `bytes_max` bytes, without splitting a character.
pub(crate) fn cut(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
    }
    text
}
